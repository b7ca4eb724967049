//! Tests of NetworkPolicy with real packets. The enforcer runs on the test's thread, so the rules change only
//! while a test awaits something.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use api::meta::v1::ObjectMeta;
use linux::netns::Namespace;
use linux::nftables::{self, Family};
use linux::sysctl;
use linux::time::SystemEntropy;
use network::policy::{self, Config, Enforcer, Handle};
use network::status::{Part, Status};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tree::{Value, json};

use crate::world::{
    Api, DROP_TIMEOUT, EchoServers, REPLY_TIMEOUT, World, ask, ask_udp, ip, saved_ruleset, service, slice,
};

mod reload;

const TABLE: &str = "corten-test-policy";
const GATEWAY: &str = "10.244.3.1";
/// `pod0`'s ports.
const TCP: &str = "10.244.3.2:8080";
const UDP: &str = "10.244.3.2:5353";
/// How long a test waits for something that must not happen.
const QUIET: Duration = Duration::from_millis(500);
const NEVER: Duration = Duration::from_secs(86_400);

struct Node {
    handle: Handle,
    status: Status,
    _stop: DropGuard,
}

fn start(api: &Api, change: impl FnOnce(&mut Config)) -> Node {
    let names =
        network::cni::Names { bridge: "crt0".into(), table: "corten-test".into(), all_bridges: "crt*" };
    let mut config = Config::new("here", &names);
    config.cluster_cidrs = vec!["10.244.0.0/16".parse().unwrap()];
    config.dns_address = "10.96.0.10".parse().ok();
    config.admit_timeout = Duration::from_secs(120);
    change(&mut config);
    let (status, stop) = (Status::default(), CancellationToken::new());
    let enforcer = Enforcer::build(config, api.client(), status.clone(), Arc::new(SystemEntropy::new()));
    let handle = enforcer.handle();
    enforcer.start(&tasks::Tasks::new(stop.clone()));
    Node { handle, status, _stop: stop.drop_guard() }
}

/// The objects of a [`World`]: `pod0`, `pod1` and so on in the namespace `n`, each with its name as `app`.
fn cluster(world: &World) -> Api {
    let api = Api::default();
    let labels = json!({"node-role.kubernetes.io/control-plane": ""});
    api.set(
        "nodes",
        &json!({"metadata": {"name": "here", "labels": labels}, "spec": {"podCIDR": "10.244.3.0/24"}}),
    );
    for name in ["n", "kube-system"] {
        api.set("namespaces", &json!({"metadata": {"name": name, "labels": {"name": name}}}));
    }
    for (i, it) in world.pods.iter().enumerate() {
        api.set("pods", &pod(&format!("pod{i}"), &format!("pod{i}"), Some(it.address)));
    }
    api
}

fn pod(name: &str, app: &str, address: Option<IpAddr>) -> Value {
    json!({"metadata": {"namespace": "n", "name": name, "uid": name, "labels": {"app": app}},
        "spec": {"nodeName": "here", "containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]},
        "status": {"podIP": address.map(|it| it.to_string())}})
}

fn metadata(pod: &Value) -> ObjectMeta {
    tree::from_value(&pod["metadata"]).unwrap()
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app": name}})
}

fn set_policy(api: &Api, namespace: &str, name: &str, spec: Value) {
    api.set("networkpolicies", &json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec}));
}

fn shut(api: &Api, name: &str) {
    set_policy(api, "n", "shut", json!({"podSelector": app(name), "policyTypes": ["Ingress"]}));
}

async fn until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        sleep(Duration::from_millis(100)).await;
        if is_so().await {
            return;
        }
        assert!(Instant::now() < deadline, "not so in time: {what}");
    }
}

/// Waits until the table has, or lacks, a chain. A transaction is atomic, so the rest is in force then too.
async fn until_chain(name: &str, exists: bool) {
    let listing = async || nftables::list_table(Family::Inet, TABLE).await.unwrap().unwrap_or_default();
    until(name, async || listing().await.chains.contains_key(name) == exists).await;
}

#[track_caller]
fn reaches(from: &Namespace, to: &str) {
    assert!((0..30).any(|_| ask(from, to).is_ok()), "{to} is not reached");
}

#[track_caller]
fn is_dropped(from: &Namespace, to: &str) {
    assert_eq!(ask(from, to).map_err(|error| error.kind()), Err(std::io::ErrorKind::TimedOut), "{to}");
}

fn udp_socket(namespace: &Namespace, from: &str, to: &str) -> UdpSocket {
    let socket = namespace.run(|| UdpSocket::bind(from).unwrap()).unwrap();
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(DROP_TIMEOUT)).unwrap();
    socket
}

fn gets_reply(socket: &UdpSocket, within: Duration) -> bool {
    socket.set_read_timeout(Some(within)).unwrap();
    socket.send(b"who").is_ok() && socket.recv(&mut [0; 32]).is_ok()
}

fn discard_replies(socket: &UdpSocket) {
    socket.set_nonblocking(true).unwrap();
    while socket.recv(&mut [0; 32]).is_ok() {}
    socket.set_nonblocking(false).unwrap();
}

/// Installs the rules of a Service with one endpoint.
async fn serve(cluster_ip: &str, port: u16, endpoint: &str) {
    serve_all(cluster_ip, port, &[endpoint.to_owned()]).await
}

async fn serve_all(cluster_ip: &str, port: u16, endpoints: &[String]) {
    let spec = json!({"clusterIP": cluster_ip, "clusterIPs": [cluster_ip], "ports": [{"name": "http", "port": port}]});
    let ports = proxy::observe(&[service("n", "s", spec)], &[slice("n", "s", endpoints)], "here");
    let cluster_cidrs = vec!["10.244.0.0/16".parse().unwrap()];
    let config = proxy::Config { table: "corten-test".into(), cluster_cidrs, ..proxy::Config::new("here") };
    proxy::Tables::new().sync(proxy::plan(&config, &proxy::Node::default(), &ports)).await.unwrap();
}

fn with_world(pods: usize, test: impl AsyncFnOnce(&World, Api) + Send) {
    if prerequisites::has_root() {
        let world = World::new(pods);
        world.host.run_async(async || test(&world, cluster(&world)).await).unwrap();
    }
}

#[test]
fn ingress_is_filtered_on_the_bridge_and_through_services() {
    with_world(3, async |world, api| {
        let [server, friend, other] = [0, 1, 2].map(|i| &world.pods[i].namespace);
        serve("10.96.0.9", 80, "10.244.3.2").await;
        let node = start(&api, |_| {});
        let ports = json!([{"port": "http"}, {"protocol": "SCTP", "port": 5000, "endPort": 6000}]);
        let rule = json!({"from": [{"podSelector": app("pod1")}], "ports": ports});
        set_policy(&api, "n", "web", json!({"podSelector": app("pod0"), "ingress": [rule]}));
        until_chain("ingress/n/web", true).await;
        for target in [TCP, "10.96.0.9:80"] {
            reaches(friend, target);
            is_dropped(other, target);
            // As the kubelet's probes.
            reaches(&world.host, target);
        }
        assert!(!gets_reply(&udp_socket(friend, "0.0.0.0:0", UDP), DROP_TIMEOUT));
        // Replies come in, and so does the pod's own connection through its Service.
        reaches(server, "10.244.3.4:8080");
        reaches(server, "10.96.0.9:80");
        assert!(ask_udp(other, "10.244.3.3:5353").is_ok());

        let metrics = node.handle.metrics().await;
        let series =
            r#"corten_network_policy_denied_packets_total{direction="ingress",namespace="n",policy="web"} "#;
        let count = metrics.lines().find_map(|line| line.strip_prefix(series)?.parse::<u64>().ok());
        assert!(count >= Some(3), "{metrics}");

        api.set("pods", &pod("pod2", "pod1", Some(world.pods[2].address)));
        until("a new label lets it in", async || ask(other, TCP).is_ok()).await;
        api.remove("networkpolicies", "n", "web");
        until_chain("ingress", false).await;
        assert!(ask_udp(friend, UDP).is_ok());
        assert_eq!(node.handle.metrics().await, "");
    });
}

#[test]
fn a_service_without_endpoints_refuses_an_isolated_pod() {
    with_world(2, async |world, api| {
        serve_all("10.96.0.9", 80, &[]).await;
        let node = start(&api, |_| {});
        set_policy(&api, "n", "web", json!({"podSelector": app("pod0"), "policyTypes": ["Ingress"]}));
        until_chain("ingress", true).await;
        // The filters follow the table. An admission waits for both.
        node.handle.admit(&metadata(&pod("pod0", "pod0", None)), &[world.pods[0].address]).await.unwrap();
        is_dropped(&world.pods[1].namespace, TCP);
        for pod in &world.pods {
            let result = ask(&pod.namespace, "10.96.0.9:80").map_err(|error| error.kind());
            assert_eq!(result, Err(std::io::ErrorKind::ConnectionRefused), "{}", pod.address);
        }
    });
}

#[test]
fn egress_is_filtered_to_pods_the_node_and_the_dns() {
    with_world(3, async |world, api| {
        let [client, free] = [0, 1].map(|i| &world.pods[i].namespace);
        let (dns, on_node) = ("10.96.0.10:53", "10.244.3.1:8080");
        EchoServers::serve(&world.host, on_node, "node");
        serve("10.96.0.10", 53, GATEWAY).await;
        let _node = start(&api, |_| {});
        let block =
            json!({"ipBlock": {"cidr": "10.244.3.0/24", "except": ["10.244.3.0/31", "10.244.3.4/32"]}});
        let rule = json!({"to": [block], "ports": [{"port": 8000, "endPort": 8100}]});
        set_policy(
            &api,
            "n",
            "out",
            json!({"podSelector": app("pod0"), "policyTypes": ["Egress"], "egress": [rule]}),
        );
        until_chain("egress/n/out", true).await;
        reaches(client, "10.244.3.3:8080");
        for target in ["10.244.3.4:8080", on_node, dns] {
            is_dropped(client, target);
        }
        reaches(free, TCP);
        reaches(&world.host, TCP);

        let peer = json!({"namespaceSelector": {"matchLabels": {"name": "kube-system"}},
            "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
        let rule = json!({"to": [peer], "ports": [{"port": 53}]});
        set_policy(
            &api,
            "n",
            "dns",
            json!({"podSelector": app("pod0"), "policyTypes": ["Egress"], "egress": [rule]}),
        );
        until_chain("egress/n/dns", true).await;
        reaches(client, dns);
        is_dropped(client, on_node);

        set_policy(&api, "kube-system", "shut", json!({"podSelector": {}, "policyTypes": ["Ingress"]}));
        until("a policy of kube-system isolates the DNS", async || ask(free, dns).is_err()).await;
        reaches(free, on_node);
    });
}

#[test]
fn the_ingress_is_a_pod_of_kube_system() {
    with_world(1, async |world, api| {
        let of_traffic_user = || {
            let bind = || {
                // For this thread alone.
                let former = nix::unistd::setfsuid(policy::TRAFFIC_USER.into());
                let socket = UdpSocket::bind("10.244.3.1:0").unwrap();
                nix::unistd::setfsuid(former);
                socket
            };
            let socket = world.host.run(bind).unwrap();
            socket.connect(UDP).unwrap();
            socket
        };
        let (ingress, dns) = (of_traffic_user(), of_traffic_user());
        setsockopt(&ingress, sockopt::Priority, &policy::INGRESS_PRIORITY).unwrap();
        let _node = start(&api, |_| {});
        shut(&api, "pod0");
        until_chain("ingress/n/shut", true).await;
        assert!(!gets_reply(&ingress, DROP_TIMEOUT));
        assert!(gets_reply(&dns, REPLY_TIMEOUT) && ask_udp(&world.host, UDP).is_ok());
        let peer = json!({"namespaceSelector": {"matchLabels": {"name": "kube-system"}},
            "podSelector": {"matchLabels": {"app.kubernetes.io/name": "corten-ingress"}}});
        set_policy(&api, "n", "open", json!({"podSelector": {}, "ingress": [{"from": [peer]}]}));
        until("the Ingress gets in", async || gets_reply(&ingress, DROP_TIMEOUT)).await;
        // A reply may have come after its timeout. The server replies in order, so none follows this one.
        ask_udp(&world.host, UDP).unwrap();
        discard_replies(&ingress);
        set_policy(&api, "kube-system", "shut", json!({"podSelector": {}, "policyTypes": ["Egress"]}));
        until_chain("egress/kube-system/shut", true).await;
        assert!(!gets_reply(&ingress, DROP_TIMEOUT) && ask_udp(&world.host, UDP).is_ok());
    });
}

#[test]
fn a_pod_is_admitted_only_with_its_own_rules() {
    with_world(3, async |world, api| {
        let [client, unknown] = [1, 2].map(|i| &world.pods[i].namespace);
        api.remove("pods", "n", "pod2");
        let node = start(&api, |_| {});
        shut(&api, "secret");
        until_chain("ingress", true).await;
        is_dropped(unknown, TCP);
        is_dropped(client, "10.244.3.4:8080");
        let old_flow = udp_socket(client, "0.0.0.0:0", UDP);
        assert!(gets_reply(&old_flow, REPLY_TIMEOUT));
        let former_pod = udp_socket(&world.pods[0].namespace, "0.0.0.0:7000", "10.244.3.3:7000");
        let former_peer = udp_socket(client, "0.0.0.0:7000", "10.244.3.2:7000");
        let is_reply_delivered = || former_peer.send(b"x").is_ok() && former_pod.recv(&mut [0]).is_ok();
        former_pod.send(b"x").unwrap();
        assert!(is_reply_delivered());

        // A new pod gets the address of `pod0`, whose status still has it.
        let new = pod("new", "secret", None);
        let meta = metadata(&new);
        let addresses = [Ipv4Addr::new(10, 244, 3, 2).into()];
        let mut admission = std::pin::pin!(node.handle.admit(&meta, &addresses));
        assert!(timeout(QUIET, &mut admission).await.is_err(), "admitted before the enforcer knows the pod");
        api.set("pods", &new);
        admission.await.unwrap();
        assert!(nftables::list_chain(Family::Inet, TABLE, "ingress/n/shut").await.unwrap().is_some());
        is_dropped(client, TCP);
        assert!(!gets_reply(&old_flow, DROP_TIMEOUT) && !is_reply_delivered());
        reaches(&world.pods[0].namespace, "10.244.3.3:8080");
    });
}

#[test]
fn without_policies_a_pod_waits_for_nothing() {
    with_world(1, async |_, api| {
        let before = nftables::generation().unwrap();
        let node = start(&api, |_| {});
        assert!(!node.handle.has_policies().await);
        let meta = metadata(&pod("new", "new", None));
        let admission = futures::FutureExt::now_or_never(
            node.handle.admit(&meta, &[Ipv4Addr::new(10, 244, 3, 9).into()]),
        );
        assert_eq!(admission, Some(Ok(())));
        node.status.results().wait_for(|all| all.get(&Part::NetworkPolicy) == Some(&None)).await.unwrap();
        assert_eq!(nftables::generation().unwrap(), before);
    });
}

#[test]
fn rules_outlast_a_restart_and_other_programs() {
    with_world(2, async |world, api| {
        let client = &world.pods[1].namespace;
        shut(&api, "pod0");
        let first = start(&api, |_| {});
        until_chain("ingress/n/shut", true).await;
        drop(first);
        is_dropped(client, TCP);

        let (away, before) = (api.away().await, nftables::generation().unwrap());
        let node = start(&api, |config| (config.check_interval, config.admit_timeout) = (NEVER, QUIET));
        let refusal = node
            .handle
            .admit(&metadata(&pod("new", "new", None)), &[Ipv4Addr::new(10, 244, 3, 9).into()])
            .await;
        assert!(refusal.unwrap_err().contains("waits for its NetworkPolicy rules"));
        assert_eq!(nftables::generation().unwrap(), before);
        drop(away);
        until("the counters are back", async || node.handle.metrics().await.contains("shut")).await;
        assert!(!node.handle.metrics().await.ends_with(" 0\n"));
        is_dropped(client, TCP);

        for reload in ["flush ruleset".to_owned(), format!("flush table inet {TABLE}")] {
            nftables::apply(&reload).await.unwrap();
            let hook = async || nftables::list_chain(Family::Inet, TABLE, "forward-ingress").await.unwrap();
            until(&reload, async || hook().await.is_some_and(|chain| !chain.rules.is_empty())).await;
            is_dropped(client, TCP);
        }
        let restored = nftables::generation().unwrap();
        sleep(QUIET * 2).await;
        assert_eq!(nftables::generation().unwrap(), restored, "a repair causes no further one");

        sysctl::ensure("net/bridge/bridge-nf-call-iptables", "0").unwrap();
        is_dropped(client, TCP);

        drop(node);
        policy::cleanup(TABLE, "crt0").await.unwrap();
        assert_eq!(nftables::list_table(Family::Inet, TABLE).await.unwrap(), None);
    });
}

#[test]
fn a_saved_ruleset_brings_back_no_old_rules() {
    with_world(2, async |world, api| {
        let client = &world.pods[1].namespace;
        let allow = |port: u16| {
            let rule = json!({"ports": [{"port": port}]});
            set_policy(&api, "n", "web", json!({"podSelector": app("pod0"), "ingress": [rule]}));
        };
        allow(8080);
        let _node = start(&api, |config| config.check_interval = NEVER);
        until_chain("ingress/n/web", true).await;
        let saved = saved_ruleset();
        allow(9090);
        until("the port is closed", async || ask(client, TCP).is_err()).await;
        nftables::apply(&saved).await.unwrap();
        until("the port is closed again", async || ask(client, TCP).is_err()).await;

        api.remove("networkpolicies", "n", "web");
        until_chain("ingress", false).await;
        nftables::apply(&saved).await.unwrap();
        until_chain("ingress", false).await;
    });
}

#[test]
fn a_start_without_the_api_restores_the_last_rules() {
    with_world(2, async |world, api| {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("rules.nft");
        let start = || start(&api, |config| config.checkpoint = Some(file.clone()));
        shut(&api, "pod0");
        let first = start();
        until_chain("ingress/n/shut", true).await;
        drop(first);

        let away = api.away().await;
        nftables::apply("flush ruleset").await.unwrap();
        let _node = start();
        until_chain("ingress/n/shut", true).await;
        nftables::apply("flush ruleset").await.unwrap();
        until_chain("ingress/n/shut", true).await;
        is_dropped(&world.pods[1].namespace, TCP);

        drop(away);
        api.remove("networkpolicies", "n", "shut");
        until_chain("ingress", false).await;
        assert!(!file.exists());
    });
}

#[test]
fn other_addresses_do_not_evade_a_policy() {
    with_world(2, async |world, api| {
        let [server, client] = [0, 1].map(|i| &world.pods[i].namespace);
        ip(server, "addr add fe80::a/64 dev eth0 nodad");
        ip(client, "addr add fe80::b/64 dev eth0 nodad");
        ip(client, "addr add 10.244.3.99/24 dev eth0");
        let index = client.run(|| nix::net::if_::if_nametoindex("eth0").unwrap()).unwrap();
        let link_local = format!("[fe80::a%{index}]:8081");
        EchoServers::serve(server, "[::]:8081", "pod0");
        let second_address = udp_socket(client, "10.244.3.99:0", UDP);
        let broadcast = client.run(|| UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
        broadcast.set_broadcast(true).unwrap();
        broadcast.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        let listener = server.run(|| UdpSocket::bind("0.0.0.0:7000").unwrap()).unwrap();
        listener.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        let is_flooded = || {
            broadcast.send_to(b"all", "255.255.255.255:7000").is_ok() && listener.recv(&mut [0; 8]).is_ok()
        };
        reaches(client, &link_local);
        assert!(gets_reply(&second_address, REPLY_TIMEOUT));

        let _node = start(&api, |_| {});
        set_policy(&api, "n", "out", json!({"podSelector": app("pod1"), "policyTypes": ["Egress"]}));
        until_chain("egress/n/out", true).await;
        is_dropped(client, &link_local);
        assert!(!gets_reply(&second_address, DROP_TIMEOUT));

        shut(&api, "nothing");
        api.remove("networkpolicies", "n", "out");
        until_chain("egress/n/out", false).await;
        assert!(is_flooded());
        shut(&api, "pod0");
        until_chain("ingress/n/shut", true).await;
        assert!(!is_flooded());
    });
}
