use proptest::prelude::*;
use serde_json::{Value, json};

use super::component_fields::{KUBELET_FLAGS, PROXY_FLAGS};
use super::*;

const HEADER: &str = "kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\n";

fn plan_with(body: &str, overrides: Overrides) -> Result<Plan> {
    plan(Some(&format!("{HEADER}{body}")), &Overrides { working_directory: "/project".into(), ..overrides })
}

fn planned(body: &str) -> Plan {
    plan_with(body, Overrides::default()).unwrap()
}

fn spec(body: &str) -> Value {
    serde_json::to_value(planned(body).spec).unwrap()
}

fn error(body: &str) -> String {
    plan_with(body, Overrides::default()).unwrap_err().to_string()
}

/// A configuration with one patch for the whole cluster.
fn patch(document: &str) -> String {
    format!("kubeadmConfigPatches: [{}]", json!(document))
}

#[test]
fn the_default_is_one_untainted_node_without_add_ons() {
    let default = plan(None, &Overrides::default()).unwrap();
    assert_eq!(default, planned(""));
    assert_eq!((default.name.as_str(), default.warnings.len()), ("kind", 0));
    let [node] = &default.spec.nodes[..] else { panic!("{default:?}") };
    assert!(node.name == "kind-control-plane" && node.is_server && node.taints.is_empty());
    assert_eq!(default.spec.settings["disable"], json!(DISABLED));
}

#[test]
fn nodes_are_named_by_role_and_workers_taint_the_control_plane() {
    let body = "name: a\nnodes: [{role: worker, labels: {v: 1.10, on: true}}, {}, {role: worker}, {role: control-plane}]";
    let nodes = planned(body).spec.nodes;
    let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
    assert_eq!(names, ["a-control-plane", "a-control-plane2", "a-worker", "a-worker2"]);
    assert_eq!(nodes[1].taints, ["node-role.kubernetes.io/control-plane=:NoSchedule"]);
    assert_eq!(json!(nodes[2].labels), json!({"v": "1.10", "on": "true"}));
    assert!(nodes[2].taints.is_empty());
    let renamed = plan_with(body, Overrides { name: Some("b".into()), ..Overrides::default() }).unwrap();
    assert_eq!(renamed.spec.nodes[3].name, "b-worker2");
}

#[test]
fn ports_and_mounts_have_kinds_defaults() {
    let body = "
nodes:
- extraPortMappings:
  - {containerPort: 80, hostPort: 8080}
  - {containerPort: 53, hostPort: -1, listenAddress: 127.0.0.1, protocol: udp}
  extraMounts:
  - {hostPath: ./data, containerPath: /data}
  - {hostPath: /mnt, containerPath: /mnt, readOnly: yes, propagation: HostToContainer}";
    let node = &spec(body)["nodes"][0];
    let ports = json!([
        {"hostAddress": "0.0.0.0", "hostPort": 8080, "nodePort": 80, "protocol": "tcp"},
        {"hostAddress": "127.0.0.1", "hostPort": 0, "nodePort": 53, "protocol": "udp"},
    ]);
    let mounts = json!([
        {"hostPath": "/project/data", "nodePath": "/data", "readOnly": false, "followsHost": false},
        {"hostPath": "/mnt", "nodePath": "/mnt", "readOnly": true, "followsHost": true},
    ]);
    assert_eq!((&node["ports"], &node["mounts"]), (&ports, &mounts));
}

#[test]
fn fields_become_settings() {
    let cluster = |body: &str| patch(&format!("kind: ClusterConfiguration\n{body}"));
    let audit = "apiServer:\n  extraArgs: {audit-policy-file: /in/p.yaml, audit-log-path: /input, encryption-provider-config: /in/key}\n  \
        extraVolumes: [{mountPath: /in, hostPath: /out}, {mountPath: /in/key, hostPath: /key}]";
    let gates = "featureGates: {HPAScaleToZero: true, GenericWorkload: yes}";
    let mirror = r#"containerdConfigPatches: ['plugins.cri = {enable_cdi = true, registry.mirrors."a:1".endpoint = ["http://b"]}']"#;
    for (body, pointer, expected) in [
        ("networking: {apiServerPort: 7443}".to_owned(), "/apiPort", json!(7443)),
        ("networking: {ipFamily: ipv6}".into(), "/apiAddress", json!("::1")),
        ("networking: {ipFamily: dual}".into(), "/ipFamily", json!("dual")),
        ("networking: {serviceSubnet: 10.97.0.1/12}".into(), "/serviceCidr", json!("10.96.0.0/12")),
        ("networking: {disableDefaultCNI: true}".into(), "/settings/pod-network", json!("none")),
        ("networking: {kubeProxyMode: none}".into(), "/settings/disable-kube-proxy", json!(true)),
        ("networking: {kubeProxyMode: ipvs}".into(), "/settings/disable-network-policy", json!(true)),
        (
            gates.into(),
            "/settings/kube-apiserver-arg",
            json!(["feature-gates=GenericWorkload=true,HPAScaleToZero=true"]),
        ),
        (
            gates.into(),
            "/settings/kube-scheduler-arg",
            json!(["feature-gates=GenericWorkload=true,HPAScaleToZero=true"]),
        ),
        (
            "nodes: [{image: 'kindest/node:v1.36.1'}, {role: worker}]".into(),
            "/settings/kube-apiserver-arg",
            json!(["emulated-version=1.36"]),
        ),
        (
            "runtimeConfig: {api/alpha: 'true'}".into(),
            "/settings/kube-apiserver-arg",
            json!(["runtime-config=api/alpha=true"]),
        ),
        (mirror.into(), "/settings/registry-mirror", json!(["a:1=http://b"])),
        (cluster("apiServer: {certSANs: [a, 192.0.2.1]}"), "/settings/tls-san", json!(["a", "192.0.2.1"])),
        (cluster("networking: {dnsDomain: a.b}"), "/settings/cluster-domain", json!("a.b")),
        (cluster("scheduler: {extraArgs: {v: 2}}\napiServer: {extraArgs: {v: 5}}"), "/settings/v", json!(5)),
        (
            cluster("controllerManager: {extraArgs: [{name: bind-address, value: 0.0.0.0}]}"),
            "/settings/kube-controller-manager-arg",
            json!(["bind-address=0.0.0.0"]),
        ),
        (
            cluster(audit),
            "/settings/kube-apiserver-arg",
            json!(["audit-log-path=/input", "audit-policy-file=/out/p.yaml"]),
        ),
        (cluster(audit), "/settings/encryption-provider-config", json!("/key")),
        (cluster("etcd: {local: {extraArgs: {unsafe-no-fsync: 'False'}}}"), "/durable", json!(true)),
        (
            patch("{kind: InitConfiguration, skipPhases: [addon/kube-proxy]}"),
            "/settings/disable-kube-proxy",
            json!(true),
        ),
        (
            patch(
                "{kind: KubeletConfiguration, maxPods: 200, evictionHard: {memory.available: 1Gi}, clusterDNS: [10.96.0.9]}",
            ),
            "/settings/kubelet-arg",
            json!(["cluster-dns=10.96.0.9", "eviction-hard=memory.available<1Gi", "max-pods=200"]),
        ),
        (
            patch("{kind: KubeProxyConfiguration, ipvs: {strictARP: true}}"),
            "/settings/kube-proxy-arg",
            json!(["ipvs-strict-arp=true"]),
        ),
        (patch("{kind: KubeProxyConfiguration, mode: iptables}"), "/settings/proxy-mode", json!("iptables")),
    ] {
        assert_eq!(spec(&body).pointer(pointer), Some(&expected), "{body}");
    }
}

#[test]
fn each_node_reads_the_patches_that_kubeadm_would() {
    let body = r#"
kubeadmConfigPatches:
- |
  kind: InitConfiguration
  nodeRegistration: {kubeletExtraArgs: {node-labels: "ingress-ready=true", max-pods: "20"}, taints: []}
  ---
  kind: JoinConfiguration
  nodeRegistration: {kubeletExtraArgs: {node-labels: "pool=shared", max-pods: "30"}}
nodes:
- role: control-plane
- role: worker
  labels: {zone: a}
  kubeadmConfigPatches:
  - |
    apiVersion: kubeadm.k8s.io/v1beta4
    kind: JoinConfiguration
    nodeRegistration:
      name: special
      taints: [{key: gpu, effect: NoSchedule}]
      kubeletExtraArgs:
      - {name: node-labels, value: "pool=own,bare"}
      - {name: register-with-taints, value: "a=b:NoExecute"}
      - {name: max-pods}
  - "{kind: InitConfiguration, nodeRegistration: {name: unused}}"
  - "{kind: JoinConfiguration, apiVersion: kubeadm.k8s.io/v1beta2, nodeRegistration: {name: unused}}"
- role: worker
"#;
    let Plan { spec, warnings, .. } = planned(body);
    let [first, special, plain] = &spec.nodes[..] else { panic!("{spec:?}") };
    assert!(first.labels["ingress-ready"] == "true" && first.taints.is_empty());
    assert_eq!(json!(first.settings), json!({"kubelet-arg": ["max-pods=20"]}));
    assert_eq!(json!(special.labels), json!({"zone": "a", "pool": "own", "bare": ""}));
    assert_eq!(special.taints, ["gpu=:NoSchedule", "a=b:NoExecute"]);
    assert!(special.name == "special" && special.settings.is_empty());
    assert_eq!(
        json!([json!(plain.labels), json!(plain.settings)]),
        json!([{"pool": "shared"}, {"kubelet-arg": ["max-pods=30"]}])
    );
    let paths =
        Vec::from_iter(warnings.iter().map(|warning| warning.split(": has no effect").next().unwrap()));
    assert_eq!(paths, ["nodes[1].kubeadmConfigPatches[2]", "nodes[1].kubeadmConfigPatches[1]"]);
}

#[test]
fn the_components_have_every_flag_of_the_tables() {
    for (kind, table) in [("KubeletConfiguration", KUBELET_FLAGS), ("KubeProxyConfiguration", PROXY_FLAGS)] {
        for (field, _) in table {
            let result = plan_with(&patch(&format!("{{kind: {kind}, {field}: 1}}")), Overrides::default());
            let message = result.err().map(|error| error.to_string()).unwrap_or_default();
            let is_refused = ["has no flag", "cannot be set", "not supported; remove"]
                .iter()
                .any(|it| message.contains(it));
            assert!(!is_refused, "{field}: {message}");
        }
    }
}

#[test]
fn an_image_must_have_the_served_version_unless_it_is_ignored() {
    let release = apimachinery::version::RELEASE;
    let with = |image: &str, ignore_image| {
        let overrides = Overrides { image: Some(image.to_owned()), ignore_image, ..Overrides::default() };
        plan_with("nodes: [{image: 'a:v1.2.3'}, {role: worker}]", overrides)
            .map(|plan| plan.warnings.join("\n"))
    };
    for image in
        [format!("kindest/node:v{release}.0@sha256:ab"), format!("localhost:5000/node:{release}-own")]
    {
        assert!(with(&image, false).unwrap().starts_with(&format!("the image {image} is not used")));
    }
    let refused = with("kindest/node:v1.31.0", false).unwrap_err().to_string();
    assert!(
        refused.starts_with("--image: kindest/node:v1.31.0 is Kubernetes 1.31,")
            && refused.contains(IGNORE_IMAGE)
    );
    assert!(
        with("localhost:1.36/node", false).unwrap_err().to_string().contains("names no Kubernetes version")
    );
    assert_eq!(with("kindest/node:v1.31.0", true).unwrap().lines().count(), 1);
}

#[test]
fn errors_name_their_field() {
    let node = |fields: &str| format!("nodes: [{{{fields}}}]");
    let port = |fields: &str| node(&format!("extraPortMappings: [{{{fields}}}]"));
    let mount = |fields: &str| node(&format!("extraMounts: [{{{fields}}}]"));
    let api_server =
        |flags: &str| patch(&format!("{{kind: ClusterConfiguration, apiServer: {{extraArgs: {flags}}}}}"));
    for (body, expected) in [
        ("name: My_Cluster".to_owned(), "'My_Cluster' is not a valid cluster name"),
        ("name: a\nname: b".into(), "line 4: key \"name\" already set"),
        ("node: []".into(), "node: kind's configuration has no such field"),
        ("nodes: {role: worker}".into(), "nodes: expected a list"),
        (format!("nodes: [{}]", "{}, ".repeat(251)), "nodes: 251 nodes are too many"),
        (node("role: worker"), "nodes: must have at least one control-plane node"),
        (node("role: master"), "nodes[0].role: \"master\" is not a valid node role"),
        (node("labels: {a b: c}"), "nodes[0].labels.a b: invalid label"),
        (node("}, {role: worker, labels: {node-role.kubernetes.io/a: b}"), "nodes[1].labels.node-role"),
        (port("hostPort: 80"), "nodes[0].extraPortMappings[0].containerPort: required"),
        (
            port("containerPort: 1, hostPort: 70000"),
            "nodes[0].extraPortMappings[0].hostPort: expected a port",
        ),
        (
            port("containerPort: 1, protocol: SCTP"),
            "nodes[0].extraPortMappings[0].protocol: SCTP is not supported",
        ),
        (
            port("containerPort: 1, hostPort: 1}, {containerPort: 2, hostPort: 1, listenAddress: 127.0.0.1"),
            "nodes[0].extraPortMappings[1]: the host port 1 is already mapped",
        ),
        (mount("hostPath: ~/a, containerPath: /a"), "nodes[0].extraMounts[0].hostPath: ~/a: `~`"),
        (
            mount("hostPath: a, containerPath: a"),
            "nodes[0].extraMounts[0].containerPath: expected an absolute",
        ),
        (
            mount("hostPath: a, containerPath: /etc/containerd/certs.d"),
            "nodes[0].extraMounts[0].containerPath: Corten does not",
        ),
        (
            mount("hostPath: a, containerPath: /a, propagation: Bidirectional"),
            "nodes[0].extraMounts[0].propagation:",
        ),
        ("networking: {podSubnet: 'fd00::/56'}".into(), "networking.podSubnet: expected one IPv4 CIDR"),
        ("networking: {dnsSearch: [a]}".into(), "networking.dnsSearch: not supported"),
        ("featureGates: {NoSuchGate: true}".into(), "featureGates: unrecognized feature gate: NoSuchGate"),
        ("kubeadmConfigPatchesJSON6902: [{}]".into(), "kubeadmConfigPatchesJSON6902: not supported"),
        ("containerdConfigPatches: ['a.b = 1']".into(), "containerdConfigPatches[0]: a.b is not supported"),
        (patch("kind: Pod"), "kubeadmConfigPatches[0]: the kind \"Pod\" is not one of"),
        (
            patch("{kind: KubeletConfiguration, podsPerCore: 1}"),
            "kubeadmConfigPatches[0].podsPerCore: not supported",
        ),
        (
            api_server("{secure-port: 1}"),
            "kubeadmConfigPatches[0].apiServer.extraArgs.secure-port: secure-port cannot",
        ),
        (
            api_server("[{name: a, value: b}]"),
            "kubeadmConfigPatches[0].apiServer.extraArgs[0].value: kube-apiserver has no",
        ),
    ] {
        assert!(error(&body).starts_with(expected), "{body}\n{}", error(&body));
    }
    assert!(
        error("a: 1\nnodes: [{b: 1}]\nnetworking: {c: 1}").starts_with("the configuration has 3 errors:\n- ")
    );
    for (text, expected) in
        [("# nothing", "is empty"), ("apiVersion: v1", "unknown apiVersion"), ("a: [", "line ")]
    {
        let message = plan(Some(text), &Overrides::default()).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
}

/// Values that are made of the configuration's own words, so that they reach its inner parts.
fn values() -> impl Strategy<Value = Value> {
    let words = "role worker labels extraMounts hostPath containerPath extraPortMappings containerPort hostPort ipFamily \
        dual podSubnet 10.0.0.0/8 80 -1 /a true nodeRegistration kubeletExtraArgs taints name value node-labels apiServer \
        extraArgs extraVolumes mountPath v feature-gates featureGates evictionHard";
    let word = || prop::sample::select(Vec::from_iter(words.split(' '))).prop_map(str::to_owned);
    let leaf = prop_oneof![4 => word().prop_map(Value::from), 1 => "\\PC{0,6}".prop_map(Value::from), 1 => Just(Value::Null)];
    leaf.prop_recursive(4, 24, 3, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::vec((word(), inner), 0..3)
                .prop_map(|fields| Value::Object(fields.into_iter().collect())),
        ]
    })
}

proptest! {
    #![proptest_config(proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn any_configuration_is_refused_or_starts_with_a_server(
        key in prop::sample::select(vec!["nodes", "networking", "featureGates", "containerdConfigPatches", "name"]),
        kind in prop::sample::select(vec!["Cluster", "Init", "Join", "Kubelet", "KubeProxy"]),
        mut value in values(),
    ) {
        let mut bodies = vec![format!("{key}: {value}"), format!("nodes: [{value}]")];
        if value.is_object() {
            value["kind"] = json!(format!("{kind}Configuration"));
            bodies.push(format!("nodes: [{{}}, {{role: worker}}]\n{}", patch(&value.to_string())));
        }
        for body in bodies {
            match plan_with(&body, Overrides::default()) {
                Ok(plan) => prop_assert!(plan.spec.nodes[0].is_server),
                Err(error) => prop_assert!(!error.to_string().is_empty()),
            }
        }
    }

    #[test]
    fn nodes_keep_their_labels_and_get_distinct_names(
        workers in prop::collection::vec((any::<bool>(), "[a-z0-9]([a-z0-9.]{0,4}[a-z0-9])?"), 0..12),
    ) {
        let role = |is_worker: bool| if is_worker { "worker" } else { "control-plane" };
        let items = workers.iter().map(|(is_worker, label)| format!("- {{role: {}, labels: {{a: {label}}}}}\n", role(*is_worker)));
        let nodes = planned(&format!("nodes:\n{}- labels: {{a: last}}", String::from_iter(items))).spec.nodes;
        let mut expected = workers.clone();
        expected.push((false, "last".to_owned()));
        expected.sort_by_key(|(is_worker, _)| *is_worker);
        prop_assert_eq!(Vec::from_iter(nodes.iter().map(|node| (!node.is_server, node.labels["a"].clone()))), expected);
        prop_assert_eq!(std::collections::BTreeSet::from_iter(nodes.iter().map(|node| &node.name)).len(), nodes.len());
    }
}
