//! The client against the gate, over TLS on loopback.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use machine::certificates::API_SERVER_NAME;
use node_link::discovery::Unavailable;
use pki::identity::Identity;
use pki::issue::{CertificateAuthority, Subject};
use process::world::World;
use replication::token::hash;
use settings::Directory;
use settings::join_token::JoinToken;
use settings::tokens::{Token, Tokens};

use super::client::redeem;
use super::exchange::{Attempt, Challenge};
use super::gate::Gate;

fn authority() -> CertificateAuthority {
    CertificateAuthority::new("kubernetes", None, World::real().clock.now()).unwrap()
}

struct Server {
    directory: Directory,
    ca: CertificateAuthority,
    gate: Gate,
    /// The bodies of all requests.
    received: Mutex<Vec<String>>,
    _temporary: tempfile::TempDir,
}

impl Server {
    fn new(token: &str, agent_token: &str) -> Server {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, ca) = (Directory::new(temporary.path()).unwrap(), authority());
        std::fs::create_dir(directory.pki()).unwrap();
        std::fs::write(directory.authority(), &ca.pair.certificate).unwrap();
        let secret = |text: &str| (!text.is_empty()).then(|| text.to_owned().into());
        let tokens = Tokens { token: secret(token), agent_token: secret(agent_token) };
        tokens.save(&directory.tokens()).unwrap();
        Server {
            gate: Gate::new(&directory, &tokens),
            directory,
            ca,
            received: Mutex::default(),
            _temporary: temporary,
        }
    }

    async fn join(&self, token: &str, as_server: bool) -> String {
        self.join_with_certificate(&self.ca, API_SERVER_NAME, token, as_server).await
    }

    /// The outcome of a join through a listener that has a certificate for `name` from `signer`.
    async fn join_with_certificate(
        &self,
        signer: &CertificateAuthority,
        name: &str,
        token: &str,
        as_server: bool,
    ) -> String {
        let World { clock, entropy } = World::real();
        let leaf = signer.sign(&Subject::server(name, vec![name.to_owned()], vec![]), clock.now()).unwrap();
        let config = tls::HandshakeOptions::default().server().unwrap().with_no_client_auth();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(
            config.with_cert_resolver(Identity::new(&leaf).unwrap()),
        ));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let generated = JoinToken::generate(&self.ca.pair.certificate, &*entropy).unwrap();
        let respond = async |request: http::Request<hyper::body::Incoming>| {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            self.received.lock().unwrap().push(String::from_utf8_lossy(&body).into_owned());
            let issue = |_| std::future::ready(Ok(generated.clone()));
            let (code, text) = self.gate.respond(None, serde_json::from_slice(&body).unwrap(), issue).await;
            Ok::<_, Infallible>(
                http::Response::builder().status(code).body(Full::<Bytes>::from(text)).unwrap(),
            )
        };
        let serve = async {
            let stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            let service = hyper::service::service_fn(&respond);
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        };
        let token = Token::parse(token).unwrap().chosen().unwrap();
        match tokio::join!(redeem(&url, &token, as_server), serve).0 {
            Ok((server, token)) => {
                assert!(
                    token == generated
                        && server.ca == process::text::read(&self.directory.authority()).unwrap()
                );
                "admitted".to_owned()
            }
            Err(error) if error.is::<Unavailable>() => format!("waits: {error:#}"),
            Err(error) => format!("fails: {error:#}"),
        }
    }
}

#[track_caller]
fn has(outcome: &str, start: &str, part: &str) {
    assert!(outcome.starts_with(start) && outcome.contains(part) && !outcome.contains("hunter"), "{outcome}");
}

#[tokio::test]
async fn the_agent_token_admits_only_workers_and_no_token_is_sent() {
    let server = Server::new("hunter1", "hunter2");
    for (token, as_server) in [("hunter1", true), ("hunter1", false), ("hunter2", false)] {
        assert_eq!(server.join(token, as_server).await, "admitted");
    }
    has(&server.join("hunter2", true).await, "fails", "admits only workers");
    has(&server.join("hunter3", false).await, "fails", "does not know this token");
    let received = server.received.lock().unwrap().clone();
    assert_eq!(received.len(), 9, "a server that has not proved anything gets no second request");
    for secret in ["hunter".to_owned(), hex::encode("hunter"), hash("hunter1")] {
        assert!(!received.concat().contains(&secret));
    }
    // A proof works once.
    let again =
        server.gate.respond(None, serde_json::from_str(&received[1]).unwrap(), async |_| unreachable!());
    assert_eq!(again.await.0, 503);

    has(&Server::new("", "hunter2").join("hunter2", true).await, "fails", "admits only workers");
    assert_eq!(Server::new("hunter1", "hunter1").join("hunter1", true).await, "admitted");
    has(&Server::new("", "").join("hunter1", false).await, "fails", "has no token setting");
}

#[tokio::test]
async fn only_an_api_server_of_the_cluster_gets_the_proof() {
    let server = Server::new("hunter1", "");
    for (signer, name) in [(&authority(), API_SERVER_NAME), (&server.ca, "worker")] {
        let outcome = server.join_with_certificate(signer, name, "hunter1", false).await;
        has(&outcome, "waits", "no valid API server certificate");
    }
    assert!(!server.received.lock().unwrap().concat().contains("proof"));
}

#[test]
fn the_servers_proof_covers_its_cas() {
    let entropy = World::real().entropy;
    let proves = |change: fn(&mut Challenge)| {
        let (attempt, message) = Attempt::begin("word", &*entropy);
        let mut challenge = Challenge { ca: "ab".into(), named_cas: "c".into(), offers: Vec::new() };
        let expected = challenge.offer("word", &message, &*entropy).unwrap();
        change(&mut challenge);
        attempt.prove(&challenge).inspect(|proof| assert_eq!(*proof, expected)).is_some()
    };
    assert!(proves(|_| {}));
    assert!(!proves(|challenge| challenge.ca = "xy".into()));
    assert!(!proves(|challenge| challenge.named_cas.clear()));
    assert!(!proves(|challenge| (challenge.ca, challenge.named_cas) = ("a".into(), "bc".into())));
}

#[tokio::test]
async fn wrong_tokens_are_limited_and_right_ones_are_not() {
    let server = Server::new("hunter1", "hunter2");
    for _ in 0..12 {
        assert_eq!(server.join("hunter2", false).await, "admitted");
    }
    let mut outcomes = Vec::new();
    for _ in 0..20 {
        outcomes.push(server.join("hunter3", false).await);
    }
    has(&outcomes[9], "fails", "does not know this token");
    assert!(outcomes.iter().any(|outcome| outcome.starts_with("waits") && outcome.contains("too many")));
}

#[tokio::test]
async fn a_token_of_k3s_names_the_server_ca_also_after_its_renewal() {
    let server = Server::new("hunter1", "");
    let (own, client_ca) = (&server.ca.pair.certificate, authority().pair.certificate);
    let full = |file: &str| format!("K10{}::server:hunter1", hash(file));
    std::fs::write(server.directory.authority(), format!("{own}{client_ca}")).unwrap();
    assert_eq!(server.join(&full(own), true).await, "admitted");
    has(&server.join(&full("another"), true).await, "fails", "does not have the CA that the token names");
    // It knows the password and shows the named CA, which is public.
    has(&server.join(&full(&client_ca), true).await, "waits", "no valid API server certificate");

    let tokens = Tokens { token: Some(full(own).into()), agent_token: None };
    super::keep_named_cas(&server.directory, &tokens).unwrap();
    let renewed = authority_with_key(&server.ca.pair.key);
    std::fs::write(server.directory.authority(), &renewed).unwrap();
    super::keep_named_cas(&server.directory, &tokens).unwrap();
    assert_ne!(&renewed, own);
    assert_eq!(server.join(&full(own), true).await, "admitted");
}

fn authority_with_key(key: &str) -> String {
    CertificateAuthority::new("kubernetes", Some(key), World::real().clock.now()).unwrap().pair.certificate
}

#[tokio::test]
async fn a_new_ca_ends_the_tokens_until_they_are_changed() {
    let mut server = Server::new("hunter1", "hunter2");
    super::retire(&server.directory).unwrap();
    let problems = settings::problems::Problems::of(&server.directory).list();
    assert_eq!(problems.iter().filter(|it| it.message.contains("admits no machine")).count(), 2);
    let changed =
        Tokens { token: Some("hunter3".to_owned().into()), agent_token: Some("hunter2".to_owned().into()) };
    has(&server.join("hunter1", true).await, "fails", "before the cluster's CA was replaced");
    server.gate = Gate::new(&server.directory, &changed);
    assert_eq!(server.join("hunter3", true).await, "admitted");
    has(&server.join("hunter1", true).await, "fails", "does not know this token");
    has(&server.join("hunter2", false).await, "fails", "before the cluster's CA was replaced");
}
