//! What authentication and canaries may reach across Ingresses and namespaces.

use super::fixture::Cluster;
use super::tests::{annotated, reasons, simple};
use super::*;
use crate::model::Filter;

fn start(follows_names: bool, url: &str) -> Cluster {
    let cluster_cidrs = vec!["10.1.0.0/16".parse().unwrap()];
    let external_names = ExternalNamePolicy { is_enabled: follows_names, cluster_cidrs };
    let mut cluster =
        Cluster::with(Config { external_names, cluster_domain: "c.local".into(), ..Config::default() });
    cluster.add(
        "Ingress",
        "n/app",
        &annotated(&format!("auth-url={url}"), &simple("x.test", "Prefix:/=web")),
    );
    cluster
}

fn remove(cluster: &mut Cluster, namespace: &str, name: &str) {
    cluster.apply(Changes { ingresses: [(Key::new(namespace, name), None)].into(), ..Changes::default() });
}

/// Where the requests to the authentication server of `n/app` go.
fn server(cluster: &Cluster) -> String {
    match &cluster.route("x.test/").unwrap().filters[..] {
        [Filter::Unavailable] => reasons(cluster, "n", "app"),
        [.., Filter::ExternalAuth(auth)] => auth.backend.as_ref().map_or("own host".to_owned(), |backend| {
            let endpoints = cluster.table.endpoints(backend.target.as_ref().unwrap()).unwrap();
            let verified = backend.tls.iter().map(|tls| format!("as {}", tls.server_name.to_str()));
            Vec::from_iter(endpoints.iter().map(|it| it.address.to_string()).chain(verified)).join(" ")
        }),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_service_of_another_namespace_must_consent_or_be_public() {
    let (open, refused) = ("10.1.0.1:9091", "InvalidAuthUrl");
    let with_service = |namespace: &str, path: &str, consent: &str| {
        let mut cluster = start(false, &format!("http://sso.{namespace}.svc.c.local{path}"));
        let metadata = format!("metadata: {{annotations: {{corten.dev/auth-url-namespaces: '{consent}'}}}}");
        let ports = "ports: [{name: a, port: 80}, {name: b, port: 81}]";
        cluster.add("Service", &format!("{namespace}/sso"), &format!("{metadata}, spec: {{{ports}}}"));
        let slice = "metadata: {labels: {kubernetes.io/service-name: sso}}, addressType: IPv4, \
            ports: [{name: a, port: 9091}], endpoints: [{addresses: [10.1.0.1]}]";
        cluster.add("EndpointSlice", &format!("{namespace}/sso-1"), slice);
        cluster
    };
    for (namespace, consent, expect) in
        [("n", "", open), ("o", "a", refused), ("o", "a, n", open), ("o", "*", open)]
    {
        assert_eq!(server(&with_service(namespace, "/api", consent)), expect, "{namespace} {consent}");
    }
    for (path, expect) in [
        ("/api/verify?rd=$request_uri", open),
        ("/other", refused),
        ("/api/admin", refused),
        ("/api/%61dmin", refused),
        ("/api/../other", refused),
        ("/api/$http_x", refused),
        (":81/api", refused),
    ] {
        let mut cluster = with_service("o", path, "");
        cluster.add("Ingress", "o/portal", &simple("sso.test", "Prefix:/api=sso"));
        let admin = simple("sso.test", "Prefix:/api/admin=sso");
        cluster.add("Ingress", "o/admin", &annotated("allowlist-source-range=192.0.2.1", &admin));
        assert_eq!(server(&cluster), expect, "{path}");
        remove(&mut cluster, "o", "portal");
        assert_eq!(server(&cluster), refused);
    }
}

#[test]
fn any_other_host_is_served_here_or_is_an_external_name() {
    let resolve = |cluster: &mut Cluster, address: &str| {
        let lookups = vec![("sso.test".to_owned(), Ok([address.parse().unwrap()].into()))];
        cluster.apply(Changes { lookups, ..Changes::default() });
        server(cluster)
    };
    let mut cluster = start(false, "https://sso.test/a");
    cluster.add("Ingress", "o/wildcard", &simple("*.test", "Prefix:/=web"));
    cluster.add("Ingress", "o/any", &simple("", "Prefix:/=web"));
    assert_eq!(resolve(&mut cluster, "192.0.2.1"), "InvalidAuthUrl");
    cluster.add("Ingress", "o/sso", &simple("sso.test", "Prefix:/=sso"));
    assert_eq!(server(&cluster), "own host");
    remove(&mut cluster, "o", "sso");
    assert_eq!(server(&cluster), "InvalidAuthUrl");

    let mut cluster = start(true, "https://sso.test/a");
    assert_eq!(cluster.planner.external_names(), ["sso.test"].into());
    for address in ["10.1.0.5", "127.0.0.1", "169.254.1.1"] {
        assert_eq!(resolve(&mut cluster, address), "InvalidAuthUrl");
    }
    cluster.add("Ingress", "o/sso", &simple("sso.test", "Prefix:/=sso"));
    assert_eq!(resolve(&mut cluster, "192.0.2.1"), "192.0.2.1:443 as sso.test");
    assert_eq!(resolve(&mut cluster, "10.1.0.5"), "own host");
    remove(&mut cluster, "n", "app");
    assert!(cluster.planner.external_names().is_empty());
}

#[test]
fn a_canary_attaches_only_to_a_route_of_its_namespace_and_claims_no_host() {
    let canary = |cluster: &Cluster| match cluster.route("x.test/a").unwrap().filters.last() {
        Some(Filter::Canary(canary)) => canary.backend.target.as_ref().unwrap().service.to_string(),
        _ => String::new(),
    };
    for (key, annotations, paths, expect, reason) in [
        ("n/c", "", "Prefix:/a=new", "n/new", ""),
        ("n/c", ";limit-rps=5", "Prefix:/a=new", "n/new", ""),
        ("n/c", ";proxy-body-size=1m", "Prefix:/a=new", "n/new", "InvalidCanary"),
        ("n/c", ";allowlist-source-range=192.0.2.1", "Prefix:/a=new", "", "InvalidCanary"),
        ("n/c", "", "Prefix:/a/b=new", "", "InvalidCanary"),
        ("o/c", "", "Prefix:/a=new", "", "InvalidCanary"),
    ] {
        for shared in [&[][..], &["*"]] {
            let mut cluster = Cluster::sharing(shared);
            cluster.add("Ingress", "z/any", &simple("", "Prefix:/=any"));
            cluster.add(
                "Ingress",
                key,
                &annotated(&format!("canary=true{annotations}"), &simple("x.test", paths)),
            );
            cluster.check(&[("x.test/a", "any")]);
            let main = annotated("limit-rps=5;use-regex=true", &simple("x.test", "Prefix:/a=web"));
            cluster.add("Ingress", "n/main", &main);
            cluster.check(&[("x.test/a/b", "web")]);
            assert_eq!(
                [canary(&cluster), reasons(&cluster, &key[..1], "c")],
                [expect, reason],
                "{annotations}"
            );
            remove(&mut cluster, &key[..1], "c");
            assert_eq!(canary(&cluster), "");
        }
    }
}

#[test]
fn on_a_shared_host_client_certificates_bind_only_their_own_namespace() {
    let mut cluster = Cluster::sharing(&["x.test"]);
    cluster.add("Ingress", "n/a", &annotated("auth-tls-secret=missing", &simple("x.test", "Prefix:/a=a")));
    cluster.add("Ingress", "n/b", &simple("x.test", "Prefix:/b=b"));
    cluster.add("Ingress", "o/c", &simple("x.test", "Prefix:/c=c"));
    cluster.check(&[("x.test/a", "503"), ("x.test/b", "503"), ("x.test/c", "c")]);
    assert_eq!([reasons(&cluster, "n", "b"), reasons(&cluster, "o", "c")], ["HostConflict", ""]);
    assert!(cluster.planner.needs_https());
}

#[test]
fn a_protected_path_matches_as_in_ingress_nginx_if_its_host_has_regular_expressions() {
    let protected = "Prefix:/admin=in ImplementationSpecific:/v[0-9]/keys=in Exact:/metrics=in Prefix:/a(=in";
    for (annotation, expect) in
        [("use-regex=true", "in"), ("rewrite-target=/b", "in"), ("limit-rps=1", "web")]
    {
        let mut cluster = Cluster::default();
        cluster.add("Ingress", "n/a", &annotated(annotation, &simple("x.test", "Prefix:/=web")));
        cluster.add(
            "Ingress",
            "n/b",
            &annotated("allowlist-source-range=192.0.2.1", &simple("x.test", protected)),
        );
        cluster.add("Ingress", "n/c", &simple("x.test", "Prefix:/admin/help=help"));
        for path in ["/Admin/a", "/v1/keys", "/METRICS", "/A("] {
            cluster.check(&[(&format!("x.test{path}"), expect)]);
        }
        cluster.check(&[("x.test/admin", "in"), ("x.test/admins", "web"), ("x.test/admin/help", "help")]);
        assert_eq!(reasons(&cluster, "n", "b"), "");
    }
}

#[test]
fn an_alias_has_all_routes_of_its_host_and_yields_to_a_rule() {
    let mut cluster = Cluster::default();
    let alias = "server-alias=Y.test, *.y.test, x.test";
    cluster.add("Ingress", "n/a", &annotated(alias, &simple("x.test", "Prefix:/=web")));
    cluster.check(&[("x.test/", "web"), ("y.test/admin", "web"), ("a.y.test/", "web"), ("z.test/", "404")]);
    cluster.add("Ingress", "n/b", &annotated("auth-type=basic", &simple("x.test", "Prefix:/admin=admin")));
    cluster.add("Ingress", "n/c", &annotated(alias, &simple("x.test", "Prefix:/c=c")));
    cluster.add("Ingress", "n/solver", &simple("y.test", "Exact:/.well-known/acme-challenge/a=solver"));
    cluster.add("Ingress", "o/a", &annotated("server-alias=o.test", &simple("x.test", "Prefix:/o=o")));
    cluster.check(&[
        ("y.test/admin", "503"),
        ("y.test/c", "c"),
        ("y.test/o", "web"),
        ("y.test/.well-known/acme-challenge/a", "solver"),
        ("o.test/", "404"),
    ]);
    assert_eq!([reasons(&cluster, "n", "a"), reasons(&cluster, "n", "c")], ["", ""]);
    remove(&mut cluster, "n", "b");
    cluster.check(&[("y.test/admin", "web")]);
    cluster.add("Ingress", "n/own", &simple("y.test", "Prefix:/own=own"));
    cluster.check(&[("y.test/own", "own"), ("y.test/", "404"), ("a.y.test/", "web")]);
    assert_eq!(reasons(&cluster, "n", "a"), "HostConflict");
    for name in ["a", "c"] {
        remove(&mut cluster, "n", name);
    }
    cluster.check(&[("a.y.test/", "404")]);
    for (host, alias) in [("z.test", "~^a"), ("", "b.test")] {
        cluster.add(
            "Ingress",
            "n/z",
            &annotated(&format!("server-alias={alias}"), &simple(host, "Prefix:/=z")),
        );
        assert_eq!(reasons(&cluster, "n", "z"), "InvalidAnnotation");
    }
}

#[test]
fn an_alias_has_its_host_s_certificate_if_that_is_valid_for_it() {
    let mut cluster = Cluster::default();
    let certificate = cluster.add_certificate("n/tls", "*.x.test");
    let rules = super::tests::rule("a.x.test", "Prefix:/=web");
    let spec = format!("spec: {{tls: [{{hosts: [a.x.test], secretName: tls}}], rules: [{rules}]}}");
    cluster.add("Ingress", "n/a", &annotated("server-alias=b.x.test,y.test", &spec));
    assert_eq!([cluster.certificate("b.x.test"), cluster.certificate("y.test")], [Some(certificate), None]);
    cluster.check(&[("b.x.test/", "308"), ("b.x.test:443/", "web"), ("y.test/", "web")]);
    cluster.add("Ingress", "n/own", &simple("b.x.test", "Prefix:/=own"));
    cluster.check(&[("b.x.test/", "own")]);
}

#[test]
fn an_invalid_rewrite_does_not_leave_its_requests_to_a_shorter_path() {
    let mut cluster = Cluster::default();
    cluster.add("Ingress", "n/open", &simple("x.test", "Prefix:/=open"));
    let admin = simple("x.test", "ImplementationSpecific:/admin(/|$)(.*)=admin");
    cluster.add("Ingress", "n/admin", &annotated("rewrite-target=/$host/$2", &admin));
    cluster.check(&[("x.test/admin/a", "503"), ("x.test/a", "open")]);
}

#[test]
fn a_changed_service_is_looked_at_only_for_the_ingresses_that_authenticate_with_it() {
    let touched = |count: usize| {
        let mut cluster = start(true, "http://sso.test/");
        for number in 0..count {
            let url = format!("auth-url=http://sso.n{number}.svc.c.local/");
            let fields = annotated(&url, &simple(&format!("h{number}.test"), "Prefix:/=web"));
            cluster.add("Ingress", &format!("n{number}/app"), &fields);
        }
        let services = BTreeSet::from([Key::new("n1", "sso"), Key::new("n2", "web")]);
        let plan = cluster
            .planner
            .plan(Changes { services: services.clone(), ..Changes::default() }, &cluster.references);
        assert!(!plan.has_other_external_names && !plan.has_other_gateway_warnings);
        cluster.planner.touched_auth_users(&Outdated::default(), &services, &BTreeSet::new()).len()
    };
    assert_eq!([touched(5), touched(50)], [1, 1]);
}
