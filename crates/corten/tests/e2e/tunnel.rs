//! A worker that accepts no inbound connection, with three servers that reach its kubelet through its tunnels.

use std::process::Command;

use crate::cluster::{BackgroundProcess, CORTEN, eventually, run, step};
use crate::lan::{Host, Lan};

/// As a NAT gateway does, lets in only replies. The worker also cannot reach the second server's own address.
const FIREWALL: &str = r#"
table inet nat-gateway {
  chain input { type filter hook input priority -10; iifname "eth0" ct state new drop; }
  chain output { type filter hook output priority -10; ip daddr SECOND tcp dport 6443 reject with tcp reset; }
}
"#;

/// A second address of the second server, with which the worker joins.
const PUBLIC_ADDRESS: &str = "10.203.60.100";

const POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: p}
spec:
  nodeName: w
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: e2e.local/busybox:1
    stdin: true
    command: [sh, -c, "echo here | tee /tmp/index.html; httpd -p 8080 -h /tmp; while sleep 1; do echo tick; done"]
"#;

fn curl(args: &[&str]) -> Command {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*"]).args(args);
    curl
}

#[track_caller]
fn until_logs(server: &Host) {
    eventually(&format!("logs through {}", server.name), || server.kubectl(&["logs", "p"], "").done())
        .has(&["here"]);
}

#[test]
fn a_node_behind_nat_needs_no_inbound_port() {
    let Some(lan) = Lan::new(&["a", "b", "c", "w"]) else { return };
    let [a, b, c, w] = &lan.hosts[..] else { unreachable!() };
    step("three servers, and a worker that joins through an address that is not an endpoint");
    let mut up = a.command(CORTEN, &["up"], &["--detach", "--node-name=a", "--node-ip", &a.address]);
    run(up.env("CORTEN_TEST_USAGE_INTERVAL", "3"), "").ok();
    for server in [b, c] {
        server.join(&a.token(&["--control-plane"])).ok();
    }
    a.until_servers("a:voter b:voter c:voter");
    b.run(&["ip", "address", "add", &format!("{PUBLIC_ADDRESS}/24"), "dev", "eth0"], "").ok();
    w.run(&["nft", "-f", "-"], &FIREWALL.replace("SECOND", &b.address)).ok();
    let mut token = a.token(&[]);
    token[0] = format!("https://{PUBLIC_ADDRESS}:6443");
    w.join(&token).ok();
    let kubelet = format!("https://{}:10250/healthz", w.address);
    let direct = run(&mut curl(&["--connect-timeout", "1", &kubelet]), "");
    assert_eq!(direct.code, 28, "the kubelet's port is not closed: {direct}");
    eventually("the pod exists", || a.kubectl(&["apply", "-f", "-"], POD).done());

    step("logs, exec and nodes/proxy through every server");
    for server in [a, b, c] {
        until_logs(server);
        server.kubectl(&["get", "--raw", "/metrics"], "").ok().has(&[r#"corten_node_tunnel{node="w"} 1"#]);
        server
            .kubectl(&["exec", "p", "--", "sh", "-c", "echo out; exit 42"], "")
            .has(&["out\n", "exit code 42"]);
        server.kubectl(&["get", "--raw", "/api/v1/nodes/w/proxy/metrics"], "").ok().has(&[r#"node="w""#]);
    }

    step("attach, port-forward, the metrics API and the recorded usage");
    let background = |args: &[&str]| BackgroundProcess::start(&mut a.kubectl_command(args));
    background(&["attach", "p"]).until("output", |out| out.contains("tick"));
    let forward = background(&["port-forward", "pod/p", "18080:8080"]);
    forward.until("forwarding", |out| out.contains("Forwarding from 127.0.0.1"));
    run(&mut curl(&["--max-time", "60", "http://127.0.0.1:18080/"]), "").is("here").unwrap();
    eventually("the worker has metrics", || a.kubectl(&["top", "node", "w"], "").done());
    eventually("the worker's pod is recorded", || {
        let usage = a.kubectl(&["get", "--raw=/corten/v1/usage?resource=pods&namespace=default&name=p"], "");
        if usage.out.contains("memoryBytes") { Ok(()) } else { Err(usage) }
    });

    step("a stream that is not read holds up no other, and data beyond the windows arrives whole");
    let mut stalled =
        a.kubectl_command(&["exec", "p", "--", "sh", "-c", "touch /tmp/began; exec cat /dev/zero"]);
    let mut stalled = stalled.stdout(std::process::Stdio::piped()).spawn().unwrap();
    eventually("it has begun", || a.kubectl(&["exec", "p", "--", "ls", "/tmp/began"], "").done());
    let text = "line\n".repeat(1_000_000);
    let echoed = run(&mut a.kubectl_command(&["exec", "-i", "p", "--", "cat"]), &text);
    stalled.kill().unwrap();
    stalled.wait().unwrap();
    assert!(echoed.out == text, "{} bytes came back: {}", echoed.out.len(), echoed.err);

    step("an administrator cannot open the node's tunnel");
    for identity in [&[][..], &["--as=system:node:w", "--as-group=system:nodes"]] {
        let args = [&["get", "--raw", "/corten/v1/tunnel"], identity].concat();
        a.kubectl(&args, "").fails().has(&["only a node itself"]);
    }

    step("the tunnels return after a crash of a server, and of the worker");
    for crashed in [c, w] {
        crashed.kill();
        crashed.start();
        [a, b, c].into_iter().for_each(until_logs);
    }

    step("the kubelet's certificate is still verified");
    let moved = r#"[{"op": "replace", "path": "/status/addresses", "value": [{"type": "InternalIP", "address": "10.203.60.101"}]}]"#;
    eventually("a certificate for another address is refused", || {
        // The kubelet corrects it with its next status.
        a.kubectl(&["patch", "node", "w", "--subresource=status", "--type=json", "-p", moved], "").done()?;
        let logs = a.kubectl(&["logs", "p"], "");
        if logs.code != 0 && logs.err.contains("certificate") { Ok(()) } else { Err(logs) }
    });
}
