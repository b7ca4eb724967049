//! The lives of certificates, in virtual time and with a scripted signer.

use bytes::Bytes;
use client::{Body, Recorder, Transport, TransportError, full_body};
use futures::future::{self, BoxFuture, FutureExt as _};
use go_compat::pem;
use http::{Method, Request, Response};
use tree::{Value, json};

use super::*;

/// An API server with a signer. Its certificates last 60 minutes, and are to be refreshed after 30.
struct Server {
    started: Instant,
    /// For each request in turn: a condition's type, `silent`, or `lost` for one that is deleted at once.
    script: Vec<&'static str>,
    requests: Mutex<Vec<Value>>,
    event_reasons: Mutex<Vec<String>>,
}

impl Clock for Server {
    fn now(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH + self.started.elapsed()
    }
}

impl Server {
    fn sign(&self, mut request: Value) -> Value {
        let mut requests = self.requests.lock().expect("lock");
        let (number, at) =
            (requests.len(), |minutes| (self.now() + Duration::from_mins(minutes)).to_string());
        request["metadata"]["name"] = json!(format!("req-{number}"));
        request["metadata"]["resourceVersion"] = json!("1");
        let condition = json!({"type": self.script[number], "status": "True", "reason": "R", "message": "m",
            "lastTransitionTime": at(0)});
        request["status"] = json!({"conditions": [condition], "beginRefreshAt": at(30), "notAfter": at(60),
            "certificateChain": format!("a comment\n{}", chain(number))});
        requests.push(request.clone());
        request
    }

    fn list(&self) -> Value {
        let last = self.requests.lock().expect("lock").last().cloned();
        let items = Vec::from_iter(last.filter(|it| it["status"]["conditions"][0]["type"] != "lost"));
        json!({"metadata": {"resourceVersion": "1"}, "items": items})
    }
}

impl Transport for Server {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        let (uri, body) = (request.uri().to_string(), serde_json::from_slice(request.body()));
        let body: Value = body.unwrap_or_default();
        let (code, reply) = match uri {
            uri if uri.contains("sendInitialEvents") => (400, json!({"kind": "Status", "code": 400})),
            uri if uri.contains("watch=") => return future::pending().boxed(),
            uri if uri.contains("/events") => {
                self.event_reasons.lock().expect("lock").extend(body["reason"].as_str().map(str::to_owned));
                (201, body)
            }
            _ if request.method() == Method::POST => (201, self.sign(body)),
            uri if uri.contains("/podcertificaterequests") => (200, self.list()),
            uri => (
                200,
                json!({"metadata": {"uid": format!("uid-of-{}", uri.rsplit('/').next().expect("a name"))}}),
            ),
        };
        future::ok(Response::builder().status(code).body(full_body(reply.to_string())).expect("a reply"))
            .boxed()
    }
}

fn chain(number: usize) -> String {
    pem::encode("CERTIFICATE", number.to_string().as_bytes())
}

struct Fixture {
    server: Arc<Server>,
    certificates: PodCertificates,
    pod: Arc<Pod>,
    volume: Volume,
}

impl Fixture {
    fn new(script: &[&'static str]) -> Fixture {
        let (started, script) = (Instant::now(), script.to_vec());
        let server =
            Arc::new(Server { started, script, requests: Mutex::default(), event_reasons: Mutex::default() });
        let (client, tasks) = (Client::new(server.clone(), "test"), Tasks::default());
        let events =
            Events::new(Recorder::start(client.clone(), "kubelet", "n", server.clone(), &tasks), "n");
        let entropy = Arc::new(linux::time::SystemEntropy::new());
        let certificates = PodCertificates::new(client, server.clone(), entropy, events, "n", &tasks);
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"},
            "spec": {"containers": [], "serviceAccountName": "sa"}});
        let source = json!({"signerName": "a.b/c", "keyType": "ED25519", "maxExpirationSeconds": 3600,
            "userAnnotations": {"a.b/k": "v"}});
        let volume = json!({"name": "v", "projected": {"sources": [{}, {"podCertificate": source}]}});
        let pod = Arc::new(tree::from_value(pod).expect("a pod"));
        let volume = tree::from_value(volume).expect("a volume");
        certificates.track(&pod, &volume, &Arc::default());
        Fixture { server, certificates, pod, volume }
    }

    async fn credential_at(&self, minute: u64) -> Result<Arc<Credential>, String> {
        tokio::time::sleep_until(self.server.started + Duration::from_mins(minute)).await;
        Ok(self.certificates.credentials(&self.pod, &self.volume).await?[&1].clone())
    }

    fn state(&self) -> String {
        let mut page = String::new();
        self.certificates.write_metrics(&mut page);
        page.lines().last().unwrap_or_default().replace("kubelet_podcertificate_states", "")
    }

    fn events(&self) -> String {
        self.server.event_reasons.lock().expect("lock").join(" ")
    }

    fn requests(&self) -> Vec<Value> {
        self.server.requests.lock().expect("lock").clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_refreshed_with_a_new_key_until_its_pod_is_gone() {
    let fixture = Fixture::new(&["Issued", "Issued"]);
    let first = fixture.credential_at(0).await.expect("issued");
    assert_eq!(first.chain, chain(0));
    let mut request = fixture.requests()[0].clone();
    request["spec"]["stubPKCS10Request"] = json!("");
    let expect = json!({"signerName": "a.b/c", "podName": "p", "podUID": "u", "serviceAccountName": "sa",
        "serviceAccountUID": "uid-of-sa", "nodeName": "n", "nodeUID": "uid-of-n", "maxExpirationSeconds": 3600,
        "stubPKCS10Request": "", "unverifiedUserAnnotations": {"a.b/k": "v"}});
    assert_eq!(request["spec"], expect);
    assert_eq!(request["metadata"]["ownerReferences"][0]["uid"], "u");

    assert_eq!(fixture.credential_at(29).await.expect("issued").chain, chain(0));
    let second = fixture.credential_at(36).await.expect("issued");
    assert!(second.chain == chain(1) && second.key != first.key);
    assert_eq!(fixture.state(), r#"{signer_name="a.b/c",state="fresh"} 1"#);

    fixture.certificates.forget("u");
    assert!(fixture.credential_at(200).await.is_err());
    assert_eq!((fixture.requests().len(), fixture.state(), fixture.events()), (2, "".into(), "".into()));
}

#[tokio::test(start_paused = true)]
async fn a_rejection_is_final() {
    for (script, words, state) in [
        (&["Denied"][..], "ns/req-0 was denied, reason=\"R\", message=\"m\"", "denied"),
        (&["Failed"], "ns/req-0 failed", "failed"),
        (&["Issued", "Denied"], "ns/req-1 was denied", "denied"),
    ] {
        let fixture = Fixture::new(script);
        let error = fixture.credential_at(200).await.err().expect("rejected");
        assert!(error.contains(words) && fixture.state().contains(state), "{error} {}", fixture.state());
        assert_eq!(
            (fixture.requests().len(), fixture.events()),
            (script.len(), script[script.len() - 1].into())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_keeps_its_certificate_while_the_signer_is_silent() {
    let fixture = Fixture::new(&["Issued", "silent"]);
    for (minute, state, events) in [
        (39, "fresh", ""),
        (46, "overdue_for_refresh", "CertificateOverdueForRefresh"),
        (200, "expired", "CertificateOverdueForRefresh CertificateExpired"),
    ] {
        assert_eq!(fixture.credential_at(minute).await.expect("issued").chain, chain(0));
        assert!(fixture.state().contains(state), "{minute}: {}", fixture.state());
        assert_eq!((fixture.requests().len(), fixture.events().as_str()), (2, events));
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_lost_is_repeated() {
    let fixture = Fixture::new(&["lost", "Issued"]);
    let error = fixture.credential_at(9).await.err().expect("pending");
    assert!(error.ends_with("the signer a.b/c has not responded to PodCertificateRequest req-0"), "{error}");
    assert_eq!(fixture.credential_at(11).await.expect("issued").chain, chain(1));
}
