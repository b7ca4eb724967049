//! Machines for programs that use fixed paths, such as kubeadm. Each has its own containerd, `/etc`, `/run`,
//! `/var/lib`, `/var/log`, cgroups and processes. They share a switch that has no uplink.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use life::isolation::{MachineCgroups, PRIVATE_MOUNTS, is_cgroup_v2};
use tempfile::TempDir;

use super::cluster::{CORTEN, CommandOutput, eventually, has_prerequisites, run};

/// Runs as PID 1 once the mounts are private, with the machine's directory as its working directory.
const BOOT: &str = r#"
echo 1 > /proc/sys/net/ipv4/ip_forward
containerd --config containerd.toml &
until ctr version > /dev/null; do sleep 0.1; done
touch booted
wait
"#;

const CONTAINERD: &str = r#"
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/opt"
[plugins."io.containerd.grpc.v1.cri"]
restrict_oom_score_adj = true
sandbox_image = "registry.k8s.io/pause:3.10.2"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
"#;

const CNI: &str = r#"{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.244.NUMBER.0/24"}}]}"#;

pub struct Switch(Child);

impl Switch {
    /// `None` where this machine cannot run such machines.
    pub fn new() -> Option<Switch> {
        if !has_prerequisites() {
            return None;
        }
        let script = "ip link add lan type bridge && ip link set lan up && echo && exec cat";
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut switch = Switch(unshare.spawn().unwrap());
        std::io::Read::read_exact(switch.0.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        Some(switch)
    }

    /// Starts the machine `node-NUMBER` at 192.168.77.NUMBER, with a pod network that reaches machines 1 to 4.
    pub fn boot(&self, number: u8) -> IsolatedMachine {
        let directory = tempfile::Builder::new().prefix("e2e").tempdir_in("/tmp").unwrap();
        let dir = directory.path();
        std::fs::write(dir.join("containerd.toml"), CONTAINERD).unwrap();
        std::fs::create_dir_all(dir.join("own/etc/cni/net.d")).unwrap();
        std::fs::write(
            dir.join("own/etc/cni/net.d/pods.conflist"),
            CNI.replace("NUMBER", &number.to_string()),
        )
        .unwrap();
        std::fs::create_dir(dir.join("bin")).unwrap();
        for name in ["corten", "kubeadm", "kubelet"] {
            std::os::unix::fs::symlink(CORTEN, dir.join("bin").join(name)).unwrap();
        }
        self.power_on(Arc::new(directory), number)
    }

    /// The machine keeps its disks.
    pub fn cut_power_and_boot(&self, machine: IsolatedMachine, number: u8) -> IsolatedMachine {
        let directory = machine.directory.clone();
        // The kernel would delete it only some time after the machine.
        machine.sh("ip link del eth0; rm booted").ok();
        drop(machine);
        self.power_on(directory, number)
    }

    fn power_on(&self, directory: Arc<TempDir>, number: u8) -> IsolatedMachine {
        let (dir, group) = (directory.path(), directory.path().file_name().unwrap());
        let cgroups = MachineCgroups::create(group.to_str().unwrap()).unwrap();
        let log = std::fs::File::create(dir.join("boot.log")).unwrap();
        let mut sh = cgroups.boot_command(&[PRIVATE_MOUNTS, BOOT].concat());
        sh.current_dir(dir).stdin(Stdio::null());
        let unshare = sh.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let machine = IsolatedMachine { unshare, cgroups, directory };
        // Nothing may run in it before its mounts are private.
        eventually("the machine has booted", || match machine.path("booted").exists() {
            true => Ok(()),
            false => Err(std::fs::read_to_string(machine.path("boot.log")).unwrap()),
        });
        let pid = machine.unshare.id();
        let plug = format!(
            "ip link add v{number} type veth peer name eth0 netns {pid}; ip link set v{number} master lan up"
        );
        run(Command::new("nsenter").args(["-n", "-t", &self.0.id().to_string(), "sh", "-ec", &plug]), "")
            .ok();
        let network = format!(
            "hostname node-{number}; echo 192.168.77.{number} node-{number} >> /etc/hosts
             ip address add 192.168.77.{number}/24 dev eth0; ip link set eth0 up; ip route add default via 192.168.77.254
             for n in 1 2 3 4; do [ $n = {number} ] || ip route add 10.244.$n.0/24 via 192.168.77.$n; done"
        );
        machine.sh(&network).ok();
        machine
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Dropping it is a power cut.
pub struct IsolatedMachine {
    unshare: Child,
    cgroups: MachineCgroups,
    directory: Arc<TempDir>,
}

impl IsolatedMachine {
    /// A file in the directory in which [`IsolatedMachine::sh`] starts.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Runs a script in the machine. `corten`, `kubeadm` and `kubelet` are Corten, and kubectl is the administrator's.
    pub fn sh(&self, script: &str) -> CommandOutput {
        let mut command = self.cgroups.script_command(self.unshare.id(), self.directory.path(), script);
        run(command.env("KUBECONFIG", "/etc/kubernetes/admin.conf"), "")
    }

    /// Takes the memory controller from the machine, or gives it back.
    pub fn set_memory_controller(&self, is_available: bool) {
        if is_cgroup_v2() {
            return self.cgroups.delegate_memory(is_available).unwrap();
        }
        let script = match is_available {
            true => "mkdir memory; mount -t cgroup -o memory cgroup memory",
            false => "umount memory; rmdir memory",
        };
        self.sh(&format!("cd /sys/fs/cgroup; {script}")).ok();
    }
}

impl Drop for IsolatedMachine {
    fn drop(&mut self) {
        if std::thread::panicking() && self.path("booted").exists() {
            eprintln!(
                "{}",
                self.sh("hostname; tail -n 15 /var/log/kubelet.log /var/log/pods/*/*/*.log | cut -c1-300")
            );
        }
        let _ = self.unshare.kill();
        let _ = self.unshare.wait();
        run(Command::new("sh").args(["-c", &self.cgroups.removal_script()]), "").ok();
    }
}

#[test]
fn machines_reach_each_other_and_have_cgroups_of_their_own() {
    let Some(switch) = Switch::new() else { return };
    let [first, second] = [1, 2].map(|number| switch.boot(number));
    first.sh("busybox ping -c 1 192.168.77.2").ok();

    let limit =
        if is_cgroup_v2() { "default/c/memory.max" } else { "memory/default/c/memory.limit_in_bytes" };
    let read_limit = format!("cat /sys/fs/cgroup/{limit}");
    let start = "mkdir rootfs; cp \"$(command -v busybox)\" rootfs
                 ctr run --detach --null-io --memory-limit 67108864 --rootfs $PWD/rootfs c /busybox sleep 9999";
    first.sh(start).ok();
    first.sh(&read_limit).is("67108864").unwrap();
    second.sh(&read_limit).fails();

    for is_available in [false, true] {
        first.set_memory_controller(is_available);
        let check = "test -e /sys/fs/cgroup/memory.max -o -e /sys/fs/cgroup/memory";
        assert_eq!(first.sh(check).code == 0, is_available);
        second.sh(check).ok();
    }

    // The container still runs.
    let name = first.directory.path().file_name().unwrap().to_owned();
    drop(first);
    run(Command::new("find").args(["/sys/fs/cgroup", "-maxdepth", "2", "-name"]).arg(name), "")
        .is("")
        .unwrap();
}
