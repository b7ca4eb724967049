//! Pulls from mock registries: rate limits, tokens that expire, OAuth, and logins after a redirect.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cri::v1::AuthConfig;
use image_store::Credentials;
use tokio::time::Instant;

use crate::pull::password;
use crate::support::http::{Message, Server};
use crate::support::images::{Tar, TestImage};
use crate::support::mock_registry::MockRegistry;
use crate::support::{Node, assert_fails};

/// A registry with `app:1`. `guard` sees each request first, and may respond in its place.
fn registry(guard: impl Fn(&Message) -> Option<Message> + Send + Sync + 'static) -> (Server, String) {
    let contents = MockRegistry::of(&TestImage::named("a"));
    let server = Server::start(move |request| guard(request).unwrap_or_else(|| contents.respond(request)));
    let name = format!("{}/app:1", server.address);
    (server, name)
}

fn challenge(request: &Message, parameters: &str) -> Message {
    let value = format!("Bearer realm=\"http://{}/token\"{parameters}", request.header("host"));
    Message::status(401).with("www-authenticate", &value)
}

fn ok(body: &str) -> Message {
    Message::new("HTTP/1.1 200 OK", body)
}

#[tokio::test]
async fn a_rate_limit_is_waited_for_unless_another_host_responds() {
    let Some(node) = Node::new() else { return };
    let store = node.open().await;
    let layer = image_store::Digest::of(&TestImage::named("a").layers[0]).hex();
    for limited in ["manifests".to_owned(), layer] {
        let (part, first) = (limited.clone(), Mutex::new(None));
        let (mirror, _) = registry(move |request| {
            let is_early = request.line.contains(&part)
                && first.lock().unwrap().get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(1);
            is_early.then(|| Message::status(429).with("retry-after", "1"))
        });
        // The mirror is waited for although it is not the last host.
        let (origin, name) = registry(|_| Some(Message::status(404)));
        node.write_hosts(&origin.address, &format!("[host.'http://{}']", mirror.address));
        store.pull(&name, None).await.unwrap();
        assert_eq!(mirror.requests(&limited).len(), 2);
        store.remove(&name).await.unwrap();
    }

    let (mirror, _) = registry(|_| Some(Message::status(503).with("retry-after", "100")));
    let (origin, name) = registry(|_| None);
    node.write_hosts(&origin.address, &format!("[host.'http://{}']", mirror.address));
    store.pull(&name, None).await.unwrap();
    assert_eq!(mirror.requests("").len(), 1);

    let (server, name) = registry(|_| Some(Message::status(429).with("retry-after", "21600")));
    assert_fails(store.pull(&name, None).await, "429 Too Many Requests; the server asks to wait 21600 s");
    assert_eq!(server.requests("").len(), 1);

    let count = AtomicUsize::new(0);
    let (_server, name) =
        registry(move |_| (count.fetch_add(1, Ordering::Relaxed) < 3).then(|| Message::status(429)));
    store.pull(&name, None).await.unwrap();
}

#[tokio::test]
async fn a_token_is_replaced_before_it_expires() {
    let Some(node) = Node::new() else { return };
    let (issued, expired) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let (_server, name) = registry(move |request| {
        if request.line.contains("/token") {
            let number = issued.fetch_add(1, Ordering::Relaxed) + 1;
            return Some(ok(&format!(r#"{{"Token": "{number}", "expires_in": 1}}"#)));
        }
        let Some(token) = request.header("authorization").strip_prefix("Bearer ") else {
            return Some(challenge(request, ""));
        };
        let number: usize = token.parse().unwrap();
        if number <= expired.load(Ordering::Relaxed) {
            return Some(Message::status(403));
        }
        if request.line.contains("manifests") {
            std::thread::sleep(Duration::from_secs(1));
            expired.store(number, Ordering::Relaxed);
        }
        None
    });
    node.open().await.pull(&name, None).await.unwrap();
}

#[tokio::test]
async fn a_token_server_may_support_only_get_or_only_post() {
    let Some(node) = Node::new() else { return };
    let store = node.open().await;
    let identity_token = Some(AuthConfig { identity_token: "s3cret".into(), ..AuthConfig::default() });
    let form =
        "grant_type=password&username=user&password=s3cret&client_id=corten&scope=a+repository%3Aapp%3Apull";
    for (method, auth) in [("POST", password("s3cret")), ("GET", identity_token)] {
        let (server, name) = registry(move |request| match request.line.contains("/token") {
            _ if request.header("x-gateway") != "key" => Some(Message::status(403)),
            true if !request.line.starts_with(method) => Some(Message::status(405)),
            true if request.body == form.as_bytes()
                || request.header("authorization") == "Basic OnMzY3JldA==" =>
            {
                Some(ok(r#"{"access_token": "t"}"#))
            }
            true => Some(Message::status(401)),
            false => (request.header("authorization") != "Bearer t").then(|| challenge(request, ",scope=a")),
        });
        node.write_hosts(
            &server.address,
            &format!("server = 'http://{}'\nheader.x-gateway = 'key'", server.address),
        );
        assert_fails(store.pull(&name, password("wrong")).await, "401 Unauthorized");
        store.pull(&name, auth).await.unwrap();
    }
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_its_own_login() {
    let Some(mut node) = Node::new() else { return };
    let (back, _) = registry(|request| match request.line.contains("/token") {
        true => Some(ok(r#"{"token": "t"}"#)),
        false => (request.header("authorization") != "Bearer t").then(|| challenge(request, "")),
    });
    let back = Arc::new(back);
    let target = back.clone();
    let (_front, name) = registry(move |request| {
        let path = request.line.split_once(' ')?.1;
        Some(match request.header("authorization") {
            "Basic dXNlcjpzM2NyZXQ=" => {
                Message::status(307).with("location", &format!("http://{}{path}", target.address))
            }
            _ => Message::status(401).with("www-authenticate", "Basic realm=front"),
        })
    });
    let sent =
        |part| Vec::from_iter(back.requests(part).iter().map(|it| it.header("authorization").to_owned()));

    node.open().await.pull(&name, password("s3cret")).await.unwrap();
    assert_eq!(sent(""), ["", "", "Bearer t", "Bearer t", "Bearer t"]);

    let credentials = Credentials::Password { username: "b".into(), password: "c".into() };
    node.config.credentials.insert(back.address.clone(), credentials);
    node.open().await.pull(&name, password("s3cret")).await.unwrap();
    assert_eq!(sent("/token"), ["", "Basic Yjpj"]);
}

#[tokio::test]
async fn configured_headers_go_only_to_the_registry_and_its_token_server() {
    let Some(node) = Node::new() else { return };
    let tokens = Server::start(|_| ok(r#"{"token": "t"}"#));
    let realm = tokens.address.clone();
    let log_in = move |request: &Message, service: &str| {
        let value = format!("Bearer realm=\"http://{realm}/token\",service={service}");
        (request.header("authorization") != "Bearer t")
            .then(|| Message::status(401).with("www-authenticate", &value))
    };
    let log_in_at_back = log_in.clone();
    let (back, _) = registry(move |request| log_in_at_back(request, "back"));
    let target = back.address.clone();
    let (front, name) = registry(move |request| {
        let location = format!("http://{target}{}", request.line.split_once(' ')?.1);
        log_in(request, "front").or_else(|| Some(Message::status(307).with("location", &location)))
    });
    node.write_hosts(&front.address, &format!("server = 'http://{}'\nheader.x-key = 'k'", front.address));
    node.open().await.pull(&name, None).await.unwrap();
    for (server, part, expect) in
        [(&front, "", "k"), (&tokens, "service=front", "k"), (&back, "", ""), (&tokens, "service=back", "")]
    {
        let sent = BTreeSet::from_iter(server.requests(part).iter().map(|it| it.header("x-key").to_owned()));
        assert_eq!(sent, [expect.to_owned()].into(), "{part}");
    }
}

/// A registry that groups repositories redirects each blob to the one that has it.
#[tokio::test]
async fn parallel_downloads_each_get_a_token_for_their_scope() {
    let Some(node) = Node::new() else { return };
    let image = TestImage::new(["a", "b", "c", "d"].map(|name| Tar::new().file(name, name)));
    let contents = MockRegistry::of(&image);
    let server = Server::start(move |request| {
        if request.line.contains("/token") {
            return ok(&serde_json::json!({"token": request.line}).to_string());
        }
        let Some((_, hex)) = request.line.split_once("/blobs/sha256:") else {
            return contents.respond(request);
        };
        if request.line.contains("/v2/app/") {
            Message::status(307).with("location", &format!("/v2/{hex}/blobs/sha256:{hex}"))
        } else if request.header("authorization").contains(hex) {
            contents.respond(request)
        } else {
            challenge(request, &format!(",scope=\"repository:{hex}:pull\",error=insufficient_scope"))
        }
    });
    node.open().await.pull(&format!("{}/app:1", server.address), None).await.unwrap();
}

#[tokio::test]
async fn a_connection_that_ends_in_the_tls_handshake_is_tried_again() {
    let Some(node) = Node::new() else { return };
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, connections) = (listener.local_addr().unwrap().to_string(), Arc::new(AtomicUsize::new(0)));
    let counter = connections.clone();
    let serve = move || {
        for mut stream in listener.incoming().flatten() {
            counter.fetch_add(1, Ordering::Relaxed);
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            let _ = std::io::copy(&mut stream, &mut std::io::sink());
        }
    };
    std::thread::Builder::new().spawn(serve).unwrap();
    node.write_hosts(&address, &format!("server = 'https://{address}'\nskip_verify = true"));
    assert_fails(node.open().await.pull(&format!("{address}/app:1"), None).await, "handshake eof");
    assert_eq!(connections.load(Ordering::Relaxed), 4);
}

#[tokio::test]
async fn a_range_with_the_status_200_is_resumed() {
    let Some(node) = Node::new() else { return };
    let layer = TestImage::named("a").layers.remove(0);
    let digest = image_store::Digest::of(&layer).hex();
    let (_server, name) = registry(move |request| {
        let range = format!("bytes 20-{}/{}", layer.len() - 1, layer.len());
        request.line.contains(&digest).then(|| match request.header("range") {
            "bytes=20-" => Message::new("HTTP/1.1 200 OK", &layer[20..]).with("content-range", &range),
            _ => Message { cut_at: Some(20), ..Message::new("HTTP/1.1 200 OK", layer.clone()) },
        })
    });
    node.open().await.pull(&name, None).await.unwrap();
}

#[tokio::test]
async fn a_mirror_is_asked_for_the_rewritten_name_and_the_registry_for_the_original() {
    let Some(node) = Node::new() else { return };
    let store = node.open().await;
    let (mirror, _) = registry(|request| match request.line.contains("/token") {
        true => Some(ok(r#"{"token": "t"}"#)),
        false if request.header("authorization").is_empty() => Some(challenge(request, "")),
        false => request.line.contains("/blobs/").then(|| Message::status(404)),
    });
    let (origin, name) = registry(|_| None);
    node.write_hosts(
        &origin.address,
        &format!("[host.'http://{}']\nrewrite.'^(.*)$' = 'new/$1'", mirror.address),
    );
    store.pull(&name, None).await.unwrap();
    assert!(!mirror.requests("/v2/new/app/manifests/1").is_empty() && mirror.requests("/v2/app/").is_empty());
    assert!(!mirror.requests("scope=repository%3Anew%2Fapp%3Apull").is_empty());
    assert!(!origin.requests("/v2/app/blobs/").is_empty() && origin.requests("new").is_empty());
}
