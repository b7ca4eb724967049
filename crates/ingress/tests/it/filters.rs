//! What annotations and Gateway API's filters do to requests.

use std::collections::BTreeSet;

use crate::harness::{Backend, LIMITS, Proxy, assert_has};

#[tokio::test]
async fn annotations() {
    let backend = Backend::start().await;
    let cors = [("enable-cors", "true"), ("cors-allow-origin", "https://*.a.test")];
    let rewrite = [("rewrite-target", "/new/$2")];
    let preflight = "origin: https://b.a.test\r\naccess-control-request-method: PUT\r\n";
    let forwarded = "x-forwarded-proto: https\r\n";
    type Row<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a str, &'a [&'a str]);
    let table: [Row<'_>; 14] = [
        (&[("ssl-redirect", "true")], "GET /api/", "", &["308"]),
        (&[("ssl-redirect", "true")], "GET /api/", forwarded, &["200 OK"]),
        (&[("redirect-to-https", "true")], "GET /api/", forwarded, &["200 OK"]),
        (&[("force-ssl-redirect", "true")], "GET /api/", forwarded, &["308"]),
        (&rewrite, "GET /api/a%20b?q=1", "", &["GET /new/a%20b?q=1 "]),
        (&rewrite, "GET /api/a%3Fb%0D%0Ac", "", &["GET /new/a%3Fb%0D%0Ac "]),
        (&[("force-ssl-redirect", "true")], "GET /api/", "", &["308", "location: https://x.test/api/"]),
        (&[("whitelist-source-range", "10.0.0.0/8")], "GET /api", "x-forwarded-for: 10.0.0.1\r\n", &["403"]),
        (&[("whitelist-source-range", "10.0.0.0/8, 127.0.0.1")], "GET /api", "", &["200 OK"]),
        (&[("proxy-body-size", "1k")], "POST /api", "content-length: 1025\r\n", &["413"]),
        (
            &cors,
            "OPTIONS /api",
            preflight,
            &["204", "allow-origin: https://b.a.test", "allow-methods", "!backend"],
        ),
        (&cors, "GET /api", "origin: https://a.test.other.test\r\n", &["200 OK", "!access-control-allow"]),
        (&[("auth-url", "http://sso.test")], "GET /api", "", &["503"]),
        (&[], "GET /other", "", &["404"]),
    ];
    for (annotations, line, headers, expect) in table {
        let path = if annotations == rewrite { "/api(/|$)(.*)" } else { "/api" };
        assert_has(&Proxy::with(annotations, path, backend.address).send(line, headers).await, expect);
    }
    let proxy =
        Proxy::with(&[("from-to-www-redirect", "true"), ("proxy-body-size", "4")], "/", backend.address);
    assert_has(
        &proxy.raw("GET /a HTTP/1.0\r\nhost: www.x.test\r\n\r\n").await,
        &["308", "location: http://x.test/a"],
    );
    assert_has(
        &proxy.send("POST /", "transfer-encoding: chunked\r\n\r\n5\r\n12345\r\n0\r\n").await,
        &["413"],
    );
}

#[tokio::test]
async fn redirects_and_headers() {
    let backend = Backend::start().await;
    let moved = ("permanent-redirect", "https://y.test$request_uri");
    let cookies =
        "echo-set-cookie: path=/a; Domain=.Web.local; Path=/a/b\r\necho-set-cookie: b=1; path=/b\r\n";
    type Row<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a str, &'a [&'a str]);
    let table: [Row<'_>; 17] = [
        (&[moved], "/api/a?b", "", &["301", "location: https://y.test/api/a?b\r"]),
        (&[moved, ("permanent-redirect-code", "308")], "/api", "", &["308"]),
        (
            &[moved, ("temporal-redirect", "https://z.test")],
            "/api",
            "",
            &["302", "location: https://z.test\r"],
        ),
        (&[("temporal-redirect", "/$2"), ("use-regex", "true")], "/api/%0Aa", "", &["location: /%0Aa\r"]),
        (
            &[("rewrite-target", "https://y.test/$2")],
            "/api/a?b",
            "",
            &["302", "location: https://y.test/a?b\r"],
        ),
        (
            &[("rewrite-target", "https://y.test/?p=$2?")],
            "/api/a?b",
            "",
            &["location: https://y.test/?p=a\r"],
        ),
        (&[("rewrite-target", "https://y.test/?p=$2")], "/api/a?b", "", &["503"]),
        (
            &[("enable-cors", "true"), ("cors-allow-origin", "null, https://a.test")],
            "/api",
            "origin: https://a.test\r\n",
            &["\naccess-control-allow-origin: https://a.test\r"],
        ),
        (&[("app-root", "/api/")], "/?a", "", &["302", "location: http://x.test/api/\r"]),
        (&[("app-root", "/api/"), ("relative-redirects", "true")], "/", "", &["location: /api/\r"]),
        (&[("app-root", "/api/")], "/api/", "", &["200 OK"]),
        (
            &[("upstream-vhost", "$service_name.$namespace.svc:$service_port")],
            "/api",
            "",
            &["> host: web.n.svc:80\n", "forwarded-host: x.test"],
        ),
        (
            &[("x-forwarded-prefix", "/api"), ("rewrite-target", "/$2")],
            "/api/a",
            "x-forwarded-prefix: /forged\r\n",
            &["GET /a ", "> x-forwarded-prefix: /api", "!forged"],
        ),
        (
            &[("proxy-redirect-from", "http://web/"), ("proxy-redirect-to", "https://$host/api/")],
            "/api",
            "echo-location: http://web/a\r\necho-refresh: 1; url=http://web/b\r\n",
            &["\nlocation: https://x.test/api/a\r", "\nrefresh: 1; url=https://x.test/api/b\r"],
        ),
        (
            &[("proxy-cookie-domain", "web.local $host"), ("proxy-cookie-path", "/a /api")],
            "/api",
            cookies,
            &["\nset-cookie: path=/a; Domain=x.test; Path=/api/b\r", "\nset-cookie: b=1; path=/b\r"],
        ),
        (&[], "/api", "expect: 100-continue\r\n", &["200 OK", "!> expect"]),
        (&[], "/api", "ssl-client-verify: SUCCESS\r\nssl_client_cert: a\r\n", &["200 OK", "!> ssl"]),
    ];
    for (annotations, path, headers, expect) in table {
        let has_groups = annotations.iter().any(|(_, value)| value.contains("$2"));
        let proxy =
            Proxy::with(annotations, if has_groups { "/api(/|$)(.*)" } else { "/api" }, backend.address);
        assert_has(&proxy.send(&format!("GET {path}"), headers).await, expect);
    }
}

#[tokio::test]
async fn custom_headers_follow_their_config_map() {
    let backend = Backend::start().await;
    let mut proxy = Proxy::with(&[("custom-headers", "n/headers")], "/", backend.address);
    assert_has(&proxy.send("GET /", "").await, &["503"]);
    for (data, expect) in [
        (
            "X-Frame-Options: DENY, X-Backend: $host",
            &["200 OK", "x-frame-options: DENY", "x-backend: $host"][..],
        ),
        ("X-Backend: ''", &["200 OK", "!x-frame-options", "!x-backend"]),
        ("Content-Length: '1'", &["503"]),
        (r#"A: "b\r\nc: d" "#, &["503"]),
    ] {
        proxy.set_config_map("headers", data);
        assert_has(&proxy.send("GET /", "").await, expect);
    }
}

#[tokio::test]
async fn basic_authentication_keeps_the_password_from_the_backend() {
    let backend = Backend::start().await;
    let mut proxy = Proxy::with(
        &[("auth-type", "basic"), ("auth-secret", "users"), ("auth-realm", "a \"b\"")],
        "/",
        backend.address,
    );
    assert_has(&proxy.send("GET /", "").await, &["503"]);
    proxy.set_secret("users", &[("auth", "ann:{SHA}W8r/fyL/UzygmbNAjq2HbA67qac=")]);
    assert_has(&proxy.send("GET /", "").await, &["401", r#"www-authenticate: Basic realm="a \"b\"""#]);
    // `ann:open`, and `ann:open sesame`.
    assert_has(&proxy.send("GET /", "authorization: Basic YW5uOm9wZW4=\r\n").await, &["401"]);
    assert_has(
        &proxy.send("GET /", "authorization: Basic YW5uOm9wZW4gc2VzYW1l\r\n").await,
        &["200 OK", "!authorization"],
    );
}

/// The ports of the backends that 40 requests reach, and 0 for requests that reach none.
pub async fn reached(proxy: &Proxy, headers: &str) -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    for _ in 0..40 {
        let response = proxy.send("GET /", headers).await;
        ports.insert(
            response
                .split_once("\nbackend ")
                .map_or(0, |(_, rest)| rest.split(':').next().unwrap().parse().unwrap()),
        );
    }
    ports
}

#[tokio::test]
async fn a_cookie_keeps_a_client_with_its_endpoint_while_that_exists() {
    let backends = [Backend::start().await, Backend::start().await];
    let [a, b] = backends.each_ref().map(|backend| backend.address);
    let proxy = Proxy::with(&[("affinity", "cookie"), ("session-cookie-name", "route")], "/", a);
    assert_has(
        &proxy.send("GET /", "").await,
        &[&format!("set-cookie: route={}; Path=/; HttpOnly", a.port())],
    );
    proxy.set_endpoints("web", &[a, b]);
    let cookie = format!("cookie: x=1; route={}\r\n", a.port());
    assert_eq!(
        [reached(&proxy, "").await, reached(&proxy, &cookie).await],
        [[a.port(), b.port()].into(), [a.port()].into()]
    );
    proxy.set_endpoints("web", &[b]);
    assert_has(&proxy.send("GET /", &cookie).await, &[&format!("set-cookie: route={}", b.port())]);
}

#[tokio::test]
async fn gateway_filters() {
    let (backend, proxy) = (Backend::start().await, Proxy::start(LIMITS));
    proxy.set_endpoints("web", &[backend.address]);
    let changes = "{set: [{name: X-Forwarded-Proto, value: https}], add: [{name: b, value: '2ö'}], remove: [c, X-Backend]}";
    let prefix = |new: &str| format!("path: {{type: ReplacePrefixMatch, replacePrefixMatch: '{new}'}}");
    let table: [(String, &str, &[&str]); 8] = [
        (
            format!("RequestHeaderModifier, requestHeaderModifier: {changes}"),
            "/a",
            &["proto: https", "> b: 1", "> b: 2ö", "!> c:"],
        ),
        (
            format!("ResponseHeaderModifier, responseHeaderModifier: {changes}"),
            "/a",
            &["\nb: 2ö", "!x-backend"],
        ),
        (
            "RequestRedirect, requestRedirect: {hostname: y.test}".into(),
            "/a/b?q",
            &["302", "location: http://y.test/a/b?q"],
        ),
        (
            "RequestRedirect, requestRedirect: {scheme: https, statusCode: 301}".into(),
            "/a",
            &["301", "location: https://x.test/a\r"],
        ),
        (
            format!("RequestRedirect, requestRedirect: {{port: 81, {}}}", prefix("/z/")),
            "/a/b",
            &["location: http://x.test:81/z/b"],
        ),
        (
            format!("URLRewrite, urlRewrite: {{hostname: y.test, {}}}", prefix("/")),
            "/a?q",
            &["GET /?q ", "> host: y.test", "forwarded-host: x.test"],
        ),
        (format!("URLRewrite, urlRewrite: {{{}}}", prefix("/z")), "/a/b%2Fc", &["GET /z/b%2Fc "]),
        (format!("URLRewrite, urlRewrite: {{{}}}", prefix("/z")), "//%61/b%20c", &["GET /z/b%20c "]),
    ];
    for (filter, path, expect) in table {
        proxy.set_route(&format!("{{matches: [{{path: {{value: /a}}}}], filters: [{{type: {filter}}}], backendRefs: [{{name: web, port: 80}}]}}"));
        assert_has(&proxy.send(&format!("GET {path}"), "b: 1\r\nc: 1\r\n").await, expect);
    }
}

#[tokio::test]
async fn weights_share_requests_also_with_an_invalid_backend() {
    let (web, other, proxy) = (Backend::start().await, Backend::start().await, Proxy::start(LIMITS));
    proxy.set_endpoints("web", &[web.address]);
    proxy.set_endpoints("other", &[other.address]);
    proxy.set_route("{backendRefs: [{name: other, port: 80, weight: 0}, {name: web, port: 80, weight: 2}, {name: missing, port: 80}]}");
    assert_eq!(reached(&proxy, "").await, [0, web.address.port()].into());
}

#[tokio::test]
async fn redirects_and_refusals_have_the_custom_headers() {
    let mut proxy = Proxy::start(crate::harness::LIMITS);
    proxy.set_config_map("headers", "X-Frame-Options: DENY");
    for (annotation, status) in [
        (("permanent-redirect", "https://y.test"), "301"),
        (("force-ssl-redirect", "true"), "308"),
        (("allowlist-source-range", "192.0.2.1"), "403"),
    ] {
        proxy.set_ingress(&[annotation, ("custom-headers", "headers")], "/");
        assert_has(&proxy.send("GET /", "").await, &[status, "\nx-frame-options: DENY\r"]);
    }
}
