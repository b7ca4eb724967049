//! A testbed for members that are real processes. Each gets its own machine: a network namespace on a shared
//! switch, and a small in-memory disk.
//!
//! Everything is created inside this process's namespaces, and disappears when it exits.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcd::client;
use linux::process::{Pidfd, UnixSignal};

use super::certificates::CertificateAuthority;

/// The clients' address. They can always reach every member.
const CLIENT_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);
/// Enough space for the log, its next segments and a snapshot.
const DISK_BYTES: u64 = 128 << 20;
/// The delay before an exited process is restarted.
const RETRY_DELAY: Duration = Duration::from_millis(500);

const SWITCH: &str = "
mkdir -p /run/netns
mount -t tmpfs tmpfs /run/netns
mount -t tmpfs tmpfs /mnt
ip link set lo up
ip link add switch type bridge
ip address add 10.77.0.254/24 dev switch
ip link set switch up";

/// `$N` is the machine's number. Packets from addresses in the set `cut` are dropped, and the chain `loss`
/// drops a share of the rest.
const MACHINE: &str = "
ip netns add m$N
ip link add m$N type veth peer name eth0 netns m$N
ip link set m$N master switch up
ip -n m$N address add 10.77.0.$N/24 dev eth0
ip -n m$N link set eth0 up
ip -n m$N link set lo up
ip netns exec m$N nft 'table ip trouble {
  set cut { type ipv4_addr; }
  chain loss { }
  chain input { type filter hook input priority 0; ip saddr 10.77.0.254 accept; ip saddr @cut drop; jump loss; }
}'
mkdir /mnt/$N";

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

pub struct Testbed {
    corten: PathBuf,
    authority: CertificateAuthority,
    logs: PathBuf,
    pub machines: Vec<Machine>,
}

pub struct Machine {
    pub number: u8,
    /// `--initial-cluster` and its state.
    cluster: (String, &'static str),
    process: Option<Child>,
    /// The time until which the process is paused or down.
    until: Duration,
    halted: bool,
    /// The member has been removed from the cluster.
    pub gone: bool,
}

fn shell(script: &str, number: u8) -> Result<()> {
    let done = Command::new("sh").args(["-ec", script]).env("N", number.to_string()).output()?;
    match done.status.success() {
        true => Ok(()),
        false => Err(format!("{}\n{script}", String::from_utf8_lossy(&done.stderr)).into()),
    }
}

fn peer_url(number: u8) -> String {
    format!("https://10.77.0.{number}:2380")
}

impl Testbed {
    /// Creates `size` machines that form a new cluster. The members' output goes to `logs`.
    pub fn new(corten: &Path, logs: &Path, size: u8) -> Result<Testbed> {
        shell(SWITCH, 0)?;
        let authority = CertificateAuthority::new(Path::new("/mnt"))?;
        authority.sign("client", CLIENT_IP.into())?;
        let mut bed =
            Testbed { corten: corten.to_owned(), authority, logs: logs.to_owned(), machines: Vec::new() };
        let members: Vec<String> = (1..=size).map(|n| format!("m{n}={}", peer_url(n))).collect();
        for _ in 0..size {
            bed.add((members.join(","), "new"))?;
        }
        Ok(bed)
    }

    /// The peer URL under which the next machine's member must be added.
    pub fn next_peer_url(&self) -> String {
        peer_url(self.machines.len() as u8 + 1)
    }

    /// Adds a machine whose member joins the cluster.
    pub fn join(&mut self) -> Result<u8> {
        let number = self.machines.len() as u8 + 1;
        let there = self.machines.iter().filter(|machine| !machine.gone).map(|machine| machine.number);
        let members: Vec<String> = there.chain([number]).map(|n| format!("m{n}={}", peer_url(n))).collect();
        self.add((members.join(","), "existing"))?;
        Ok(number)
    }

    fn add(&mut self, cluster: (String, &'static str)) -> Result<()> {
        let number = self.machines.len() as u8 + 1;
        shell(MACHINE, number)?;
        linux::mount::tmpfs(&disk(number), Some(DISK_BYTES), 0o700)?;
        self.certify(number)?;
        let until = Duration::ZERO;
        self.machines.push(Machine { number, cluster, process: None, until, halted: false, gone: false });
        Ok(())
    }

    /// Issues a new certificate to a member, which must reload it by itself.
    pub fn certify(&self, number: u8) -> Result<()> {
        self.authority.sign(&format!("m{number}"), IpAddr::from([10, 77, 0, number]))
    }

    /// A client configuration for these members.
    pub fn client(&self, numbers: impl IntoIterator<Item = u8>) -> client::Config {
        let endpoints = numbers.into_iter().map(|number| format!("https://10.77.0.{number}:2379"));
        client::Config {
            endpoints: endpoints.collect(),
            tls: self.authority.tls("client"),
            ..client::Config::default()
        }
    }

    /// Starts the members that should run, and resumes those whose pause is over.
    pub fn step(&mut self, now: Duration) -> Result<()> {
        for at in 0..self.machines.len() {
            let machine = &mut self.machines[at];
            if let Some(process) = &mut machine.process
                && process.try_wait()?.is_some()
            {
                machine.process = None;
                machine.until = machine.until.max(now + RETRY_DELAY);
            }
            if machine.until > now {
                continue;
            }
            if std::mem::take(&mut machine.halted) {
                machine.signal(UnixSignal::SIGCONT)?;
            }
            if machine.process.is_none() && !machine.gone {
                let process = self.spawn(at)?;
                self.machines[at].process = Some(process);
            }
        }
        Ok(())
    }

    fn spawn(&self, at: usize) -> Result<Child> {
        let Machine { number, cluster: (cluster, state), .. } = &self.machines[at];
        let name = format!("m{number}");
        let client = format!("https://10.77.0.{number}:2379");
        let log = File::options().create(true).append(true).open(self.logs.join(format!("{name}.log")))?;
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &name]).arg(&self.corten).args(["etcd", "--name", &name]);
        command.arg("--data-dir").arg(disk(*number).join("data"));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer_url(*number)]);
        command.args(["--initial-advertise-peer-urls", &peer_url(*number)]);
        command.args(["--initial-cluster", cluster, "--initial-cluster-state", state]);
        for prefix in ["", "peer-"] {
            command.arg(format!("--{prefix}client-cert-auth"));
            for (flag, file) in [
                ("trusted-ca-file", "ca.crt".to_owned()),
                ("cert-file", format!("{name}.crt")),
                ("key-file", format!("{name}.key")),
            ] {
                command.arg(format!("--{prefix}{flag}")).arg(self.authority.file(&file));
            }
        }
        Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    pub fn machine(&mut self, number: u8) -> &mut Machine {
        &mut self.machines[usize::from(number) - 1]
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut(&self, from: u8, to: u8) -> Result<()> {
        shell(&format!("ip netns exec m$N nft 'add element ip trouble cut {{ 10.77.0.{from} }}'"), to)
    }

    /// Drops this percentage of the packets between machines.
    pub fn lose(&self, percent: u64) -> Result<()> {
        let script = format!(
            "ip netns exec m$N nft 'flush chain ip trouble loss
             add rule ip trouble loss numgen random mod 100 < {percent} drop'"
        );
        self.machines.iter().try_for_each(|machine| shell(&script, machine.number))
    }

    /// Removes all partitions and packet loss.
    pub fn restore_network(&self) -> Result<()> {
        let script = "ip netns exec m$N nft 'flush set ip trouble cut; flush chain ip trouble loss'";
        self.machines.iter().try_for_each(|machine| shell(script, machine.number))
    }
}

fn disk(number: u8) -> PathBuf {
    PathBuf::from(format!("/mnt/{number}"))
}

impl Machine {
    fn signal(&self, signal: UnixSignal) -> Result<()> {
        if let Some(process) = &self.process {
            Pidfd::open(i32::try_from(process.id())?)?.signal(signal)?;
        }
        Ok(())
    }

    /// Kills the member with `kill -9`. It is restarted at `until`.
    pub fn kill(&mut self, until: Duration) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        (self.until, self.halted) = (until, false);
        Ok(())
    }

    /// Stops the member gracefully, as a service manager does. It is restarted.
    pub fn terminate(&mut self) -> Result<()> {
        self.signal(UnixSignal::SIGTERM)
    }

    pub fn halt(&mut self, until: Duration) -> Result<()> {
        (self.until, self.halted) = (until, true);
        self.signal(UnixSignal::SIGSTOP)
    }

    /// Fills the member's disk until about `left` bytes are free.
    pub fn fill(&self, left: u64) -> Result<()> {
        let file = File::create(disk(self.number).join("filler"))?;
        let room = linux::mount::usage(&disk(self.number))?.available;
        match linux::disk::allocate(&file, room.saturating_sub(left).max(1)) {
            // The member has written in the meantime, so even less is free.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(()),
            done => Ok(done?),
        }
    }

    pub fn empty(&self) -> Result<()> {
        match std::fs::remove_file(disk(self.number).join("filler")) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Clears all faults of this machine.
    pub fn heal(&mut self) -> Result<()> {
        self.until = Duration::ZERO;
        self.empty()
    }
}
