//! Tests Ingress, Gateway API and ACME in a real cluster.

use std::net::{TcpListener, TcpStream};
use std::process::Command;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tree::json;

use super::cluster::{BackgroundProcess, Cluster, CommandOutput, IMAGE, eventually, free_port, run, step};
use super::joined_node::{Machine, here};

const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 2
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: web}}}
      containers:
      - name: c
        image: IMAGE
        command: [sh, -c, 'mkdir /www; echo $NODE > /www/index.html; exec httpd -f -p 8080 -h /www']
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

const INGRESS: &str = r#"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: NAME}
spec:
  MORE
  rules:
  - host: NAME.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
"#;

const ONLY_FROM_INGRESS: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {}
  ingress:
  - from:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {app.kubernetes.io/name: corten-ingress}}
"#;

/// Gateway API's names, without its schemas.
const CRD: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: PLURAL.gateway.networking.k8s.io, annotations: {api-approved.kubernetes.io: "unapproved, a test"}}
spec:
  group: gateway.networking.k8s.io
  scope: SCOPE
  names: {kind: KIND, plural: PLURAL}
  versions:
  - {name: v1, served: true, storage: true, subresources: {status: {}},
     schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
"#;

const GATEWAY: &str = r#"
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: g}
spec: {gatewayClassName: corten, listeners: [{name: http, port: PORT, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec: {parentRefs: [{name: g}], rules: [{backendRefs: [{name: web, port: 80}]}]}
"#;

const TCP_GATEWAY: &str = r#"
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: tcp}
spec:
  gatewayClassName: corten
  listeners:
  - {name: tcp, port: PORT, protocol: TCP}
  - {name: udp, port: PORT, protocol: UDP}
  - {name: tunnel, port: 51820, protocol: UDP}
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
metadata: {name: r}
spec: {parentRefs: [{name: tcp}], rules: [{backendRefs: [{name: web, port: 80}]}]}
"#;

const TLS_POLICY: &str = r#"
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: p}
spec:
  targetRefs: [{group: "", kind: Service, name: web}]
  validation: {hostname: web.example.com, caCertificateRefs: [{group: "", kind: ConfigMap, name: kube-root-ca.crt}]}
"#;

const WITH_HOST_PORT: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: host-port}
spec:
  nodeName: first
  terminationGracePeriodSeconds: 0
  containers: [{name: c, image: IMAGE, command: [sleep, "999"], ports: [{containerPort: 80, hostPort: PORT}]}]
"#;

const TRAEFIK_CLASS: &str = r#"
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
"#;

const ADDRESS: &str = "{.status.loadBalancer.ingress[*].ip}";

fn ingress(name: &str, more: &str) -> String {
    INGRESS.replace("NAME", name).replace("MORE", more)
}

fn get(port: u16, host: &str) -> CommandOutput {
    let (header, url) = (format!("Host: {host}"), format!("http://127.0.0.1:{port}/"));
    run(Command::new("curl").args(["-fsS", "--noproxy", "*", "--max-time", "30", "-H", &header, &url]), "")
}

fn expect_closed(port: u16) {
    eventually("the port is closed", || TcpStream::connect(("127.0.0.1", port)).err().ok_or("it is open"));
}

#[test]
fn ingresses_and_gateways_reach_pods_on_two_nodes() {
    let (http, other) = (free_port(), free_port());
    let flags = [
        "--node-name=first",
        "--node-ip",
        &here(82),
        "--ingress-access-log",
        &format!("--ingress-http-port={http}"),
    ];
    let Some(c) = Cluster::prepare(&flags) else { return };
    let machine = Machine::new(c.home.join("n"), 82);
    c.up().ok();
    machine.join(&c);
    let both_nodes = |port: u16| {
        for node in ["first", "second"] {
            eventually(&format!("the pod on {node} responds"), || get(port, "web.example.com").is(node));
        }
    };

    step("other classes' Ingresses open no port, and a taken port is an event");
    c.apply(&format!("{}---{ONLY_FROM_INGRESS}", WEB.replace("IMAGE", IMAGE)));
    c.apply(&ingress("foreign", "ingressClassName: haproxy"));
    c.until_event("foreign", "NoIngressClass");
    let taken = TcpListener::bind(("0.0.0.0", http)).unwrap();
    c.apply(&ingress("web", ""));
    c.until_event("web", "PortUnavailable");
    drop(taken);

    step("an Ingress without a class is served, and policies know the proxy on both nodes");
    c.until_field("default", "ingress/web", ADDRESS, &here(82));
    both_nodes(http);
    get(http, "foreign.example.com").fails().has(&["404"]);
    assert_eq!(c.field("default", "ingress/foreign", ADDRESS).ok().out, "");

    step("Traefik's class is served until another controller has had it");
    c.apply(&ingress("alias", "ingressClassName: traefik"));
    c.until_field("default", "ingress/alias", ADDRESS, &here(82));
    c.apply(TRAEFIK_CLASS);
    c.until_field(
        "default",
        "ingressclass/corten",
        r"{.metadata.annotations.corten\.dev/class-aliases}",
        "nginx",
    );
    c.kubectl(&["delete", "ingressclass/traefik"]).ok();
    c.until_event("alias", "NoIngressClass");
    get(http, "alias.example.com").fails().has(&["404"]);

    step("a rolling update loses no request");
    c.kubectl(&["rollout", "restart", "deployment/web"]).ok();
    let rollout = c.background(&["rollout", "status", "deployment/web", "--timeout=110s"]);
    while rollout.ended().is_err() || c.words("default", "pods", "{.items[*].metadata.name}").len() > 2 {
        get(http, "web.example.com").ok();
    }
    assert!(rollout.ended().unwrap().success());
    let log = std::fs::read_to_string(c.dir.join("logs/ingress.log")).unwrap();
    assert!(log.contains("Ingress/default/web"), "{log}");

    step("the API server responds while the proxy is at its limit");
    let gauge = |name: &str| {
        let metrics = c.kubectl(&["get", "--raw", "/api/v1/nodes/first/proxy/metrics"]).ok().out;
        metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<usize>().ok()).unwrap()
    };
    let (limit, (_, most)) =
        (gauge("corten_ingress_connection_limit"), getrlimit(Resource::RLIMIT_NOFILE).unwrap());
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let idle = Vec::from_iter((0..limit + 10).map(|_| TcpStream::connect(("127.0.0.1", http)).unwrap()));
    eventually("it is full", || {
        Some(gauge("corten_ingress_connections")).filter(|open| *open == limit).ok_or("not yet")
    });
    assert_eq!(c.admin_curl("/readyz", &[]).0, 200);
    drop(idle);

    step("a Gateway is served once its CRDs exist");
    for (kind, plural, scope) in [
        ("GatewayClass", "gatewayclasses", "Cluster"),
        ("Gateway", "gateways", "Namespaced"),
        ("HTTPRoute", "httproutes", "Namespaced"),
        ("BackendTLSPolicy", "backendtlspolicies", "Namespaced"),
    ] {
        c.apply(&CRD.replace("KIND", kind).replace("PLURAL", plural).replace("SCOPE", scope));
    }
    c.until_field("default", "gatewayclass/corten", "{.status.conditions[0].status}", "True");
    let gateway = GATEWAY.replace("PORT", &other.to_string());
    eventually("the CRDs are served", || c.kubectl_with(&["apply", "-f", "-"], &gateway).done());
    c.kubectl(&["wait", "gateway/g", "--for=condition=Programmed", "--timeout=110s"]).ok();
    c.until_field("default", "httproute/r", "{.status.parents[0].conditions[*].status}", "True True");
    eventually("the route is served", || get(other, "any.example.com").done());

    step("a TCPRoute is served in the version that its CRD has, and the tunnel's port is refused");
    let crd = CRD.replace("KIND", "TCPRoute").replace("PLURAL", "tcproutes").replace("SCOPE", "Namespaced");
    c.apply(&crd.replace("name: v1,", "name: v1alpha2,"));
    let tcp = free_port();
    let gateway = TCP_GATEWAY.replace("PORT", &tcp.to_string());
    eventually("the CRD is served", || c.kubectl_with(&["apply", "-f", "-"], &gateway).done());
    let reasons = "{.status.listeners[*].conditions[0].reason}";
    c.until_field("default", "gateway/tcp", reasons, "Accepted Accepted PortUnavailable");
    c.until_field("default", "tcproute/r", "{.status.parents[0].conditions[*].status}", "True True");
    eventually("the route is served", || get(tcp, "any.example.com").done());
    c.kubectl(&["delete", "gateway/tcp"]).ok();
    expect_closed(tcp);

    step("a backend with a BackendTLSPolicy gets no plain text");
    eventually("the CRD is served", || c.kubectl_with(&["apply", "-f", "-"], TLS_POLICY).done());
    c.until_field(
        "default",
        "backendtlspolicy/p",
        "{.status.ancestors[0].conditions[*].status}",
        "True True",
    );
    eventually("the handshake fails", || {
        Some(get(other, "any.example.com").err).filter(|error| error.contains("502")).ok_or("not yet")
    });

    step("a port that a pod's hostPort takes is reported");
    c.apply(&WITH_HOST_PORT.replace("IMAGE", IMAGE).replace("PORT", &other.to_string()));
    c.until_field("default", "gateway/g", "{.status.listeners[0].conditions[0].reason}", "PortUnavailable");
    c.kubectl(&["delete", "pod/host-port"]).ok();
    c.until_field("default", "gateway/g", "{.status.listeners[0].conditions[0].reason}", "Accepted");

    step("an Ingress that moves to another class loses its address, and its port closes");
    c.kubectl(&["patch", "ingress/web", "-p", r#"{"spec": {"ingressClassName": "haproxy"}}"#]).ok();
    c.until_field("default", "ingress/web", ADDRESS, "");
    expect_closed(http);
    c.kubectl(&["delete", "gateway/g"]).ok();
    expect_closed(other);
    c.until_field("default", "httproute/r", "{.status.parents}", "[]");
}

#[test]
fn an_upgraded_cluster_publishes_nothing_until_it_is_enabled() {
    let (http, balanced) = (free_port(), free_port());
    let Some(c) = Cluster::with(&[&format!("--ingress-http-port={http}")]) else { return };
    c.corten(&["down"], &[]).ok();
    let file = c.dir.join("cluster.json");
    let mut settings: tree::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    settings["format"] = json!(1);
    std::fs::write(&file, settings.to_string()).unwrap();
    c.up().ok();
    c.until_field("default", "ingressclasses", "{.items}", "[]");
    c.apply(&ingress("web", ""));
    // Another controller serves this one, which has no class either. Its name makes it the first to be decided.
    c.apply(&ingress("theirs", ""));
    let status = r#"{"status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}]}}}"#;
    c.kubectl(&["patch", "ingress/theirs", "--subresource=status", "--type=merge", "-p", status]).ok();
    c.kubectl(&["create", "service", "loadbalancer", "balanced", &format!("--tcp={balanced}")]).ok();
    let expect = |is_published: bool| {
        let address = c.field("default", "nodes", "{.items[0].status.addresses[0].address}").ok().out;
        for object in ["ingress/web", "service/balanced"] {
            c.until_field("default", object, ADDRESS, if is_published { &address } else { "" });
        }
    };
    expect(false);
    expect_closed(http);

    for (switch, is_published) in [("--enable", true), ("--disable", false)] {
        step(switch);
        c.corten(&["down"], &[]).ok();
        c.up_with(&[switch, "ingress,load-balancer"]).ok();
        expect(is_published);
        assert_eq!(c.field("default", "ingress/theirs", ADDRESS).ok().out, "198.51.100.1");
        if is_published {
            get(http, "theirs.example.com").fails().has(&["404"]);
        }
    }
}

#[test]
fn certificates_are_issued_and_renewed_by_acme() {
    let [http, https, directory, dns] = std::array::from_fn(|_| free_port());
    let Some(c) = Cluster::prepare(&[]) else { return };
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "CA");
    let ca = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate =
        rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&key, &ca).unwrap();
    let local = |port: u16| format!("127.0.0.1:{port}");
    // With this validity, in seconds, a renewal is soon due.
    let config = json!({"pebble": {"listenAddress": local(directory), "certificate": "crt", "privateKey": "key",
        "httpPort": http, "tlsPort": https, "certificateValidityPeriod": 15}});
    for (name, text) in [
        ("ca", ca.pem()),
        ("crt", certificate.pem()),
        ("key", key.serialize_pem()),
        ("config", config.to_string()),
    ] {
        std::fs::write(c.home.join(name), text).unwrap();
    }
    // It resolves every name to 127.0.0.1.
    let unused = ["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="];
    let addresses = ["-dns01", &local(dns), "-management", &local(free_port())];
    let _dns = BackgroundProcess::start(Command::new("pebble-challtestsrv").args(unused).args(addresses));
    let mut pebble = Command::new("pebble");
    pebble.current_dir(&c.home).args(["-config", "config", "-dnsserver", &local(dns)]);
    let server =
        BackgroundProcess::start(pebble.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0"));
    for port in [directory, dns] {
        eventually("pebble listens", || TcpStream::connect(local(port)));
    }
    c.up_with(&[
        &format!("--ingress-http-port={http}"),
        &format!("--ingress-https-port={https}"),
        "--acme-email=admin@example.com",
        &format!("--acme-server=https://{}/dir", local(directory)),
        &format!("--acme-ca-file={}", c.home.join("ca").display()),
    ])
    .ok();

    step("an Ingress without a tls section hears that the HTTPS port, which it needs, is taken");
    let taken = TcpListener::bind(("0.0.0.0", https)).unwrap();
    c.apply(&ingress("passed", ""));
    c.kubectl(&["annotate", "ingress/passed", "nginx.ingress.kubernetes.io/ssl-passthrough=true"]).ok();
    c.until_event("passed", "PortUnavailable");
    drop(taken);

    step("a certificate is issued and renewed");
    c.apply(&ingress("web", "tls: [{hosts: [web.example.com], secretName: web-tls}]"));
    let served = || {
        let (resolve, url) =
            (format!("web.example.com:{https}:127.0.0.1"), format!("https://web.example.com:{https}/"));
        let output =
            run(Command::new("curl").args(["-kv", "--noproxy", "*", "--resolve", &resolve, &url]), "");
        let dates = output.err.lines().find(|line| line.contains("expire date")).map(str::to_owned);
        dates.filter(|_| output.err.contains("Pebble Intermediate CA")).ok_or(output)
    };
    let first = eventually("the certificate is served", served);
    c.until_event("web", "CertificateIssued");
    eventually("it is renewed", || served().ok().filter(|now| *now != first).ok_or("it is the first one"));

    step("a certificate without a fingerprint can be recognized by its field manager");
    let fields = r#"-o=jsonpath={.metadata.managedFields[?(@.manager=="corten-ingress")].fieldsV1}"#;
    c.kubectl(&["get", "secret/web-tls", "--show-managed-fields", fields]).ok().has(&["f:tls.crt"]);

    step("a failure is an event");
    drop(server);
    c.apply(&ingress("bad", "tls: [{hosts: [bad.example.com], secretName: bad-tls}]"));
    c.until_event("bad", "CertificateFailed");
}
