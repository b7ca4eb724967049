//! What happens in a run, as a pure function of its seed.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MachineId(pub u8);

pub const SERVERS: [MachineId; 3] = [MachineId(0), MachineId(1), MachineId(2)];
pub const WORKERS: [MachineId; 2] = [MachineId(3), MachineId(4)];
/// Servers first, which is the order of an upgrade.
pub const MACHINES: [MachineId; 5] = [SERVERS[0], SERVERS[1], SERVERS[2], WORKERS[0], WORKERS[1]];

impl MachineId {
    pub fn is_server(self) -> bool {
        SERVERS.contains(&self)
    }
}

/// The machine's host name, and so its node's name.
impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_server() {
            true => write!(f, "server-{}", self.0 + 1),
            false => write!(f, "worker-{}", self.0 - 2),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Process {
    /// `corten up` or `corten join`.
    Root,
    Traffic,
    Monitor,
    /// The monitor's parent.
    Reaper,
    /// One of the `hold-streams` processes.
    StreamHolder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    Kill(Process),
    Stop(Process),
    PowerCut,
    /// A power cut, after which the machine has another IP.
    NewAddress,
    /// No IP packet passes between this machine and the others. ARP does, and clients still reach it.
    Partition,
    /// No frame passes between this machine and the switch.
    Unplug,
    FullDisk,
    StalledDisk,
    FirewallReload,
    /// The wall clock is off by this many seconds, and is then corrected.
    ClockJump(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    pub machine: MachineId,
    /// How long it stays in force.
    pub hold: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub key: &'static str,
    pub value: String,
    pub is_for_workers_too: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Restart(MachineId),
    Upgrade,
    ChangeSetting(Setting),
    Remove(MachineId),
    Join(MachineId),
    /// Takes a snapshot on this server, and restores it there a little later.
    Restore(MachineId),
    /// `corten config set` on this server.
    SetConfig(MachineId, Setting),
    /// `corten upgrade` on this server.
    RollOutUpgrade(MachineId),
    /// `corten certificate rotate` on this server, with this flag.
    Rotate(MachineId, &'static str),
    /// Adds a user on this server, and removes the user again.
    AddUser(MachineId),
    /// Makes a backup on this server, and restores a namespace from it.
    BackUp(MachineId),
    /// Makes a backup on this server. A little later all servers lose their disks, and this one restores it.
    Disaster(MachineId),
    /// Moves the database's volume to this machine, and back.
    MoveVolume(MachineId),
    /// Faults that begin together, each on another machine.
    Faults(Vec<Fault>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StepKind {
    Restart,
    Upgrade,
    Settings,
    /// Removes a machine, or joins the removed one again.
    Membership,
    Restore,
    /// `corten config set`
    Config,
    /// `corten upgrade`
    Rollout,
    Rotate,
    User,
    Backup,
    /// All servers lose their disks, and a backup is restored.
    Disaster,
    /// Moves the database's volume.
    Move,
    /// A machine boots with another IP.
    Address,
    Kill,
    Stop,
    PowerCut,
    /// A power cut of all machines, after which the workers boot long before the servers.
    Blackout,
    Partition,
    FullDisk,
    StalledDisk,
    Firewall,
    Clock,
}

impl StepKind {
    fn weight(self) -> usize {
        match self {
            StepKind::Kill | StepKind::Stop => 4,
            StepKind::Restart | StepKind::PowerCut | StepKind::Partition | StepKind::Membership => 3,
            StepKind::Upgrade | StepKind::FullDisk | StepKind::StalledDisk | StepKind::Firewall => 2,
            StepKind::Rotate | StepKind::Address => 2,
            StepKind::Settings | StepKind::Restore | StepKind::Blackout | StepKind::Clock => 1,
            StepKind::Config | StepKind::Rollout | StepKind::User => 1,
            StepKind::Backup | StepKind::Disaster | StepKind::Move => 1,
        }
    }
}

/// The flags of `corten certificate rotate`.
const ROTATIONS: [&str; 5] = ["", "--ca", "--ca", "--service-account-key", "--encryption-key"];

/// Long enough for a silent node to become NotReady.
pub const LONG_HOLD: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub(crate) seed: u64,
    /// The machine with the database's volume. It is never removed.
    pub(crate) database: MachineId,
    pub(crate) steps: Vec<Step>,
}

impl Schedule {
    /// Draws steps of these kinds, or of all if none is given. A shorter schedule is a prefix of a longer one.
    pub fn draw(seed: u64, count: usize, kinds: &[StepKind]) -> Schedule {
        let kinds = if kinds.is_empty() { StepKind::value_variants() } else { kinds };
        let kinds = kinds.iter().flat_map(|kind| std::iter::repeat_n(*kind, kind.weight())).collect();
        let mut random = Random(seed);
        let database = random.pick(&MACHINES);
        let mut generator = Generator { random, kinds, database, removed: None };
        Schedule { seed, database, steps: (0..count).map(|_| generator.step()).collect() }
    }
}

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[(self.number() % choices.len() as u64) as usize]
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.number().is_multiple_of(count)
    }
}

struct Generator {
    random: Random,
    /// Each kind, as often as its weight says.
    kinds: Vec<StepKind>,
    database: MachineId,
    /// At most one machine is out of the cluster at a time.
    removed: Option<MachineId>,
}

impl Generator {
    fn member(&mut self, is_eligible: impl Fn(MachineId) -> bool) -> MachineId {
        let members = MACHINES.into_iter().filter(|it| Some(*it) != self.removed && is_eligible(*it));
        let members = Vec::from_iter(members);
        self.random.pick(&members)
    }

    fn step(&mut self) -> Step {
        let is_join_due = self.removed.is_some() && self.random.one_in(2);
        let kind = if is_join_due { StepKind::Membership } else { self.random.pick(&self.kinds) };
        let database = self.database;
        match kind {
            StepKind::Restart => Step::Restart(self.member(|_| true)),
            StepKind::Upgrade => Step::Upgrade,
            StepKind::Settings => Step::ChangeSetting(self.setting()),
            StepKind::Membership => self.membership(),
            StepKind::Restore => Step::Restore(self.member(MachineId::is_server)),
            StepKind::Config => Step::SetConfig(self.member(MachineId::is_server), self.cluster_setting()),
            StepKind::Rollout => Step::RollOutUpgrade(self.member(MachineId::is_server)),
            StepKind::Rotate => Step::Rotate(self.member(MachineId::is_server), self.random.pick(&ROTATIONS)),
            StepKind::User => Step::AddUser(self.member(MachineId::is_server)),
            StepKind::Backup => Step::BackUp(self.member(MachineId::is_server)),
            // A lost server's volume is restored on the machine that runs the command.
            StepKind::Disaster if database.is_server() => Step::Disaster(database),
            StepKind::Disaster => Step::Disaster(self.member(MachineId::is_server)),
            StepKind::Move => Step::MoveVolume(self.member(|it| it != database)),
            StepKind::Address => {
                let (machine, hold) =
                    (self.member(|_| true), Duration::from_secs(self.random.pick(&[2, 15])));
                Step::Faults(vec![Fault { kind: FaultKind::NewAddress, machine, hold }])
            }
            StepKind::Blackout => self.blackout(),
            _ => self.faults(kind),
        }
    }

    fn setting(&mut self) -> Setting {
        let number = self.random.number() % 100;
        let (key, value, is_for_workers_too) = match self.random.number() % 4 {
            0 => ("max-pods", (50 + number).to_string(), true),
            1 => ("node-label", format!("[rack=r{number}]"), true),
            2 => ("tls-san", format!("[api-{number}.example]"), false),
            _ => ("ingress-access-log", "true".to_owned(), false),
        };
        Setting { key, value, is_for_workers_too }
    }

    fn cluster_setting(&mut self) -> Setting {
        let key = self.random.pick(&["snapshot-retention", "tls-san"]);
        let number = 1 + self.random.number() % 100;
        let value = if key == "tls-san" { format!("shared-{number}.example") } else { number.to_string() };
        Setting { key, value, is_for_workers_too: false }
    }

    fn membership(&mut self) -> Step {
        if let Some(machine) = self.removed.take() {
            return Step::Join(machine);
        }
        let database = self.database;
        let machine = self.member(|it| it != database);
        self.removed = Some(machine);
        Step::Remove(machine)
    }

    fn blackout(&self) -> Step {
        let cut = |machine: MachineId| {
            let hold = Duration::from_secs(if machine.is_server() { 30 } else { 1 });
            Fault { kind: FaultKind::PowerCut, machine, hold }
        };
        Step::Faults(MACHINES.into_iter().filter(|it| Some(*it) != self.removed).map(cut).collect())
    }

    fn faults(&mut self, kind: StepKind) -> Step {
        let first = self.member(|_| true);
        let mut faults = Vec::from_iter(self.fault(kind, first));
        if self.random.one_in(3) {
            let (kind, second) = (self.random.pick(&self.kinds), self.member(|it| it != first));
            faults.extend(self.fault(kind, second));
        }
        Step::Faults(faults)
    }

    /// `None` if this kind of step is not a fault of one machine.
    fn fault(&mut self, kind: StepKind, machine: MachineId) -> Option<Fault> {
        use Process::{Monitor, Reaper, Root, StreamHolder, Traffic};
        let process =
            self.random.pick(&[Root, Root, Root, Traffic, Traffic, Monitor, Monitor, Reaper, StreamHolder]);
        let kind = match kind {
            StepKind::Kill => FaultKind::Kill(process),
            StepKind::Stop => FaultKind::Stop(process),
            StepKind::PowerCut => FaultKind::PowerCut,
            StepKind::Partition => self.random.pick(&[FaultKind::Partition, FaultKind::Unplug]),
            StepKind::FullDisk => FaultKind::FullDisk,
            StepKind::StalledDisk => FaultKind::StalledDisk,
            StepKind::Firewall => FaultKind::FirewallReload,
            StepKind::Clock => FaultKind::ClockJump(self.random.pick(&[-3600, -120, 120, 3600, 90_000])),
            _ => return None,
        };
        // Most holds outlast the time that the checks allow for a failover.
        let seconds = match kind {
            FaultKind::Kill(Root) => self.random.pick(&[0, 2, 15]),
            FaultKind::Kill(_) | FaultKind::FirewallReload => 0,
            FaultKind::Stop(Traffic) => 20,
            _ if self.random.one_in(12) => LONG_HOLD.as_secs(),
            _ => self.random.pick(&[2, 6, 15, 15]),
        };
        Some(Fault { kind, machine, hold: Duration::from_secs(seconds) })
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Process::Root => "the root process",
            Process::Traffic => "the traffic process",
            Process::Monitor => "the monitor",
            Process::Reaper => "the reaper",
            Process::StreamHolder => "a stream holder",
        })
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FaultKind::Kill(process) => write!(f, "kill of {process}"),
            FaultKind::Stop(process) => write!(f, "stop of {process}"),
            FaultKind::PowerCut => f.write_str("power cut"),
            FaultKind::NewAddress => f.write_str("power cut with a new address"),
            FaultKind::Partition => f.write_str("partition"),
            FaultKind::Unplug => f.write_str("unplugged cable"),
            FaultKind::FullDisk => f.write_str("full disk"),
            FaultKind::StalledDisk => f.write_str("stalled disk"),
            FaultKind::FirewallReload => f.write_str("firewall reload"),
            FaultKind::ClockJump(seconds) => write!(f, "clock jump by {seconds:+} s"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.kind, self.machine)?;
        if self.hold.is_zero() { Ok(()) } else { write!(f, " for {} s", self.hold.as_secs()) }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Restart(machine) => write!(f, "restart {machine}"),
            Step::Upgrade => f.write_str("upgrade every machine"),
            Step::ChangeSetting(Setting { key, value, .. }) => write!(f, "set {key}: {value}"),
            Step::Remove(machine) => write!(f, "remove {machine}"),
            Step::Join(machine) => write!(f, "join {machine}"),
            Step::Restore(machine) => write!(f, "restore a snapshot on {machine}"),
            Step::SetConfig(server, Setting { key, value, .. }) => {
                write!(f, "config set {key}={value} on {server}")
            }
            Step::RollOutUpgrade(server) => write!(f, "roll out an upgrade from {server}"),
            Step::Rotate(server, flag) => write!(f, "on {server}, rotate certificates {flag}"),
            Step::AddUser(server) => write!(f, "add and remove a user on {server}"),
            Step::BackUp(server) => write!(f, "back up, and restore a namespace on {server}"),
            Step::Disaster(server) => write!(f, "lose all servers, and restore a backup on {server}"),
            Step::MoveVolume(machine) => write!(f, "move the database to {machine} and back"),
            Step::Faults(faults) => {
                f.write_str(&Vec::from_iter(faults.iter().map(Fault::to_string)).join(", and "))
            }
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: the database is on {}", self.seed, self.database)?;
        self.steps.iter().zip(1..).try_for_each(|(step, number)| write!(f, "\n  {number}. {step}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_has_one_schedule_of_which_a_shorter_one_is_a_prefix() {
        assert_eq!(Schedule::draw(7, 3, &[]).steps, Schedule::draw(7, 20, &[]).steps[..3]);
        assert_ne!(Schedule::draw(7, 20, &[]).steps, Schedule::draw(8, 20, &[]).steps);
        assert_eq!(Schedule::draw(7, 2, &[StepKind::Upgrade]).steps, [Step::Upgrade, Step::Upgrade]);
    }

    #[test]
    fn steps_touch_only_members_and_the_database_stays() {
        for seed in 0..200 {
            let (schedule, mut removed) = (Schedule::draw(seed, 30, &[]), None);
            for step in &schedule.steps {
                match step {
                    Step::Remove(machine) => {
                        assert_ne!(*machine, schedule.database);
                        assert_eq!(removed.replace(*machine), None);
                    }
                    Step::Join(machine) => assert_eq!(removed.take(), Some(*machine)),
                    Step::Restart(machine) => assert_ne!(removed, Some(*machine)),
                    Step::MoveVolume(to) => assert!(*to != schedule.database && removed != Some(*to)),
                    Step::Restore(machine)
                    | Step::SetConfig(machine, _)
                    | Step::RollOutUpgrade(machine)
                    | Step::Rotate(machine, _)
                    | Step::AddUser(machine)
                    | Step::BackUp(machine)
                    | Step::Disaster(machine) => assert!(machine.is_server() && removed != Some(*machine)),
                    Step::Faults(faults) => {
                        let machines =
                            std::collections::BTreeSet::from_iter(faults.iter().map(|it| it.machine));
                        assert!(!faults.is_empty() && machines.len() == faults.len(), "{step}");
                        assert!(removed.is_none_or(|it| !machines.contains(&it)), "{step}");
                    }
                    Step::Upgrade | Step::ChangeSetting(_) => {}
                }
            }
        }
    }

    #[test]
    fn a_hundred_seeds_have_every_action_and_fault() {
        let text = String::from_iter((1..=100).map(|seed| Schedule::draw(seed, 5, &[]).to_string()));
        let expected = "restart,upgrade,set ,remove,join,restore,power cut,partition,unplugged,full disk,stalled disk,\
                        firewall,clock jump by +,clock jump by -,for 30 s,for 60 s,config set,roll out,--ca,\
                        --service-account-key,--encryption-key,a user,back up,lose all,move the,new address";
        let processes = ["the root", "the traffic", "the monitor", "the reaper", "a stream holder"];
        let signals = processes.iter().flat_map(|it| [format!("kill of {it}"), format!("stop of {it}")]);
        for words in expected.split(',').map(str::to_owned).chain(signals) {
            assert!(text.contains(&words), "{words}");
        }
    }
}
