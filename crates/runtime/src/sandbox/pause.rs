//! The first process of a PID namespace that containers share. They can look into it through `/proc`, so it
//! is a container like them: without privileges, in a root that holds only its program.

use std::path::Path;

use cri::v1;

use super::Sandbox;
use crate::error::{Context as _, Error, Result};
use crate::files;
use crate::monitor::protocol::ContainerOptions;
use crate::node::Node;
use crate::spec::{self, PidNamespace, seccomp::Seccomp, user::User};

/// As in upstream's pause image.
const NOBODY: u32 = 65535;
/// As containerd: the pod ends with this process, so it is killed last.
const OOM_SCORE_ADJ: i64 = -998;
const CPU_SHARES: i64 = 2;
/// `/proc/1/root/proc` must not offer what the kubelet hides in the containers.
const MASKED: &str =
    "acpi asound interrupts kcore keys latency_stats sched_debug scsi timer_list timer_stats";
const READ_ONLY: &str = "bus fs irq sys sysrq-trigger";

impl Sandbox {
    /// The PID namespace of the pod. Its process is started for the first container that needs it.
    pub async fn pid_namespace(&self, node: &Node) -> Result<PidNamespace> {
        let options = self.security_context().and_then(|security| security.namespace_options.as_ref());
        if options.is_some_and(|options| options.pid() == v1::NamespaceMode::Node) {
            return Ok(PidNamespace::Host);
        }
        let _start = self.pause_start.lock().await;
        if !self.pause.state().is_launched {
            self.write_pause_bundle(node)?;
            let started = self.pause.start(node, false, false, ContainerOptions::default()).await;
            started.context("starting the pod's pause process")?;
        }
        let pid =
            self.pause.pid().ok_or_else(|| Error::wrong_state("the pod's pause process is not running"))?;
        Ok(PidNamespace::Join(pid))
    }

    fn write_pause_bundle(&self, node: &Node) -> Result<()> {
        // `/run` is usually mounted `noexec`, so the root is a file system of its own.
        let rootfs = self.namespaces.dir.join("pause");
        files::create_dir(&self.pause.bundle, 0o711)?;
        files::create_dir(&rootfs, 0o755)?;
        linux::mount::tmpfs(&rootfs, Some(1 << 20), 0o755)?;
        files::write(&rootfs.join("pause"), &oci::pause::program().context("the pause program")?, 0o755)?;
        let ids = self.namespaces.id_mappings;
        let owner = ids.map(|ids| (ids.uids.host_id, ids.gids.host_id)).unzip();
        std::os::unix::fs::chown(&rootfs, owner.0, owner.1).at("changing the owner of", &rootfs)?;
        let selinux = self.selinux.as_ref().map(|pod| &pod.labels);
        crate::selinux::relabel(&rootfs, selinux)?;

        let in_proc = |names: &str| names.split(' ').map(|name| format!("/proc/{name}")).collect();
        let security = v1::LinuxContainerSecurityContext {
            capabilities: Some(v1::Capability {
                drop_capabilities: vec!["ALL".into()],
                ..Default::default()
            }),
            readonly_rootfs: true,
            no_new_privs: true,
            masked_paths: in_proc(MASKED),
            readonly_paths: in_proc(READ_ONLY),
            ..Default::default()
        };
        let resources = v1::LinuxContainerResources {
            cpu_shares: CPU_SHARES,
            oom_score_adj: OOM_SCORE_ADJ,
            ..Default::default()
        };
        let config = v1::ContainerConfig {
            command: vec!["/pause".into()],
            linux: Some(v1::LinuxContainerConfig {
                resources: Some(resources),
                security_context: Some(security),
            }),
            ..Default::default()
        };
        let id = ids.map_or(NOBODY, |ids| NOBODY.min(ids.uids.length.min(ids.gids.length) - 1));
        // It needs neither `/sys` nor terminals.
        let mut mounts = spec::mounts::arrange(Vec::new(), Vec::new(), false, false);
        mounts.retain(|mount| ["/proc", "/dev"].map(Path::new).contains(&mount.destination.as_path()));
        let spec = spec::build(spec::Input {
            config: &config,
            image: &Default::default(),
            host: &node.host,
            pod: &self.pod(),
            rootfs: &rootfs,
            cgroup: &self.pause.cgroup,
            pid_namespace: PidNamespace::Private,
            user: User { uid: id, gid: id, ..User::default() },
            mounts,
            devices: Vec::new(),
            seccomp: Seccomp::Unconfined,
            apparmor: None,
            selinux,
            cdi: Default::default(),
        })?;
        self.pause.write_spec(&spec)
    }
}
