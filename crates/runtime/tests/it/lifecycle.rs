//! Pods and containers from start to removal.

use std::fs;
use std::path::Path;
use std::time::Duration;

use cri::Code;
use cri::v1::{self, ContainerEventType, NamespaceMode};
use linux::mount::Propagation;

use crate::fixture::{
    Fixture, IMAGE, POD_IP, bind, container, eventually, has_programs, security, shell, texts, with_crun,
};

#[tokio::test]
async fn a_pod_runs_logs_and_stops() {
    let Some(node) = Fixture::new().await else { return };
    let client = cri::Client::connect(node.config.socket.to_str().unwrap()).await.unwrap();
    assert_eq!(client.version().await.unwrap().runtime_name, "corten");
    let mut events = client.events().await.unwrap();
    let mut config = node.pod_config("web");
    config.dns_config = Some(v1::DnsConfig { servers: vec!["192.0.2.53".into()], ..Default::default() });
    config.linux.as_mut().unwrap().sysctls = [("kernel.shm_rmid_forced".into(), "1".into())].into();
    let pod = node.pod(config.clone()).await;
    assert_eq!(client.pod_sandbox_status(&pod.id).await.unwrap().network.unwrap().ip, POD_IP);
    assert_eq!(node.monitor(), None, "a sandbox needs no process");
    assert_eq!(client.run_pod_sandbox(config, "second").await.unwrap_err().code(), Code::AlreadyExists);
    let unknown = client.run_pod_sandbox(node.pod_config("other"), "kata").await.unwrap_err();
    assert!(unknown.to_string().contains("no runtime for \"kata\" is configured"), "{unknown}");

    let script = "trap 'printf bye; exit 3' USR1; echo ready >&2; while :; do sleep 0.05; done";
    let main = v1::ContainerConfig { stop_signal: v1::Signal::Sigusr1.into(), ..container("main", script) };
    let id = node.start(&pod, main).await;
    node.wait_for_log("main", "ready").await;
    let facts = "hostname; cat /etc/resolv.conf /proc/sys/kernel/shm_rmid_forced /proc/sys/net/ipv4/ip_unprivileged_port_start";
    assert_eq!(node.exec(&id, facts).await, "web\nnameserver 192.0.2.53\n1\n0\n");
    // The monitor blocks SIGTERM and ignores SIGPIPE. A container must inherit neither.
    let masks = node.exec(&id, "busybox grep -E 'Sig(Blk|Ign)' /proc/self/status | cut -f 2").await;
    let masks = masks.lines().map(|mask| u64::from_str_radix(mask, 16).unwrap() & (1 << 14 | 1 << 12));
    assert_eq!(Vec::from_iter(masks), [0, 0]);
    let failed = client.exec_sync(&id[..12], &shell("echo no >&2; exit 5"), Duration::ZERO).await.unwrap();
    assert_eq!((failed.exit_code, &failed.stderr[..]), (5, &b"no\n"[..]));
    let missing = client.exec_sync(&id, &["missing".into()], Duration::ZERO).await.unwrap_err();
    assert!(missing.to_string().contains("not found in $PATH"), "{missing}");
    let late = client.exec_sync(&id, &shell("sleep 4321; true"), Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(late.code(), Code::DeadlineExceeded);
    eventually("the command is killed", async || {
        (!node.exec(&id, "ps").await.contains("4321")).then_some(())
    })
    .await;
    let flood = client.exec_sync(&id, &shell("head -c 20000000 /dev/zero"), Duration::ZERO).await.unwrap();
    assert!(flood.exit_code == 0 && (8_000_000..8 << 20).contains(&flood.stdout.len()));

    let limits = v1::LinuxContainerResources { memory_limit_in_bytes: 64 << 20, ..Default::default() };
    client.update_container_resources(&id, limits.clone()).await.unwrap();
    assert_eq!(client.container_status(&id).await.unwrap().resources.unwrap().linux, Some(limits));
    node.exec(&id, "head -c 100000 /dev/zero >/tmp/file").await;
    let stats = client.list_container_stats().await.unwrap().remove(0);
    let memory = stats.memory.unwrap();
    assert_eq!(memory.available_bytes.unwrap().value + memory.working_set_bytes.unwrap().value, 64 << 20);
    assert!(stats.cpu.unwrap().usage_core_nano_seconds.unwrap().value > 0);
    assert!(stats.writable_layer.unwrap().used_bytes.unwrap().value >= 100_000);

    fs::rename(node.path("logs/main.log"), node.path("logs/old.log")).unwrap();
    client.reopen_container_log(&id).await.unwrap();
    client.stop_container(&id, Duration::from_secs(60)).await.unwrap();
    let status = client.container_status(&id).await.unwrap();
    assert_eq!((status.exit_code, status.reason.as_str()), (3, "Error"));
    assert!(fs::read_to_string(node.path("logs/old.log")).unwrap().ends_with("Z stderr F ready\n"));
    assert!(fs::read_to_string(node.path("logs/main.log")).unwrap().ends_with("Z stdout P bye\n"));
    assert_eq!(client.start_container(&id).await.unwrap_err().code(), Code::FailedPrecondition);

    for _ in 0..2 {
        client.stop_pod_sandbox(&pod.id).await.unwrap();
        client.remove_pod_sandbox(&pod.id).await.unwrap();
    }
    assert!(client.container_status(&id).await.unwrap_err().is_not_found());
    assert_eq!(fs::read_to_string(node.path("cni/mock.calls")).unwrap(), "ADD\nDEL\n");
    let netns = format!("{}/corten-{}\n", node.config.netns_dir.display(), pod.id);
    assert_eq!(fs::read_to_string(node.path("cni/mock.netns")).unwrap(), netns.repeat(2));
    use ContainerEventType::*;
    for expected in
        [ContainerCreatedEvent, ContainerStartedEvent, ContainerStoppedEvent, ContainerDeletedEvent]
    {
        let mut event = events.next().await.unwrap().unwrap();
        while event.container_id != id {
            event = events.next().await.unwrap().unwrap();
        }
        assert_eq!(event.container_event_type(), expected);
    }
    node.finish().await;
}

#[tokio::test]
async fn each_way_to_end_has_its_reason() {
    let Some(node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("ends")).await;
    let outcome = async |id: &str| {
        let status = node.exited(id).await;
        (status.exit_code, status.reason)
    };
    assert_eq!(outcome(&node.start(&pod, container("done", "true")).await).await, (0, "Completed".into()));

    let mut hungry = container("hungry", "exec dd if=/dev/zero of=/dev/null bs=100M");
    hungry.linux.as_mut().unwrap().resources =
        Some(v1::LinuxContainerResources { memory_limit_in_bytes: 30 << 20, ..Default::default() });
    assert_eq!(outcome(&node.start(&pod, hungry).await).await, (137, "OOMKilled".into()));

    let deaf = node.start(&pod, container("deaf", "exec sleep 600")).await;
    node.client.stop_container(&deaf, Duration::from_secs(1)).await.unwrap();
    assert_eq!(outcome(&deaf).await, (137, "Error".into()));

    let missing = v1::ContainerConfig { command: vec!["missing".into()], ..container("missing", "") };
    let id = node.create(&pod, missing).await.unwrap();
    let error = node.client.start_container(&id).await.unwrap_err().to_string();
    assert!(error.contains("not found in $PATH"), "{error}");
    assert_eq!(outcome(&id).await, (128, "StartError".into()));
    assert_eq!(texts(&node.path("logs/missing.log")), [""; 0]);

    // A failed sandbox leaves nothing behind, not even its name.
    let mut config = node.pod_config("bad");
    config.linux.as_mut().unwrap().sysctls = [("net.ipv4.missing".into(), "1".into())].into();
    let error = node.client.run_pod_sandbox(config, "").await.unwrap_err().to_string();
    assert!(error.contains("net.ipv4.missing"), "{error}");
    node.pod(node.pod_config("bad")).await;
    node.finish().await;
}

#[tokio::test]
async fn containers_share_pids_and_memory() {
    let Some(node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("shared")).await;
    let in_namespace = |name: &str, script: &str, pid: NamespaceMode, target_id: &str| {
        let mut config = container(name, script);
        security(&mut config).namespace_options =
            Some(v1::NamespaceOption { pid: pid.into(), target_id: target_id.into(), ..Default::default() });
        config
    };
    let first_command = "tr '\\0' '\\n' </proc/1/cmdline";
    let script = format!("{first_command}; echo shared >/dev/shm/file; sleep 4321 &");
    assert_eq!(node.output(&pod, in_namespace("a", &script, NamespaceMode::Pod, "")).await, ["/pause"]);
    let script = "cat /dev/shm/file; ps | grep -c 'sleep 432[1]'";
    assert_eq!(node.output(&pod, in_namespace("b", script, NamespaceMode::Pod, "")).await, ["shared", "0"]);

    let target = v1::ContainerConfig {
        command: ["busybox", "sleep", "600"].map(String::from).into(),
        ..container("target", "")
    };
    let target = node.start(&pod, target).await;
    let debugger = in_namespace("debugger", first_command, NamespaceMode::Target, &target);
    assert_eq!(node.output(&pod, debugger).await, ["busybox", "sleep", "600"]);
    node.finish().await;
}

#[tokio::test]
async fn volumes_and_devices_appear() {
    let Some(node) = Fixture::new().await else { return };
    let pod = node.pod(node.pod_config("volumes")).await;
    let host = node.path("host");
    fs::create_dir_all(host.join("inner")).unwrap();
    linux::mount::tmpfs(&host.join("inner"), None, 0o777).unwrap();
    fs::create_dir(node.path("cdi")).unwrap();
    let hook = node.path("hook");
    crate::fixture::write_program(&hook, "touch $0.ran");
    let spec = format!(
        "cdiVersion: 0.6.0\nkind: example.com/gpu\ncontainerEdits:\n  hooks:\n  - hookName: createRuntime\n    path: {}\n\
         devices:\n- name: a\n  containerEdits:\n    env: [GPU=a]\n    deviceNodes:\n    - path: /dev/gpu\n      hostPath: /dev/zero\n",
        hook.display()
    );
    fs::write(node.path("cdi/gpu.yaml"), spec).unwrap();

    let script = "exec 2>&1; echo $GPU; head -c 3 /dev/gpu | wc -c; cat /image/greeting; \
                  touch /image/x /ro/x /ro/inner/x /rro/inner/y /rw/made";
    let image = Some(v1::ImageSpec { image: IMAGE.into(), ..Default::default() });
    let mut config = container("a", script);
    config.cdi_devices = vec![v1::CdiDevice { name: "example.com/gpu=a".into() }];
    config.mounts = vec![
        v1::Mount { image, image_sub_path: "data".into(), readonly: true, ..bind("".as_ref(), "/image") },
        v1::Mount { readonly: true, ..bind(&host, "/ro") },
        v1::Mount { readonly: true, recursive_read_only: true, ..bind(&host, "/rro") },
        bind(&host, "/rw"),
    ];
    let refused =
        ["/image/x", "/ro/x", "/rro/inner/y"].map(|path| format!("touch: {path}: Read-only file system"));
    assert_eq!(
        node.output(&pod, config.clone()).await,
        [&["a", "3", "hello"].map(String::from)[..], &refused].concat()
    );
    assert!(host.join("made").exists() && host.join("inner/x").exists() && node.path("hook.ran").exists());

    config.metadata.as_mut().unwrap().attempt = 1;
    config.mounts[0].image_sub_path = "missing".into();
    let error = node.create(&pod, config).await.unwrap_err().to_string();
    assert!(error.contains("ImageVolumeMountFailed"), "{error}");
    linux::mount::unmount_lazily(&host.join("inner")).unwrap();

    import_with_volume(&node).await;
    let mut config = container("declared", "echo more >>/data/greeting; cat /data/greeting");
    config.image.as_mut().unwrap().image = "localhost/volume:1".into();
    security(&mut config).readonly_rootfs = true;
    assert_eq!(node.output(&pod, config).await, ["hello", "more"]);
    node.finish().await;
}

/// Imports busybox again, with `VOLUME /data`.
async fn import_with_volume(node: &Fixture) {
    let dir = node.path("archive");
    fs::create_dir(&dir).unwrap();
    let (config, layer) = crate::fixture::busybox().blobs();
    let mut config: serde_json::Value = serde_json::from_slice(&config).unwrap();
    config["config"]["Volumes"] = serde_json::json!({"/data": {}});
    fs::write(dir.join("layer.tar"), layer).unwrap();
    fs::write(dir.join("config.json"), config.to_string()).unwrap();
    let manifest =
        r#"[{"Config": "config.json", "RepoTags": ["localhost/volume:1"], "Layers": ["layer.tar"]}]"#;
    fs::write(dir.join("manifest.json"), manifest).unwrap();
    let mut tar = std::process::Command::new("tar");
    tar.current_dir(&dir).args(["cf", "image.tar", "manifest.json", "config.json", "layer.tar"]);
    assert!(tar.status().unwrap().success());
    node.images().import(&dir.join("image.tar")).await.unwrap();
}

/// crun does not set the score of an exec process. This OCI runtime fails unless it has been given the score.
#[tokio::test]
async fn a_wrapper_sees_create_and_the_containers_oom_score() {
    let Some(mut node) = Fixture::new().await else { return };
    let wait =
        "timeout 30 sh -c \"until grep -qx 777 /proc/$$/oom_score_adj; do sleep 0.02; done\" || exit 1";
    let runc = linux::program::find("runc").unwrap();
    let script = format!(
        "echo \"$*\" >>$0.calls; case \"$*\" in *' exec '*) {wait};; esac; exec {} \"$@\"",
        runc.display()
    );
    crate::fixture::write_program(&node.path("wrapper"), &script);
    node.stop_runtime().await;
    node.config.default_handler = node.path("wrapper");
    node.start_runtime().await;
    let pod = node.pod(node.pod_config("score")).await;
    let mut config = container("main", "exec sleep 600");
    config.linux.as_mut().unwrap().resources =
        Some(v1::LinuxContainerResources { oom_score_adj: 777, ..Default::default() });
    let id = node.start(&pod, config).await;
    assert_eq!(node.exec(&id, "cat /proc/self/oom_score_adj").await, "777\n");
    let calls = fs::read_to_string(node.path("wrapper.calls")).unwrap();
    let commands = calls.lines().map(|call| call.split(' ').nth(6).unwrap());
    assert_eq!(Vec::from_iter(commands), ["create", "start", "exec"]);
    assert_eq!(
        node.output(&pod, v1::ContainerConfig { tty: true, ..container("short", "echo hi") }).await,
        ["hi"]
    );
    node.finish().await;
}

#[test]
fn a_pin_is_removed_after_ip_netns_has_used_its_directory() {
    if !has_programs(&["ip"]) {
        return;
    }
    for propagation in [Propagation::Private, Propagation::Shared] {
        with_crun(async |mut node| {
            linux::mount::set_propagation(Path::new("/run"), propagation, false).unwrap();
            runtime::share_netns_dir().unwrap();
            node.stop_runtime().await;
            node.config.netns_dir = runtime::NETNS_DIR.into();
            node.start_runtime().await;
            let pod = node.pod(node.pod_config("web")).await;
            let names = || {
                Vec::from_iter(fs::read_dir(runtime::NETNS_DIR).unwrap().map(|it| it.unwrap().file_name()))
            };
            assert_eq!(names(), [format!("corten-{}", pod.id).as_str()]);

            let mut ip = linux::program::command("ip");
            assert!(ip.args(["netns", "add", "other"]).status().await.unwrap().success());
            node.finish().await;
            assert_eq!(names(), ["other"]);
        });
    }
}
