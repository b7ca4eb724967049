//! The model of which disturbance lies on which client's path, and for how long. `docs/dev/testing.md` has it as a
//! table.
//!
//! The model does not know which machine holds an address or leads the store, so it assumes that any may.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::{Cause, Client, Disturbance, FailureKind, Request};
use crate::schedule::{FaultKind, MACHINES, Process};

/// For an address, a leader or the Ingress's choice of endpoints to leave a failed machine.
const FAILOVER: Duration = Duration::from_secs(10);
/// For a machine to serve again once its fault has ended, which may include a boot.
const RECOVERY: Duration = Duration::from_secs(20);
/// For a stopped traffic process to be noticed and replaced.
const HANG_DETECTION: Duration = Duration::from_secs(15);
/// For flushed rules to be restored.
const RULE_REPAIR: Duration = Duration::from_secs(3);

/// What a disturbance does to its machine.
#[derive(Clone, Copy, PartialEq)]
enum Effect {
    PowerCut,
    Unplug,
    Partition,
    RootDown,
    TrafficKilled,
    TrafficStopped,
    FullDisk,
    StalledDisk,
    RulesFlushed,
    Restart,
    Membership,
    Absence,
    Restore,
    VolumeMove,
    /// Nothing that a client may notice.
    Harmless,
}

fn effect(cause: Cause) -> Effect {
    match cause {
        Cause::Restart => Effect::Restart,
        Cause::Membership => Effect::Membership,
        Cause::Absence => Effect::Absence,
        Cause::Restore => Effect::Restore,
        Cause::VolumeMove => Effect::VolumeMove,
        Cause::Fault(kind) => match kind {
            FaultKind::Kill(Process::Root) | FaultKind::Stop(Process::Root) => Effect::RootDown,
            FaultKind::Kill(Process::Traffic) => Effect::TrafficKilled,
            FaultKind::Stop(Process::Traffic) => Effect::TrafficStopped,
            FaultKind::Kill(_) | FaultKind::Stop(_) | FaultKind::ClockJump(_) => Effect::Harmless,
            FaultKind::PowerCut | FaultKind::NewAddress => Effect::PowerCut,
            FaultKind::Unplug => Effect::Unplug,
            FaultKind::Partition => Effect::Partition,
            FaultKind::FullDisk => Effect::FullDisk,
            FaultKind::StalledDisk => Effect::StalledDisk,
            FaultKind::FirewallReload => Effect::RulesFlushed,
        },
    }
}

/// When requests may fail.
#[derive(Clone, Copy)]
enum Window {
    Never,
    /// From its beginning until this long after it took effect.
    Onset(Duration),
    /// The same, but no connection is refused.
    OnsetWithoutRefusal(Duration),
    /// While the work moves to another machine, and while it moves back.
    Failover,
    /// Once it has lasted, an address may move. That breaks connections, but some machine always replies for it.
    PlannedMove,
    /// For a moment after it has ended.
    Return,
    /// Until the machine has recovered.
    Whole,
    /// The same, counted from the end of all the step's faults, because the recovery needs the API.
    WholeStep,
}

fn window(client: Client, disturbance: &Disturbance) -> Window {
    use Client::{Api, ClusterBalancer, Database, Dns, Ingress, LocalBalancer, PodNetwork, VirtualIp};
    use Effect::*;
    let (is_own, is_server) =
        (client.machine() == Some(disturbance.machine), disturbance.machine.is_server());
    let runs_its_traffic = is_own || (client == VirtualIp && is_server);
    match (client, effect(disturbance.cause)) {
        (Database(_), PowerCut) if is_own => Window::WholeStep,
        (_, PowerCut | Membership | Absence | Restore) if is_own => Window::Whole,

        (Dns(_) | Ingress(_) | VirtualIp, TrafficKilled) if runs_its_traffic => {
            Window::OnsetWithoutRefusal(Duration::ZERO)
        }
        (Dns(_) | Ingress(_) | VirtualIp, TrafficStopped) if runs_its_traffic => {
            Window::OnsetWithoutRefusal(HANG_DETECTION)
        }
        (Dns(_) | Database(_), RulesFlushed) if is_own => Window::Onset(RULE_REPAIR),
        (Database(_), VolumeMove) => Window::Whole,
        (Database(_), Unplug | FullDisk | StalledDisk) if is_own => Window::Whole,
        // The pods of a node that is NotReady leave their Services, and its proxy learns that before it is Ready again.
        (Database(_), RootDown | Partition) if is_own => Window::Return,

        (Ingress(_), Unplug | Partition) if is_own => Window::Whole,
        (VirtualIp, PowerCut | Unplug | Partition | RootDown | FullDisk | StalledDisk) if is_server => {
            Window::Failover
        }
        (VirtualIp, Membership | Restore) if is_server => Window::Whole,
        (Ingress(_) | VirtualIp, PowerCut | Unplug | Partition) => Window::Onset(FAILOVER),

        // kube-proxy uses a dead node's endpoints until the node is NotReady.
        (ClusterBalancer | PodNetwork(_), PowerCut | Unplug | Partition) => Window::Whole,
        (LocalBalancer, PowerCut | Unplug | Partition) => Window::Failover,
        (LocalBalancer | ClusterBalancer, RootDown | StalledDisk) => Window::PlannedMove,
        // Without its rules, a node cuts its isolated pods off.
        (LocalBalancer | ClusterBalancer | PodNetwork(_), RulesFlushed) => Window::Onset(RULE_REPAIR),
        (LocalBalancer | ClusterBalancer | PodNetwork(_), Membership | Restore) => Window::Whole,

        (Api(_), Unplug | Partition | RootDown | FullDisk | StalledDisk) if is_own => Window::Whole,
        (Api(_), PowerCut | Unplug | Partition | RootDown | FullDisk | StalledDisk) if is_server => {
            Window::Failover
        }
        (Api(_), Restart | Membership) if is_server => Window::Whole,
        _ => Window::Never,
    }
}

fn covers(window: Window, disturbance: &Disturbance, request: &Request) -> bool {
    let overlaps = |begin: Duration, end: Duration| {
        begin <= request.end && request.begin <= end.min(disturbance.converged)
    };
    let Disturbance { begin, applied, end, step_end, .. } = *disturbance;
    let is = |kind| request.failure.as_ref().is_some_and(|failure| failure.kind == kind);
    match window {
        Window::Never => false,
        Window::Onset(grace) => overlaps(begin, applied + grace),
        Window::OnsetWithoutRefusal(grace) => !is(FailureKind::Refusal) && overlaps(begin, applied + grace),
        Window::Failover => overlaps(begin, applied + FAILOVER) || overlaps(end, end + RECOVERY),
        Window::PlannedMove => !is(FailureKind::NoArpReply) && overlaps(applied + FAILOVER, end + RECOVERY),
        Window::Return => overlaps(end, end + FAILOVER),
        Window::Whole => overlaps(begin, end + RECOVERY),
        Window::WholeStep => overlaps(begin, step_end + RECOVERY),
    }
}

/// Whether several disturbances together lie on a path on which none lies alone.
fn is_beyond_redundancy(request: &Request, disturbances: &[Disturbance]) -> bool {
    use Effect::*;
    let machines_with = |effects: &[Effect], window: Window| {
        let in_force = |it: &&Disturbance| effects.contains(&effect(it.cause)) && covers(window, it, request);
        BTreeSet::from_iter(disturbances.iter().filter(in_force).map(|it| it.machine))
    };
    match request.client {
        // The store has no majority.
        Client::Api(_) | Client::VirtualIp => {
            let effects = [PowerCut, Unplug, Partition, RootDown, FullDisk, StalledDisk, Absence];
            machines_with(&effects, Window::Whole).iter().filter(|it| it.is_server()).count() >= 2
        }
        // All pods have started anew, and only the API can publish their addresses.
        Client::LocalBalancer => {
            machines_with(&[PowerCut, Absence], Window::WholeStep).len() == MACHINES.len()
        }
        _ => false,
    }
}

pub fn may_fail(request: &Request, disturbances: &[Disturbance]) -> bool {
    disturbances.iter().any(|it| covers(window(request.client, it), it, request))
        || is_beyond_redundancy(request, disturbances)
}
