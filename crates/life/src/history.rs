//! The record of a run: what was done to the cluster, and what its clients saw. Times count from the run's start.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::schedule::{FaultKind, MACHINES, MachineId, SERVERS};

/// The time of what has not happened. Adding a grace to it does not overflow.
pub const NEVER: Duration = Duration::from_secs(1 << 40);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// Reads and writes a ConfigMap through this server.
    Api(MachineId),
    /// Reads and writes through a node port on the database's machine.
    Database(MachineId),
    Ingress(MachineId),
    /// The Ingress at the virtual IP.
    VirtualIp,
    /// A pool address with `externalTrafficPolicy: Local`.
    LocalBalancer,
    /// A pool address with `externalTrafficPolicy: Cluster`.
    ClusterBalancer,
    /// Resolves a Service's name in this machine's probe pod.
    Dns(MachineId),
    /// Connects from this machine's probe pod to the one port of the isolated pods that the policy allows.
    PodNetwork(MachineId),
}

impl Client {
    pub fn all(database: MachineId) -> Vec<Client> {
        let mut all = vec![
            Client::Database(database),
            Client::VirtualIp,
            Client::LocalBalancer,
            Client::ClusterBalancer,
        ];
        all.extend(SERVERS.into_iter().flat_map(|it| [Client::Api(it), Client::Ingress(it)]));
        all.extend(MACHINES.into_iter().flat_map(|it| [Client::Dns(it), Client::PodNetwork(it)]));
        all
    }

    /// `None` for an address that moves between machines.
    pub fn machine(self) -> Option<MachineId> {
        match self {
            Client::Api(it) | Client::Database(it) | Client::Ingress(it) => Some(it),
            Client::Dns(it) | Client::PodNetwork(it) => Some(it),
            Client::VirtualIp | Client::LocalBalancer | Client::ClusterBalancer => None,
        }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Client::Api(machine) => write!(f, "the API on {machine}"),
            Client::Database(machine) => write!(f, "the database on {machine}"),
            Client::Ingress(machine) => write!(f, "the Ingress on {machine}"),
            Client::VirtualIp => f.write_str("the Ingress at the virtual IP"),
            Client::LocalBalancer => f.write_str("the LoadBalancer with the policy Local"),
            Client::ClusterBalancer => f.write_str("the LoadBalancer with the policy Cluster"),
            Client::Dns(machine) => write!(f, "the DNS on {machine}"),
            Client::PodNetwork(machine) => write!(f, "the pod network from {machine}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// Nothing listened on the port.
    Refusal,
    NoArpReply,
    Other,
}

#[derive(Clone, Debug)]
pub struct Failure {
    pub kind: FailureKind,
    pub message: String,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub client: Client,
    pub begin: Duration,
    pub end: Duration,
    pub failure: Option<Failure>,
}

/// A successful read of a counter, or an acknowledged write. A write succeeds only on the value before it.
#[derive(Clone, Copy, Debug)]
pub struct CounterOperation {
    pub is_write: bool,
    pub value: u64,
    pub begin: Duration,
    pub end: Duration,
}

/// A restore, which discards the writes between these two times.
#[derive(Clone, Copy, Debug)]
pub struct Rollback {
    pub snapshot: Duration,
    /// No server runs at this time.
    pub restored: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Fault(FaultKind),
    /// `corten restart`, also for an upgrade or a change of settings.
    Restart,
    /// The machine is being drained and removed, or is joining.
    Membership,
    /// The machine is not in the cluster.
    Absence,
    /// The server is stopped for a restore, or lost until one.
    Restore,
    /// The database's volume moves to this machine.
    VolumeMove,
}

/// A fault or an action on one machine.
#[derive(Clone, Copy, Debug)]
pub struct Disturbance {
    pub cause: Cause,
    pub machine: MachineId,
    pub begin: Duration,
    /// When it had taken full effect. Filling a disk takes a while.
    pub applied: Duration,
    pub end: Duration,
    /// When the other disturbances of its step had ended too.
    pub step_end: Duration,
    /// When the cluster had converged again. No grace lasts beyond this.
    pub converged: Duration,
}

impl fmt::Display for Disturbance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cause {
            Cause::Fault(kind) => write!(f, "{kind} on")?,
            Cause::Restart => f.write_str("restart of")?,
            Cause::Membership => f.write_str("removal or join of")?,
            Cause::Absence => f.write_str("absence of")?,
            Cause::Restore => f.write_str("restore on")?,
            Cause::VolumeMove => f.write_str("move of the volume to")?,
        }
        write!(f, " {}, from {:.1} s", self.machine, self.begin.as_secs_f64())?;
        if self.end == NEVER { Ok(()) } else { write!(f, " to {:.1} s", self.end.as_secs_f64()) }
    }
}

/// A connection to a port that the policy denies.
#[derive(Clone, Copy, Debug)]
pub struct Breach {
    pub from: MachineId,
    pub to: MachineId,
    pub at: Duration,
}

/// One ARP request, and the machines that replied.
#[derive(Clone, Debug)]
pub struct ArpProbe {
    pub address: std::net::Ipv4Addr,
    pub at: Duration,
    pub holders: Vec<MachineId>,
}

/// Something that does not work.
#[derive(Clone, Debug)]
pub struct Defect {
    pub machine: Option<MachineId>,
    pub message: String,
}

/// A line of `corten status` that a healthy cluster does not have.
#[derive(Clone, Debug)]
pub struct Complaint {
    pub reporter: MachineId,
    pub text: String,
}

/// What `corten status` reported while something was known to be broken.
#[derive(Clone, Debug)]
pub struct StatusInquiry {
    pub at: Duration,
    pub defect: Defect,
    pub complaints: Vec<Complaint>,
}

#[derive(Debug, Default)]
pub struct History {
    /// In the order in which they ended.
    pub requests: Vec<Request>,
    pub api_counter: Vec<CounterOperation>,
    pub database_counter: Vec<CounterOperation>,
    pub api_rollbacks: Vec<Rollback>,
    pub database_rollbacks: Vec<Rollback>,
    pub disturbances: Vec<Disturbance>,
    pub isolation_probes: usize,
    pub breaches: Vec<Breach>,
    pub arp_probes: Vec<ArpProbe>,
    /// Steps that failed, and what was still broken when the time to converge had passed.
    pub defects: Vec<(Duration, Defect)>,
    pub status_inquiries: Vec<StatusInquiry>,
}

/// The history and its clock, shared by all threads.
pub struct Recorder {
    start: Instant,
    history: Mutex<History>,
}

/// A position in [`History::disturbances`].
#[derive(Clone, Copy)]
pub struct DisturbanceId(usize);

impl Recorder {
    pub fn start() -> Recorder {
        Recorder { start: Instant::now(), history: Mutex::default() }
    }

    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    pub fn print(&self, text: impl fmt::Display) {
        println!("{:7.1} s  {text}", self.now().as_secs_f64());
    }

    pub fn begin(&self, cause: Cause, machine: MachineId) -> DisturbanceId {
        let (begin, mut history) = (self.now(), self.history());
        let (applied, end, step_end, converged) = (begin, NEVER, NEVER, NEVER);
        history.disturbances.push(Disturbance { cause, machine, begin, applied, end, step_end, converged });
        DisturbanceId(history.disturbances.len() - 1)
    }

    pub fn mark_applied(&self, id: DisturbanceId) {
        self.history().disturbances[id.0].applied = self.now();
    }

    pub fn end(&self, id: DisturbanceId) {
        self.history().disturbances[id.0].end = self.now();
    }

    pub fn during<T>(&self, cause: Cause, machine: MachineId, action: impl FnOnce() -> T) -> T {
        self.during_all(cause, &[machine], action)
    }

    pub fn during_all<T>(&self, cause: Cause, machines: &[MachineId], action: impl FnOnce() -> T) -> T {
        let ids = Vec::from_iter(machines.iter().map(|machine| self.begin(cause, *machine)));
        let result = action();
        ids.into_iter().for_each(|id| self.end(id));
        result
    }

    pub fn end_step(&self) {
        self.mark_ended_ones(|it| &mut it.step_end);
    }

    pub fn mark_converged(&self) {
        self.mark_ended_ones(|it| &mut it.converged);
    }

    fn mark_ended_ones(&self, field: impl Fn(&mut Disturbance) -> &mut Duration) {
        let now = self.now();
        for disturbance in self.history().disturbances.iter_mut().filter(|it| it.end != NEVER) {
            let time = field(disturbance);
            *time = now.min(*time);
        }
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
