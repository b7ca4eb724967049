//! Which requests a canary gets.

use crate::filters::reached;
use crate::harness::{Backend, HOST, Proxy, assert_has};

#[tokio::test]
async fn the_header_decides_before_the_cookie_and_that_before_the_weight() {
    let backends = [Backend::start().await, Backend::start().await];
    let [main, canary] = backends.each_ref().map(|backend| backend.address.port());
    let mut proxy = Proxy::with(&[("affinity", "cookie")], "/", backends[0].address);
    proxy.set_endpoints("new", &[backends[1].address]);
    let (value, pattern) = (("canary-by-header-value", "b"), ("canary-by-header-pattern", "^a+$"));
    let (all, half) = (("canary-weight", "100"), ("canary-weight", "50"));
    let sticky = [main, canary].map(|port| format!("cookie: INGRESSCOOKIE={port}\r\n"));
    type Row<'a> = (&'a [(&'a str, &'a str)], &'a str, &'a [u16]);
    let table: [Row<'_>; 12] = [
        (&[], "", &[main]),
        (&[all], "", &[canary]),
        (&[half], "", &[main, canary]),
        (&[all, ("canary-weight-total", "200")], "", &[main, canary]),
        (&[], "x-new: always\r\ncookie: new=never\r\n", &[canary]),
        (&[all], "x-new: never\r\ncookie: new=always\r\n", &[main]),
        (&[], "x-new: other\r\ncookie: new=always\r\n", &[canary]),
        (&[value, pattern], "x-new: b\r\n", &[canary]),
        (&[value], "x-new: always\r\n", &[main]),
        (&[pattern], "x-new: aa\r\n", &[canary]),
        (&[half], &sticky[0], &[main]),
        (&[half], &sticky[1], &[canary]),
    ];
    for (more, headers, expect) in table {
        let base = [("canary", "true"), ("canary-by-header", "X-New"), ("canary-by-cookie", "new")];
        proxy.add_ingress("canary", &[&base, more].concat(), [HOST, "/", "new"]);
        assert_eq!(reached(&proxy, headers).await, expect.iter().copied().collect(), "{more:?} {headers}");
    }

    proxy.set_endpoints("new", &[]);
    assert_eq!(reached(&proxy, "x-new: always\r\n").await, [main].into());
    proxy.set_endpoints("new", &[backends[1].address]);
    proxy.set_ingress(&[("allowlist-source-range", "192.0.2.0/24")], "/");
    assert_has(&proxy.send("GET /", "x-new: always\r\n").await, &["403 Forbidden"]);
}
