//! `auth-url`, and what goes with it.

use std::net::SocketAddr;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::harness::{Backend, HOST, Proxy, assert_has, read_until};

const URL: (&str, &str) = ("auth-url", "http://sso.n.svc/check?for=$host");
const USER: (&str, &str) = ("auth-response-headers", "Remote-User, X-Forwarded-Groups");
const FORGED: &str = "remote-user: forged\r\nremote_user: forged\r\nx-forwarded-groups: forged\r\n";
const SESSION: &str = "cookie: session=ann\r\n";

/// Starts a server whose verdict depends on the cookie `session`. Also returns the requests that it gets.
async fn start_server() -> (SocketAddr, UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, (sender, requests)) = (listener.local_addr().unwrap(), unbounded_channel());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let request = read_until(&mut stream, "\r\n\r\n").await;
            let session = request.split_once("session=").and_then(|(_, rest)| rest.split(['\r', ';']).next());
            let verdict = match session {
                Some("ann") => "202 Accepted\r\nremote-user: ann\r\nx-forwarded-groups: a\r\nx-secret: 1",
                Some("nameless") => "200 OK",
                Some("varying") => "200 OK\r\nvary: x-api-key",
                Some("old") => "200 OK\r\nset-cookie: a=1\r\nset-cookie: b=2",
                Some("banned") => "403 Forbidden\r\nset-cookie: a=1",
                Some("moved") => "302 Found\r\nlocation: /",
                Some(_) => continue,
                None => "401 Unauthorized\r\nwww-authenticate: Bearer",
            };
            let _ = sender.send(request);
            let response = format!("HTTP/1.1 {verdict}\r\nconnection: close\r\ncontent-length: 2\r\n\r\nno");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (address, requests)
}

async fn start(annotations: &[(&str, &str)]) -> (Proxy, Backend, UnboundedReceiver<String>) {
    let (backend, (server, requests)) = (Backend::start().await, start_server().await);
    let proxy = Proxy::with(annotations, "/", backend.address);
    proxy.set_endpoints("sso", &[server]);
    (proxy, backend, requests)
}

#[tokio::test]
async fn only_the_server_s_consent_lets_a_request_pass_and_only_its_headers_count() {
    let (mut proxy, _backend, _requests) = start(&[URL, USER]).await;
    let table: [(&str, &[&str]); 7] = [
        ("session=ann", &["200 OK", "> remote-user: ann", "> x-forwarded-groups: a", "!forged", "!x-secret"]),
        ("session=nameless", &["200 OK", "!remote", "!forged"]),
        ("session=old", &["200 OK", "\nset-cookie: a=1", "\nset-cookie: b=2"]),
        ("other=1", &["401 Unauthorized", "www-authenticate: Bearer", "!backend"]),
        ("session=banned", &["403 Forbidden", "!set-cookie"]),
        ("session=moved", &["500 Internal", "!location"]),
        ("session=dropped", &["500 Internal"]),
    ];
    for (cookie, expect) in table {
        assert_has(&proxy.send("GET /", &format!("{FORGED}cookie: {cookie}\r\n")).await, expect);
    }
    let without_user = format!("{SESSION}connection: remote-user\r\n");
    assert_has(&proxy.send("GET /", &without_user).await, &["> remote-user: ann"]);
    proxy.set_ingress(&[URL, ("auth-always-set-cookie", "true")], "/");
    assert_has(&proxy.send("GET /", "cookie: session=banned\r\n").await, &["403", "set-cookie: a=1"]);
    proxy.set_endpoints("sso", &[]);
    assert_has(&proxy.send("GET /", SESSION).await, &["500 Internal"]);
}

#[tokio::test]
async fn the_server_learns_the_request_and_the_backend_gets_its_body() {
    let more =
        [("auth-method", "HEAD"), ("auth-proxy-set-headers", "more"), ("auth-request-redirect", "/home")];
    let (mut proxy, _backend, mut requests) = start(&[&[URL], &more[..]].concat()).await;
    proxy.set_config_map("more", "X-Forwarded-Method: $request_method, X-Real-IP: forged, X-Tenant: a");
    let headers =
        format!("{SESSION}x-original-url: forged\r\nx_tenant: forged\r\ncontent-length: 6\r\n\r\nbody");
    assert_has(
        &proxy.send("POST /a?b", &headers).await,
        &["200 OK", "POST /a?b ", "body", "!x-original-url"],
    );
    let expect = [
        "HEAD /check?for=x.test HTTP/1.1",
        "\nhost: sso.n.svc\r",
        "x-original-url: http://x.test/a?b\r",
        "x-original-method: POST",
        "x-forwarded-method: POST",
        "x-forwarded-host: x.test",
        "x-auth-request-redirect: /home",
        "x-real-ip: 127.0.0.1",
        "!content-length",
        "!forged",
    ];
    assert_has(&requests.try_recv().unwrap(), &expect);
}

#[tokio::test]
async fn a_client_without_a_session_is_sent_to_sign_in() {
    let (mut proxy, _backend, _requests) = start(&[]).await;
    for (page, parameter, expect) in [
        ("https://$host/start?rd=$escaped_request_uri", "rd", "https://x.test/start?rd=%2Fa%3Fb%26c"),
        ("https://sso.test", "rd", "https://sso.test?rd=http://x.test%2Fa%3Fb%26c"),
        ("https://sso.test?rm=$request_method", "to", "https://sso.test?rm=GET&to=http://x.test%2Fa%3Fb%26c"),
    ] {
        proxy.set_ingress(&[URL, ("auth-signin", page), ("auth-signin-redirect-param", parameter)], "/");
        assert_has(&proxy.send("GET /a?b&c", "").await, &["302 Found", &format!("location: {expect}\r")]);
    }
}

#[tokio::test]
async fn a_url_on_a_served_host_takes_that_host_s_route_with_its_protections() {
    for (url, host) in [("https://$host/oauth2/auth", HOST), ("http://sso.test/oauth2/auth", "sso.test")] {
        let (mut proxy, _backend, mut requests) = start(&[("auth-url", url), USER]).await;
        // Its own route must not vouch for it.
        assert_has(&proxy.send("GET /", SESSION).await, &[if host == HOST { "500 Internal" } else { "503" }]);
        proxy.add_ingress("sso", &[("force-ssl-redirect", "true")], [host, "/oauth2", "sso"]);
        assert_has(&proxy.send("GET /a", SESSION).await, &["200 OK", "> remote-user: ann"]);
        let expect = ["GET /oauth2/auth ", &format!("\nhost: {host}\r"), "x-original-url: http://x.test/a\r"];
        assert_has(&requests.try_recv().unwrap(), &expect);
        assert_has(&proxy.send("GET /a", "").await, &["401 Unauthorized"]);

        proxy.add_ingress("sso", &[("allowlist-source-range", "192.0.2.1")], [host, "/oauth2", "sso"]);
        assert_has(&proxy.send("GET /a", SESSION).await, &["403 Forbidden"]);
    }
}

#[tokio::test]
async fn satisfy_any_needs_one_of_address_password_and_session() {
    let (mut proxy, _backend, _requests) = start(&[]).await;
    proxy.set_secret("users", &[("auth", "ann:{SHA}W8r/fyL/UzygmbNAjq2HbA67qac=")]);
    let password = "authorization: Basic YW5uOm9wZW4gc2VzYW1l\r\n";
    for (satisfy, allowed, headers, expect) in [
        ("any", "127.0.0.1", "", "200 OK"),
        ("any", "192.0.2.1", password, "200 OK"),
        ("any", "192.0.2.1", SESSION, "200 OK"),
        ("any", "192.0.2.1", "", "401 Unauthorized"),
        ("all", "192.0.2.1", SESSION, "403 Forbidden"),
        ("all", "127.0.0.1", password, "401 Unauthorized"),
        ("all", "127.0.0.1", SESSION, "401 Unauthorized"),
        ("all", "127.0.0.1", &format!("{password}{SESSION}"), "200 OK"),
    ] {
        let basic = [("auth-type", "basic"), ("auth-secret", "users")];
        let others = [URL, USER, ("satisfy", satisfy), ("allowlist-source-range", allowed)];
        proxy.set_ingress(&[&basic[..], &others].concat(), "/");
        let response = proxy.send("GET /", &format!("{FORGED}{headers}")).await;
        assert_has(&response, &[expect, "!forged", "!> authorization"]);
    }
}

#[tokio::test]
async fn a_verdict_is_cached_only_for_its_own_key() {
    let (mut proxy, _backend, mut requests) = start(&[]).await;
    for (key, session, expect, count) in [
        ("$cookie_session", "ann", "> remote-user: ann", 1),
        ("$cookie_session", "ann", "> remote-user: ann", 0),
        ("$cookie_session", "banned", "403 Forbidden", 2),
        ("$cookie_session", "varying", "200 OK", 2),
        ("$cookie_session", "old", "set-cookie: a=1", 2),
        ("$remote_user$http_authorization", "ann", "> remote-user: ann", 2),
    ] {
        proxy.set_ingress(&[URL, USER, ("auth-cache-key", key)], "/");
        for _ in 0..2 {
            assert_has(&proxy.send("GET /", &format!("cookie: session={session}\r\n")).await, &[expect]);
        }
        assert_eq!(std::iter::from_fn(|| requests.try_recv().ok()).count(), count, "{key} {session}");
        assert_has(&proxy.send("GET /", "").await, &["401 Unauthorized"]);
        requests.try_recv().unwrap();
    }
}
