//! A runtime with a busybox image, and shorthands for its calls.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cri::v1;
use nix::mount::MsFlags;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub const IMAGE: &str = "localhost/busybox:1";
pub const POD_IP: &str = "192.0.2.7";
const BUSYBOX: &str = "/usr/bin/busybox";

pub struct Fixture {
    pub client: cri::Client,
    images: Option<image_store::Store>,
    pub config: runtime::Config,
    pub dir: tempfile::TempDir,
    cgroup: String,
    running: Option<(CancellationToken, JoinHandle<()>)>,
}

pub struct Pod {
    pub id: String,
    pub config: v1::PodSandboxConfig,
}

/// Whether containers can run here. The programs must be installed.
pub fn has_programs(programs: &[&str]) -> bool {
    if !prerequisites::has_root() {
        return false;
    }
    prerequisites::require_programs(programs);
    true
}

/// Runs a test with a mount namespace, a `/run`, a `/dev/null` and a umask of its own. crun refuses to see both
/// versions of cgroups, and may change the owner of `/dev/null`.
pub fn with_crun(test: impl AsyncFnOnce(Fixture) + Send) {
    use linux::mount::{Propagation, set_propagation};
    let isolated = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        set_propagation(Path::new("/"), Propagation::Private, true).unwrap();
        let _ = linux::mount::unmount_lazily(Path::new("/sys/fs/cgroup/unified"));
        linux::mount::mount("tmpfs", Path::new("/run"), "tmpfs", MsFlags::empty(), "mode=755").unwrap();
        let null = Path::new("/run/null");
        create_device(null, 1, 3);
        linux::mount::bind(null, Path::new("/dev/null"), Default::default()).unwrap();
        set_propagation(Path::new("/"), Propagation::Shared, true).unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            if let Some(node) = Fixture::new().await {
                test(node).await;
            }
        });
    };
    std::thread::scope(|scope| scope.spawn(isolated).join().unwrap());
}

/// A character device that all users can read and write.
pub fn create_device(path: &Path, major: u32, minor: u32) {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};
    mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), makedev(major, minor)).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o666)).unwrap();
}

pub fn processes_named(name: &str) -> Vec<i32> {
    let pids =
        fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.trim_end() == name)
    })
    .collect()
}

pub fn busybox() -> oci::Image {
    let image = oci::Image::new(IMAGE)
        .copy(Path::new(BUSYBOX), "/bin/busybox", 0o755)
        .unwrap()
        .file("/etc/passwd", "root:x:0:0::/root:/bin/sh\nweb:x:1000:1001::/home/web:/bin/sh\n", 0o644)
        .file("/etc/group", "root:x:0:\nextra:x:2000:web\n", 0o644)
        .file("/data/greeting", "hello\n", 0o644)
        .directory("/tmp", 0o1777);
    image.symlink("/bin/sh", "busybox")
}

pub fn write_program(path: &Path, script: &str) {
    fs::write(path, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

pub async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(found) = check().await {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("timed out waiting until {what}");
}

pub fn shell(script: &str) -> Vec<String> {
    ["/bin/sh", "-c", script].map(String::from).into()
}

/// A container with its own PID namespace.
pub fn container(name: &str, script: &str) -> v1::ContainerConfig {
    let options = v1::NamespaceOption { pid: v1::NamespaceMode::Container.into(), ..Default::default() };
    let security =
        v1::LinuxContainerSecurityContext { namespace_options: Some(options), ..Default::default() };
    v1::ContainerConfig {
        metadata: Some(v1::ContainerMetadata { name: name.into(), attempt: 0 }),
        image: Some(v1::ImageSpec { image: IMAGE.into(), ..Default::default() }),
        command: shell(script),
        log_path: format!("{name}.log"),
        linux: Some(v1::LinuxContainerConfig { security_context: Some(security), resources: None }),
        ..Default::default()
    }
}

pub fn security(config: &mut v1::ContainerConfig) -> &mut v1::LinuxContainerSecurityContext {
    config.linux.get_or_insert_default().security_context.get_or_insert_default()
}

pub fn bind(host: &Path, container_path: &str) -> v1::Mount {
    v1::Mount {
        host_path: host.to_str().unwrap().into(),
        container_path: container_path.into(),
        ..Default::default()
    }
}

impl Fixture {
    pub async fn new() -> Option<Fixture> {
        if !has_programs(&["runc", BUSYBOX]) {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o711)).unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("cni")).unwrap();
        fs::write(path("cni/10-test.conf"), r#"{"cniVersion": "1.0.0", "name": "test", "type": "mock"}"#)
            .unwrap();
        let result = format!(
            r#"{{"cniVersion": "1.0.0", "interfaces": [{{"name": "eth0"}}], "ips": [{{"address": "{POD_IP}/24"}}]}}"#
        );
        write_program(
            &path("cni/mock"),
            &format!(
                "cat >/dev/null; echo $CNI_COMMAND >>$0.calls; echo $CNI_NETNS >>$0.netns; echo '{result}'"
            ),
        );
        let config = runtime::Config {
            root: path("root"),
            state: path("state"),
            scratch: path("scratch"),
            socket: path("cri.sock"),
            images: image_store::Config::new(path("images")),
            default_handler: "runc".into(),
            handlers: [("second".to_owned(), "runc".into()), ("crun".to_owned(), "crun".into())].into(),
            systemd_cgroup: false,
            selinux_labels: None,
            network: runtime::network::Config {
                conf_dir: path("cni"),
                bin_dirs: vec![path("cni")],
                state_dir: path("network"),
            },
            netns_dir: path("netns"),
            cdi_dirs: vec![path("cdi")],
            monitor: runtime::MonitorCommand {
                program: env!("CARGO_BIN_EXE_test_monitor").into(),
                args: Vec::new(),
                ping_interval: Duration::from_secs(10),
            },
        };
        let runtime = runtime::Runtime::build(config.clone(), &tasks::Tasks::default()).await.unwrap();
        busybox().write_to(&path("busybox.tar")).unwrap();
        runtime.images().import(&path("busybox.tar")).await.unwrap();
        let cgroup = format!("/corten-test{}", dir.path().file_name().unwrap().display());
        let (client, images) = (runtime.client(), Some(runtime.images()));
        let mut fixture = Fixture { client, images, config, dir, cgroup, running: None };
        fixture.run(runtime);
        Some(fixture)
    }

    fn run(&mut self, runtime: runtime::Runtime) {
        (self.client, self.images) = (runtime.client(), Some(runtime.images()));
        let shutdown = CancellationToken::new();
        self.running = Some((shutdown.clone(), tokio::spawn(runtime.run(shutdown))));
    }

    pub fn images(&self) -> &image_store::Store {
        self.images.as_ref().unwrap()
    }

    pub async fn stop_runtime(&mut self) {
        (self.client, self.images) = (cri::Client::lazy(self.config.socket.to_str().unwrap()).unwrap(), None);
        let (shutdown, task) = self.running.take().unwrap();
        shutdown.cancel();
        task.await.unwrap();
    }

    pub async fn start_runtime(&mut self) {
        self.run(runtime::Runtime::build(self.config.clone(), &tasks::Tasks::default()).await.unwrap());
    }

    /// Tears everything down, and checks that nothing is left.
    pub async fn finish(mut self) {
        self.stop_runtime().await;
        runtime::teardown(self.config.clone()).await.unwrap();
        assert_eq!(linux::mount::mounts_below(self.dir.path()).unwrap(), Vec::<PathBuf>::new());
        assert_eq!(self.monitor(), None);
        eventually("no reaper is left", async || self.processes("corten-reaper").is_empty().then_some(()))
            .await;
        assert!(linux::cgroup::Cgroups::discover().unwrap().children(&self.cgroup).unwrap().is_empty());
        for dir in ["root/sandboxes", "root/containers", "state/sandboxes", "state/bundles"] {
            assert_eq!(fs::read_dir(self.path(dir)).unwrap().count(), 0, "{dir}");
        }
        assert!(!self.config.scratch.exists());
        assert_eq!(fs::read_dir(self.path("netns")).into_iter().flatten().count(), 0);
    }

    pub fn monitor(&self) -> Option<i32> {
        self.processes("corten-monitor").pop()
    }

    /// The processes with this name that write to this runtime's `monitor.log`.
    pub fn processes(&self, name: &str) -> Vec<i32> {
        let log = self.path("state/monitor.log");
        let mut pids = processes_named(name);
        pids.retain(|pid| fs::read_link(format!("/proc/{pid}/fd/2")).is_ok_and(|path| path == log));
        pids
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn pod_config(&self, name: &str) -> v1::PodSandboxConfig {
        v1::PodSandboxConfig {
            metadata: Some(v1::PodSandboxMetadata {
                name: name.into(),
                uid: name.into(),
                ..Default::default()
            }),
            hostname: name.into(),
            log_directory: self.path("logs").to_str().unwrap().into(),
            linux: Some(v1::LinuxPodSandboxConfig {
                cgroup_parent: self.cgroup.clone(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    pub async fn pod(&self, config: v1::PodSandboxConfig) -> Pod {
        Pod { id: self.client.run_pod_sandbox(config.clone(), "").await.unwrap(), config }
    }

    pub async fn create(&self, pod: &Pod, config: v1::ContainerConfig) -> Result<String, cri::Error> {
        self.client.create_container(&pod.id, config, pod.config.clone()).await
    }

    pub async fn start(&self, pod: &Pod, config: v1::ContainerConfig) -> String {
        let id = self.create(pod, config).await.unwrap();
        self.client.start_container(&id).await.unwrap();
        id
    }

    pub async fn exited(&self, id: &str) -> v1::ContainerStatus {
        let has_exited = |status: &v1::ContainerStatus| status.state() == v1::ContainerState::ContainerExited;
        eventually("it exits", async || self.client.container_status(id).await.ok().filter(has_exited)).await
    }

    /// Runs a container to its end, and returns the lines of its log.
    pub async fn output(&self, pod: &Pod, config: v1::ContainerConfig) -> Vec<String> {
        let status = self.exited(&self.start(pod, config).await).await;
        texts(Path::new(&status.log_path))
    }

    pub async fn wait_for_log(&self, name: &str, text: &str) {
        let log = self.path(&format!("logs/{name}.log"));
        eventually(text, async || texts(&log).iter().any(|line| line == text).then_some(())).await;
    }

    pub async fn exec(&self, id: &str, script: &str) -> String {
        let response = self.client.exec_sync(id, &shell(script), Duration::ZERO).await.unwrap();
        String::from_utf8([response.stdout, response.stderr].concat()).unwrap()
    }
}

/// The texts in a log, without time, stream and tag.
pub fn texts(log: &Path) -> Vec<String> {
    let log = fs::read_to_string(log).unwrap();
    log.lines().map(|line| line.splitn(4, ' ').nth(3).unwrap_or_default().to_owned()).collect()
}

impl Drop for Fixture {
    /// Also after a failed test. The monitor exits by itself once its containers have.
    fn drop(&mut self) {
        let cgroups = linux::cgroup::Cgroups::discover().unwrap();
        for _ in 0..100 {
            if cgroups.kill(&self.cgroup).and_then(|_| cgroups.remove(&self.cgroup)).is_ok() {
                break;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        for mount in linux::mount::mounts_below(self.dir.path()).unwrap() {
            let _ = linux::mount::unmount_lazily(&mount);
        }
    }
}
