use super::*;

const HEAD: &str = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n";

pub fn sample() -> (Cluster, Node) {
    let cluster = Cluster { control_plane_endpoint: "api.example".to_owned(), ..Cluster::default() };
    let node = Node {
        name: "one".to_owned(),
        address: [192, 0, 2, 1].into(),
        port: 6443,
        cri_socket: DEFAULT_CRI_SOCKET.to_owned(),
        kubelet_args: Vec::new(),
        taints: None,
    };
    (cluster.complete().unwrap(), node)
}

#[test]
fn what_is_stored_is_read_back() {
    let (cluster, _) = sample();
    assert_eq!(File::parse(&cluster.to_yaml().unwrap()).unwrap().cluster, cluster);
}

#[test]
fn upstreams_printed_defaults_are_read() {
    let mut file = File::parse(include_str!("../../tests/golden/init-defaults.yaml")).unwrap();
    let mut flags = Init { token_ttl: Some("1h".to_owned()), ..Init::default() };
    file.init.complete_flags(&mut flags).unwrap();
    assert_eq!(
        (flags.token.as_deref(), flags.token_ttl.as_deref()),
        (Some("abcdef.0123456789abcdef"), Some("1h"))
    );
    assert_eq!(
        file.cluster.with_flags(&flags).unwrap().image("kube-proxy"),
        "registry.k8s.io/kube-proxy:v1.34.0"
    );
}

#[test]
fn a_syntax_error_does_not_quote_the_token() {
    let error = File::parse("bootstrapTokens:\n- token: abcdef.0123456789secret\n ttl: [\n").unwrap_err();
    assert!(error.to_string().contains("line") && !format!("{error:#}").contains("secret"), "{error:#}");
}

#[test]
fn a_bad_configuration_is_refused() {
    for (body, expect) in [
        ("etcd: {external: {endpoints: [a]}}", "unknown field `external`"),
        ("certificatesDir: /pki", "certificatesDir can only be"),
        ("encryptionAlgorithm: RSA-4096", "can only be ECDSA-P256"),
        ("kubernetesVersion: 1.20.0", "for v1.20.0, give an --image-repository"),
        ("networking: {serviceSubnet: 10.0.0.0/29}", "too small"),
        ("networking: {podSubnet: 10.0.0.0/8}", "overlaps"),
        ("networking: {podSubnet: 10.0.0.0/25}", "smaller than one node's"),
        ("networking: {podSubnet: pods}", "not a CIDR"),
        ("controlPlaneEndpoint: https://a:1", "without https://"),
        ("apiServer: {certSANs: ['a b']}", "neither an IP address"),
        ("etcd: {local: {dataDir: etcd}}", "absolute"),
        ("---\napiVersion: kubeadm.k8s.io/v1beta3\nkind: InitConfiguration", "v1beta3 is not supported"),
        (&format!("---\n{HEAD}"), "two documents"),
    ] {
        let read =
            File::parse(&format!("{HEAD}{body}")).and_then(|it| it.cluster.with_flags(&Init::default()));
        let error = format!("{:#}", read.unwrap_err());
        assert!(error.contains(expect), "{body}: {error}");
    }
}

#[test]
fn the_endpoint_defaults_to_the_nodes() {
    let (cluster, node) = sample();
    for (endpoint, expect) in [
        ("", "https://192.0.2.1:6443"),
        ("a.example", "https://a.example:6443"),
        ("a.example:443", "https://a.example:443"),
        ("2001:db8::1", "https://[2001:db8::1]:6443"),
        ("[2001:db8::1]:443", "https://[2001:db8::1]:443"),
    ] {
        let cluster = Cluster { control_plane_endpoint: endpoint.to_owned(), ..cluster.clone() };
        assert_eq!(cluster.server(&node).unwrap(), expect);
    }
}
