//! Upgrades from the previous release, whose program `cargo xtask test --full` builds.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Command;

use life::signed_source::SigningKey;

use crate::cluster::{CORTEN, eventually, run, step};
use crate::lan::{Host, Lan};
use crate::rollout::{has_build, program, running_program};
use crate::servers::{JOB, WEB, until_output, web_page};

const REMEDY: &str = "Delete them while Corten 0.3 runs, or reboot this machine";

/// Stands in for a monitor of 0.2.0 that runs a container beside the monitor of 0.3.0. Returns its socket.
fn mock_obsolete_monitor(host: &Host) -> PathBuf {
    const HELLO: &str = r#"{"type":"Hello","version":1,"pid":77,"containers":["c1"],"exits":{}}"#;
    let state = host.dir.join("corten.runtime/run");
    std::fs::create_dir_all(&state).unwrap();
    let socket = state.join("monitor-1.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let frame = [&[3][..], &u32::try_from(HELLO.len()).unwrap().to_be_bytes(), HELLO.as_bytes()].concat();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            assert_ne!(client.read(&mut [0; 64]).unwrap(), 0);
            client.write_all(&frame).unwrap();
        }
    });
    socket
}

#[test]
fn a_start_and_the_check_of_an_upgrade_refuse_an_obsolete_monitor() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    let [a] = &lan.hosts[..] else { unreachable!() };
    let socket = mock_obsolete_monitor(a);
    let files = || run(Command::new("find").arg(&a.dir), "").ok().out;
    let before = files();
    a.corten(&["up"], &["--detach"]).fails().has(&[REMEDY]);
    a.corten(&["restart"], &[]).fails().has(&[REMEDY]);
    a.corten(&["config", "preview", "--"], &[]).fails().has(&[REMEDY]);
    assert_eq!(files(), before);
    std::fs::remove_dir_all(socket.ancestors().nth(2).unwrap()).unwrap();

    a.corten(&["up"], &["--detach"]).ok();
    let socket = mock_obsolete_monitor(a);
    a.corten(&["down"], &[]).fails().has(&[REMEDY]);
    a.corten(&["status"], &[]).ok();
    std::fs::remove_file(socket).unwrap();
}

#[test]
fn a_cluster_of_the_previous_release_is_upgraded_and_grows() {
    if !prerequisites::has_builtin_store() || !prerequisites::is_full_run() {
        return;
    }
    let Some(previous) = prerequisites::variable("CORTEN_PREVIOUS_RELEASE") else { return };
    let Some(lan) = Lan::new(&["a", "b", "c", "w"]) else { return };
    let [a, b, c, worker] = &lan.hosts[..] else { unreachable!() };
    let (top, key) = (lan.directory.path(), SigningKey::generate().unwrap());
    // Symbols would only make the upgrade slow.
    run(Command::new("strip").arg("-o").arg(top.join("old")).arg(previous), "").ok();
    run(Command::new("strip").arg("-o").arg(top.join("new")).arg(CORTEN), "").ok();
    let source = top.join("source");
    key.write_source(&top.join("new"), "new", &source).unwrap();
    let installed = |host: &Host, command: &[&str], arguments: &[&str]| {
        host.release(program(host).to_str().unwrap(), command, arguments)
    };
    let start_previous = |host: &Host, verb: &str, arguments: &[&str]| {
        std::fs::create_dir(program(host).parent().unwrap()).unwrap();
        std::fs::hard_link(top.join("old"), program(host)).unwrap();
        let public_key = key.public();
        let flags = ["--detach", "--node-name", &host.name, "--upgrade-key", &public_key];
        installed(host, &[verb], &[arguments, &flags].concat()).ok();
    };
    let upgrade = |flags: &[&str]| installed(a, &["upgrade"], &[&[source.to_str().unwrap()], flags].concat());
    let are_upgraded = || [a, worker].map(|host| has_build(&running_program(host), "new"));
    let run_job = |server: &Host, name: &str| {
        let job = JOB.replace("NAME", name);
        eventually("a Job is created", || {
            server.kubectl(&["apply", "--validate=false", "-f", "-"], &job).done()
        });
        until_output(server, &["get", "job", name, "-o", "jsonpath={.status.succeeded}"], "1");
    };
    let containers = |server: &Host| {
        let path = "jsonpath={.items[*].status.containerStatuses[*]['containerID', 'restartCount']}";
        server.kubectl(&["get", "pods", "-l", "app=web", "-o", path], "").ok().out
    };

    step("a server and a worker of the previous release");
    start_previous(a, "up", &["--node-ip", &a.address]);
    let line = installed(a, &["token", "create"], &[]).ok().out;
    start_previous(worker, "join", &Vec::from_iter(line.split_whitespace().skip(2)));
    a.kubectl(&["apply", "-f", "-"], WEB).ok();
    until_output(a, &["get", "deployment", "web", "-o", "jsonpath={.status.readyReplicas}"], "2");
    let before = containers(a);

    step("the check refuses while an obsolete monitor runs");
    let socket = mock_obsolete_monitor(worker);
    upgrade(&[]).fails().has(&["w: the new program would not start", REMEDY]);
    assert_eq!(are_upgraded(), [false, false]);
    std::fs::remove_file(socket).unwrap();

    step("the server is upgraded, and works with the old node");
    upgrade(&["--skip", "w"]).ok().has(&["a: installed"]);
    assert_eq!(are_upgraded(), [true, false]);
    run_job(a, "mixed");

    step("the node is upgraded");
    upgrade(&[]).ok().has(&["w: installed"]);
    assert_eq!(are_upgraded(), [true, true]);
    run_job(a, "upgraded");

    step("the cluster grows, and the node outlives the server that it has joined");
    for server in [b, c] {
        server.join(&a.token(&["--control-plane"])).ok();
    }
    c.until_servers("a:voter b:voter c:voter");
    a.kill();
    run_job(b, "grown");
    web_page(&format!("{}:30080", worker.address)).unwrap();
    assert_eq!(containers(b), before);
}
