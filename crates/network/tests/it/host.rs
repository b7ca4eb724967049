//! Tests of coexistence with other programs' nftables tables, and with their use of the `portmap` plugin.

use linux::nftables;
use network::{cni, firewall};
use std::io::Write as _;
use std::net::UdpSocket;
use std::process::{Command, Stdio};
use std::time::Duration;
use tree::json;

use crate::world::{EchoServers, PLUGINS, World, ask, ip, until};

/// Adds a host port for the first pod under a network name, as a container runtime does.
fn add_host_port(world: &World, network: &str, port: u16) {
    let config = json!({
        "cniVersion": "0.4.0", "name": network, "type": "portmap",
        "runtimeConfig": {"portMappings": [{"hostPort": port, "containerPort": 8080, "protocol": "tcp"}]},
        "prevResult": {
            "cniVersion": "0.4.0",
            "interfaces": [{"name": "eth0", "sandbox": "/pod"}],
            "ips": [{"version": "4", "address": format!("{}/24", world.pods[0].address), "interface": 0}],
        },
    });
    let mut plugin = Command::new(format!("{PLUGINS}/portmap"))
        .envs([("CNI_COMMAND", "ADD"), ("CNI_CONTAINERID", "pod0"), ("CNI_NETNS", "/pod")])
        .envs([("CNI_IFNAME", "eth0"), ("CNI_PATH", PLUGINS), ("PATH", "/usr/sbin:/sbin")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    plugin.stdin.take().unwrap().write_all(config.to_string().as_bytes()).unwrap();
    let output = plugin.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

async fn nat() -> String {
    let output = linux::program::command("iptables").args(["-t", "nat", "-S"]).output().await.unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn host_ports_outlast_a_reload_but_not_their_pod() {
    if !prerequisites::has_root() {
        return;
    }
    let (world, cache) = (World::new(2), tempfile::tempdir().unwrap());
    for (number, port) in [(0, 8002), (1, 8003)] {
        // As containerd leaves it.
        let ports = json!([{"HostPort": port, "ContainerPort": 8080, "Protocol": "tcp", "HostIP": ""}]);
        let result = world.pods[number].result.clone();
        let cached =
            json!({"kind": "cniCacheV1", "capabilityArgs": {"portMappings": ports}, "result": result});
        std::fs::write(cache.path().join(format!("test-pod{number}-eth0")), cached.to_string()).unwrap();
    }
    // After a reboot, a sandbox has its lease and no interface.
    ip(&world.pods[1].namespace, "link delete eth0");
    let guard = cni::HostPortGuard {
        results_dir: cache.path().to_owned(),
        ..cni::HostPortGuard::new(world.network.clone(), vec!["/nonexistent".into(), PLUGINS.into()])
    };
    let is_published = async || {
        let has_rules = nat().await.contains("-A CNI-HOSTPORT-DNAT");
        has_rules && ask(&world.host, "10.244.3.1:8002").is_ok_and(|name| name == "pod0")
    };
    let run = async || {
        let steps = async {
            until("rules that were removed before the start are back", is_published).await;
            for reload in ["flush ruleset", "flush table ip nat", "flush chain ip nat OUTPUT"] {
                nftables::apply(reload).await.unwrap();
                until(reload, is_published).await;
            }
            assert!(!nat().await.contains("8003"));
            std::fs::remove_file(world.network.state_dir.join("test/10.244.3.2")).unwrap();
            // Any change of a built-in chain starts a check.
            nftables::apply("add rule ip nat OUTPUT counter").await.unwrap();
            until("the rules are gone", async || !nat().await.contains("8002")).await;
        };
        tokio::select! {
            () = guard.run() => unreachable!(),
            () = steps => {}
        }
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn host_port_53_takes_a_loopback_address_only_on_request() {
    if !prerequisites::has_root() {
        return;
    }
    for (host_ip, expect) in [("", ["resolver", "pod0", "pod0"]), ("127.0.0.1", ["pod0", "resolver", "pod0"])]
    {
        let (world, cache) = (World::new(1), tempfile::tempdir().unwrap());
        let port = |number: u16| json!({"HostPort": number, "ContainerPort": 8080, "Protocol": "tcp", "HostIP": host_ip});
        let (ports, result) = (json!([port(53), port(5300)]), world.pods[0].result.clone());
        let cached = json!({"capabilityArgs": {"portMappings": ports}, "result": result});
        std::fs::write(cache.path().join("test-pod0-eth0"), cached.to_string()).unwrap();
        EchoServers::serve(&world.host, "0.0.0.0:53", "resolver");
        let guard = || cni::HostPortGuard {
            results_dir: cache.path().to_owned(),
            ..cni::HostPortGuard::new(world.network.clone(), vec![PLUGINS.into()])
        };
        let replies = || {
            ["127.0.0.1:53", "10.244.3.1:53", "127.0.0.1:5300"]
                .map(|to| ask(&world.host, to).unwrap_or_default())
        };
        let run = async || {
            tokio::select! {
                () = guard().run() => unreachable!(),
                () = until("the restored rules are right", async || replies() == expect) => {}
            }
            // As a runtime does for a new sandbox.
            nftables::apply("flush ruleset").await.unwrap();
            add_host_port(&world, "test", 53);
            assert_eq!(replies()[..2], ["pod0", "pod0"]);
            for _ in 0..2 {
                guard().spare_resolver(&[world.pods[0].address]).await.unwrap();
                assert_eq!(replies()[..2], ["resolver", "pod0"]);
                assert_eq!(nat().await.matches("-j RETURN").count(), 1);
            }
        };
        world.host.run_async(run).unwrap();
    }
}

#[test]
fn a_pod_of_the_bridge_plugin_sends_only_from_its_own_address() {
    if !prerequisites::has_root() {
        return;
    }
    for is_running in [false, true] {
        let world = World::new(3);
        let [server, forger] = [0, 1].map(|i| &world.pods[i].namespace);
        let receiver = server.run(|| UdpSocket::bind("0.0.0.0:7000").unwrap()).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let first_source = || {
            for source in ["10.244.3.4:0", "10.244.3.3:0"] {
                forger
                    .run(|| UdpSocket::bind(source).unwrap())
                    .unwrap()
                    .send_to(b"x", "10.244.3.2:7000")
                    .unwrap();
            }
            receiver.recv_from(&mut [0]).unwrap().1.ip().to_string()
        };
        let guard = cni::SourceGuard::new(world.network.clone());
        let run = async || {
            assert!(ask(forger, "10.244.3.2:8080").is_ok());
            if is_running {
                ip(forger, "addr add 10.244.3.4/24 dev eth0");
                assert_eq!(first_source(), "10.244.3.4");
                receiver.recv(&mut [0]).unwrap();
                guard.filter_running_pods().await.unwrap();
            } else {
                guard.filter_new_pods().await.unwrap();
                ip(forger, "addr add 10.244.3.4/24 dev eth0");
            }
            nftables::apply("flush ruleset").await.unwrap();
            assert_eq!(first_source(), "10.244.3.3");
            assert_eq!(ask(server, "10.244.3.4:8080").unwrap(), "pod2");
        };
        world.host.run_async(run).unwrap();
    }
}

#[test]
fn the_chains_of_host_ports_go_with_their_last_user() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(1);
    let run = async || {
        let before = nat().await;
        add_host_port(&world, "test-other", 8001);
        let of_other = nat().await;
        add_host_port(&world, "test", 8002);
        assert_eq!(ask(&world.host, "10.244.3.1:8002").unwrap(), "pod0");

        cni::cleanup(&world.network).await.unwrap();
        assert_eq!(nat().await, of_other);
        cni::cleanup(&cni::Config { network: "test-other".into(), ..world.network.clone() }).await.unwrap();
        assert_eq!(nat().await, before);
    };
    world.host.run_async(run).unwrap();
}

#[test]
fn iptables_is_missed_only_if_it_has_tables() {
    if !prerequisites::has_root() {
        return;
    }
    let config =
        firewall::Config { cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()], ..Default::default() };
    let run = async || {
        // On this thread, Debian's links to the program lead nowhere.
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let hide =
            "mount --make-rprivate / && mount -t tmpfs none /etc/alternatives && ! command -v iptables";
        assert!(Command::new("sh").args(["-c", hide]).status().unwrap().success());
        assert_eq!(firewall::inspect(&config).await, firewall::Inspection::default());

        nftables::apply("table ip filter { chain FORWARD { type filter hook forward priority 0; }; }\n")
            .await
            .unwrap();
        let (_, failure) = firewall::inspect(&config).await.failures.remove(0);
        assert!(failure.message.contains("the program iptables is missing"), "{failure:?}");
    };
    linux::netns::Namespace::new().unwrap().run_async(run).unwrap();
}

#[test]
fn the_rules_that_are_printed_open_another_table() {
    if !prerequisites::has_root() {
        return;
    }
    let world = World::new(2);
    let config = firewall::Config {
        bridge: world.network.bridge.clone(),
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        service_cidrs: vec!["10.96.0.0/16".parse().unwrap()],
        ..Default::default()
    };
    let passes = || ask(&world.pods[0].namespace, &format!("{}:8080", world.pods[1].address)).is_ok();
    let run = async || {
        assert_eq!(firewall::inspect(&config).await, firewall::Inspection::default());
        let rules = "table inet mine {\n\
                     chain in { type filter hook input priority 0; policy drop; iif lo accept; }\n\
                     chain through { type filter hook forward priority 0; ct state established accept; counter reject; }\n}\n";
        nftables::apply(rules).await.unwrap();
        assert!(!passes());
        let (_, failure) = firewall::inspect(&config).await.failures.remove(0);
        assert!(
            failure.is_error && failure.message.ends_with("inet mine in, inet mine through"),
            "{failure:?}"
        );
        for command in failure.remedy.lines().filter_map(|line| line.strip_prefix("sudo nft '")) {
            nftables::apply(command.trim_end_matches('\'')).await.unwrap();
        }
        assert!(passes());
        assert_eq!(firewall::inspect(&config).await.failures, []);
    };
    world.host.run_async(run).unwrap();
}
