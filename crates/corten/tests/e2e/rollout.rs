//! `corten config set` and `corten upgrade` on two servers, a witness and a worker, while the Ingress serves.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use life::signed_source::SigningKey;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::{BackgroundProcess, CORTEN, TIMEOUT, eventually, step};
use crate::lan::{Host, Lan};
use crate::servers::WEB;

/// It passes validation, but then the node cannot register, and the start never ends.
const BAD_SETTING: &str = "kube-apiserver-arg=runtime-config=v1=false";

fn get(address: &str) -> Result<(), String> {
    let request = || {
        let (mut stream, mut response) = (TcpStream::connect((address, 80))?, String::new());
        stream.set_read_timeout(Some(*TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut response).map(|_| response)
    };
    match request() {
        Ok(response) if response.starts_with("HTTP/1.1 200") => Ok(()),
        other => Err(format!("{address}: {other:?}")),
    }
}

/// Each machine has its own, since an upgrade replaces it.
pub fn program(host: &Host) -> PathBuf {
    host.dir.with_extension("bin").join("corten")
}

pub fn has_build(path: &Path, build: &str) -> bool {
    std::fs::read(path).unwrap().ends_with(format!("# {build}\n").as_bytes())
}

pub fn running_program(host: &Host) -> PathBuf {
    format!("/proc/{}/exe", std::fs::read_to_string(host.dir.join("corten.pid")).unwrap().trim()).into()
}

/// The value and the source of a setting.
fn setting(host: &Host, key: &str) -> String {
    let shown = host.corten(&["config", "show"], &[]).ok().out;
    let row = shown.lines().find(|row| row.split(' ').next() == Some(key)).unwrap();
    Vec::from_iter(row.split_whitespace().skip(1)).join(" ")
}

/// A script that passes the checks, and then runs `up` as `on_b` says on that machine.
fn write_broken_program(path: &Path, on_b: &str) {
    let script =
        format!("#!/bin/sh\ncase \"$*\" in up*--node-name=b*) {on_b} ;; esac\nexec {CORTEN} \"$@\"\n");
    std::fs::write(path, script).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn settings_and_programs_change_in_turn_and_go_back_after_a_failure() {
    let Some(lan) = Lan::new(&["a", "b", "x", "w"]) else { return };
    let [a, b, witness, worker] = &lan.hosts[..] else { unreachable!() };
    let (top, key) = (lan.directory.path(), SigningKey::generate().unwrap());
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    // Its symbols would only make the upgrade slow.
    crate::cluster::run(
        std::process::Command::new("strip").arg("-o").arg(top.join("corten")).arg(CORTEN),
        "",
    )
    .ok();
    let file = |host: &Host| host.dir.with_extension("yaml");
    let configure = |host: &Host, more: &str| {
        std::fs::write(file(host), format!("upgrade-key: {}\n{more}", key.public())).unwrap();
    };
    let start = |host: &Host, verb: &str, arguments: &[String]| {
        configure(host, "");
        std::fs::create_dir(program(host).parent().unwrap()).unwrap();
        std::fs::hard_link(top.join("corten"), program(host)).unwrap();
        let mut command = host.command(&text(&program(host)), &[verb], &["--node-name", &host.name]);
        command.arg("--config").arg(file(host)).args(arguments);
        command
    };
    let detached = |host: &Host, verb: &str, arguments: &[String]| {
        crate::cluster::run(start(host, verb, arguments).arg("--detach"), "").ok();
    };

    step("a lone server goes back from a value with which it does not start");
    detached(a, "up", &["--node-ip".into(), a.address.clone()]);
    a.corten(&["config", "set"], &[BAD_SETTING, "--timeout=5s"]).fails().has(&["a: failed", "was undone"]);
    assert_eq!(setting(a, "kube-apiserver-arg"), "- default");
    a.corten(&["config", "set"], &["etcd-s3-bucket=lonely"]).fails().has(&["a: --etcd-s3-bucket needs"]);
    a.corten(&["config", "set"], &["etcd-s3-region=north", "snapshot-retention=7"]).ok().has(&["a: healthy"]);

    step("a server that joins gets the cluster's settings");
    let foreground = BackgroundProcess::start(&mut start(worker, "join", &a.token(&[])));
    foreground.until("the worker runs", |out| out.contains("a node of"));
    a.kubectl(&["apply", "-f", "-"], WEB).ok();
    detached(b, "join", &a.token(&["--control-plane"]));
    detached(witness, "join", &a.token(&["--witness"]));
    b.until_servers("a:voter b:voter x:voter");
    assert_eq!(setting(b, "etcd-s3-region"), "north cluster");
    let containers = || {
        let path = "jsonpath={.items[*].status.containerStatuses[*]['containerID', 'restartCount']}";
        eventually("the pods are listed", || a.kubectl(&["get", "pods", "-o", path], "").done()).out
    };
    let replicas = ["get", "deployment", "web", "-o", "jsonpath={.status.readyReplicas}"];
    eventually("the pods are ready", || a.kubectl(&replicas, "").is("2"));
    let (addresses, before) = ([a.address.clone(), b.address.clone()], containers());
    addresses.iter().for_each(|address| eventually("the Ingress serves", || get(address)));
    let is_over = Arc::new(AtomicBool::new(false));
    let requests = std::thread::spawn({
        let is_over = is_over.clone();
        move || {
            let running = addresses.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed));
            let paced = running.inspect(|_| std::thread::sleep(Duration::from_millis(25)));
            Vec::from_iter(paced.map(|address| get(address)))
        }
    });

    step("a server's own value wins, and shows");
    configure(b, "snapshot-retention: 3\n");
    let output = b.corten(&["config", "set"], &["snapshot-retention=9"]).ok();
    output.has(&["a: healthy", "warning: b: it keeps its own snapshot-retention from", "b.yaml:2"]);
    let version = env!("CARGO_PKG_VERSION");
    let versions = format!("corten {version} on a, b, x, w");
    a.corten(&["status"], &[]).has(&["snapshot-retention: 3 on b; 9 on a", &versions]);
    let status = a.corten(&["status"], &["-o", "json"]).json();
    assert_eq!(status["differingSettings"].to_string(), r#"{"snapshot-retention":{"a":["9"],"b":["3"]}}"#);
    assert_eq!(
        status["machines"][3].to_string(),
        format!(r#"{{"name":"w","role":"worker","version":"{version}"}}"#)
    );

    step("packages that the key has not signed are refused, also by a worker alone");
    let (source, broken) = (top.join("source"), top.join("broken"));
    // The worker uses a, which must pass the packages on.
    let upgrade = |source: &Path| b.release(&text(&program(b)), &["upgrade"], &[&text(source)]);
    write_broken_program(&broken, "exit 0");
    SigningKey::generate().unwrap().write_source(&broken, "broken", &source).unwrap();
    upgrade(&source).fails().has(&["not signed by this machine's upgrade-key"]);
    std::fs::remove_file(source.join("SHA256SUMS.minisig")).unwrap();
    upgrade(&source).fails().has(&["the packages are not signed"]);
    key.write_source(&broken, "broken", &source).unwrap();
    let checksums = std::fs::read_to_string(source.join("SHA256SUMS")).unwrap();
    std::fs::write(source.join(checksums.split_whitespace().nth(1).unwrap()), "other").unwrap();
    upgrade(&source).fails().has(&["does not match its signed checksum"]);
    key.write_source(&broken, "broken", &source).unwrap();
    std::fs::write(file(worker), "").unwrap();
    upgrade(&source).fails().has(&["w: this machine trusts no key"]);
    configure(worker, "");

    step("a program that fails on the second server is taken back from the first");
    upgrade(&source).fails().has(&[
        "saved the snapshot",
        "a: healthy",
        "a: has gone back",
        "has exited with code 0",
    ]);
    for host in &lan.hosts {
        assert_eq!(running_program(host).read_link().unwrap(), program(host));
    }

    step("an upgrade whose command is cut off goes on");
    key.write_source(&top.join("corten"), "new", &source).unwrap();
    BackgroundProcess::start(&mut a.command(CORTEN, &["upgrade"], &[&text(&source)]))
        .until("it has begun", |out| out.contains("a: restarting"));
    b.corten(&["config", "unset"], &["snapshot-retention"]).fails().has(&["is under way"]);
    let resumed = BackgroundProcess::start(&mut a.command(CORTEN, &["upgrade"], &[&text(&source)]));
    resumed.until("all are healthy", |out| out.contains("w: healthy"));
    resumed.until("it has ended", |out| out.contains("w: installed") && out.contains("is done"));
    assert!(eventually("it exits", || resumed.ended()).success());
    for host in &lan.hosts {
        assert!(has_build(&running_program(host), "new"), "{}", host.name);
        assert_eq!(running_program(host).read_link().unwrap(), program(host));
        eventually("its files are removed", || {
            let folders = [program(host).with_file_name("."), host.dir.join("corten.state/upgrade")];
            let counts = folders.map(|folder| folder.read_dir().unwrap().count());
            if counts == [1, 0] { Ok(()) } else { Err(format!("{counts:?}")) }
        });
    }
    foreground.ended().unwrap_err();

    step("no request has failed, and no container has restarted");
    is_over.store(true, Ordering::Relaxed);
    let results = requests.join().unwrap();
    println!("{} requests", results.len());
    assert!(!results.is_empty());
    assert_eq!(Vec::from_iter(results.into_iter().filter_map(Result::err)), Vec::<String>::new());
    assert_eq!(containers(), before);
    if !prerequisites::is_full_run() {
        return;
    }

    step("a start that fails with the new value goes back");
    let tokens = top.join("tokens.csv");
    std::fs::write(&tokens, "secret,alice,1\n").unwrap();
    let assignment = format!("kube-apiserver-arg=token-auth-file={}", text(&tokens));
    let failing = BackgroundProcess::start(&mut a.command(CORTEN, &["config", "set"], &[&assignment]));
    failing.until("the file has been checked", |out| out.contains("trying"));
    std::fs::remove_file(&tokens).unwrap();
    assert!(!eventually("it exits", || failing.ended()).success());
    eventually("it names the file", || {
        Some(failing.err()).filter(|it| !it.contains("tokens.csv")).map_or(Ok(()), Err)
    });
    assert_eq!([a, b].map(|server| setting(server, "kube-apiserver-arg")), ["- default"; 2]);

    step("a program that hangs is stopped");
    write_broken_program(&broken, "exec sleep 3600");
    key.write_source(&broken, "hangs", &source).unwrap();
    a.corten(&["upgrade"], &[&text(&source), "--timeout=30s"])
        .fails()
        .has(&["b: corten", "not healthy after 30 s"]);

    step("a trial outlasts a restart and a stop, and can be aborted");
    key.write_source(&top.join("corten"), "aborted", &source).unwrap();
    let aborted = BackgroundProcess::start(&mut a.command(CORTEN, &["upgrade"], &[&text(&source)]));
    aborted.until("it has begun", |out| out.contains("a: restarting"));
    foreground.signal(Signal::SIGTERM);
    aborted.until("it waits for the worker", |out| out.contains("x: healthy"));
    a.release(&text(&program(a)), &["restart"], &[]).ok();
    let guard = std::fs::read_to_string(running_program(a).with_file_name("stat")).unwrap();
    kill(Pid::from_raw(guard.split(' ').nth(3).unwrap().parse().unwrap()), Signal::SIGTERM).unwrap();
    let state = || a.corten(&["status"], &["-o", "json"]).json();
    eventually("it has stopped", || if state()["state"] == "stopped" { Ok(()) } else { Err("it runs") });
    a.release(&text(&program(a)), &["up"], &["--detach"]).ok();
    assert!(has_build(&running_program(a), "aborted"));
    assert_eq!(state()["rollout"]["waitingFor"].to_string(), r#"["w"]"#);
    b.corten(&["rollout", "abort"], &[]).ok().has(&["x: has gone back"]);
    assert!(has_build(&running_program(a), "new"));

    step("a server that is off is named, and learns later what it has missed");
    configure(b, "");
    b.kill();
    let waiting = BackgroundProcess::start(&mut a.command(CORTEN, &["config", "unset"], &["etcd-s3-region"]));
    waiting.until("it names b", |out| out.contains("waiting for b"));
    a.corten(&["certificate", "rotate"], &[]).fails().has(&["the change of etcd-s3-region is under way"]);
    a.corten(&["rollout", "abort"], &[]).ok().has(&["is undone"]);
    a.corten(&["config", "unset"], &["etcd-s3-region", "--skip", "b"]).ok().has(&["b was skipped"]);
    assert_eq!(setting(a, "etcd-s3-region"), "us-east-1 default");
    b.start();
    eventually("b warns", || {
        Some(b.corten(&["status"], &[]))
            .filter(|it| !it.out.contains("runs with earlier ones"))
            .map_or(Ok(()), Err)
    });
    assert_eq!(setting(b, "etcd-s3-region"), "us-east-1 default");
}
