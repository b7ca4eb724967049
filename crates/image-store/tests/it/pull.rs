//! Pulls from registries that work: formats, authentication, TLS, mirrors and redirects.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use cri::v1::AuthConfig;
use image_store::{Credentials, Digest};
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::json;

use crate::support::http::{Message, Server};
use crate::support::images::{DOCKER_MANIFEST, OCI_MANIFEST, Tar, TestImage, descriptor, noise, zstd};
use crate::support::registry::Registry;
use crate::support::{Node, assert_fails, mount};

pub fn password(password: &str) -> Option<AuthConfig> {
    Some(AuthConfig { username: "user".into(), password: password.into(), ..AuthConfig::default() })
}

/// Writes `NAME.pem` and `NAME.key`, for 127.0.0.1.
fn self_signed(node: &Node, name: &str) -> rcgen::CertifiedKey<rcgen::KeyPair> {
    let signing_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let pair = rcgen::CertifiedKey { cert: params.self_signed(&signing_key).unwrap(), signing_key };
    fs::write(node.path(&format!("{name}.pem")), pair.cert.pem()).unwrap();
    fs::write(node.path(&format!("{name}.key")), pair.signing_key.serialize_pem()).unwrap();
    pair
}

#[tokio::test]
async fn images_and_indexes_are_pulled_by_tag_and_by_digest() {
    let Some(node) = Node::new() else { return };
    let (store, registry) = (node.open().await, Registry::plain(&node).await);
    let proxy = registry.proxy(|_, _| {});
    let name = |rest: &str| format!("{}/team/app{rest}", proxy.address);
    let content = [noise(300_000), vec![0; 900_000]].concat();
    let own = TestImage::compressed([Tar::new().file("name", &content), Tar::new()], zstd);
    let other = TestImage::named("other");
    registry.push("team/app:own", &own);
    registry.push_as("team/app:other", &other, DOCKER_MANIFEST);
    let mut entries = [
        descriptor(DOCKER_MANIFEST, &other.manifest(DOCKER_MANIFEST)),
        descriptor(OCI_MANIFEST, &own.manifest(OCI_MANIFEST)),
    ];
    entries[0]["platform"] = json!({"os": "linux", "architecture": "mips"});
    entries[1]["platform"] = json!({"os": "linux", "architecture": oci::archive::architecture()});
    let push_index = |tag: &str, kind: &str, entries: &[serde_json::Value]| {
        let index = json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}).to_string();
        registry.push_manifest(&format!("team/app:{tag}"), kind, index.as_bytes());
        Digest::of(index.as_bytes())
    };
    let digest = push_index("latest", "application/vnd.oci.image.index.v1+json", &entries);
    push_index("foreign", "application/vnd.docker.distribution.manifest.list.v2+json", &entries[..1]);

    let (latest, by_digest, own_tag) = (name(""), name(&format!("@{digest}")), name(":own"));
    assert!(store.pull(&by_digest, None).await.unwrap().repo_tags.is_empty());
    store.remove(&by_digest).await.unwrap();
    let (image, _) = tokio::try_join!(store.pull(&latest, None), store.pull(&own_tag, None)).unwrap();
    assert_eq!(proxy.requests(&Digest::of(&own.layers[0]).hex()).len(), 2, "parallel pulls share a download");
    assert!(image.id == own.id() && image.repo_digests.contains(&by_digest) && image.size > 300_000);
    assert_eq!(store.image(&by_digest).unwrap().repo_tags, [name(":latest"), own_tag]);
    assert!(fs::read(mount(&store, "a", &latest).await.join("name")).unwrap() == content);

    let before = proxy.requests("GET").len();
    store.pull(&latest, None).await.unwrap();
    assert_eq!((proxy.requests("GET").len(), proxy.requests("HEAD").len()), (before, 1));
    registry.push_as("team/app:latest", &other, DOCKER_MANIFEST);
    assert_eq!(store.pull(&latest, None).await.unwrap().id, other.id());
    assert_eq!(store.image(&by_digest).unwrap().repo_tags, [name(":own")]);

    assert_fails(store.pull(&name(":foreign"), None).await, "no match for platform");
    let missing = tonic::Status::from(store.pull(&name(":missing"), None).await.unwrap_err());
    assert!(missing.code() == tonic::Code::NotFound && missing.message().ends_with("not found"), "{missing}");
    assert!(store.downloads().is_empty() && node.stored("downloads").is_empty());
}

#[tokio::test]
async fn tls_with_a_client_certificate_and_a_password() {
    let Some(mut node) = Node::new() else { return };
    Registry::plain(&node).await.push("app:1", &TestImage::named("a"));
    self_signed(&node, "server");
    self_signed(&node, "client");
    let hash =
        bcrypt::hash_with_salt("s3cret", 4, [7; 16]).unwrap().format_for_version(bcrypt::Version::TwoY);
    fs::write(node.path("htpasswd"), format!("user:{hash}\n")).unwrap();
    let tls = json!({"certificate": node.path("server.pem"), "key": node.path("server.key"), "clientcas": [node.path("client.pem")]});
    let auth = json!({"htpasswd": {"realm": "test", "path": node.path("htpasswd")}});
    let registry = Registry::start(&node.path("registry"), json!({"http": {"tls": tls}, "auth": auth})).await;
    let (store, name) = (node.open().await, format!("{}/app:1", registry.address));
    let (ca, client) = ("ca = '../../server.pem'", "client = [['../../client.pem', '../../client.key']]");

    node.write_hosts(&registry.address, client);
    assert_fails(store.pull(&name, password("s3cret")).await, "x509:");
    node.write_hosts(&registry.address, ca);
    assert_fails(store.pull(&name, password("s3cret")).await, "failed to do request");
    node.write_hosts(&registry.address, &format!("{ca}\n{client}"));
    assert_fails(store.pull(&name, None).await, "no basic auth credentials");
    store.pull(&name, password("s3cret")).await.unwrap();
    assert_fails(store.pull(&name, password("wrong")).await, "401 Unauthorized");

    drop(store);
    node.write_hosts(&registry.address, &format!("skip_verify = true\n{client}"));
    let credentials = Credentials::Password { username: "user".into(), password: "s3cret".into() };
    node.config.credentials.insert(registry.address.clone(), credentials);
    node.open().await.pull(&name, None).await.unwrap();
}

#[tokio::test]
async fn tokens_are_fetched_anonymously_with_a_password_and_with_an_identity_token() {
    let Some(node) = Node::new() else { return };
    let plain = Registry::plain(&node).await;
    plain.push("public:1", &TestImage::named("public"));
    plain.push("private:1", &TestImage::named("private"));
    let issuer = self_signed(&node, "issuer");
    let random = ring::rand::SystemRandom::new();
    let key = EcdsaKeyPair::from_pkcs8(
        &ECDSA_P256_SHA256_FIXED_SIGNING,
        &issuer.signing_key.serialize_der(),
        &random,
    )
    .unwrap();
    let [public, private] = ["public", "private"].map(|name| {
        let header = json!({"typ": "JWT", "alg": "ES256", "x5c": [STANDARD.encode(issuer.cert.der())]});
        let access = json!([{"type": "repository", "name": name, "actions": ["pull"]}]);
        let claims = json!({"iss": "issuer", "aud": "service", "exp": 1_u64 << 33, "access": access});
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key.sign(&random, signed.as_bytes()).unwrap()))
    });
    let registry_token = Some(AuthConfig { registry_token: private.clone(), ..AuthConfig::default() });
    let tokens = Server::start(move |request| {
        let form = "grant_type=refresh_token&refresh_token=a%26b&client_id=corten&service=service&scope=repository%3Aprivate%3Apull";
        let body = match request.header("authorization").strip_prefix("Basic ") {
            None if request.body == form.as_bytes() => json!({"access_token": private}),
            None => json!({"token": public}),
            Some(login) if login == STANDARD.encode("user:s3cret") => json!({"token": private}),
            Some(_) => return Message::status(401),
        };
        Message::new("HTTP/1.1 200 OK", body.to_string())
    });
    let realm = format!("http://{}/token", tokens.address);
    let auth = json!({"token": {"realm": realm, "service": "service", "issuer": "issuer", "rootcertbundle": node.path("issuer.pem")}});
    let registry = Registry::start(&node.path("registry"), json!({"auth": auth})).await;
    let (store, name) = (node.open().await, format!("{}/private:1", registry.address));

    store.pull(&format!("{}/public:1", registry.address), None).await.unwrap();
    assert_eq!(tokens.requests("GET /token?service=service&scope=repository%3Apublic%3Apull").len(), 1);
    assert_fails(store.pull(&name, None).await, "pull access denied");
    assert_fails(store.pull(&name, password("wrong")).await, "failed to authorize");
    let identity_token = Some(AuthConfig { identity_token: "a&b".into(), ..AuthConfig::default() });
    for auth in [password("s3cret"), identity_token, registry_token] {
        store.pull(&name, auth).await.unwrap();
        store.remove(&name).await.unwrap();
    }

    self_signed(&node, "server");
    let tls = json!({"certificate": node.path("server.pem"), "key": node.path("server.key")});
    let secure = Registry::start(&node.path("registry"), json!({"auth": auth, "http": {"tls": tls}})).await;
    assert_fails(
        store.pull(&format!("{}/private:1", secure.address), password("s3cret")).await,
        "credentials without TLS",
    );
}

#[tokio::test]
async fn mirrors_are_tried_in_order_and_redirects_get_no_credentials() {
    let Some(node) = Node::new() else { return };
    let (store, registry) = (node.open().await, Registry::plain(&node).await);
    registry.push("app:1", &TestImage::named("a"));
    let (empty, broken) = (Server::start(|_| Message::status(404)), Server::start(|_| Message::status(503)));
    let storage = registry.proxy(|_, _| {});
    let elsewhere = storage.address.clone();
    let mirror = registry.proxy(move |request, response| {
        if request.header("authorization").is_empty() {
            *response = Message::status(401).with("www-authenticate", "Basic realm=\"test\"");
        } else if request.line.contains("/blobs/") {
            *response =
                Message::status(307).with("location", &format!("http://{elsewhere}{}", &request.line[4..]));
        }
    });
    let hosts = [&broken, &empty, &mirror]
        .map(|server| format!("[host.'http://{}']\nheader.x-key = 'secret'\n", server.address))
        .concat();
    let origin = Server::start(|_| Message::status(404));
    let name = |tag: &str| format!("{}/app:{tag}", origin.address);
    node.write_hosts("_default", &hosts);

    store.pull(&name("1"), password("s3cret")).await.unwrap();
    assert_eq!([&broken, &empty, &storage, &origin].map(|server| server.requests("").len()), [1, 1, 2, 0]);
    assert_eq!(mirror.requests("/manifests/1?ns=127.0.0.1%3A")[0].header("x-key"), "secret");
    assert!(
        storage
            .requests("")
            .iter()
            .all(|request| request.header("authorization").is_empty() && request.header("x-key").is_empty())
    );
    assert_fails(store.pull(&name("2"), password("s3cret")).await, "503 Service Unavailable");
    assert_eq!(origin.requests("").len(), 1);

    // The target of a redirect asks for the credentials itself, and a server redirects for ever.
    let asking = Server::start(|_| Message::status(401).with("www-authenticate", "Basic realm=\"test\""));
    for (location, words) in [
        (format!("http://{}/", asking.address), "no basic auth credentials"),
        ("/again".to_owned(), "more than 10 times"),
    ] {
        let server = Server::start(move |_| Message::status(302).with("location", &location));
        node.write_hosts(&server.address, "");
        assert_fails(store.pull(&format!("{}/app:1", server.address), password("s3cret")).await, words);
    }
    assert!(asking.requests("").iter().all(|request| request.header("authorization").is_empty()));
}
