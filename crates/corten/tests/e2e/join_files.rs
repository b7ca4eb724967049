//! Tests machines that are set up from files alone, with tokens that were chosen in advance.

use std::process::Command;

use pki::issue::Subject;
use settings::data_dir::node_conf::{self, JoinedNode};
use settings::{Directory, Settings};

use crate::cluster::{CommandOutput, eventually, run, step};
use crate::lan::{Host, Lan};

const TOKEN: &str = "hunter-of-all-servers";
const AGENT_TOKEN: &str = "hunter-of-the-workers";

/// Runs `corten up` or `corten join` with nothing but a configuration file.
fn start(host: &Host, command: &str, settings: &str) -> CommandOutput {
    let file = host.dir.with_extension("yaml");
    let text = format!("node-name: {}\nnode-ip: {}\n{settings}", host.name, host.address);
    pki::file::write_file(&file, text.as_bytes(), 0o600).unwrap();
    let output = host.corten(&[command], &["--detach", "--config", file.to_str().unwrap()]);
    assert!(!output.to_string().contains("hunter"), "{output}");
    output
}

#[track_caller]
fn until_ready(server: &Host, node: &Host) {
    let wait = ["wait", "--for=condition=Ready", "--timeout=5s", "node", &node.name];
    eventually("the node is Ready", || server.kubectl(&wait, "").done());
}

/// Leaves on both machines what `corten invite` and `corten join FILE` of earlier releases have left.
fn join_as_by_a_file(server: &Host, worker: &Host) {
    let [of_server, directory] = [server, worker].map(|host| Directory::new(&host.dir).unwrap());
    let (cluster, now) = (of_server.settings().unwrap().unwrap(), jiff::Timestamp::now());
    let ca = pki::store::Store::open(&of_server.pki()).unwrap().authority("ca", "kubernetes", now).unwrap();
    let (name, address) = (worker.name.clone(), worker.address.parse().unwrap());
    // One certificate as both client and server, and no key that the name is tied to.
    let subject = Subject {
        organizations: vec!["system:nodes".to_owned()],
        client: true,
        ..Subject::server(&format!("system:node:{name}"), vec![name.clone()], vec![address])
    };
    let (ranges, pod_network) = (cluster.ranges, cluster.pod_network());
    let node = JoinedNode {
        name,
        address: address.into(),
        ranges,
        cluster_domain: cluster.cluster_domain,
        pod_network,
    };
    std::fs::create_dir_all(server.dir.join("nodes")).unwrap();
    std::fs::write(server.dir.join("nodes").join(&node.name), serde_json::to_vec(&node).unwrap()).unwrap();
    let url = format!("https://{}:6443", server.address);
    let text = node_conf::render(&url, &node, &ca.pair.certificate, &ca.sign(&subject, now).unwrap());
    let mut settings =
        Settings { node_name: node.name, advertise_address: address, ranges, ..settings::example() };
    (settings.server, settings.secure_port, settings.id) = (Some(url), 0, directory.id());
    (settings.node.runtime, settings.control_plane.pod_network) = (None, Some(pod_network));
    directory.create().unwrap();
    directory.save(&settings).unwrap();
    std::fs::create_dir_all(directory.pki()).unwrap();
    std::fs::write(directory.authority(), &ca.pair.certificate).unwrap();
    std::fs::write(directory.node_conf(), text).unwrap();
}

#[test]
fn machines_are_set_up_from_files_in_any_order() {
    let Some(lan) = Lan::new(&["a", "b", "w", "x"]) else { return };
    let [a, b, worker, other] = &lan.hosts[..] else { unreachable!() };
    let server = format!("server: https://{}:6443\n", a.address);
    let (tokens, of_worker) =
        (format!("token: {TOKEN}\nagent-token: {AGENT_TOKEN}\n"), format!("{server}token: {AGENT_TOKEN}"));

    step("a server and a worker wait for the first server, and say so");
    std::thread::scope(|scope| {
        for (host, command, settings) in
            [(b, "up", format!("{server}{tokens}control-plane: true")), (worker, "join", of_worker.clone())]
        {
            scope.spawn(move || start(host, command, &settings).ok().has(&["waiting for the server"]));
        }
        for host in [b, worker] {
            eventually("it waits", || {
                let status = host.corten(&["status"], &[]);
                if status.out.contains("error: joining: connecting to") { Ok(()) } else { Err(status) }
            });
        }
        start(a, "up", &format!("{tokens}cluster-init: true")).ok();
    });
    until_ready(a, b);
    until_ready(a, worker);
    a.until_servers("a:voter b:learner");

    step("only a server keeps the tokens, and only in their own file");
    assert!(!b.corten(&["config", "show"], &[]).ok().has(&["(hidden)"]).out.contains("hunter"));
    let found =
        run(Command::new("grep").args(["-rlD", "skip", "hunter-of"]).args([&a.dir, &b.dir, &worker.dir]), "");
    assert_eq!(found.out, format!("{}/corten.tokens\n{}/corten.tokens\n", a.dir.display(), b.dir.display()));

    step("a wrong token is refused, and so is a server with the workers' token");
    start(other, "up", &format!("{server}token: hunter")).fails().has(&["does not know this token"]);
    start(other, "up", &format!("{of_worker}\ncontrol-plane: true")).fails().has(&["admits only workers"]);
    other.corten(&["up"], &["--detach"]).fails().has(&["has begun to join"]);
    other.corten(&["down"], &["--purge-all"]).ok();
    assert!(!other.dir.exists());

    step("a node that has joined by a file starts with the command that it has always had");
    join_as_by_a_file(a, other);
    other.corten(&["join"], &["--detach", "node.conf"]).ok().has(&["node x is Ready"]);

    step("a worker starts again whatever has become of the token");
    worker.kill();
    start(worker, "up", &format!("{server}token: hunter")).ok().has(&["node w is Ready"]);

    step("a removed worker comes back with corten join");
    a.corten(&["node", "remove"], &["w"]).ok().has(&["it can join again until you change"]);
    worker.kill();
    start(worker, "join", &of_worker).ok().has(&["node w is Ready"]);
}
