//! Tests of external authenticators and authorizers: an OIDC issuer with key discovery and rotation, and
//! webhooks.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apiserver::authentication::{self, configuration, jwt, oidc, token_webhook};
use apiserver::authorization::configuration::WebhookSettings;
use apiserver::authorization::{AuthorizerEntry, Mode, webhook};
use apiserver::body::body;
use apiserver::connection::egress::{self, Egress};
use apiserver::connection::trust;
use apiserver::remote::{ConnectOptions, Endpoint};
use apiserver::request::Peer;
use apiserver::server::Config;
use bytes::Bytes;
use futures::FutureExt as _;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio_rustls::TlsAcceptor;
use tree::{List, Value, json};

use crate::metrics::sum;
use crate::tls::Authority;
use crate::world::{TestResponse, World};

/// The mock server's responses, and the requests that it received.
#[derive(Default)]
struct MockState {
    keys: List,
    requests: Vec<(String, Value)>,
    /// The token with distributed claims, served to the bearer of `t`.
    claims: String,
    /// Responses that are returned before any other.
    first: VecDeque<Response<Full<Bytes>>>,
}

pub struct MockServer {
    pub url: String,
    pub pem: String,
    state: Arc<Mutex<MockState>>,
}

impl MockServer {
    pub async fn new() -> Self {
        let authority = Authority::new();
        let (chain, key) = authority.certificate();
        let config = rustls::ServerConfig::builder_with_provider(trust::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://127.0.0.1:{}", listener.local_addr().unwrap().port());
        let mock = Arc::new(Mutex::new(MockState::default()));
        let (own, state) = (url.clone(), mock.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, own, state) = (acceptor.clone(), own.clone(), state.clone());
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let service = service_fn(move |request| respond(request, own.clone(), state.clone()));
                    let builder = hyper::server::conn::http1::Builder::new();
                    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Self { url, pem: authority.pem(), state: mock }
    }

    fn reach(&self) -> ConnectOptions {
        ConnectOptions { authorities: Some(self.pem.clone()), ..ConnectOptions::default() }
    }

    fn endpoint(&self, path: &str) -> Endpoint {
        Endpoint::of(&format!("{}/{path}", self.url), &self.reach()).unwrap()
    }

    pub fn requests(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut self.state.lock().unwrap().requests)
    }
}

async fn respond(
    request: Request<Incoming>,
    own: String,
    state: Arc<Mutex<MockState>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let path = request.uri().path().to_owned();
    if path == "/claims" {
        state.lock().unwrap().requests.push((path, Value::Null));
        let good = request.headers().get("authorization").is_some_and(|value| value == "Bearer t");
        let claims = Bytes::from(state.lock().unwrap().claims.clone());
        return Ok(Response::builder().status(if good { 200 } else { 401 }).body(Full::new(claims)).unwrap());
    }
    if path == "/moved" {
        let response =
            Response::builder().status(302).header("location", request.uri().query().unwrap_or("moved"));
        return Ok(response.body(Full::default()).unwrap());
    }
    if path == "/query" {
        return Ok(Response::new(Full::new(Bytes::from(
            request.uri().query().unwrap_or_default().to_owned(),
        ))));
    }
    if path == "/silent" {
        state.lock().unwrap().requests.push((path, Value::Null));
        return std::future::pending().await;
    }
    let bytes = request.into_body().collect().await.unwrap().to_bytes();
    let review: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let mut mock = state.lock().unwrap();
    mock.requests.push((path.clone(), review.clone()));
    if let Some(first) = mock.first.pop_front() {
        return Ok(first);
    }
    let spec = &review["spec"];
    let (code, response) = match path.as_str() {
        "/.well-known/openid-configuration" => {
            (200, json!({"issuer": own, "jwks_uri": format!("{own}/keys")}))
        }
        "/keys" => (200, json!({ "keys": mock.keys })),
        "/tokens" => match spec["token"].as_str() {
            Some("outsider") => {
                let user = json!({"username": "out", "uid": "7", "groups": ["g"], "extra": {"k": ["v"]}});
                (200, json!({"status": {"authenticated": true, "user": user}}))
            }
            Some("number") => (200, json!({"status": {"authenticated": true, "user": {"username": 7}}})),
            Some("nulls") => {
                let user = json!({"username": "n", "groups": null, "extra": {"k": null}});
                (200, json!({"status": {"authenticated": true, "user": user, "audiences": null}}))
            }
            Some("other") => (200, json!({"status": {"authenticated": true, "audiences": ["elsewhere"]}})),
            _ => (200, json!({"status": {"authenticated": false, "error": "nobody"}})),
        },
        "/images" => match spec["containers"].to_string() {
            images if images.contains("ill") => (400, json!({})),
            images if images.contains("bad") => (200, json!({"status": {"reason": "it is bad"}})),
            _ => (200, json!({"status": {"allowed": true}})),
        },
        "/access" => match spec["user"].as_str() {
            Some("yes") => (200, json!({"status": {"allowed": true, "reason": "so it is"}})),
            Some("never") => (200, json!({"status": {"allowed": false, "denied": true, "reason": "never"}})),
            Some("both") => (200, json!({"status": {"allowed": true, "denied": true}})),
            Some("quoted") => (200, json!({"status": {"denied": "true"}})),
            Some("ill") => (400, json!({})),
            _ => (200, json!({"status": {"allowed": false, "reason": "who?"}})),
        },
        _ => (404, json!({})),
    };
    let response = Response::builder().status(code).body(Full::new(Bytes::from(response.to_string())));
    Ok(response.unwrap())
}

fn key() -> jwt::SigningKey {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    jwt::SigningKey::from_pem(key.serialize_pem().as_bytes()).unwrap()
}

async fn send(world: &World, method: &str, path: &str, token: &str, object: Value) -> TestResponse {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("authorization", format!("Bearer {token}"))
        .header("content-type", "application/json")
        .body(body(if object.is_null() { String::new() } else { object.to_string() }))
        .unwrap();
    let (parts, body) = world.server.handle(Peer::Plain, request).await.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    TestResponse { code: parts.status.as_u16(), headers: parts.headers, text }
}

const WHOAMI: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

/// The user that a token authenticates as.
async fn who(world: &World, token: &str) -> Option<Value> {
    let response = send(world, "POST", WHOAMI, token, json!({})).await;
    match response.code {
        201 => Some(response.json()["status"]["userInfo"].clone()),
        401 => None,
        code => panic!("{code}: {}", response.text),
    }
}

fn configured_issuers(
    config: &str,
    outside: &MockServer,
    own: &[String],
) -> Result<Vec<Arc<oidc::Issuer>>, String> {
    issuers_through(config, outside, own, &Egress::default())
}

fn issuers_through(
    config: &str,
    outside: &MockServer,
    own: &[String],
    egress: &Egress,
) -> Result<Vec<Arc<oidc::Issuer>>, String> {
    let indented = outside.pem.replace('\n', "\n        ");
    let text = config.replace("URL", &outside.url).replace("PEM", &format!("|\n        {indented}"));
    let text = format!("apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n{text}");
    let config = configuration::Configuration::parse(&text).map_err(|e| e.to_string())?;
    let all: Vec<String> = oidc::keys::ALGORITHMS.iter().map(|name| name.to_string()).collect();
    let compiled = config.compile(own).map_err(|e| e.to_string())?;
    let issuer = |(settings, mapper)| oidc::Issuer::new(&settings, mapper, &all, egress).map(Arc::new);
    compiled.into_iter().map(issuer).collect()
}

const ISSUER: &str = "jwt:
- issuer:
    url: URL
    audiences: [us, them]
    audienceMatchPolicy: MatchAny
    certificateAuthority: PEM
  claimValidationRules:
  - {expression: 'claims.hd == \"example.org\"', message: 'not of ours'}
  - {claim: kind, requiredValue: person}
  claimMappings:
    username: {expression: 'claims.sub + (claims.?admin.orValue(false) ? \":admin\" : \"\")'}
    groups: {claim: roles, prefix: 'oidc:'}
    uid: {claim: uid}
    extra: [{key: example.org/tenant, valueExpression: 'claims.tenant__dot__id'}]
  userValidationRules:
  - {expression: '!user.username.startsWith(\"system:\")', message: 'reserved'}
  - {expression: '!(\"banned\" in user.extra.?example__dot__org__slash__tenant.orValue([]))'}
";

#[tokio::test]
async fn issuers() {
    let outside = MockServer::new().await;
    let (first, second) = (key(), key());
    outside.state.lock().unwrap().keys = vec![first.public.to_jwk(), json!({"kty": "oct", "k": "AA"})].into();
    let mut config = Config::new(authentication::Config {
        issuers: configured_issuers(ISSUER, &outside, &[]).unwrap(),
        ..authentication::Config::default()
    });
    config.authorization = vec![Mode::AlwaysAllow.into()];
    let world = World::with(config);
    let claims = |more: Value| {
        let mut claims = json!({
            "iss": outside.url, "aud": "us", "exp": 1_700_003_600, "sub": "jane", "uid": "u", "jti": "j",
            "hd": "example.org", "kind": "person", "roles": ["dev", "ops"], "tenant.id": ["t"],
        });
        for (key, value) in more.as_object().unwrap() {
            claims[key] = value.clone();
        }
        claims
    };
    let expect = json!({
        "username": "jane", "uid": "u", "groups": ["oidc:dev", "oidc:ops", "system:authenticated"],
        "extra": {"authentication.kubernetes.io/credential-id": ["JTI=j"], "example.org/tenant": ["t"]},
    });
    let good = first.sign(&claims(json!({}))).unwrap();
    assert_eq!(who(&world, &good).await, Some(expect.clone()));
    for (more, name) in [
        (json!({"admin": true, "roles": "one"}), Some("jane:admin")),
        (json!({"aud": ["x", "them"]}), Some("jane")),
        (json!({"aud": ["x"]}), None),
        (json!({"exp": 1_700_000_000}), None),
        (json!({"exp": null}), None),
        (json!({"exp": "1700003600", "nbf": "1700000000"}), Some("jane")),
        (json!({"exp": "1700000000"}), None),
        (json!({"exp": "inf"}), None),
        (json!({"iat": "2020-01-01T00:00:00Z"}), None),
        (json!({"aud": ["us", 1]}), None),
        (json!({"nonce": 1}), None),
        (json!({"nonce": null, "iat": 1.5}), Some("jane")),
        (json!({"_claim_names": {"other": "s"}}), None),
        (json!({"nbf": 1_700_000_050}), Some("jane")),
        (json!({"nbf": 1_700_000_070}), None),
        (json!({"iss": "https://elsewhere"}), None),
        (json!({"hd": "example.com"}), None),
        (json!({"kind": "machine"}), None),
        (json!({"sub": "system:admin"}), None),
        (json!({"tenant.id": ["banned"]}), None),
        (json!({"tenant.id": ["banned"], "tenant__dot__id": ["t"]}), None),
        (json!({"sub": ""}), None),
        (json!({"sub": 7}), None),
        (json!({"roles": 7}), None),
    ] {
        let found = who(&world, &first.sign(&claims(more.clone())).unwrap()).await;
        assert_eq!(found.as_ref().and_then(|user| user["username"].as_str()), name, "{more}");
    }
    // Discovered once, and the keys fetched once.
    let paths: Vec<String> = outside.requests().into_iter().map(|(path, _)| path).collect();
    assert_eq!(paths, ["/.well-known/openid-configuration", "/keys"]);
    // Groups from a distributed claim, whose issuer must be verified too.
    let mut far = claims(json!({"_claim_names": {"roles": "s"}, "_claim_sources": {"s": {
        "endpoint": format!("{}/claims", outside.url), "access_token": "t"}}}));
    far.as_object_mut().unwrap().remove("roles");
    for (aud, groups) in [("us", Some(json!(["oidc:far", "system:authenticated"]))), ("x", None)] {
        let payload = json!({"iss": outside.url, "aud": aud, "exp": 1_700_003_600, "roles": ["far"]});
        outside.state.lock().unwrap().claims = first.sign(&payload).unwrap();
        far["jti"] = aud.into();
        let token = first.sign(&far).unwrap();
        let (found, same) = tokio::join!(who(&world, &token), who(&world, &token));
        assert_eq!(found, same);
        assert_eq!(outside.requests().iter().filter(|(path, _)| path == "/claims").count(), 1);
        assert_eq!(found.map(|user| user["groups"].clone()), groups, "{aud}");
    }
    outside.requests();
    // An unknown key triggers a fetch each time, and is trusted once it is published.
    let rotated = second.sign(&claims(json!({}))).unwrap();
    assert_eq!(who(&world, &rotated).await, None);
    outside.state.lock().unwrap().keys = vec![second.public.to_jwk()].into();
    assert_eq!(who(&world, &rotated).await, Some(expect));
    assert_eq!(outside.requests().len(), 2);
    // A recently verified token stays valid until its cache entry expires.
    assert!(who(&world, &good).await.is_some());
    world.advance(11);
    assert_eq!(who(&world, &good).await, None);
    let forged = rotated.rsplit_once('.').unwrap().0.to_owned() + ".AAAA";
    assert_eq!(who(&world, &forged).await, None);
    // Reconfigure with other issuers, and allow anonymous access on only one path.
    let condition = configuration::AnonymousCondition { path: "/livez/ping".into() };
    let anonymous = configuration::AnonymousConfig { enabled: true, conditions: vec![condition] };
    world.server.authenticator.reconfigure(Vec::new(), anonymous);
    assert_eq!(who(&world, &rotated).await, None);
    for (path, code) in [("/livez/ping", 200), ("/livez", 401), ("/version", 401)] {
        let request = Request::get(path).body(body("")).unwrap();
        assert_eq!(world.server.handle(Peer::Plain, request).await.status(), code, "{path}");
    }
}

#[tokio::test]
async fn the_fetching_of_keys_is_shown() {
    const FAMILY: &str = "apiserver_authentication_jwt_authenticator_jwks_fetch_last";
    let outside = MockServer::new().await;
    let issuers = configured_issuers(ISSUER, &outside, &[]).unwrap();
    let world =
        World::with(Config::new(authentication::Config { issuers, ..authentication::Config::default() }));
    let token = key().sign(&json!({"iss": outside.url, "aud": "us", "exp": 1_700_003_600})).unwrap();
    assert_eq!(who(&world, &token).await, None);
    world.advance(5);
    outside.state.lock().unwrap().keys = vec![json!("no key")].into();
    assert_eq!(who(&world, &token).await, None);
    let issuer = format!("jwt_issuer_hash=sha256:{}", hex::encode(Sha256::digest(&outside.url)));
    for (end, label, expect) in [
        ("timestamp_seconds", "result=success".to_owned(), 1_700_000_000),
        ("timestamp_seconds", "result=failure".to_owned(), 1_700_000_005),
        ("key_set_info", format!("hash=sha256:{}", hex::encode(Sha256::digest(r#"{"keys":[]}"#))), 1),
    ] {
        let found = sum(&world, &format!("{FAMILY}_{end}"), &format!("{issuer} {label}")).await;
        assert_eq!(found as u64, expect, "{label}");
    }
}

/// An egress proxy for the control plane at `socket`, and its tunnel count.
fn proxied(socket: &std::path::Path) -> (Egress, Arc<Mutex<usize>>) {
    let (listener, made) = (UnixListener::bind(socket).unwrap(), Arc::new(Mutex::new(0)));
    let counted = made.clone();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (mut near, mut head) = (BufReader::new(near), String::new());
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(near.read_line(&mut head).await.unwrap(), 0);
            }
            let mut far = TcpStream::connect(head.split(' ').nth(1).unwrap()).await.unwrap();
            *counted.lock().unwrap() += 1;
            near.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    let text = json!({"apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration",
        "egressSelections": [{"name": "controlplane", "connection": {"proxyProtocol": "HTTPConnect",
            "transport": {"uds": {"udsName": socket.to_str().unwrap()}}}}]});
    (egress::read(&text.to_string(), &|_| Err(String::new())).unwrap(), made)
}

#[tokio::test]
async fn issuers_and_webhooks_are_reached_by_the_selected_way() {
    let (outside, directory) = (MockServer::new().await, tempfile::tempdir().unwrap());
    outside.state.lock().unwrap().keys = vec![key().public.to_jwk()].into();
    let (egress, made) = proxied(&directory.path().join("proxy"));
    let tunnels = || std::mem::take(&mut *made.lock().unwrap());
    let issuer = |selected: &str| {
        let config = ISSUER.replace("url: URL", &format!("url: URL\n    egressSelectorType: '{selected}'"));
        issuers_through(&config, &outside, &[], &egress).map(|mut all| all.remove(0))
    };
    issuer("").unwrap().reach(Timestamp::UNIX_EPOCH).await.unwrap();
    assert_eq!(tunnels(), 0);
    // One tunnel for the issuer's discovery, and one for its keys.
    issuer("controlplane").unwrap().reach(Timestamp::UNIX_EPOCH).await.unwrap();
    assert_eq!(tunnels(), 2);
    assert!(issuer("cluster").err().unwrap().contains("is not configured"));
    assert!(issuer("etcd").err().unwrap().contains("either controlplane or cluster"));

    let file = directory.path().join("webhook");
    let server = format!("{}/.well-known/openid-configuration", outside.url);
    let text = json!({"clusters": [{"cluster": {"server": server, "insecure-skip-tls-verify": true}}]});
    std::fs::write(&file, text.to_string()).unwrap();
    let endpoint = Endpoint::from_kubeconfig(&file, &egress.control_plane).unwrap();
    endpoint.get(None, Duration::from_secs(60)).await.unwrap();
    assert_eq!(tunnels(), 1);
}

#[tokio::test]
async fn redirects_are_followed_and_a_token_stays_with_its_server() {
    let (outside, mut other) = (MockServer::new().await, MockServer::new().await);
    other.pem.push_str(&outside.pem);
    let get = async |path: &str| {
        let endpoint = Endpoint::of(&format!("{}/{path}", outside.url), &other.reach()).unwrap();
        endpoint.get(Some("t"), Duration::from_secs(60)).await.map_err(|e| e.to_string())
    };
    get("moved?/claims").await.unwrap();
    assert!(get("moved").await.unwrap_err().contains("too many redirects"));
    let elsewhere = get(&format!("moved?{}/claims", other.url)).await.unwrap_err();
    assert!(elsewhere.contains("unexpected status 401"), "{elsewhere}");
}

#[tokio::test]
async fn one_fetch_of_keys_serves_all_who_wait_for_it() {
    let outside = MockServer::new().await;
    outside.state.lock().unwrap().keys = vec![json!("no key")].into();
    let issuer = configured_issuers(ISSUER, &outside, &[]).unwrap().remove(0);
    let token = key().sign(&json!({"iss": outside.url, "aud": "us", "exp": 1_700_003_600})).unwrap();
    let now = jiff::Timestamp::from_second(1_700_000_000).unwrap();
    // A failed fetch is shared too.
    for found in futures::future::join_all((0..10).map(|_| issuer.authenticate(&token, now))).await {
        assert!(found.is_err_and(|why| why.contains("reading the keys")));
    }
    let paths: Vec<String> = outside.requests().into_iter().map(|(path, _)| path).collect();
    assert_eq!(paths, ["/.well-known/openid-configuration", "/keys"]);
    // The fetch continues after the request that started it is dropped.
    assert!(issuer.authenticate(&token, now).now_or_never().is_none());
    let pending = async {
        while outside.requests().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), pending).await.unwrap();
}

#[tokio::test]
async fn what_is_wrong_with_issuers() {
    let outside = MockServer::new().await;
    let head = "jwt: [{issuer: {url: 'https://i', audiences: [a]}, claimMappings: {username: ";
    let table = [
        (
            "jwt: [{}]".to_owned(),
            "[jwt[0].issuer.url: Required value, jwt[0].issuer.audiences: Required value: at least one \
          jwt[0].issuer.audiences is required, jwt[0].claimMappings.username: Required value: claim or expression is required]",
        ),
        (
            format!("{head}{{claim: sub}}}}}}]"),
            "jwt[0].claimMappings.username.prefix: Required value: prefix is required",
        ),
        (format!("{head}{{claim: sub, expression: a}}}}}}]"), "claim and expression can't both be set"),
        (format!("{head}{{expression: claims.email}}}}}}]"), "claims.email_verified must be used in"),
        (
            format!("{head}{{expression: 'claims.'}}}}}}]"),
            "compilation failed: ERROR: <input>:1:8: Syntax error",
        ),
        (
            format!(
                "{head}{{claim: sub, prefix: ''}}, extra: [{{key: K8s.io/a, valueExpression: 'x'}}]}}}}]"
            ),
            "must be lowercase",
        ),
        (
            format!(
                "{head}{{claim: sub, prefix: ''}}}}, claimValidationRules: [{{expression: claims.a}}]}}]"
            ),
            "jwt[0].claimValidationRules[0].expression: Invalid value: \"claims.a\": must evaluate to bool",
        ),
        (
            format!(
                "{head}{{claim: sub, prefix: ''}}}}, userValidationRules: [{{expression: user.nam == ''}}]}}]"
            ),
            "undefined field 'nam'",
        ),
        (
            "anonymous: {enabled: false, conditions: [{path: /a}]}".into(),
            "enabled should be set to true when conditions",
        ),
        ("jwt: [{issuer: {urls: a}}]".into(), "strict decoding error: unknown field"),
    ];
    for (text, expect) in table {
        let found = configured_issuers(&text, &outside, &[]).err().unwrap_or_default();
        assert!(found.contains(expect), "{text}: {found}");
    }
}

#[tokio::test]
async fn tokens_that_a_webhook_knows() {
    let outside = MockServer::new().await;
    let hook = token_hook(&outside);
    let mut config =
        Config::new(authentication::Config { webhook: Some(hook), ..authentication::Config::default() });
    config.authorization = vec![Mode::AlwaysAllow.into()];
    let world = World::with(config);
    let expect = json!({
        "username": "out", "uid": "7", "groups": ["g", "system:authenticated"], "extra": {"k": ["v"]},
    });
    for _ in 0..2 {
        assert_eq!(who(&world, "outsider").await, Some(expect.clone()));
        assert_eq!(who(&world, "nobody").await, None);
    }
    let requests = outside.requests();
    assert_eq!(requests.len(), 2, "both results are cached");
    assert_eq!(requests[0].1["metadata"], json!({}));
    assert_eq!(
        (&requests[0].1["apiVersion"], &requests[0].1["spec"]["token"]),
        (&json!("authentication.k8s.io/v1"), &json!("outsider"))
    );
    world.advance(121);
    assert!(who(&world, "outsider").await.is_some());
    assert_eq!(outside.requests().len(), 1);
    assert_eq!(requests[0].1["spec"]["audiences"], json!(["api"]));
    assert_eq!(who(&world, "other").await, None, "the token is for another audience");
    // Nor does a review with an additional audience make it valid.
    let both = json!({"spec": {"token": "other", "audiences": ["api", "elsewhere"]}});
    send(&world, "POST", "/apis/authentication.k8s.io/v1/tokenreviews", "outsider", both).await.ok();
    let protocol = "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.ZWxzZXdoZXJlCm90aGVy";
    let request = http::Request::get("/version")
        .header("connection", "upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-protocol", protocol);
    let response = world.server.handle(Peer::Plain, request.body(apiserver::body::body("")).unwrap()).await;
    assert_eq!(response.status(), 401);
    assert_eq!(who(&world, "number").await, None, "a non-string name is not treated as empty");
    assert_eq!(who(&world, "nulls").await.unwrap()["username"], "n");
    let review = |token: &str, audience: &str| json!({"spec": {"token": token, "audiences": [audience]}});
    for (token, audience, authenticated) in [
        ("outsider", "api", true),
        ("outsider", "x", false),
        ("other", "elsewhere", true),
        ("other", "api", false),
    ] {
        let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
        let response = send(&world, "POST", reviews, "outsider", review(token, audience)).await.ok();
        assert_eq!(
            response["status"]["authenticated"].as_bool().unwrap_or_default(),
            authenticated,
            "{token} {audience}"
        );
    }
}

fn token_hook(outside: &MockServer) -> token_webhook::Webhook {
    let holds = jiff::SignedDuration::from_secs(120);
    token_webhook::Webhook::new(outside.endpoint("tokens"), "v1", holds, vec!["api".to_owned()]).unwrap()
}

#[tokio::test]
async fn a_burst_with_one_token_is_one_review_for_each_audience() {
    let outside = MockServer::new().await;
    let (hook, other) = (token_hook(&outside), ["other".to_owned()]);
    let ask = |audiences| hook.authenticate("outsider", audiences, jiff::Timestamp::UNIX_EPOCH);
    let found = futures::future::join_all([None, Some(other.as_slice()), None, None].map(ask)).await;
    let good: Vec<bool> = found.into_iter().map(|found| found.unwrap().is_some()).collect();
    assert_eq!(good, [true, false, true, true]);
    assert_eq!(outside.requests().len(), 2);
}

#[tokio::test]
async fn a_client_with_a_shorter_timeout_than_the_webhook_gets_in() {
    let outside = MockServer::new().await;
    let hook = token_hook(&outside);
    let tries = async {
        loop {
            // It does not wait at all.
            if let Some(found) =
                hook.authenticate("outsider", None, jiff::Timestamp::UNIX_EPOCH).now_or_never()
            {
                break found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let found = tokio::time::timeout(Duration::from_secs(60), tries).await.unwrap();
    assert_eq!(found.unwrap().unwrap().user.name, "out");
    assert_eq!(outside.requests().len(), 1);
}

#[tokio::test]
async fn a_webhook_that_is_late_is_not_asked_again() {
    let outside = MockServer::new().await;
    let endpoint = outside.endpoint("silent").retrying_after(Duration::ZERO);
    let failure = endpoint.post(&json!({}), Duration::from_millis(300)).await.unwrap_err();
    assert!(failure.to_string().contains("deadline exceeded"), "{failure}");
    // On a busy machine even the first request may not have arrived.
    assert!(outside.requests().len() <= 1);
}

#[tokio::test]
async fn after_which_responses_a_review_and_a_delivery_go_on() {
    let outside = MockServer::new().await;
    let endpoint = outside.endpoint("access").retrying_after(Duration::ZERO);
    let (plain, own, time_limit) = (("a", "b"), format!("{}/tokens", outside.url), Duration::from_secs(60));
    // The initial error response and its count; then, for a review and for a delivery, whether it succeeds
    // and after how many requests.
    for (code, header, times, review, delivery) in [
        (502, plain, 1, (true, 2), (true, 2)),
        (502, plain, 9, (false, 5), (false, 5)),
        (404, plain, 1, (false, 1), (true, 2)),
        (413, plain, 1, (false, 1), (false, 1)),
        (503, ("retry-after", "3600"), 1, (true, 2), (true, 2)),
        (200, plain, 1, (false, 1), (true, 1)),
        (429, ("retry-after", "0"), 9, (true, 10), (true, 10)),
        (307, ("location", &own), 1, (true, 2), (true, 2)),
        (308, ("location", "/access"), 99, (false, 10), (false, 50)),
        (307, ("location", "https://elsewhere/access"), 9, (false, 1), (false, 5)),
    ] {
        let response =
            Response::builder().status(code).header(header.0, header.1).body(Full::from("[]")).unwrap();
        let prepare = || outside.state.lock().unwrap().first = vec![response.clone(); times].into();
        prepare();
        let is_well = endpoint.post(&json!({}), time_limit).await.is_ok();
        assert_eq!((is_well, outside.requests().len()), review, "{code} {header:?}");
        prepare();
        let is_well = endpoint.deliver(Bytes::new(), time_limit).await.is_ok();
        assert_eq!((is_well, outside.requests().len()), delivery, "{code} {header:?}");
    }
}

#[tokio::test]
async fn rights_that_a_webhook_knows() {
    let outside = MockServer::new().await;
    let hook = |policy: &str, condition: &str, path: &str| {
        let mut settings = WebhookSettings::of_flags("", "v1", Duration::from_secs(60), Duration::ZERO);
        settings.failure_policy = policy.into();
        let conditions = match condition {
            "" => Vec::new(),
            source => vec![webhook::Condition::compile(source).unwrap()],
        };
        AuthorizerEntry::Webhook(Arc::new(webhook::Webhook::new(
            "w".into(),
            outside.endpoint(path),
            settings,
            conditions,
        )))
    };
    let tokens = ["yes", "never", "both", "quoted", "ill", "else"].map(|name| format!("{name},{name},0"));
    let mut config = Config::new(authentication::Config {
        token_file: authentication::token_file::Tokens::parse(&tokens.join("\n")).ok(),
        ..authentication::Config::default()
    });
    config.authorization = vec![hook("NoOpinion", "", "access")];
    let world = World::with(config);
    let maps = "/api/v1/namespaces/n/configmaps?labelSelector=a%3Db&fieldSelector=metadata.name%3Dx";
    for (user, code, words) in [
        ("yes", 200, ""),
        ("never", 403, "in the namespace \\\"n\\\": never"),
        ("both", 500, "both allow and deny response"),
        ("quoted", 500, "failed to decode the response"),
        ("ill", 500, "Internal Server Error: \"/api/v1/namespaces/n/configmaps\": Post"),
        ("else", 403, "who?"),
    ] {
        let response = send(&world, "GET", maps, user, Value::Null).await;
        assert_eq!(response.code, code, "{user}: {}", response.text);
        assert!(words.is_empty() || response.text.contains(words), "{user}: {}", response.text);
    }
    let requests = outside.requests();
    assert_eq!(requests[0].1["metadata"], json!({}));
    assert_eq!(
        requests[0].1["spec"],
        json!({
            "resourceAttributes": {
                "namespace": "n", "verb": "list", "version": "v1", "resource": "configmaps", "name": "x",
                "fieldSelector": {"requirements": [{"key": "metadata.name", "operator": "In", "values": ["x"]}]},
                "labelSelector": {"requirements": [{"key": "a", "operator": "In", "values": ["b"]}]},
            },
            "user": "yes", "groups": ["system:authenticated"], "uid": "0",
        })
    );
    // Allow decisions are cached, and others are requested again.
    for user in ["yes", "else"] {
        send(&world, "GET", maps, user, Value::Null).await;
    }
    assert_eq!(outside.requests().len(), 1);
    let access =
        |user: &str| json!({"spec": {"user": user, "nonResourceAttributes": {"path": "/x", "verb": "get"}}});
    for (user, expect) in [
        ("yes", json!({"allowed": true, "reason": "so it is"})),
        ("never", json!({"allowed": false, "denied": true, "reason": "never"})),
    ] {
        let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let response = send(&world, "POST", reviews, "yes", access(user)).await.ok();
        assert_eq!(response["status"], expect, "{user}");
    }
    outside.requests();
    for (policy, condition, path, code, calls) in [
        ("Deny", "", "none", 500, 1),
        ("Deny", "request.user == 'unknown-user'", "access", 200, 0),
        ("Deny", "request.resourceAttributes.verb == 'get'", "access", 200, 0),
        (
            "Deny",
            "request.resourceAttributes.fieldSelector.requirements[0].key == 'metadata.name'",
            "access",
            403,
            1,
        ),
        ("Deny", "request.nonResourceAttributes.path == '/x'", "access", 500, 0),
        ("NoOpinion", "request.nonResourceAttributes.path == '/x'", "access", 200, 0),
    ] {
        let requests = vec![hook(policy, condition, path), Mode::AlwaysAllow.into()];
        world.server.authorizer.reconfigure(requests);
        let response = send(&world, "GET", maps, "never", Value::Null).await;
        assert_eq!(
            (response.code, outside.requests().len()),
            (code, calls),
            "{policy} {condition}: {}",
            response.text
        );
    }
    // The metrics accumulate across all these configurations.
    for (end, label, expect) in [
        ("webhook_evaluations_total", "result=error", 3),
        ("webhook_duration_seconds_count", "result=error", 3),
        ("webhook_evaluations_fail_open_total", "result=error", 2),
        ("match_condition_evaluation_seconds_count", "type=Webhook", 5),
        ("match_condition_exclusions_total", "type=Webhook", 2),
        ("match_condition_evaluation_errors_total", "type=Webhook", 2),
    ] {
        let found = sum(&world, &format!("apiserver_authorization_{end}"), &format!("name=w {label}")).await;
        assert_eq!(found as u64, expect, "{end}");
    }
    for (source, why) in [
        ("request.user", "must evaluate to bool but got string"),
        ("request.usr == ''", "compilation failed: ERROR: <input>:1:8: undefined field 'usr'"),
    ] {
        let found = webhook::Condition::compile(source).err().unwrap();
        assert!(found.contains(why), "{found}");
    }
}

#[tokio::test]
async fn a_webhook_receives_its_timeout() {
    let outside = MockServer::new().await;
    for (milliseconds, expect) in [(30_000, "timeout=30s"), (29_500, "timeout=29.5s")] {
        let endpoint = outside.endpoint("query?own=1");
        let result = endpoint.deliver(Bytes::new(), Duration::from_millis(milliseconds)).await;
        assert_eq!(result.unwrap(), expect);
    }
}
