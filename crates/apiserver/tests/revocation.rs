//! Tests the tokens of `corten user`, the certificates of removed nodes, and expired ones.

use std::{sync::Arc, time::Duration};

use apimachinery::{clock::Clock as _, time};
use apiserver::authentication::records::REMOVED_NODE;
use apiserver::authentication::{user_token, x509};
use apiserver::body::{Body, body};
use apiserver::request::{Peer, UserInfo};
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::tls::{Authority, connect, listen};
use crate::{access, world::World};

const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
const CSRS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const WATCH: &str = "/api/v1/services?watch=true";
const LIMIT: Duration = Duration::from_secs(60);

/// The record of `alice` as the first release with users stores it, and her token.
const GOLDEN_USER: &str = r#"{"metadata":{"name":"corten:user:alice","annotations":{"corten.dev/token-sha256.v1":"53abd83c56ed991b3720b395ccc42cf1cb4135b52d10235f14b933fea16c40a6"}},"rules":[{"apiGroups":[""],"resourceNames":["alice"],"resources":["users"],"verbs":["impersonate"]}]}"#;
const TOKEN: &str = "corten_0123_alice";
/// That of the node `a`, removed on the first of June 2023. The tests run in November.
const GOLDEN_NODE: &str = r#"{"metadata":{"name":"corten:removed-node:a","annotations":{"corten.dev/revoked-through.v1":"2023-06-01T00:00:00Z"}},"rules":[{"apiGroups":[""],"resourceNames":["system:node:a"],"resources":["users"],"verbs":["impersonate"]}]}"#;

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

/// Every authenticated user may read Services.
async fn cluster(authority: &Authority) -> World {
    let mut config = access::config(true);
    config.authentication.x509 = Some(Arc::new(x509::Verifier::new(authority.pem().as_bytes()).unwrap()));
    config.authentication.has_records = true;
    let w = World::with(config);
    apiserver::bootstrap::run(&w.server).await.unwrap();
    grant(&w, "system:authenticated", "services", &["list", "watch"]).await;
    w
}

async fn grant(w: &World, group: &str, resource: &str, verbs: &[&str]) {
    let rule = json!({"apiGroups": ["*"], "resources": [resource], "verbs": verbs});
    w.post(ROLES, json!({"metadata": {"name": resource}, "rules": [rule]})).await.ok();
    let binding = json!({"metadata": {"name": resource}, "subjects": [{"kind": "Group", "name": group}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": resource}});
    w.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).await.ok();
}

async fn with_token(w: &World, token: &str, path: &str) -> Response<Body> {
    let request = Request::get(path).header("authorization", format!("Bearer {token}"));
    w.server.handle(Peer::Plain, request.body(body("")).unwrap()).await
}

async fn as_peer(w: &World, peer: &Peer, path: &str) -> Response<Body> {
    w.server.handle(peer.clone(), Request::get(path).body(body("")).unwrap()).await
}

/// A client in the group of nodes, whose certificate is valid between the first days of two months of 2023.
fn peer(authority: &Authority, user: &str, months: [u8; 2], usage: ExtendedKeyUsagePurpose) -> Peer {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, user);
    params.extended_key_usages = vec![usage];
    [params.not_before, params.not_after] = months.map(|month| date_time_ymd(2023, month, 1));
    let certificate = params.signed_by(&KeyPair::generate().unwrap(), &authority.issuer).unwrap();
    Peer::Tls { address: ([127, 0, 0, 1], 1).into(), certificates: vec![certificate.der().to_vec()].into() }
}

async fn assert_breaks(watch: Response<Body>) {
    assert_eq!(watch.status(), 200);
    assert!(timeout(LIMIT, watch.into_body().collect()).await.unwrap().is_err());
}

async fn assert_continues(w: &World, watch: Response<Body>) {
    let service = json!({"metadata": {"name": "later"}, "spec": {"ports": [{"port": 1}]}});
    w.post("/api/v1/namespaces/default/services", service).await.ok();
    let mut events = watch.into_body();
    loop {
        let frame = timeout(LIMIT, events.frame()).await.unwrap().unwrap().unwrap();
        if String::from_utf8_lossy(frame.data_ref().unwrap()).contains("\"later\"") {
            return;
        }
    }
}

#[tokio::test]
async fn a_removed_users_token_is_refused_for_good_and_its_streams_end() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = cluster(&authority).await;
    let (address, _) = listen(&w, &authority, &shutdown).await;
    let (bobs, record) = user_token::generate("bob", &*w.server.entropy);
    w.post(ROLES, record).await.ok();
    w.post(ROLES, parse(GOLDEN_USER)).await.ok();
    for token in ["corten_0124_alice", "corten_0123_bob", "corten_0123_", "corten_0123_../alice", "corten_"] {
        assert_eq!(with_token(&w, token, "/api").await.status(), 401, "{token}");
    }
    let review = json!({"spec": {"token": TOKEN}});
    let review = w.post("/apis/authentication.k8s.io/v1/tokenreviews", review).await.ok();
    assert_eq!(review["status"]["user"]["username"], "alice");
    assert_eq!(review["status"]["user"]["groups"], json!(["system:authenticated"]));

    let (watch, bobs_watch) = (with_token(&w, TOKEN, WATCH).await, with_token(&w, &bobs, WATCH).await);
    let mut upgraded = connect(&authority, address, "http/1.1").await;
    let handshake = format!(
        "GET {WATCH} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {TOKEN}\r\nConnection: Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         Origin: https://a\r\n\r\n"
    );
    upgraded.write_all(handshake.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    upgraded.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 101");

    w.delete(&format!("{ROLES}/corten:user:alice")).await.ok();
    assert_eq!(with_token(&w, TOKEN, "/api").await.status(), 401);
    assert_breaks(watch).await;
    let _ = timeout(LIMIT, upgraded.read_to_end(&mut Vec::new())).await.unwrap();
    assert_continues(&w, bobs_watch).await;

    let (new, record) = user_token::generate("alice", &*w.server.entropy);
    w.post(ROLES, record).await.ok();
    assert_eq!(with_token(&w, &new, "/api").await.status(), 200);
    assert_eq!(with_token(&w, TOKEN, "/api").await.status(), 401);
}

#[tokio::test]
async fn the_right_to_write_cluster_roles_creates_no_user() {
    let w = cluster(&Authority::new()).await;
    grant(&w, "operators", "clusterroles", &["create", "patch"]).await;
    let write = async |method: Method, path: &str, object: Value| {
        let operator = UserInfo::new("operator", &["operators", "system:authenticated"]);
        w.server.call(operator, method, path, Some(&object)).await.map(drop).map_err(|status| status.code)
    };
    let mut record = parse(GOLDEN_USER);
    assert_eq!(write(Method::POST, ROLES, record.clone()).await, Err(403));
    record["rules"] = json!([]);
    assert_eq!(write(Method::POST, ROLES, record).await, Ok(()));
    assert_eq!(with_token(&w, TOKEN, "/api").await.status(), 401);

    w.post(ROLES, user_token::generate("bob", &*w.server.entropy).1).await.ok();
    let hash = json!({"metadata": {"annotations": {"corten.dev/token-sha256.v1": "0"}}});
    assert_eq!(write(Method::PATCH, &format!("{ROLES}/corten:user:bob"), hash).await, Err(403));
}

#[tokio::test]
async fn only_the_earlier_certificates_of_a_removed_node_are_refused() {
    let (authority, shutdown) = (Authority::new(), CancellationToken::new());
    let w = cluster(&authority).await;
    let _listening = listen(&w, &authority, &shutdown).await;
    let [old, new, other] = [("a", 6), ("a", 7), ("b", 6)]
        .map(|(name, month)| peer(&authority, &format!("system:node:{name}"), [month, 12], ClientAuth));
    let codes = async || {
        let code = async |peer| as_peer(&w, peer, "/api").await.status().as_u16();
        [code(&old).await, code(&new).await, code(&other).await]
    };
    assert_eq!(codes().await, [200, 200, 200]);
    let (old_watch, new_watch) = (as_peer(&w, &old, WATCH).await, as_peer(&w, &new, WATCH).await);
    w.post(ROLES, parse(GOLDEN_NODE)).await.ok();
    assert_eq!(codes().await, [401, 200, 200]);
    assert_breaks(old_watch).await;
    assert_continues(&w, new_watch).await;

    w.put(&format!("{ROLES}/corten:removed-node:a"), REMOVED_NODE.role("a", "all")).await.ok();
    assert_eq!(codes().await, [401, 401, 200]);
}

#[tokio::test]
async fn an_expired_certificate_only_renews_a_node_that_was_off() {
    let authority = Authority::new();
    let w = cluster(&authority).await;
    let expired = peer(&authority, "system:node:a", [1, 2], ClientAuth);
    let code = async |peer: &Peer, path: &str| as_peer(&w, peer, path).await.status().as_u16();
    assert_eq!(code(&expired, CSRS).await, 401, "without a Node");

    w.post("/api/v1/nodes", json!({"metadata": {"name": "a"}})).await.ok();
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let lease = |time: &str| json!({"metadata": {"name": "a"}, "spec": {"renewTime": time}});
    w.post(leases, lease("2023-01-31T00:00:00.000000Z")).await.ok();
    assert_eq!(code(&expired, CSRS).await, 200);
    for path in ["/api", "/api/v1/nodes/a", WATCH, &format!("{CSRS}/x/approval")] {
        assert_eq!(code(&expired, path).await, 401, "{path}");
    }
    for (what, other) in [
        ("another CA's", peer(&Authority::new(), "system:node:a", [1, 2], ClientAuth)),
        ("a serving certificate", peer(&authority, "system:node:a", [1, 2], ServerAuth)),
        ("not a node's", peer(&authority, "a", [1, 2], ClientAuth)),
        ("not valid yet", peer(&authority, "system:node:a", [12, 12], ClientAuth)),
    ] {
        assert_eq!(code(&other, CSRS).await, 401, "{what}");
    }

    w.post(ROLES, parse(GOLDEN_NODE)).await.ok();
    assert_eq!(code(&expired, CSRS).await, 401, "after its removal");
    w.delete(&format!("{ROLES}/corten:removed-node:a")).await.ok();
    w.patch("merge", &format!("{leases}/a"), lease(&time::format_micro(w.clock.now()))).await.ok();
    assert_eq!(code(&expired, CSRS).await, 401, "after the node has run with a newer one");
}
