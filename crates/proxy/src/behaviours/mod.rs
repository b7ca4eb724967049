//! Runs one table of behaviours against each mode, with real packets of both IP families.
//!
//! IPVS and SCTP are skipped where the kernel lacks them, unless `CORTEN_TEST_FULL_KERNEL` is set, as in the
//! guest of `cargo xtask test --vm`.

mod table;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use crate::dataplane::{Dataplane, SyncKind};
use crate::nftables::Layout;
use crate::testing::{endpoint, port};
use crate::{Check, Config, Endpoint, Mode, Node, Protocol, ServicePort, ipvs};
use table::{CASES, Destination, Outcome};
use world::{Connection, Host, World, address, cidr};

const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a connection must stay unanswered to count as dropped.
const SILENCE: Duration = Duration::from_millis(250);

fn is_available(what: &str, found: bool) -> bool {
    assert!(found || std::env::var_os("CORTEN_TEST_FULL_KERNEL").is_none(), "the kernel lacks {what}");
    if !found {
        prerequisites::skip_unsupported(&format!("a kernel with {what}"));
    }
    found
}

fn config(mode: Mode) -> Config {
    Config {
        mode,
        table: "corten-test".into(),
        cluster_cidrs: [true, false].map(|ipv4| cidr(ipv4, [244, 0, 0], 1)).to_vec(),
        service_cidrs: [true, false].map(|ipv4| cidr(ipv4, [96, 0, 0], 1)).to_vec(),
        bridge: Some("crt0".into()),
        foreign_interfaces: Some("crt*".into()),
        ..Config::new("here")
    }
}

/// As `corten kube-proxy` sets it up.
fn standalone(mode: Mode) -> Config {
    let mut config =
        Config { table: "kube-proxy".into(), bridge: None, foreign_interfaces: None, ..config(mode) };
    (config.service_cidrs, config.ipvs.exclude_cidrs) = (Vec::new(), Some(Vec::new()));
    config.ipvs.binds_external_addresses = true;
    config
}

fn destination(to: Destination, ipv4: bool) -> SocketAddr {
    match to {
        Destination::ClusterIp => (address(ipv4, [96, 0, 9]), 80),
        Destination::OtherPort => (address(ipv4, [96, 0, 9]), 8081),
        Destination::NodePort => (Host::Node.address(ipv4), 30080),
        Destination::LoopbackNodePort => ([127, 0, 0, 1].into(), 30080),
        Destination::ExternalIp => (address(ipv4, [2, 0, 7]), 80),
        Destination::LoadBalancerIp => (address(ipv4, [2, 0, 8]), 80),
        Destination::UnlistedIp => (Host::Node.address(ipv4), 80),
        Destination::Direct(host) => (host.address(ipv4), 8080),
    }
    .into()
}

struct Bench {
    world: World,
    protocols: Vec<Protocol>,
    dataplane: Dataplane,
}

/// Runs `test` in the node's namespace.
fn with_bench(config: Config, test: impl AsyncFnOnce(&mut Bench) + Send) {
    if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
        return;
    }
    let mut protocols = vec![Protocol::Tcp, Protocol::Udp];
    protocols.extend(is_available("SCTP", world::has_sctp()).then_some(Protocol::Sctp));
    let world = World::new(&protocols);
    let mut bench = Bench {
        world: world.clone(),
        protocols,
        dataplane: Dataplane::new(config, &tasks::Tasks::default()),
    };
    let work = async move || {
        let _server = std::net::TcpListener::bind("[::]:8081").unwrap();
        test(&mut bench).await;
    };
    world.namespace(Host::Node).run_async(work).unwrap();
}

impl Bench {
    async fn apply(&mut self, endpoints: &[Host], change: fn(&mut ServicePort)) -> linux::Result<SyncKind> {
        let mut ports = Vec::new();
        for (ipv4, &protocol) in self.protocols.iter().flat_map(|it| [(true, it), (false, it)]) {
            let ip = |to| destination(to, ipv4).ip();
            let mut port = ServicePort {
                protocol,
                node_port: 30080,
                external_ips: vec![ip(Destination::ExternalIp)],
                load_balancer_ips: vec![ip(Destination::LoadBalancerIp)],
                unlisted_ips: vec![ip(Destination::UnlistedIp)],
                endpoints: endpoints
                    .iter()
                    .map(|it| endpoint(it.address(ipv4), *it != Host::Remote))
                    .collect(),
                ..port("web", ip(Destination::ClusterIp))
            };
            change(&mut port);
            ports.push(port);
        }
        self.dataplane.set_node(Node {
            pod_cidrs: [true, false].map(|ipv4| cidr(ipv4, [244, 3, 0], 2)).to_vec(),
            addresses: [true, false].map(|ipv4| Host::Node.address(ipv4)).to_vec(),
            ..Node::default()
        });
        self.dataplane.services.set("n/web".into(), ports);
        let kind = self.dataplane.sync().await?;
        self.dataplane.services.commit();
        self.dataplane.open_loopback().map(|()| kind)
    }

    /// Runs `work` in a host's namespace, while this thread serves the userspace mode's relays.
    async fn on<T: Send + 'static>(&self, host: Host, work: impl FnOnce() -> T + Send + 'static) -> T {
        let world = self.world.clone();
        linux::run_blocking(move || world.namespace(host).run(work).unwrap()).await
    }

    /// Describes each protocol and family in which the outcome is another.
    async fn probe(&self, from: Host, to: Destination, mut outcome: Outcome) -> Vec<String> {
        let (mode, mut failures) = (self.dataplane.config().mode, Vec::new());
        if let (Mode::Userspace, Outcome::KeepsSource(hosts)) = (mode, outcome) {
            outcome = Outcome::Reaches(hosts);
        }
        for (ipv4, &protocol) in self.protocols.iter().flat_map(|it| [(true, it), (false, it)]) {
            let lacks_loopback = to == Destination::LoopbackNodePort && (!ipv4 || mode == Mode::Ipvs);
            // SCTP ignores ICMP errors, and a host with several addresses offers them all to its peer.
            let is_beyond_sctp =
                protocol == Protocol::Sctp && (outcome == Outcome::Refused || from == Host::Node);
            if !lacks_loopback && !is_beyond_sctp {
                let found =
                    self.on(from, move || observe(from, protocol, destination(to, ipv4), outcome)).await;
                let family = if ipv4 { "IPv4" } else { "IPv6" };
                failures.extend(
                    found
                        .err()
                        .map(|it| format!("{from:?} to {to:?}, {protocol} {family}: {it}, not {outcome:?}")),
                );
            }
        }
        failures
    }

    async fn expect(&self, endpoints: &'static [Host]) {
        let failures = self.probe(Host::Client, Destination::ClusterIp, Outcome::Reaches(endpoints)).await;
        assert!(failures.is_empty(), "{:?}: {failures:#?}", self.dataplane.config().mode);
    }

    /// The kinds of our objects that the kernel has.
    fn traces(&self) -> Vec<&'static str> {
        let script = "nft list tables; iptables-save; ip6tables-save; ip link; cat /proc/net/ip_vs 2>/dev/null || true";
        let all = self.world.run(Host::Node, script, "");
        let kinds = [
            ("tables", &["corten-test", "kube-proxy"][..]),
            ("chains", &["CRTTEST-", "KUBE-"]),
            ("relays", &["! --ctstate DNAT"]),
            ("servers", &[": ipvstest", "kube-ipvs0", "\nTCP ", "match-set"]),
        ];
        kinds
            .iter()
            .filter(|(_, words)| words.iter().any(|word| all.contains(word)))
            .map(|kind| kind.0)
            .collect()
    }
}

/// The error says what happened instead.
fn observe(from: Host, protocol: Protocol, to: SocketAddr, outcome: Outcome) -> Result<(), String> {
    let ask = |timeout| Connection::open(from, protocol, to, timeout)?.ask();
    let expected = match outcome {
        Outcome::Reaches(hosts) | Outcome::KeepsSource(hosts) | Outcome::Masqueraded(hosts) => hosts.to_vec(),
        Outcome::Sticks => vec![ask(REPLY_TIMEOUT).map_err(|error| error.to_string())?.0],
        Outcome::Refused | Outcome::Dropped | Outcome::Fails => {
            let timeout = if outcome == Outcome::Refused { REPLY_TIMEOUT } else { SILENCE };
            let result = match outcome == Outcome::Fails && protocol == Protocol::Tcp {
                true => Connection::open(from, protocol, to, timeout).map(drop),
                false => ask(timeout).map(drop),
            };
            return match (outcome, result.map_err(|error| error.kind())) {
                // A datagram that the sender's own machine rejects fails at once.
                (Outcome::Refused, Err(ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied))
                | (Outcome::Dropped, Err(ErrorKind::WouldBlock))
                | (Outcome::Fails, Err(_)) => Ok(()),
                (_, other) => Err(format!("{other:?}")),
            };
        }
    };
    let mut seen = BTreeSet::new();
    for attempt in 1..200 {
        let (host, source) = ask(REPLY_TIMEOUT).map_err(|error| error.to_string())?;
        let is_right_source = match (outcome, from) {
            (Outcome::KeepsSource(_), _) => source == from.address(to.is_ipv4()),
            (Outcome::Masqueraded(_), _) => {
                [[1, 0, 1], [244, 3, 1], [244, 4, 1]].iter().any(|it| address(to.is_ipv4(), *it) == source)
            }
            _ => true,
        };
        if !expected.contains(&host) || !is_right_source {
            return Err(format!("{host:?} saw {source}"));
        }
        seen.insert(host);
        if attempt >= 10 && seen.len() == expected.len() {
            return Ok(());
        }
    }
    Err(format!("only {seen:?}"))
}

async fn run_table(bench: &mut Bench) {
    let mut failures = Vec::new();
    for (number, case) in CASES.iter().enumerate() {
        let kind = bench.apply(case.endpoints, case.change).await.unwrap();
        assert_eq!(kind == SyncKind::Replacement, number == 0, "{}", case.name);
        for &(from, to, outcome) in case.probes {
            failures
                .extend(bench.probe(from, to, outcome).await.iter().map(|it| format!("{}: {it}", case.name)));
            assert!(failures.len() < 6, "{failures:#?}");
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");

    // A connection outlasts its endpoint's removal.
    bench.apply(&[Host::A], |_| {}).await.unwrap();
    let to = destination(Destination::ClusterIp, true);
    let open = move || Connection::open(Host::Client, Protocol::Tcp, to, REPLY_TIMEOUT).unwrap();
    let ask = |mut connection: Connection| (connection.ask().unwrap().0, connection);
    let (_, connection) = bench.on(Host::Client, move || ask(open())).await;
    bench.apply(&[Host::B], |_| {}).await.unwrap();
    // A harmless change makes the nftables mode read its tables.
    let table = &bench.dataplane.config().table;
    bench.world.run(Host::Node, &format!("nft 'add table ip {table}; add counter ip {table} other'"), "");
    assert_eq!(bench.dataplane.check().await.unwrap(), Check::Intact);
    assert_eq!(bench.on(Host::Client, move || ask(connection).0).await, Host::A);

    bench.world.run(Host::Node, "iptables -t nat -F; nft flush ruleset", "");
    assert_eq!(bench.dataplane.check().await.unwrap(), Check::Damaged);
    assert_eq!(bench.apply(&[Host::B], |_| {}).await.unwrap(), SyncKind::Replacement);
    bench.expect(&[Host::B]).await;

    bench.dataplane.services.set("n/web".into(), Vec::new());
    assert_eq!(bench.dataplane.sync().await.unwrap(), SyncKind::Update);
    assert_eq!(bench.probe(Host::Outside, Destination::NodePort, Outcome::Refused).await, [""; 0]);
    assert_eq!(bench.dataplane.check().await.map(|it| it == Check::Damaged).ok(), Some(false));
    crate::cleanup(bench.dataplane.config()).await.unwrap();
    assert_eq!(bench.traces(), [""; 0]);
}

async fn run_table_with_ipvs(bench: &mut Bench) {
    if is_available("IPVS", ipvs::load_module().await) {
        return run_table(bench).await;
    }
    let error = bench.apply(&[], |_| {}).await.unwrap_err().chain();
    assert!(error.contains("the kernel lacks the module ip_vs"), "{error}");
    assert_eq!(bench.traces(), [""; 0]);
}

#[test]
fn nftables() {
    with_bench(config(Mode::Nftables), run_table);
}

#[test]
fn nftables_with_an_old_nft() {
    with_bench(config(Mode::Nftables), async |bench: &mut Bench| {
        bench.dataplane.layout = Some(Layout::OwnChains);
        run_table(bench).await;
    });
}

/// Three and five endpoints leave slots empty, and 33 nearly half of them.
#[test]
fn nftables_spreads_evenly_over_any_number_of_endpoints() {
    with_bench(config(Mode::Nftables), async |bench: &mut Bench| {
        const FLOWS_PER_ENDPOINT: u16 = 400;
        let mut next_port = 10_000;
        for count in [3, 5, 33] {
            let mut port = ServicePort { protocol: Protocol::Udp, ..port("web", address(true, [96, 0, 9])) };
            let on_node = |port| Endpoint { port, ..endpoint(Host::Node.address(true), true) };
            port.endpoints = (9000..9000 + count).map(on_node).collect();
            bench.dataplane.services.set("n/web".into(), vec![port]);
            bench.dataplane.sync().await.unwrap();
            bench.dataplane.services.commit();
            for _ in 0..count * FLOWS_PER_ENDPOINT {
                next_port += 1;
                let socket = std::net::UdpSocket::bind(("0.0.0.0", next_port)).unwrap();
                socket.send_to(b"?", destination(Destination::ClusterIp, true)).unwrap();
            }
            let (sender, targets) = std::sync::mpsc::channel();
            linux::conntrack::forget_udp(move |flow| sender.send(flow.target.port()).is_ok()).await.unwrap();
            let mut shares = BTreeMap::<u16, u16>::new();
            targets.into_iter().for_each(|port| *shares.entry(port).or_default() += 1);
            assert!(shares.keys().copied().eq(9000..9000 + count), "{shares:?}");
            // Seven standard deviations.
            assert!(shares.values().all(|share| share.abs_diff(FLOWS_PER_ENDPOINT) < 140), "{shares:?}");
        }
    });
}

#[test]
fn iptables() {
    with_bench(config(Mode::Iptables), run_table);
}

#[test]
fn iptables_standalone() {
    with_bench(standalone(Mode::Iptables), run_table);
}

#[test]
fn userspace() {
    with_bench(config(Mode::Userspace), run_table);
}

#[test]
fn ipvs() {
    with_bench(config(Mode::Ipvs), run_table_with_ipvs);
}

#[test]
fn ipvs_standalone() {
    with_bench(standalone(Mode::Ipvs), run_table_with_ipvs);
}

#[test]
fn ipvs_schedulers() {
    with_bench(config(Mode::Ipvs), async |bench: &mut Bench| {
        let has_ipvs = is_available("IPVS", ipvs::load_module().await);
        let all = Outcome::Reaches(&[Host::A, Host::B]);
        for (scheduler, outcome) in [("sh", Outcome::Sticks), ("mh", all), ("wlc", all)] {
            let mut config = config(Mode::Ipvs);
            config.ipvs.scheduler = scheduler.to_owned();
            bench.dataplane = Dataplane::new(config, &tasks::Tasks::default());
            assert_eq!(bench.apply(&[Host::A, Host::B], |_| {}).await.is_ok(), has_ipvs);
            if has_ipvs {
                assert!(
                    bench
                        .world
                        .run(Host::Node, "cat /proc/net/ip_vs", "")
                        .contains(&format!(":0050 {scheduler}"))
                );
                assert_eq!(bench.probe(Host::Client, Destination::ClusterIp, outcome).await, [""; 0]);
            }
        }
    });
}

#[test]
fn a_new_mode_removes_the_old_ones_rules() {
    with_bench(config(Mode::Nftables), async |bench: &mut Bench| {
        let has_ipvs = is_available("IPVS", ipvs::load_module().await);
        let steps = [
            (Mode::Nftables, &["tables"][..]),
            (Mode::Userspace, &["chains", "relays"]),
            (Mode::Ipvs, &["chains", "servers"]),
            (Mode::Iptables, &["chains"]),
            (Mode::Ipvs, &["chains", "servers"]),
            (Mode::Nftables, &["tables"]),
        ];
        let steps = steps.into_iter().filter(|(mode, _)| has_ipvs || *mode != Mode::Ipvs);
        for ((mode, traces), endpoints) in steps.zip([&[Host::A], &[Host::B]].into_iter().cycle()) {
            bench.dataplane = Dataplane::new(config(mode), &tasks::Tasks::default());
            bench.apply(endpoints, |_| {}).await.unwrap();
            assert_eq!(bench.traces(), traces, "{mode:?}");
            bench.expect(endpoints).await;
        }
    });
}

#[test]
fn a_relay_takes_no_direct_connections() {
    with_bench(config(Mode::Userspace), async |bench: &mut Bench| {
        bench.apply(&[Host::A], |_| {}).await.unwrap();
        let rules = bench.world.run(Host::Node, "iptables -t nat -S | grep -m1 'tcp.* --to-destination'", "");
        let relay = rules.split_whitespace().last().unwrap().parse().unwrap();
        let direct = move || observe(Host::Outside, Protocol::Tcp, relay, Outcome::Dropped);
        assert_eq!(bench.on(Host::Outside, direct).await, Ok(()));
    });
}
