use super::fixture::Cluster;
use super::*;

/// A rule. Each path is `TYPE:PATH=SERVICE`.
pub fn rule(host: &str, paths: &str) -> String {
    let path = |word: &str| {
        let (kind, rest) = word.split_once(':').unwrap();
        let (path, name) = rest.rsplit_once('=').unwrap();
        format!("{{pathType: {kind}, path: '{path}', backend: {}}}", backend(name))
    };
    let host = if host.is_empty() { "null".to_owned() } else { format!("'{host}'") };
    format!("{{host: {host}, http: {{paths: [{}]}}}}", Vec::from_iter(paths.split(' ').map(path)).join(", "))
}

fn backend(name: &str) -> String {
    format!("{{service: {{name: {name}, port: {{number: 80}}}}}}")
}

pub fn simple(host: &str, paths: &str) -> String {
    format!("spec: {{rules: [{}]}}", rule(host, paths))
}

/// `annotations` are ingress-nginx's, as `NAME=VALUE` with `;` between them.
pub fn annotated(annotations: &str, spec: &str) -> String {
    let pairs = annotations.split(';').map(|pair| pair.split_once('=').unwrap());
    let pairs = pairs.map(|(name, value)| format!("nginx.ingress.kubernetes.io/{name}: '{value}'"));
    format!("metadata: {{annotations: {{{}}}}}, {spec}", Vec::from_iter(pairs).join(", "))
}

/// The reasons, except for missing Services.
pub fn reasons(cluster: &Cluster, namespace: &str, name: &str) -> String {
    let warnings = cluster.planner.warnings(&Key::new(namespace, name)).into_iter();
    Vec::from_iter(warnings.filter(|it| !it.message.ends_with("does not exist")).map(|it| it.reason))
        .join(" ")
}

#[test]
fn hosts_and_paths_match_as_kubernetes_specifies() {
    let mut cluster = Cluster::default();
    let paths = "Prefix:/=root Prefix:/a/=a Prefix:/a/b=ab Exact:/a/b=exact ImplementationSpecific:/s=string";
    cluster.add("Ingress", "n/named", &simple("x.test", paths));
    cluster.add("Ingress", "n/wild", &simple("*.x.test", "Prefix:/w=wild"));
    cluster.add(
        "Ingress",
        "n/any",
        &format!("spec: {{defaultBackend: {}, rules: [{}]}}", backend("default"), rule("", "Exact:/any=any")),
    );
    cluster.check(&[
        ("x.test/", "root"),
        ("x.test/a", "a"),
        ("x.test/ab", "root"),
        ("x.test/A", "root"),
        ("x.test/a/b", "exact"),
        ("x.test/a/b/", "ab"),
        ("x.test/a/bc", "a"),
        ("x.test/some", "string"),
        ("x.test/any", "root"),
        ("one.x.test/w", "wild"),
        ("one.x.test/any", "404"),
        ("two.one.x.test/w", "default"),
        ("other.test/any", "any"),
        ("x.test:8080/", "404"),
    ]);
    assert!(cluster.planner.needs_http() && !cluster.planner.needs_https());
}

#[test]
fn a_host_belongs_to_the_namespace_of_its_oldest_ingress() {
    for (shared, expect, reason) in
        [(&[][..], "first", "HostConflict"), (&["x.test"], "late", "PathConflict")]
    {
        let mut cluster = Cluster::sharing(shared);
        cluster.add("Ingress", "z/first", &simple("x.test", "Prefix:/=first"));
        cluster.add("Ingress", "a/late", &simple("x.test", "Prefix:/=late Prefix:/login=late"));
        cluster.check(&[("x.test/", "first"), ("x.test/login", expect)]);
        assert_eq!([reasons(&cluster, "z", "first"), reasons(&cluster, "a", "late")], ["", reason]);
        assert_eq!(cluster.planner.serves(&Key::new("a", "late"), "x.test"), !shared.is_empty());

        cluster.apply(Changes { ingresses: [(Key::new("z", "first"), None)].into(), ..Changes::default() });
        cluster.check(&[("x.test/", "late")]);
        assert_eq!(reasons(&cluster, "a", "late"), "");
    }
}

#[test]
fn an_annotation_that_cannot_protect_makes_the_route_unavailable() {
    for (annotations, expect, reason) in [
        ("ssl-redirect=false;proxy-body-size=8m;proxy-read-timeout=600", "web", ""),
        ("proxy-buffering=off;proxy-buffer-size=16k;auth-keepalive=8", "web", ""),
        ("proxy-buffering=on", "web", "UnsupportedAnnotation"),
        ("proxy-body-size=big", "web", "InvalidAnnotation"),
        ("auth-url=http://sso.test", "503", "InvalidAuthUrl"),
        ("auth-url=http://sso.n.svc/a", "web", ""),
        ("auth-url=https://$host:4180/a", "503", "InvalidAuthUrl"),
        ("auth-url=https://sso.$host/a", "503", "InvalidAnnotation"),
        ("auth-url=https://$http_x_server/a", "503", "InvalidAnnotation"),
        ("auth-url=https://$host/a;auth-signin=https://$unknown", "503", "InvalidAnnotation"),
        ("auth-url=https://$host/a;auth-response-headers=Content-Length", "503", "InvalidAnnotation"),
        ("auth-url=https://$host/a;auth-proxy-set-headers=missing", "503", "InvalidConfigMap"),
        ("auth-url=https://$host/a;auth-snippet=return 200", "503", "UnsupportedAnnotation"),
        ("auth-signin=https://$host/a", "503", "InvalidAnnotation"),
        ("auth-tls-secret=other/users", "503", "InvalidAnnotation"),
        ("auth-tls-secret=n/users", "503", "InvalidSecret"),
        ("auth-tls-secret=n/missing;auth-tls-verify-client=off", "web", ""),
        ("limit-rps=5;limit-allowlist=10.0.0.0/8", "web", ""),
        ("limit-rps=many", "503", "InvalidAnnotation"),
        ("custom-headers=other/headers", "503", "InvalidAnnotation"),
        ("permanent-redirect=https://y.test/$unknown", "503", "InvalidAnnotation"),
        ("canary-weight=5", "web", "InvalidAnnotation"),
        ("auth-tls-verify-client=on", "503", "InvalidAnnotation"),
        ("configuration-snippet=deny all", "503", "UnsupportedAnnotation"),
        ("whitelist-source-range=10.0.0.0/33", "503", "InvalidAnnotation"),
        ("whitelist-source-range=", "503", "InvalidAnnotation"),
        ("auth-type=digest", "503", "InvalidAnnotation"),
        ("auth-type=basic;auth-secret=users", "web", ""),
        ("auth-type=basic;auth-secret=missing", "503", "InvalidSecret"),
        ("auth-type=basic;auth-secret=other/users", "503", "InvalidAnnotation"),
        ("rewrite-target=/$host", "503", "InvalidAnnotation"),
        ("proxy-ssl-verify=on", "503", "UnsupportedAnnotation"),
        ("proxy-ssl-verify=off", "web", "UnsupportedAnnotation"),
        ("enable-modsecurity=false", "web", "UnsupportedAnnotation"),
        ("backend-protocol=HTPS", "503", "InvalidAnnotation"),
        ("ssl-redirect=yes", "503", "InvalidAnnotation"),
        ("ssl-passthrough=yes", "503", "InvalidAnnotation"),
        ("canary=true", "404", "InvalidCanary"),
    ] {
        let mut cluster = Cluster::default();
        for key in ["n/users", "other/users"] {
            // It is `a:{SHA}x`.
            cluster.add("Secret", key, "data: {auth: YTp7U0hBfXg=}");
        }
        cluster.add("Ingress", "n/i", &annotated(annotations, &simple("x.test", "Prefix:/=web")));
        cluster.check(&[("x.test/", expect)]);
        assert_eq!(reasons(&cluster, "n", "i"), reason, "{annotations}");
    }
}

/// An Ingress for `x.test` with one annotation, as `KEY=VALUE`. `@` stands for `ingress.kubernetes.io`.
fn with_annotation(annotation: &str, paths: &str) -> String {
    let annotation = annotation.replace('@', "ingress.kubernetes.io");
    let (key, value) = annotation.split_once('=').unwrap();
    format!("metadata: {{annotations: {{{key}: '{value}'}}}}, {}", simple("x.test", paths))
}

#[test]
fn the_protections_of_other_controllers_are_given_or_requests_are_refused() {
    let https_only = [
        "nginx.@/ssl-redirect=true",
        "nginx.@/force-ssl-redirect=true",
        "@/permanent-redirect=https://x.test",
        "@/ssl-redirect=true",
        "@/force-ssl-redirect=True",
        "@/ssl-temporary-redirect=true",
        "traefik.@/router.entrypoints=websecure",
        "traefik.@/router.entrypoints=private, websecure",
        "traefik.@/router.entryPoints=websecure",
        "traefik.@/router.tls=true",
        "traefik.@/router.tls.certresolver=default",
        "traefik.@/frontend-entry-points=https",
        "traefik.@/redirect-entry-point=https",
        "alb.@/ssl-redirect=443",
        r#"alb.@/listen-ports=[{"HTTPS": 443}]"#,
        "haproxy.org/ssl-redirect=true",
        "haproxy-ingress.github.io/ssl-redirect=true",
        "nginx.org/redirect-to-https=True",
        "konghq.com/protocols=https,grpcs",
        "ingress.cilium.io/force-https=enabled",
        "k8s.apisix.apache.org/http-to-https=true",
        "networking.gke.io/v1beta1.FrontendConfig=redirect",
        "kubernetes.io/ingress.allow-http=false",
        "kubernetes.io/elb.ssl-redirect=true",
        "zalando.org/skipper-ingress-redirect=true",
        "ingress.bluemix.net/redirect-to-https=True",
        "nginx.@/redirect-to-https=true",
        "nginx.ingress.k8s.io/force-ssl-redirect=true",
        "example.com/httpsRedirect=on",
        "ssl-redirect=true",
    ];
    let open = [
        "traefik.@/router.entrypoints=web,websecure",
        "traefik.@/router.tls=false",
        "haproxy.org/ssl-redirect=false",
        "konghq.com/protocols=http,https",
        "konghq.com/strip-path=true",
        "kubernetes.io/ingress.allow-http=true",
        "example.com/auth-url=x",
        "notnginx.org/basic-auth-secret=users",
        "haproxy.org/ssl-redirect-code=301",
        "caddy.@/disable-ssl-redirect=true",
        "example.com/ssl-redirect=false",
    ];
    let refused = [
        "traefik.@/router.entrypoints=private",
        "traefik.@/router.middlewares=n-auth",
        "traefik.@/router.Middlewares=n-auth",
        "traefik.@/router.tls.options=n-clients",
        "@/whitelist-source-range=10.0.0.0/8",
        "haproxy.org/allow-list=10.0.0.0/8",
        "haproxy.org/auth-type=basic-auth",
        "nginx.org/basic-auth-secret=users",
        "nginx.org/ssl-services=web",
        "nginx.com/jwt-key=key",
        "konghq.com/plugins=key-auth",
        "k8s.apisix.apache.org/http-block-methods=DELETE",
        "k8s.apisix.apache.org/http-allow-methods=GET",
    ];
    let http_only = ["traefik.@/router.entrypoints=web"];
    for (annotations, http, https) in [
        (&https_only[..], "308", "web"),
        (&open[..], "web", "web"),
        (&refused[..], "503", "503"),
        (&http_only[..], "web", "404"),
    ] {
        for annotation in annotations {
            println!("{annotation}");
            let mut cluster = Cluster::default();
            cluster.add("Ingress", "n/i", &with_annotation(annotation, "Prefix:/=web"));
            cluster.check(&[
                ("x.test/", http),
                ("x.test/.well-known/acme-challenge/a", http),
                ("x.test:443/", https),
            ]);
            assert!(http != "308" || cluster.planner.needs_https());
        }
    }
    for annotation in
        ["haproxy.org/server-ssl=true", "nginx.@/secure-backends=true", "@/backend-protocol=h1-ssl"]
    {
        let mut cluster = Cluster::default();
        cluster.add("Ingress", "n/i", &with_annotation(annotation, "Prefix:/=web"));
        assert!(cluster.route("x.test/").unwrap().backends[0].protocol.unwrap().tls, "{annotation}");
    }
}

#[test]
fn an_ingress_for_each_entry_point_serves_the_path_over_https() {
    let mut cluster = Cluster::default();
    for (name, paths) in [("web", "Prefix:/=plain Prefix:/open=plain"), ("websecure", "Prefix:/=secure")] {
        let annotation = format!("traefik.@/router.entrypoints={name}");
        cluster.add("Ingress", &format!("n/{name}"), &with_annotation(&annotation, paths));
    }
    cluster.check(&[("x.test/", "308"), ("x.test:443/", "secure"), ("x.test/open", "plain")]);
    assert_eq!(reasons(&cluster, "n", "websecure"), "");
}

#[test]
fn http_is_redirected_before_the_certificate_exists() {
    let mut cluster = Cluster::default();
    let rules = [rule("x.test", "Prefix:/=web"), rule("y.test", "Prefix:/=web")].join(", ");
    cluster.add(
        "Ingress",
        "n/i",
        &format!("spec: {{tls: [{{hosts: [x.test], secretName: tls}}], rules: [{rules}]}}"),
    );
    cluster.add("Ingress", "n/solver", &simple("x.test", "Exact:/.well-known/acme-challenge/a=solver"));
    cluster.check(&[
        ("x.test/", "308"),
        ("y.test/", "web"),
        ("x.test/.well-known/acme-challenge/a", "solver"),
        ("x.test/.well-known/acme-challenge/b", "308"),
    ]);
}

#[test]
fn no_annotation_keeps_the_ca_from_cert_manager_s_solver() {
    let (solver, challenge) = ("cm-acme-http-solver-x7k2p", "/.well-known/acme-challenge/a");
    for annotation in [
        "force-ssl-redirect=true",
        "whitelist-source-range=10.0.0.0/8",
        "rewrite-target=/b",
        "auth-type=basic",
    ] {
        let mut cluster = Cluster::default();
        let paths = format!("ImplementationSpecific:{challenge}={solver} Prefix:/=web");
        cluster.add("Ingress", "n/i", &annotated(annotation, &simple("x.test", &paths)));
        let request = format!("x.test{challenge}");
        cluster.check(&[(&request, solver)]);
        assert!(cluster.route(&request).unwrap().filters.is_empty(), "{annotation}");
        assert!(!cluster.route(&format!("{request}/b")).unwrap().filters.is_empty(), "{annotation}");
    }
}

#[test]
fn an_unsupported_regular_expression_does_not_fall_to_a_shorter_path() {
    let mut cluster = Cluster::default();
    let paths = "Prefix:/=open ImplementationSpecific:/admin(?!x)=admin ImplementationSpecific:/v[0-9]+/=api";
    cluster.add("Ingress", "n/i", &annotated("use-regex=true", &simple("x.test", paths)));
    cluster.check(&[("x.test/admin", "503"), ("x.test/V12/a", "api"), ("x.test/vx/", "open")]);
    assert_eq!(reasons(&cluster, "n", "i"), "InvalidPath");
}

#[test]
fn certificates_come_from_the_own_namespace_and_follow_their_secret() {
    let mut cluster = Cluster::default();
    cluster.add_certificate("other/tls", "x.test");
    let spec = format!(
        "spec: {{tls: [{{hosts: [x.test], secretName: tls}}], rules: [{}]}}",
        rule("x.test", "Prefix:/=web")
    );
    cluster.add("Ingress", "n/i", &spec);
    assert_eq!((cluster.certificate("x.test"), reasons(&cluster, "n", "i")), (None, "InvalidSecret".into()));
    for _ in 0..2 {
        let certificate = cluster.add_certificate("n/tls", "x.test");
        assert_eq!(
            (cluster.certificate("x.test"), reasons(&cluster, "n", "i")),
            (Some(certificate), String::new())
        );
    }
    assert!(cluster.planner.needs_https() && cluster.certificate("y.test").is_none());
}

#[test]
fn only_ready_endpoints_at_allowed_addresses_are_used() {
    let (ready, terminating) = ("{ready: true}", "{ready: false, serving: true, terminating: true}");
    for (kind, endpoints, expect, reason) in [
        (
            "ClusterIP",
            vec![("10.1.0.1", ready), ("10.1.0.2", "{ready: false}"), ("10.1.0.3", terminating)],
            "10.1.0.1:8080",
            "",
        ),
        ("ClusterIP", vec![("10.1.0.2", "{ready: false}"), ("10.1.0.3", terminating)], "10.1.0.3:8080", ""),
        (
            "ClusterIP",
            vec![
                ("127.0.0.1", ready),
                ("169.254.1.1", ready),
                ("::ffff:127.0.0.1", ready),
                ("0.0.0.0", ready),
            ],
            "",
            "InvalidBackend",
        ),
        ("ExternalName", vec![("10.1.0.1", ready)], "", "InvalidBackend"),
    ] {
        let mut cluster = Cluster::default();
        cluster.add("Ingress", "n/i", &simple("x.test", "Prefix:/=web"));
        cluster.add(
            "Service",
            "n/web",
            &format!("spec: {{type: {kind}, ports: [{{name: http, port: 80}}]}}"),
        );
        let list = endpoints
            .iter()
            .map(|(ip, conditions)| format!("{{addresses: ['{ip}'], conditions: {conditions}}}"));
        let slice = format!(
            "metadata: {{labels: {{kubernetes.io/service-name: web}}}}, addressType: IPv4, \
             ports: [{{name: other, port: 1}}, {{name: http, port: 8080}}], endpoints: [{}]",
            Vec::from_iter(list).join(", ")
        );
        cluster.add("EndpointSlice", "n/web-1", &slice);
        let found =
            cluster.table.endpoints(&ServicePort { service: Key::new("n", "web"), port: Port::Number(80) });
        assert_eq!(Vec::from_iter(found.unwrap().iter().map(|it| it.address.to_string())).join(" "), expect);
        assert_eq!(reasons(&cluster, "n", "i"), reason);
    }
}

#[test]
fn a_change_touches_only_its_own_entries() {
    let mut cluster = Cluster::default();
    for index in (0..100).chain([7]) {
        let spec = simple(&format!("h{index}.test"), &format!("Prefix:/=s{index}"));
        assert_eq!(cluster.add("Ingress", &format!("n/i{index}"), &spec), 2);
    }
    assert_eq!(cluster.add("Service", "n/s7", "spec: {ports: [{port: 80}]}"), 1);
    assert_eq!(cluster.add("Service", "n/unused", "spec: {ports: [{port: 80}]}"), 0);
}

/// The endpoints of port 80 of the Service `n/web`, as URLs.
fn urls(cluster: &Cluster) -> String {
    let target = ServicePort { service: Key::new("n", "web"), port: Port::Number(80) };
    let endpoints = cluster.table.endpoints(&target).unwrap();
    let urls = endpoints.iter().map(|it| match (it.protocol.tls, it.protocol.http2) {
        (true, _) => format!("https://{}", it.address),
        (_, true) => format!("h2c://{}", it.address),
        _ => format!("http://{}", it.address),
    });
    Vec::from_iter(urls).join(" ")
}

#[test]
fn a_service_is_found_by_its_target_port_and_names_its_protocol() {
    let (plain, https) = ("{name: a, port: 80}", "{name: a, port: 80, appProtocol: https}");
    for (annotation, ports, expect, reason) in [
        ("", "{name: a, port: 1, targetPort: 80}", "http://10.1.0.1:1", ""),
        ("", "{name: a, port: 1, targetPort: 80}, {name: b, port: 80}", "http://10.1.0.1:2", ""),
        ("", "{name: a, port: 1, targetPort: 81}", "", "InvalidBackend"),
        ("", https, "https://10.1.0.1:1", ""),
        ("", "{name: a, port: 80, appProtocol: kubernetes.io/h2c}", "h2c://10.1.0.1:1", ""),
        ("serversscheme: https", plain, "https://10.1.0.1:1", ""),
        ("serversScheme: h2c", https, "h2c://10.1.0.1:1", ""),
        ("serversscheme: ftp", https, "https://10.1.0.1:1", "UnsupportedAnnotation"),
        ("sticky.cookie: 'true'", plain, "http://10.1.0.1:1", "UnsupportedAnnotation"),
    ] {
        let mut cluster = Cluster::default();
        cluster.add("Ingress", "n/i", &simple("x.test", "Prefix:/=web"));
        let prefix = if annotation.is_empty() { "" } else { "traefik.ingress.kubernetes.io/service." };
        let service =
            format!("metadata: {{annotations: {{{prefix}{annotation}}}}}, spec: {{ports: [{ports}]}}");
        cluster.add("Service", "n/web", &service);
        let slice = "metadata: {labels: {kubernetes.io/service-name: web}}, addressType: IPv4, \
            ports: [{name: a, port: 1}, {name: b, port: 2}], endpoints: [{addresses: [10.1.0.1]}]";
        cluster.add("EndpointSlice", "n/web-1", slice);
        assert_eq!([urls(&cluster), reasons(&cluster, "n", "i")], [expect, reason], "{service}");
    }
}

#[test]
fn each_host_gets_the_certificate_that_is_valid_for_it() {
    let both = format!("{}, {}", rule("a.test", "Prefix:/=web"), rule("b.test", "Prefix:/=web"));
    for (entries, rules) in [
        ("{secretName: a}, {secretName: b}", both.clone()),
        ("{secretName: a}, {secretName: b}", rule("", "Prefix:/=web")),
        ("{secretName: b}, {secretName: a}", rule("*.test", "Prefix:/=web")),
        ("{hosts: [a.test, b.test], secretName: a}, {hosts: [b.test], secretName: b}", both.clone()),
        ("{hosts: [a.test], secretName: b}, {hosts: [a.test], secretName: a}", both),
    ] {
        let mut cluster = Cluster::default();
        let expect =
            ["a", "b"].map(|it| Some(cluster.add_certificate(&format!("n/{it}"), &format!("{it}.test"))));
        cluster.add("Ingress", "n/i", &format!("spec: {{tls: [{entries}], rules: [{rules}]}}"));
        assert!(["a.test", "b.test"].map(|host| cluster.certificate(host)) == expect, "{entries} {rules}");
    }
}

#[test]
fn the_default_certificate_serves_every_namespace_and_follows_its_secret() {
    let default_certificate = Some(Key::new("admin", "default"));
    let mut cluster = Cluster::with(Config { default_certificate, ..Config::default() });
    cluster.add("Ingress", "n/plain", &simple("plain.x.test", "Prefix:/=web"));
    assert!(cluster.planner.needs_https());
    let own = cluster.add_certificate("n/own", "own.x.test");
    for (name, entry) in [("bare", "{}"), ("own", "{secretName: own}"), ("wrong", "{secretName: own}")] {
        let rule = rule(&format!("{name}.x.test"), "Prefix:/=web");
        cluster.add("Ingress", &format!("n/{name}"), &format!("spec: {{tls: [{entry}], rules: [{rule}]}}"));
    }
    assert_eq!(["bare", "own"].map(|name| reasons(&cluster, "n", name)), ["InvalidSecret", ""]);
    for _ in 0..2 {
        let default = Some(cluster.add_certificate("admin/default", "*.x.test"));
        for host in ["bare.x.test", "wrong.x.test", "plain.x.test", "unknown.test"] {
            assert!(cluster.certificate(host) == default, "{host}");
        }
        assert!(cluster.certificate("own.x.test").as_ref() == Some(&own));
        assert_eq!(reasons(&cluster, "n", "bare"), "");
    }
    let other = cluster.add_certificate("other/tls", "bare.x.test");
    let any = format!("spec: {{tls: [{{secretName: tls}}], rules: [{}]}}", rule("", "Prefix:/=web"));
    cluster.add("Ingress", "other/any", &any);
    assert!(cluster.certificate("bare.x.test") != Some(other));

    cluster.add("Secret", "admin/default", "data: {}");
    assert_eq!(reasons(&cluster, "n", "bare"), "InvalidSecret");
}

#[test]
fn an_external_name_leads_only_outside_the_cluster_and_only_if_it_is_allowed() {
    let start = |is_enabled: bool, ports: &str| {
        let external_names =
            ExternalNamePolicy { is_enabled, cluster_cidrs: vec!["10.1.0.0/16".parse().unwrap()] };
        let mut cluster = Cluster::with(Config { external_names, ..Config::default() });
        cluster.add("Ingress", "n/i", &simple("x.test", "Prefix:/=web"));
        cluster.add(
            "Service",
            "n/web",
            &format!("spec: {{type: ExternalName, externalName: nas.test, {ports}}}"),
        );
        cluster
    };
    let resolve = |cluster: &mut Cluster, addresses: &str| {
        let lookup: Lookup = addresses.split(' ').map(|it| it.parse().map_err(|_| it.to_owned())).collect();
        cluster.apply(Changes { lookups: vec![("nas.test".to_owned(), lookup)], ..Changes::default() });
        [urls(cluster), reasons(cluster, "n", "i")]
    };
    let mut cluster = start(false, "");
    assert!(cluster.planner.external_names().is_empty());
    assert_eq!(resolve(&mut cluster, "192.0.2.1"), ["", "InvalidBackend"]);

    let mut cluster = start(true, "ports: [{port: 80, targetPort: 5001, appProtocol: https}]");
    assert_eq!(resolve(&mut cluster, "192.0.2.1"), ["https://192.0.2.1:5001", ""]);

    let mut cluster = start(true, "");
    assert_eq!(cluster.planner.external_names(), ["nas.test"].into());
    for (addresses, expect) in [
        ("192.0.2.1", ["http://192.0.2.1:80", ""]),
        ("failure", ["http://192.0.2.1:80", "InvalidBackend"]),
        ("10.1.0.5 192.0.2.2", ["http://192.0.2.2:80", "InvalidBackend"]),
        ("::ffff:10.1.0.5 127.0.0.1 ::1 169.254.1.1 0.0.0.0 fd00:ec2::254", ["", "InvalidBackend"]),
    ] {
        assert_eq!(resolve(&mut cluster, addresses), expect, "{addresses}");
    }
    resolve(&mut cluster, "192.0.2.7");
    for (worker, expect) in
        [("192.0.2.7", ["", "InvalidBackend"]), ("192.0.2.8", ["http://192.0.2.7:80", ""])]
    {
        let node_addresses = Some([worker.parse().unwrap()].into());
        cluster.apply(Changes { node_addresses, ..Changes::default() });
        assert_eq!([urls(&cluster), reasons(&cluster, "n", "i")], expect, "{worker}");
    }
    cluster.apply(Changes { ingresses: [(Key::new("n", "i"), None)].into(), ..Changes::default() });
    assert!(cluster.planner.external_names().is_empty());
}
