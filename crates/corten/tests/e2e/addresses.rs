//! Machines whose addresses change, or that share one.

use crate::cluster::{IMAGE, eventually, step};
use crate::lan::{Host, Lan};

const WEB: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: w
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 0
  containers: [{name: web, image: "IMAGE", command: [sh, -c, "echo up | tee /tmp/index.html; exec httpd -f -p 80 -h /tmp"]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 8080, targetPort: 80}]}
"#;

/// Gives a machine the address with this last byte, as a new DHCP lease does.
fn set_address(host: &mut Host, byte: u8) {
    let network = host.address.rsplit_once('.').unwrap().0.to_owned();
    host.address = format!("{network}.{byte}");
    host.sh(&format!(
        "ip addr flush eth0; ip addr add {}/24 dev eth0; ip route replace default via {network}.1",
        host.address
    ))
    .ok();
    // Its neighbours may know the address with another machine's MAC.
    host.sh(&format!("busybox arping -U -c 1 -w 0 -I eth0 {} || true", host.address));
}

/// Adds a NAT interface with the default route, as Vagrant does.
fn add_nat(host: &Host, address: &str, gateway: &str) {
    host.sh(&format!(
        "ip link add nat0 up type bridge; ip addr add {address}/24 dev nat0; ip route replace default via {gateway}"
    ))
    .ok();
}

/// Waits until the field has exactly the addresses of these machines.
#[track_caller]
fn until_addresses(server: &Host, object: &str, field: &str, hosts: &[&Host]) {
    let mut expect = Vec::from_iter(hosts.iter().map(|host| host.address.as_str()));
    expect.sort_unstable();
    eventually(&format!("{object} has {expect:?}"), || {
        let output = server.kubectl(&["get", object, "-o", &format!("jsonpath={{{field}}}")], "");
        let mut found = Vec::from_iter(output.out.split_whitespace());
        found.sort_unstable();
        if found == expect { Ok(()) } else { Err(output.to_string()) }
    });
}

/// Waits until every part of the cluster has the present addresses. The last machine is the worker.
#[track_caller]
fn until_healed(hosts: &[&Host]) {
    let (worker, servers) = hosts.split_last().unwrap();
    let server = servers[servers.len() - 1];
    until_addresses(server, "nodes", r#"..addresses[?(@.type=="InternalIP")].address"#, hosts);
    until_addresses(server, "endpointslice/kubernetes", ".endpoints[*].addresses[*]", servers);
    until_addresses(server, "service/web", ".status.loadBalancer.ingress[*].ip", hosts);
    eventually("the kubelet's certificate is trusted", || server.kubectl(&["logs", "web"], "").is("up"));
    let through_server = format!("curl -sS --noproxy '*' --max-time 2 http://{}:8080/", server.address);
    eventually("the server reaches the worker's pod", || server.sh(&through_server).is("up"));
    eventually("the worker has a server", || worker.corten(&["status"], &[]).done());
}

/// Waits until the member list has the present address of each server.
#[track_caller]
fn until_members(servers: [&Host; 3]) {
    for (index, server) in servers.iter().enumerate() {
        // A server shows its own address before the list has it.
        eventually(&format!("the others know {}", server.name), || {
            let status = servers[(index + 1) % 3].corten(&["status"], &["-o", "json"]);
            let listed = status.json()["servers"][index].clone();
            let is_there = listed["peerUrl"] == *format!("https://{}:2380", server.address);
            if is_there && listed["voter"] == true && !listed["lag"].is_null() { Ok(()) } else { Err(status) }
        });
    }
}

/// Kills these machines' processes, and starts them with new addresses. Runs `meanwhile` during the starts.
fn move_stopped(lan: &mut Lan, moves: &[(usize, u8)], meanwhile: impl FnOnce(&[Host])) {
    moves.iter().for_each(|(index, _)| lan.hosts[*index].kill());
    moves.iter().for_each(|(index, byte)| set_address(&mut lan.hosts[*index], *byte));
    let hosts = &lan.hosts;
    std::thread::scope(|scope| {
        for (index, _) in moves {
            // `meanwhile` may restart it, which fails this command.
            scope.spawn(|| hosts[*index].corten(&["up"], &["--detach"]));
        }
        meanwhile(hosts);
    });
}

#[test]
fn a_lone_server_and_its_worker_follow_their_addresses() {
    let Some(mut lan) = Lan::new(&["a", "w"]) else { return };
    let [a, worker] = &lan.hosts[..] else { unreachable!() };

    step("a machine that has the server's address too is refused, with the command that corrects it");
    [a, worker].iter().for_each(|host| add_nat(host, "10.203.62.15", "10.203.62.2"));
    a.corten(&["up"], &["--detach", "--node-name=a"]).ok();
    let token = a.token(&[]);
    let token = [format!("https://{}:6443", a.address), token[1].clone(), token[2].clone()];
    worker.join(&token).fails().has(&["10.203.62.15, which is the IP of node a", "corten restart --node-ip"]);
    a.corten(&["restart"], &["--node-ip", &worker.address]).fails().has(&["nothing was restarted"]);
    a.corten(&["restart"], &["--node-ip", &a.address]).ok();
    worker.join(&token).ok();

    step("a second node on one machine is refused");
    let second = lan.directory.path().join("second");
    let join = format!(
        "{} join {} --detach --data-dir {}",
        crate::cluster::CORTEN,
        token.join(" "),
        second.display()
    );
    worker.sh(&format!("{join} --node-name second")).fails().has(&["this machine already runs a node"]);
    assert!(!second.exists());
    a.kubectl(&["apply", "--validate=false", "-f", "-"], &WEB.replace("IMAGE", IMAGE)).ok();
    until_healed(&[a, worker]);

    step("the worker's address changes while it runs");
    set_address(&mut lan.hosts[1], 22);
    until_healed(&[&lan.hosts[0], &lan.hosts[1]]);

    step("the server comes back with another address, and calls its worker");
    move_stopped(&mut lan, &[(0, 21)], |_| ());
    until_healed(&[&lan.hosts[0], &lan.hosts[1]]);
    lan.hosts[0].kubectl(&["get", "pod/web", "-o", "jsonpath={..restartCount}"], "").is("0").unwrap();

    if !prerequisites::is_full_run() {
        return;
    }
    step("the two swap their addresses");
    move_stopped(&mut lan, &[(0, 22), (1, 21)], |hosts| {
        let [a, worker] = hosts else { unreachable!() };
        eventually("the worker names the command", || {
            let status = worker.corten(&["status"], &[]);
            if status.out.contains("corten restart --server ADDRESS") { Ok(()) } else { Err(status) }
        });
        worker
            .corten(&["restart"], &["--server", &worker.address])
            .fails()
            .has(&["no server of this cluster"]);
        eventually("it is restarted", || worker.corten(&["restart"], &["--server", &a.address]).done());
    });
    until_healed(&[&lan.hosts[0], &lan.hosts[1]]);
}

#[test]
fn three_servers_follow_their_addresses() {
    let is_full = prerequisites::is_full_run();
    let Some(mut lan) = Lan::new(&["a", "b", "c", "w"]) else { return };
    let [a, b, c, worker] = &lan.hosts[..] else { unreachable!() };
    let check = |lan: &Lan| {
        let [a, b, c, worker] = &lan.hosts[..] else { unreachable!() };
        until_members([a, b, c]);
        if is_full {
            until_healed(&[a, b, c, worker]);
        }
    };

    step("Vagrant's NAT address is not the node IP");
    [a, b, c].iter().for_each(|host| add_nat(host, "10.0.2.15", "10.0.2.2"));
    a.corten(&["up"], &["--detach", "--node-name=a"]).ok();
    for server in [b, c] {
        server.join(&a.token(&["--control-plane"])).ok();
    }
    if is_full {
        worker.join(&a.token(&[])).ok();
        a.kubectl(&["apply", "--validate=false", "-f", "-"], &WEB.replace("IMAGE", IMAGE)).ok();
    }
    check(&lan);

    step("one comes back with another address");
    move_stopped(&mut lan, &[(0, 21)], |_| ());
    check(&lan);

    step("two swap their addresses");
    move_stopped(&mut lan, &[(1, 13), (2, 12)], |_| ());
    check(&lan);

    step("all three move, and two are given the address of the third");
    move_stopped(&mut lan, &[(0, 31), (1, 32), (2, 33)], |hosts| {
        std::thread::scope(|scope| {
            for server in &hosts[1..3] {
                eventually("it names the command", || {
                    let status = server.corten(&["status"], &[]);
                    if status.out.contains("corten restart --server ADDRESS") { Ok(()) } else { Err(status) }
                });
                scope.spawn(|| {
                    eventually("it is restarted", || {
                        server.corten(&["restart"], &["--server", &hosts[0].address]).done()
                    })
                });
            }
        });
    });
    check(&lan);
}
