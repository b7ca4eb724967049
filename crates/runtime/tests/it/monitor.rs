//! Containers outlive their monitor, whether it is killed, hangs or is upgraded.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cri::v1::ContainerState;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinHandle;

use crate::fixture::{Fixture, Pod, bind, container, eventually, processes_named, texts};

/// Prints each of the words when a file with its name appears, and then exits with 7.
async fn start_printer(node: &Fixture, pod: &Pod, name: &str, words: &str, tty: bool) -> String {
    let script = format!(
        "for word in {words}; do until [ -e /flags/$word ]; do sleep 0.02; done; echo $word; done; exit 7"
    );
    let mut config = container(name, &script);
    config.mounts = vec![bind(&node.path("flags"), "/flags")];
    (config.tty, config.stdin) = (tty, tty);
    node.start(pod, config).await
}

fn print(node: &Fixture, word: &str) {
    fs::write(node.path("flags").join(word), "").unwrap();
}

pub fn holders(container: &str) -> Vec<i32> {
    let mut pids = processes_named("hold-streams");
    pids.retain(|pid| {
        fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(container))
    });
    pids
}

async fn kill_and_wait(pid: i32) {
    let process = linux::process::Pidfd::open(pid).unwrap();
    process.signal(Signal::SIGKILL).unwrap();
    process.ended().await.unwrap();
}

async fn until_replaced(node: &Fixture, old: i32) {
    eventually("a new monitor", async || node.monitor().filter(|pid| *pid != old)).await;
}

#[tokio::test]
async fn a_killed_monitor_loses_no_container_no_output_and_no_exit_code() {
    let Some(mut node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("web")).await;
    let piped = start_printer(&node, &pod, "piped", "a b c d", false).await;
    let terminal = start_printer(&node, &pod, "terminal", "a b c d", true).await;
    let early = start_printer(&node, &pod, "early", "c", false).await;
    let mut reader = container("reader", "cat");
    reader.stdin = true;
    let reader = node.start(&pod, reader).await;
    let before = node.client.container_status(&reader).await.unwrap();
    print(&node, "a");
    node.wait_for_log("piped", "a").await;
    node.wait_for_log("terminal", "a").await;

    // A holder that is killed is replaced too.
    let [holder] = holders(&piped)[..] else { panic!("one holder") };
    kill_and_wait(holder).await;
    eventually("a new holder", async || holders(&piped).pop()).await;
    node.exec(&piped, "true").await;
    let first = node.monitor().unwrap();
    kill_and_wait(first).await;
    until_replaced(&node, first).await;
    print(&node, "b");
    node.wait_for_log("piped", "b").await;
    node.wait_for_log("terminal", "b").await;
    assert_eq!(node.exec(&piped, "hostname").await, "web\n");

    // Without a runtime there is no successor for a while. One container prints and exits meanwhile.
    node.stop_runtime().await;
    kill_and_wait(node.monitor().unwrap()).await;
    print(&node, "c");
    let cgroups = linux::cgroup::Cgroups::discover().unwrap();
    let cgroup = format!("{}/{early}", pod.config.linux.clone().unwrap().cgroup_parent);
    eventually("it exits", async || cgroups.pids(&cgroup).unwrap().is_empty().then_some(())).await;
    node.start_runtime().await;
    assert_eq!(node.exited(&early).await.exit_code, 7);
    assert_eq!(texts(&node.path("logs/early.log")), ["c"]);

    print(&node, "d");
    for (id, name) in [(&piped, "piped"), (&terminal, "terminal")] {
        assert_eq!(node.exited(id).await.exit_code, 7, "{name}");
        assert_eq!(texts(&node.path(&format!("logs/{name}.log"))), ["a", "b", "c", "d"]);
    }
    assert_eq!(node.client.container_status(&reader).await.unwrap(), before);
    node.client.stop_container(&reader, Duration::ZERO).await.unwrap();
    assert_eq!(node.exited(&reader).await.exit_code, 137);
    for id in [piped, terminal, early, reader] {
        eventually("its holder exits", async || holders(&id).is_empty().then_some(())).await;
    }
    node.finish().await;
}

#[tokio::test]
async fn without_the_reaper_only_the_exit_code_is_lost() {
    let Some(node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("web")).await;
    let job = start_printer(&node, &pod, "job", "a", false).await;
    let monitor = node.monitor().unwrap();
    kill_and_wait(node.processes("corten-reaper")[0]).await;
    kill_and_wait(monitor).await;
    until_replaced(&node, monitor).await;
    print(&node, "a");
    let status = node.exited(&job).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (255, "Unknown"));
    assert_eq!(texts(&node.path("logs/job.log")), ["a"]);
    node.finish().await;
}

#[tokio::test]
async fn a_container_whose_streams_are_lost_is_stopped() {
    let Some(mut node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("web")).await;
    let lost = node.start(&pod, container("lost", "exec sleep 600")).await;
    let kept = node.start(&pod, container("kept", "exec sleep 600")).await;
    node.stop_runtime().await;
    kill_and_wait(node.monitor().unwrap()).await;
    kill_and_wait(holders(&lost)[0]).await;
    node.start_runtime().await;
    assert_eq!(node.exited(&lost).await.exit_code, 255);
    assert_eq!(node.client.container_status(&kept).await.unwrap().state(), ContainerState::ContainerRunning);
    node.finish().await;
}

#[tokio::test]
async fn a_monitor_that_hangs_is_replaced() {
    let Some(mut node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("web")).await;
    let job = start_printer(&node, &pod, "job", "a b", false).await;
    let stop_monitor = |node: &Fixture| {
        let pid = node.monitor().unwrap();
        kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
        pid
    };
    // First while no runtime watches it, and then while one does.
    node.stop_runtime().await;
    let hung = stop_monitor(&node);
    node.config.monitor.ping_interval = Duration::from_secs(1);
    node.start_runtime().await;
    until_replaced(&node, hung).await;
    let hung = stop_monitor(&node);
    print(&node, "a");
    until_replaced(&node, hung).await;
    print(&node, "b");
    assert_eq!(node.exited(&job).await.exit_code, 7);
    assert_eq!(texts(&node.path("logs/job.log")), ["a", "b"]);
    node.finish().await;
}

#[tokio::test]
async fn an_upgrade_replaces_the_monitor_and_a_restart_does_not() {
    let Some(mut node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("web")).await;
    let script = "printf 'first\\nhalf'; until [ -e /flags/go ]; do sleep 0.02; done; echo ' a line'; exit 7";
    let mut job = container("job", script);
    job.mounts = vec![bind(&node.path("flags"), "/flags")];
    let job = node.start(&pod, job).await;
    node.wait_for_log("job", "first").await;
    let old = node.monitor().unwrap();
    node.stop_runtime().await;
    node.start_runtime().await;
    assert_eq!(node.monitor(), Some(old));

    node.stop_runtime().await;
    let upgraded = node.path("upgraded");
    fs::copy(&node.config.monitor.program, &upgraded).unwrap();
    node.config.monitor.program = upgraded.clone();
    node.start_runtime().await;
    assert_eq!(fs::read_link(format!("/proc/{}/exe", node.monitor().unwrap())).unwrap(), upgraded);
    print(&node, "go");
    assert_eq!(node.exited(&job).await.exit_code, 7);
    let log = fs::read_to_string(node.path("logs/job.log")).unwrap();
    let entries = Vec::from_iter(log.lines().map(|line| line.split_once(" stdout ").unwrap().1));
    assert_eq!(entries, ["F first", "P half", "F  a line"]);
    eventually("the old reaper exits", async || (node.processes("corten-reaper").len() == 1).then_some(()))
        .await;
    node.finish().await;
}

#[tokio::test]
async fn an_upgrade_keeps_a_monitor_that_cannot_hand_over_a_container() {
    let Some(mut node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("web")).await;
    let job = start_printer(&node, &pod, "job", "a", false).await;
    let old = node.monitor().unwrap();
    node.stop_runtime().await;
    // As if the disk had been full when the container started.
    let entries = |directory: PathBuf| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = entries(node.config.state.join("oci")).flat_map(|boot| entries(boot.join("corten-monitor")));
    let records = Vec::from_iter(files.filter(|path| path.extension() == Some("json".as_ref())));
    assert!(!records.is_empty());
    records.iter().for_each(|path| fs::remove_file(path).unwrap());

    let upgraded = node.path("upgraded");
    fs::copy(&node.config.monitor.program, &upgraded).unwrap();
    node.config.monitor.program = upgraded;
    node.start_runtime().await;
    assert_eq!(node.monitor(), Some(old));
    print(&node, "a");
    assert_eq!(node.exited(&job).await.exit_code, 7);
    node.finish().await;
}

/// Greets each client as a monitor with protocol 1 does, until the task is aborted.
fn mock_protocol_1(socket: &Path, containers: &[&str]) -> JoinHandle<()> {
    let _ = fs::remove_file(socket);
    let listener = tokio::net::UnixListener::bind(socket).unwrap();
    let hello =
        format!(r#"{{"type":"Hello","version":1,"pid":77,"containers":{containers:?},"exits":{{}}}}"#);
    let frame = [&[3][..], &(hello.len() as u32).to_be_bytes(), hello.as_bytes()].concat();
    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut request = [0; 21];
            client.read_exact(&mut request).await.unwrap();
            assert_eq!(&request, b"\x03\0\0\0\x10{\"type\":\"Watch\"}");
            client.write_all(&frame).await.unwrap();
        }
    })
}

#[tokio::test]
async fn no_runtime_starts_while_a_monitor_with_protocol_1_runs_containers() {
    let Some(mut node) = Fixture::new().await else { return };
    let mut config = node.pod_config("web");
    config.metadata.as_mut().unwrap().namespace = "shop".into();
    let pod = node.pod(config).await;
    let job = start_printer(&node, &pod, "job", "a", false).await;
    node.stop_runtime().await;

    let socket = node.path("state/monitor-1.sock");
    let mock = mock_protocol_1(&socket, &[&job, &pod.id]);
    let start = runtime::Runtime::build(node.config.clone(), &tasks::Tasks::default()).await;
    for error in [start.err().unwrap(), runtime::teardown(node.config.clone()).await.unwrap_err()] {
        let message = error.to_string();
        assert!(message.contains("(process 77)") && message.contains("over: shop/web. Delete"), "{message}");
    }

    // Its socket stays when it exits.
    mock.abort();
    assert!(mock.await.unwrap_err().is_cancelled());
    node.start_runtime().await;
    print(&node, "a");
    assert_eq!(node.exited(&job).await.exit_code, 7);
    assert_eq!(texts(&node.path("logs/job.log")), ["a"]);
    node.finish().await;
}

#[tokio::test]
async fn a_monitor_with_protocol_1_is_refused_at_either_socket_unless_it_is_idle() {
    for name in ["monitor.sock", "monitor-1.sock"] {
        for (containers, is_refused) in [(&["c1"][..], true), (&[][..], false)] {
            let dir = tempfile::tempdir().unwrap();
            let state = dir.path().to_owned();
            let mock = mock_protocol_1(&state.join(name), containers);
            let result = linux::run_blocking(move || runtime::refuse_obsolete_monitor(&state, &state)).await;
            assert_eq!(result.is_err(), is_refused, "{name}: {result:?}");
            assert!(result.err().is_none_or(|error| error.to_string().contains("over: c1. Delete")));
            mock.abort();
        }
    }
}
