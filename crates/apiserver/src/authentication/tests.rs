//! Tests of valid and invalid credentials. An invalid credential gives 401, never the anonymous user.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::FutureExt as _;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer as CaIssuer, KeyPair,
    PKCS_ECDSA_P256_SHA256, PublicKeyData as _,
};
use tree::json;

use super::service_account::{BoundObject, Ref, Request};
use super::*;

const NOW: &str = "2026-11-21T12:00:00Z";
const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

fn now() -> Timestamp {
    NOW.parse().unwrap()
}

fn key() -> String {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem()
}

fn objects(resource: &str, namespace: &str, name: &str) -> Option<Value> {
    let uid = match (resource, namespace, name) {
        ("serviceaccounts", "ns", "sa") => "sa-uid",
        ("pods", "ns", "pod") => "pod-uid",
        ("pods", "ns", "gone") => {
            return Some(
                json!({"metadata": {"uid": "pod-uid", "deletionTimestamp": "2026-11-21T11:58:00Z"}}),
            );
        }
        ("pods", "ns", "going") => {
            return Some(
                json!({"metadata": {"uid": "pod-uid", "deletionTimestamp": "2026-11-21T11:59:30Z"}}),
            );
        }
        ("secrets", "ns", "secret") => "secret-uid",
        ("nodes", "", "node") => "node-uid",
        ("secrets", "kube-system", "bootstrap-token-abcdef") => {
            let encode = |s: &str| base64::engine::general_purpose::STANDARD.encode(s);
            return Some(json!({"type": "bootstrap.kubernetes.io/token", "metadata": {}, "data": {
                "token-id": encode("abcdef"), "token-secret": encode("0123456789abcdef"),
                "usage-bootstrap-authentication": encode("true"),
                "expiration": encode("2026-11-21T12:30:00Z"),
                "auth-extra-groups": encode("system:bootstrappers:kubeadm:default-node-token")}}));
        }
        _ => return None,
    };
    Some(json!({"metadata": {"uid": uid}}))
}

/// An issuer with a local key, which never has to wait.
struct Issuer(service_account::Issuer);

impl Issuer {
    fn new(name: &str, key: jwt::SigningKey) -> Self {
        Self(service_account::Issuer::new(name, key))
    }

    fn issue(&self, request: Request<'_>) -> Result<String, String> {
        self.0.issue(request).now_or_never().unwrap()
    }
}

fn request() -> Request<'static> {
    Request {
        namespace: "ns",
        service_account: Ref { name: "sa".into(), uid: "sa-uid".into() },
        bound: BoundObject::Nothing,
        audiences: vec!["api".into()],
        seconds: 3600,
        warn_after: None,
        now: now(),
        jti: "j".into(),
    }
}

fn bound(name: &str, uid: &str) -> Ref {
    Ref { name: name.into(), uid: uid.into() }
}

/// [`Authenticator::identify`] without remote authenticators or other servers.
fn identify(
    a: &Authenticator,
    peer: &Peer,
    headers: &HeaderMap,
    lookup: &Lookup,
    now: Timestamp,
) -> Result<Arc<UserInfo>, Status> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(a.identify(peer, headers, "/", lookup, || ready(false), now)).user
}

fn authenticator(keys: Vec<jwt::VerifyingKey>, anonymous: bool) -> Authenticator {
    let verifier = service_account::Verifier::new(vec![ISSUER.into()], vec!["api".into()], keys, true);
    Authenticator::new(Config {
        anonymous,
        request_header: None,
        x509: None,
        service_accounts: Some(Arc::new(verifier)),
        token_file: Some(token_file::Tokens::parse("secret,jane,42,\"dev,ops\"\nplain,joe,7\n").unwrap()),
        bootstrap_tokens: true,
        ..Config::default()
    })
}

fn bearer(token: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
    headers
}

fn who(a: &Authenticator, token: &str, at: Timestamp) -> Result<String, u16> {
    identify(a, &Peer::Plain, &bearer(token), &objects, at).map(|u| u.name.clone()).map_err(|s| s.code)
}

const SA: &str = "system:serviceaccount:ns:sa";

#[test]
fn service_account_tokens() {
    let pem = key();
    let keys = jwt::VerifyingKey::from_pem(pem.as_bytes()).unwrap();
    let issuer = Issuer::new(ISSUER, jwt::SigningKey::from_pem(pem.as_bytes()).unwrap());
    let foreign = Issuer::new(ISSUER, jwt::SigningKey::from_pem(key().as_bytes()).unwrap());
    let elsewhere = Issuer::new("https://other", jwt::SigningKey::from_pem(pem.as_bytes()).unwrap());
    let pod = |name, uid| Request { bound: BoundObject::Pod(bound(name, uid), None), ..request() };
    let table = [
        ("plain", issuer.issue(request()), true),
        ("pod", issuer.issue(pod("pod", "pod-uid")), true),
        ("pod that is another one now", issuer.issue(pod("pod", "old-uid")), false),
        ("pod that never was", issuer.issue(pod("none", "pod-uid")), false),
        ("pod deleted two minutes ago", issuer.issue(pod("gone", "pod-uid")), false),
        ("pod deleted just now", issuer.issue(pod("going", "pod-uid")), true),
        (
            "secret",
            issuer.issue(Request { bound: BoundObject::Secret(bound("secret", "secret-uid")), ..request() }),
            true,
        ),
        (
            "another secret",
            issuer.issue(Request { bound: BoundObject::Secret(bound("x", "secret-uid")), ..request() }),
            false,
        ),
        (
            "node",
            issuer.issue(Request { bound: BoundObject::Node(bound("node", "node-uid")), ..request() }),
            true,
        ),
        (
            "another node",
            issuer.issue(Request { bound: BoundObject::Node(bound("node", "x")), ..request() }),
            false,
        ),
        (
            "a pod's node is only a note",
            issuer.issue(Request {
                bound: BoundObject::Pod(bound("pod", "pod-uid"), Some(bound("away", "x"))),
                ..request()
            }),
            true,
        ),
        ("another account", issuer.issue(Request { service_account: bound("sa", "x"), ..request() }), false),
        (
            "no such account",
            issuer.issue(Request { service_account: bound("y", "sa-uid"), ..request() }),
            false,
        ),
        ("another audience", issuer.issue(Request { audiences: vec!["vault".into()], ..request() }), false),
        ("no audience, as of old", issuer.issue(Request { audiences: vec![], ..request() }), true),
        ("another key", foreign.issue(request()), false),
        ("another issuer", elsewhere.issue(request()), false),
        (
            "from the future",
            issuer.issue(Request { now: now() + SignedDuration::from_mins(5), ..request() }),
            false,
        ),
        ("expired", issuer.issue(Request { now: now() - SignedDuration::from_hours(2), ..request() }), false),
        (
            "expired within the leeway",
            issuer.issue(Request { now: now() - SignedDuration::from_secs(3630), ..request() }),
            true,
        ),
    ];
    for (case, token, good) in table {
        let token = token.unwrap();
        let a = authenticator(keys.clone(), true);
        let expect = if good { Ok(SA.to_owned()) } else { Err(401) };
        assert_eq!(who(&a, &token, now()), expect, "{case}");
        if good {
            assert_eq!(who(&a, &token, now()), expect, "{case}, again");
        }
    }
}

#[tokio::test]
async fn only_a_new_token_for_this_server_waits_for_the_store() {
    let pem = key();
    let a = authenticator(jwt::VerifyingKey::from_pem(pem.as_bytes()).unwrap(), true);
    let issuer = Issuer::new(ISSUER, jwt::SigningKey::from_pem(pem.as_bytes()).unwrap());
    let foreign = Issuer::new(ISSUER, jwt::SigningKey::from_pem(key().as_bytes()).unwrap());
    let unknown = || Request { service_account: bound("new", "x"), ..request() };
    let ago = |minutes: i64| Request { now: now() - SignedDuration::from_mins(minutes), ..unknown() };
    for (case, token, waits) in [
        ("new", issuer.issue(ago(1)), true),
        ("good", issuer.issue(request()), false),
        ("of an account that is gone", issuer.issue(ago(30)), false),
        ("expired", issuer.issue(ago(120)), false),
        ("another audience", issuer.issue(Request { audiences: vec!["vault".into()], ..unknown() }), false),
        ("another key", foreign.issue(unknown()), false),
        ("from the future", issuer.issue(ago(-5)), false),
    ] {
        let waited = Arc::new(AtomicBool::new(false));
        let has_come = waited.clone();
        // The service account appears after catching up with the store.
        let lookup = move |resource: &str, namespace: &str, name: &str| match name {
            "new" => has_come.load(Ordering::Relaxed).then(|| json!({"metadata": {"uid": "x"}})),
            _ => objects(resource, namespace, name),
        };
        let catch_up = || {
            waited.store(true, Ordering::Relaxed);
            ready(true)
        };
        let headers = bearer(&token.unwrap());
        let found = a.identify(&Peer::Plain, &headers, "/", &lookup, catch_up, now()).await;
        assert_eq!(waited.load(Ordering::Relaxed), waits, "{case}");
        assert_eq!(found.user.is_ok(), waits || case == "good", "{case}");
    }
}

#[test]
fn tampered_tokens() {
    let pem = key();
    let a = authenticator(jwt::VerifyingKey::from_pem(pem.as_bytes()).unwrap(), true);
    let signing = jwt::SigningKey::from_pem(pem.as_bytes()).unwrap();
    let good = Issuer::new(ISSUER, signing).issue(request()).unwrap();
    assert_eq!(who(&a, &good, now()), Ok(SA.into()));
    let parts: Vec<&str> = good.split('.').collect();
    let encode = |v: Value| URL_SAFE_NO_PAD.encode(v.to_string());
    let payload = String::from_utf8(URL_SAFE_NO_PAD.decode(parts[1]).unwrap()).unwrap();
    let other = URL_SAFE_NO_PAD.encode(payload.replace("ns:sa", "kube-system:admin"));
    for (case, token) in [
        ("payload", format!("{}.{other}.{}", parts[0], parts[2])),
        ("alg none", format!("{}.{}.", encode(json!({"alg": "none"})), parts[1])),
        (
            "alg RS256 with an EC key",
            format!("{}.{}.{}", encode(json!({"alg": "RS256"})), parts[1], parts[2]),
        ),
        ("alg HS256", format!("{}.{}.{}", encode(json!({"alg": "HS256"})), parts[1], parts[2])),
        (
            "unknown key id",
            format!("{}.{}.{}", encode(json!({"alg": "ES256", "kid": "x"})), parts[1], parts[2]),
        ),
        ("crit", format!("{}.{}.{}", encode(json!({"alg": "ES256", "crit": ["b64"]})), parts[1], parts[2])),
        ("no signature", format!("{}.{}.", parts[0], parts[1])),
        ("two parts", format!("{}.{}", parts[0], parts[1])),
        ("four parts", format!("{good}.x")),
        ("not base64", format!("{}.{}.%%%", parts[0], parts[1])),
        ("garbage", "garbage".into()),
    ] {
        assert_eq!(who(&a, &token, now()), Err(401), "{case}");
    }
}

#[test]
fn a_cached_token_still_expires() {
    let pem = key();
    let a = authenticator(jwt::VerifyingKey::from_pem(pem.as_bytes()).unwrap(), true);
    let issuer = Issuer::new(ISSUER, jwt::SigningKey::from_pem(pem.as_bytes()).unwrap());
    let token = issuer.issue(Request { now: now() - SignedDuration::from_secs(3595), ..request() }).unwrap();
    assert_eq!(who(&a, &token, now()), Ok(SA.into()));
    let gone = |_: &str, _: &str, _: &str| None;
    let at = |seconds| now() + SignedDuration::from_secs(seconds);
    let ask = |at| identify(&a, &Peer::Plain, &bearer(&token), &gone, at).map(|_| ());
    // It is cached for its remaining five seconds, not for ten.
    assert!(ask(at(4)).is_ok());
    assert!(ask(at(6)).is_err());
}

#[test]
fn keys_rotate() {
    let (old, new) = (key(), key());
    let mut keys = jwt::VerifyingKey::from_pem(old.as_bytes()).unwrap();
    keys.extend(jwt::VerifyingKey::from_pem(new.as_bytes()).unwrap());
    let a = authenticator(keys.clone(), true);
    for pem in [&old, &new] {
        let issuer = Issuer::new(ISSUER, jwt::SigningKey::from_pem(pem.as_bytes()).unwrap());
        assert_eq!(who(&a, &issuer.issue(request()).unwrap(), now()), Ok(SA.into()));
    }
    a.config.service_accounts.as_ref().unwrap().rotate(keys[1..].to_vec());
    let issuer = Issuer::new(ISSUER, jwt::SigningKey::from_pem(old.as_bytes()).unwrap());
    assert_eq!(who(&a, &issuer.issue(request()).unwrap(), now()), Err(401));
}

/// Keys in every form that openssl writes; the ids are SHA-256 sums that openssl gave for the public keys.
#[test]
fn key_files() {
    const RSA: &str = "7Ypuz-cPvuFWmQJIGS_muyVp24QmXNXgy9qhGWwEMkQ";
    const EC: &str = "crdiCgnIVatY_sxGxnAwvkmtptJ9IY2mZl2QuYcJDNg";
    const P521: &str = "ZH2ftD6r3tO73btQAeb0YES7ERLPpujiXjUkDXrSdSI";
    for (pem, private, id) in [
        (include_str!("testdata/rsa-pkcs1.pem"), true, RSA),
        (include_str!("testdata/rsa-pkcs8.pem"), true, RSA),
        (include_str!("testdata/rsa-public.pem"), false, RSA),
        (include_str!("testdata/ec-sec1.pem"), true, EC),
        (include_str!("testdata/ec-public.pem"), false, EC),
        (include_str!("testdata/p521-sec1.pem"), true, P521),
        (include_str!("testdata/p521-pkcs8.pem"), true, P521),
        (include_str!("testdata/p521-public.pem"), false, P521),
    ] {
        let public = jwt::VerifyingKey::from_pem(pem.as_bytes()).unwrap();
        assert_eq!(public.iter().map(|k| k.id.as_str()).collect::<Vec<_>>(), [id]);
        let jwk = public[0].to_jwk();
        let fields = if id == RSA { ["n", "e"] } else { ["x", "y"] };
        assert!(fields.iter().all(|f| jwk[f].as_str().is_some_and(|v| !v.is_empty())), "{jwk}");
        if private {
            let issuer = Issuer::new(ISSUER, jwt::SigningKey::from_pem(pem.as_bytes()).unwrap());
            let token = issuer.issue(request()).unwrap();
            assert_eq!(who(&authenticator(public, true), &token, now()), Ok(SA.into()));
        }
    }
}

#[test]
fn key_ids_and_forms() {
    let pem = key();
    let signing = jwt::SigningKey::from_pem(pem.as_bytes()).unwrap();
    let pair = KeyPair::from_pem(&pem).unwrap();
    let public = pair.public_key_pem();
    let from_public = jwt::VerifyingKey::from_pem(public.as_bytes()).unwrap();
    assert_eq!(from_public, std::slice::from_ref(&signing.public));
    let expect = URL_SAFE_NO_PAD.encode(Sha256::digest(pair.subject_public_key_info()));
    assert_eq!(signing.public.id, expect);
    let jwk = signing.public.to_jwk();
    assert_eq!(
        (jwk["kty"].as_str(), jwk["crv"].as_str(), jwk["kid"].as_str()),
        (Some("EC"), Some("P-256"), Some(&*expect))
    );
    assert!(jwt::VerifyingKey::from_pem(b"nothing").is_err());
}

#[test]
fn a_key_on_p384() {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let signing = jwt::SigningKey::from_pem(pair.serialize_pem().as_bytes()).unwrap();
    assert_eq!(signing.public.id, URL_SAFE_NO_PAD.encode(Sha256::digest(pair.subject_public_key_info())));
    let public = jwt::VerifyingKey::from_pem(pair.public_key_pem().as_bytes()).unwrap();
    let jwk = public[0].to_jwk();
    assert_eq!((jwk["crv"].as_str(), jwk["alg"].as_str()), (Some("P-384"), Some("ES384")));
    assert_eq!(["x", "y"].map(|half| jwk[half].as_str().unwrap().len()), [64, 64]);
    let token = Issuer::new(ISSUER, signing).issue(request()).unwrap();
    assert_eq!(who(&authenticator(public, true), &token, now()), Ok(SA.into()));
}

#[test]
fn headers() {
    let a = authenticator(Vec::new(), true);
    let strict = authenticator(Vec::new(), false);
    let none = |a: &Authenticator, h: &HeaderMap| {
        identify(a, &Peer::Plain, h, &objects, now())
            .map(|u| (u.name.clone(), u.groups.clone()))
            .map_err(|s| s.code)
    };
    let groups = |g: &[&str]| g.iter().map(|g| g.to_string()).collect::<Vec<_>>();
    let anonymous = Ok((ANONYMOUS.to_owned(), groups(&[UNAUTHENTICATED])));
    assert_eq!(none(&a, &HeaderMap::new()), anonymous);
    assert_eq!(none(&strict, &HeaderMap::new()), Err(401));
    let header = |value: &str| {
        let mut h = HeaderMap::new();
        h.insert(header::AUTHORIZATION, value.parse().unwrap());
        h
    };
    for (value, expect) in [
        ("Bearer secret", Ok(("jane".to_owned(), groups(&["dev", "ops", AUTHENTICATED])))),
        ("bearer plain", Ok(("joe".to_owned(), groups(&[AUTHENTICATED])))),
        ("Bearer nonsense", Err(401)),
        ("Bearer ", anonymous.clone()),
        ("Basic amFuZTpzZWNyZXQ=", anonymous.clone()),
    ] {
        assert_eq!(none(&a, &header(value)), expect, "{value}");
    }
    let status = identify(&a, &Peer::Plain, &header("Bearer nonsense"), &objects, now()).unwrap_err();
    assert_eq!((status.code, &*status.reason, &*status.message), (401, "Unauthorized", "Unauthorized"));
    let mut socket = HeaderMap::new();
    socket.insert(header::UPGRADE, "websocket".parse().unwrap());
    socket.insert(header::CONNECTION, "Upgrade".parse().unwrap());
    let protocols = format!(
        "v4.channel.k8s.io, base64url.bearer.authorization.k8s.io.{}",
        URL_SAFE_NO_PAD.encode("secret")
    );
    socket.insert(header::SEC_WEBSOCKET_PROTOCOL, protocols.parse().unwrap());
    assert_eq!(none(&a, &socket).unwrap().0, "jane");
    let inside = Peer::Identity(UserInfo::new("system:kube-scheduler", &[AUTHENTICATED]).into());
    let found = identify(&a, &inside, &header("Bearer nonsense"), &objects, now()).unwrap();
    assert_eq!(found.name, "system:kube-scheduler");
}

#[test]
fn tokens_among_protocols() {
    let a = authenticator(Vec::new(), true);
    // `c2VjcmV0` is `secret`, `cGxhaW4` is `plain`.
    for (upgrade, protocols, expect) in [
        ("websocket", "v5, @c2VjcmV0", Ok("jane")),
        ("websocket", "v5, @cGxhaW5", Ok("joe")),
        ("websocket", "v5, @", Ok(ANONYMOUS)),
        ("SPDY/3.1", "v5, @c2VjcmV0", Ok(ANONYMOUS)),
        ("websocket", "@c2VjcmV0", Err(401)),
        ("websocket", "v5, @c2VjcmV0, @c2VjcmV0", Err(401)),
        ("websocket", "v5, @cGxhaW4=", Err(401)),
        ("websocket", "v5, @_w", Err(401)),
    ] {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONNECTION, "Upgrade".parse().unwrap());
        headers.insert(header::UPGRADE, upgrade.parse().unwrap());
        let written = protocols.replace('@', streaming::websocket::BEARER_PROTOCOL);
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, written.parse().unwrap());
        let found = identify(&a, &Peer::Plain, &headers, &objects, now());
        let found = found.as_ref().map(|user| user.name.as_str()).map_err(|status| status.code);
        assert_eq!(found, expect, "{upgrade}: {protocols}");
    }
}

#[test]
fn a_token_among_protocols_is_tried_after_a_bad_one_in_the_header() {
    let a = authenticator(Vec::new(), true);
    // `c2VjcmV0` is Jane's token, and `YmFk` is invalid.
    for (first, protocols, expect) in [
        ("nonsense", "v5, @c2VjcmV0", Ok("jane")),
        ("nonsense", "v5, @YmFk", Err(401)),
        ("nonsense", "v5, @", Err(401)),
        ("nonsense", "v5", Err(401)),
        ("plain", "v5, @c2VjcmV0", Ok("joe")),
        ("plain", "v5, @_w", Ok("joe")),
    ] {
        let mut headers = bearer(first);
        headers.insert(header::CONNECTION, "Upgrade".parse().unwrap());
        headers.insert(header::UPGRADE, "websocket".parse().unwrap());
        let written = protocols.replace('@', streaming::websocket::BEARER_PROTOCOL);
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, written.parse().unwrap());
        let found = identify(&a, &Peer::Plain, &headers, &objects, now());
        let found = found.as_ref().map(|user| user.name.as_str()).map_err(|status| status.code);
        assert_eq!(found, expect, "{first}: {protocols}");
    }
}

#[test]
fn bootstrap_tokens() {
    let a = authenticator(Vec::new(), true);
    let at = |minutes| now() + SignedDuration::from_mins(minutes);
    let good = Ok("system:bootstrap:abcdef".to_owned());
    assert_eq!(who(&a, "abcdef.0123456789abcdef", now()), good);
    assert_eq!(who(&a, "abcdef.0123456789abcdee", now()), Err(401));
    assert_eq!(who(&a, "abcdeg.0123456789abcdef", now()), Err(401));
    assert_eq!(who(&a, "abcdef.0123456789abcdef", at(31)), Err(401));
    let user = identify(&a, &Peer::Plain, &bearer("abcdef.0123456789abcdef"), &objects, now()).unwrap();
    assert_eq!(
        user.groups,
        ["system:bootstrappers", "system:bootstrappers:kubeadm:default-node-token", AUTHENTICATED]
    );
}

#[test]
fn what_a_token_says_of_its_pod() {
    let pem = key();
    let a = authenticator(jwt::VerifyingKey::from_pem(pem.as_bytes()).unwrap(), true);
    let issuer = Issuer::new(ISSUER, jwt::SigningKey::from_pem(pem.as_bytes()).unwrap());
    let bound = BoundObject::Pod(bound("pod", "pod-uid"), Some(bound("node", "node-uid")));
    let token = issuer
        .issue(Request {
            bound,
            seconds: service_account::EXTENDED_SECONDS,
            warn_after: Some(3607),
            ..request()
        })
        .unwrap();
    let claims: Value = jwt::unverified_claims(&token).unwrap();
    let t = now().as_second();
    assert_eq!(
        claims,
        json!({"aud": ["api"], "exp": t + 31_536_000, "iat": t, "iss": ISSUER, "jti": "j", "nbf": t, "sub": SA,
            "kubernetes.io": {"namespace": "ns", "node": {"name": "node", "uid": "node-uid"},
                "pod": {"name": "pod", "uid": "pod-uid"}, "serviceaccount": {"name": "sa", "uid": "sa-uid"},
                "warnafter": t + 3607}})
    );
    let user = identify(&a, &Peer::Plain, &bearer(&token), &objects, now()).unwrap();
    assert_eq!(user.uid, "sa-uid");
    assert_eq!(user.groups, ["system:serviceaccounts", "system:serviceaccounts:ns", AUTHENTICATED]);
    let extra = |k: &str| user.extra[&format!("authentication.kubernetes.io/{k}")].clone();
    assert_eq!(extra("pod-name"), ["pod"]);
    assert_eq!(extra("node-uid"), ["node-uid"]);
    assert_eq!(extra("credential-id"), ["JTI=j"]);
}

struct Ca {
    params: CertificateParams,
    key: KeyPair,
    pem: String,
}

fn ca() -> Ca {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "ca");
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let pem = params.self_signed(&key).unwrap().pem();
    Ca { params, key, pem }
}

fn client(ca: &Ca, name: &str, usage: ExtendedKeyUsagePurpose, years: (i32, i32)) -> Peer {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    if !name.is_empty() {
        params.distinguished_name.push(DnType::CommonName, name);
    }
    params.distinguished_name.push(DnType::OrganizationName, "system:masters");
    params.extended_key_usages = vec![usage];
    params.not_before = rcgen::date_time_ymd(years.0, 1, 1);
    params.not_after = rcgen::date_time_ymd(years.1, 1, 1);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let issuer = CaIssuer::from_params(&ca.params, &ca.key);
    let cert = params.signed_by(&key, &issuer).unwrap();
    let address = "127.0.0.1:1".parse().unwrap();
    Peer::Tls { address, certificates: vec![cert.der().to_vec()].into() }
}

#[test]
fn client_certificates() {
    use ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let (own, other) = (ca(), ca());
    let verifier = Arc::new(x509::Verifier::new(own.pem.as_bytes()).unwrap());
    let a = Authenticator::new(Config {
        anonymous: true,
        request_header: None,
        x509: Some(verifier.clone()),
        service_accounts: None,
        token_file: Some(token_file::Tokens::parse("secret,jane,42").unwrap()),
        bootstrap_tokens: false,
        ..Config::default()
    });
    let ask = |peer: &Peer, headers: &HeaderMap| {
        identify(&a, peer, headers, &objects, now()).map(|u| u.name.clone()).map_err(|s| s.code)
    };
    let none = HeaderMap::new();
    let good = client(&own, "admin", ClientAuth, (2026, 2030));
    let table = [
        ("good", &good, &none, Ok("admin".to_owned())),
        ("server usage", &client(&own, "admin", ServerAuth, (2026, 2030)), &none, Err(401)),
        ("expired", &client(&own, "admin", ClientAuth, (2020, 2021)), &none, Err(401)),
        ("not yet", &client(&own, "admin", ClientAuth, (2028, 2030)), &none, Err(401)),
        ("another CA", &client(&other, "admin", ClientAuth, (2026, 2030)), &none, Err(401)),
        ("nobody", &client(&own, "", ClientAuth, (2026, 2030)), &none, Ok(ANONYMOUS.to_owned())),
        (
            "bad, but a good token",
            &client(&other, "admin", ClientAuth, (2026, 2030)),
            &bearer("secret"),
            Ok("jane".into()),
        ),
        ("good, and a bad token", &good, &bearer("x"), Ok("admin".to_owned())),
    ];
    for (case, peer, headers, expect) in table {
        assert_eq!(ask(peer, headers), expect, "{case}");
        assert_eq!(ask(peer, headers), expect, "{case}, again");
    }
    let user = identify(&a, &good, &none, &objects, now()).unwrap();
    assert_eq!(user.groups, ["system:masters", AUTHENTICATED]);
    assert!(user.extra[CREDENTIAL_ID][0].starts_with("X509SHA256="));
    // Even a cached certificate is rejected once its CA is no longer trusted.
    verifier.rotate(other.pem.as_bytes()).unwrap();
    assert_eq!(ask(&good, &none), Err(401));
}

/// A verification makes a new user, and the cache returns the same one.
#[test]
fn each_of_many_certificates_is_verified_once() {
    let own = ca();
    let verifier = x509::Verifier::new(own.pem.as_bytes()).unwrap();
    let chain = |_| match client(&own, "node", ExtendedKeyUsagePurpose::ClientAuth, (2026, 2030)) {
        Peer::Tls { certificates, .. } => certificates,
        _ => panic!("a client has a certificate"),
    };
    let chains: Vec<Arc<[Vec<u8>]>> = (0..1_100).map(chain).collect();
    let user = |chain| verifier.authenticate(chain, now()).unwrap().unwrap();
    let users: Vec<_> = chains.iter().map(user).collect();
    assert!(chains.iter().zip(&users).all(|(chain, first)| Arc::ptr_eq(&user(chain), first)));
    // What a client adds to its chain is verified again, and takes no memory in the cache.
    let padded: Arc<[Vec<u8>]> = Arc::from([chains[1][0].clone(), chains[2][0].clone()]);
    assert!(!Arc::ptr_eq(&verifier.authenticate(&padded, now()).unwrap().unwrap(), &users[1]));
    assert_eq!(Arc::strong_count(&padded), 1);
    // Another certificate with a cached signature is verified, and fails.
    let mut changed = chains[0][0].clone();
    let name = memchr::memmem::find(&changed, b"node").unwrap();
    changed[name] = b'm';
    assert!(verifier.authenticate(&Arc::from([changed]), now()).is_err());
}

#[test]
fn valid_tokens_stay_cached_beyond_the_limit_for_others() {
    let cache = Cache::<u8>::of_credentials();
    (0..2 * TOKEN_CACHE_ENTRIES)
        .for_each(|token| cache.put(&token.to_string(), now(), now() + TOKEN_CACHE, 1));
    assert_eq!(cache.get("0", now()), Some(1));
}

#[test]
fn a_clock_that_is_set_back_keeps_no_token_known() {
    let cache = Cache::<u8>::default();
    cache.put("token", now(), now() + TOKEN_CACHE, 1);
    assert_eq!(cache.get("token", now()), Some(1));
    assert_eq!(cache.get("token", now() + TOKEN_CACHE), None);
    assert_eq!(cache.get("token", now() - TOKEN_CACHE), None);
}
