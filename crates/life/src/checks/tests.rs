use super::*;
use crate::history::{Cause, Client, CounterOperation, Defect, Failure, FailureKind, NEVER, Rollback};
use crate::schedule::FaultKind::*;
use crate::schedule::{FaultKind, MACHINES, MachineId, Process, SERVERS, WORKERS};

const A: MachineId = SERVERS[0];
const B: MachineId = SERVERS[1];
const C: MachineId = SERVERS[2];
const W: MachineId = WORKERS[0];

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn checks(history: &History) -> Vec<Check> {
    violations(history).iter().map(|violation| violation.check).collect()
}

/// From 100 s to 160 s.
fn disturbance(cause: Cause, machine: MachineId) -> Disturbance {
    let (begin, end) = (at(100), at(160));
    Disturbance { cause, machine, begin, applied: begin, end, step_end: end, converged: NEVER }
}

fn fault(kind: FaultKind, machine: MachineId) -> Disturbance {
    disturbance(Cause::Fault(kind), machine)
}

fn failure(client: Client, second: u64, kind: FailureKind) -> Request {
    let failure = Some(Failure { kind, message: "no response".to_owned() });
    Request { client, begin: at(second), end: at(second), failure }
}

/// Whether a request may time out before, at the beginning of, amid, just after and long after the disturbances.
fn profile(client: Client, disturbances: &[Disturbance]) -> String {
    let mark = |second| {
        if paths::may_fail(&failure(client, second, FailureKind::Other), disturbances) { 'x' } else { '-' }
    };
    [99, 102, 130, 165, 190].map(mark).iter().collect()
}

#[test]
fn the_control_plane_and_the_disk_are_on_no_path_of_dns_or_the_ingress() {
    let signals =
        [Process::Root, Process::Monitor, Process::Reaper].into_iter().flat_map(|it| [Kill(it), Stop(it)]);
    let causes =
        signals.chain([FullDisk, StalledDisk, ClockJump(60)]).map(Cause::Fault).chain([Cause::Restart]);
    for cause in causes {
        let everywhere = MACHINES.map(|machine| disturbance(cause, machine));
        for client in [Client::Dns(A), Client::Dns(W), Client::Ingress(A), Client::PodNetwork(W)] {
            assert_eq!(profile(client, &everywhere), "-----", "{client} during {cause:?}");
        }
    }
}

#[test]
fn faults_lie_on_paths_for_their_windows() {
    let absent = disturbance(Cause::Absence, C);
    for (client, disturbances, expected) in [
        (Client::Ingress(A), vec![fault(PowerCut, A)], "-xxx-"),
        (Client::Ingress(A), vec![fault(PowerCut, W)], "-x---"),
        (Client::Ingress(A), vec![fault(Stop(Process::Traffic), A)], "-x---"),
        (Client::Ingress(A), vec![fault(Stop(Process::Traffic), B)], "-----"),
        (Client::Dns(W), vec![fault(Unplug, W), fault(PowerCut, A)], "-----"),
        (Client::Dns(W), vec![fault(FirewallReload, W)], "-x---"),
        (Client::VirtualIp, vec![disturbance(Cause::Restart, A), disturbance(Cause::Restart, B)], "-----"),
        (Client::VirtualIp, vec![fault(Kill(Process::Root), A)], "-x-x-"),
        (Client::LocalBalancer, vec![fault(PowerCut, W)], "-x-x-"),
        (Client::LocalBalancer, SERVERS.map(|it| fault(PowerCut, it)).to_vec(), "-x-x-"),
        (Client::LocalBalancer, MACHINES.map(|it| fault(PowerCut, it)).to_vec(), "-xxx-"),
        (Client::ClusterBalancer, vec![fault(PowerCut, W)], "-xxx-"),
        (Client::Database(W), vec![fault(Partition, W), fault(PowerCut, A)], "---x-"),
        (Client::Database(W), vec![fault(StalledDisk, W)], "-xxx-"),
        (Client::Database(W), vec![fault(Stop(Process::Root), W)], "---x-"),
        (Client::Api(A), vec![fault(PowerCut, W)], "-----"),
        (Client::Api(A), vec![fault(FullDisk, B)], "-x-x-"),
        (Client::Api(A), vec![absent], "-----"),
        (Client::Api(A), vec![fault(FullDisk, B), absent], "-xxx-"),
        (Client::Api(A), vec![Disturbance { converged: at(163), ..fault(PowerCut, A) }], "-xx--"),
    ] {
        assert_eq!(profile(client, &disturbances), expected, "{client} during {disturbances:?}");
    }
}

#[test]
fn a_killed_traffic_process_may_reset_connections_but_refuses_none() {
    let kill = [fault(Kill(Process::Traffic), A)];
    assert!(paths::may_fail(&failure(Client::Ingress(A), 100, FailureKind::Other), &kill));
    assert!(!paths::may_fail(&failure(Client::Ingress(A), 100, FailureKind::Refusal), &kill));
    assert!(!paths::may_fail(&failure(Client::Ingress(A), 101, FailureKind::Other), &kill));
}

#[test]
fn a_pool_address_has_a_reply_while_a_root_process_is_away() {
    let kill = [fault(Kill(Process::Root), W)];
    assert_eq!(profile(Client::LocalBalancer, &kill), "--xx-");
    assert!(!paths::may_fail(&failure(Client::LocalBalancer, 130, FailureKind::NoArpReply), &kill));
}

#[test]
fn a_violation_names_its_window_and_the_faults_in_force() {
    let requests = [120, 121, 122].map(|second| failure(Client::Dns(A), second, FailureKind::Other)).to_vec();
    let earlier = Disturbance { converged: at(110), ..fault(Unplug, B) };
    let history = History { requests, disturbances: vec![earlier, fault(FullDisk, A)], ..History::default() };
    let expected = "VIOLATED: requests fail only while a fault lies on their path\n  \
                    from 120.0 s to 122.0 s: the DNS on server-1: 3 failed, the first with: no response\n  \
                    in force: full disk on server-1, from 100.0 s to 160.0 s";
    assert_eq!(Vec::from_iter(violations(&history).iter().map(Violation::to_string)), [expected]);
}

/// `w3` is a write of 3, and `r3` a read. The first begins at 0 s, the second at 10 s, and so on.
fn counter(operations: &str) -> Vec<CounterOperation> {
    let operation = |(word, index): (&str, u64)| CounterOperation {
        is_write: word.starts_with('w'),
        value: word[1..].parse().unwrap(),
        begin: at(index * 10),
        end: at(index * 10 + 1),
    };
    operations.split(' ').zip(0..).map(operation).collect()
}

#[test]
fn only_writes_after_a_restored_snapshot_may_be_lost() {
    let restore = [Rollback { snapshot: at(5), restored: at(15) }];
    for (operations, rollbacks, is_lost) in [
        ("w1 r1 w2 r3 w4", &[][..], false),
        ("w1 w2 r1", &[], true),
        ("w1 w2 w2", &[], true),
        ("w1 w2 r1 w2 r2", &restore, false),
        ("w1 w2 r0", &restore, true),
        ("w1 w2 w2 r1", &restore, true),
    ] {
        let history = History {
            api_counter: counter(operations),
            api_rollbacks: rollbacks.to_vec(),
            ..History::default()
        };
        assert_eq!(checks(&history), Vec::from_iter(is_lost.then_some(Check::Writes)), "{operations}");
    }
    let history = History {
        database_counter: counter("w1 w2 r1"),
        api_rollbacks: restore.to_vec(),
        ..History::default()
    };
    assert_eq!(checks(&history), [Check::Writes], "a restore leaves volumes alone");
}

#[test]
fn a_read_need_not_see_a_write_that_it_overlaps() {
    let mut api_counter = counter("w1 w2 r1");
    api_counter[2].begin = api_counter[1].begin;
    assert_eq!(checks(&History { api_counter, ..History::default() }), []);
}

#[test]
fn no_fault_excuses_a_breach() {
    let breaches = vec![Breach { from: A, to: W, at: at(100) }];
    let history = History { breaches, disturbances: vec![fault(FirewallReload, W)], ..History::default() };
    assert_eq!(checks(&history), [Check::Isolation]);
}

#[test]
fn an_address_has_two_holders_only_during_a_handover() {
    for (counts, is_violated) in [(&[1, 2, 2, 1, 0, 2, 2, 1][..], false), (&[1, 2, 2, 2, 2, 1], true)] {
        let probe = |(count, second): (&usize, u64)| {
            let first = ArpProbe {
                address: [10, 0, 0, 1].into(),
                at: at(second),
                holders: MACHINES[..*count].to_vec(),
            };
            [ArpProbe { address: [10, 0, 0, 2].into(), at: at(second), holders: vec![W] }, first]
        };
        let history =
            History { arp_probes: counts.iter().zip(0..).flat_map(probe).collect(), ..History::default() };
        assert_eq!(checks(&history), Vec::from_iter(is_violated.then_some(Check::Addresses)), "{counts:?}");
    }
}

#[test]
fn status_must_name_the_broken_machine() {
    let defect = Defect { machine: Some(B), message: "it is off".to_owned() };
    for (reporter, text, expected) in [
        (A, "no response from server-2", &[Check::Convergence][..]),
        (B, "it is stopped", &[Check::Convergence]),
        (A, "no response from server-3", &[Check::Convergence, Check::Status]),
    ] {
        let complaints = vec![Complaint { reporter, text: text.to_owned() }];
        let status_inquiries = vec![StatusInquiry { at: at(1), defect: defect.clone(), complaints }];
        let history =
            History { status_inquiries, defects: vec![(at(1), defect.clone())], ..History::default() };
        assert_eq!(checks(&history), expected, "{text}");
    }
}
