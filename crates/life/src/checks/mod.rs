//! What a user cares about, as pure functions of a run's history.

mod paths;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::history::{ArpProbe, Breach, Complaint, Disturbance, History, Request, StatusInquiry};

/// Two machines may reply for an address this long, while one hands it to the other.
const HANDOVER: Duration = Duration::from_secs(2);
/// Failures that are closer than this are reported together.
const SAME_INCIDENT: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Writes,
    Isolation,
    Addresses,
    Requests,
    Convergence,
    Status,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Check::Writes => "no acknowledged write is lost",
            Check::Isolation => "the isolated pod is never reached",
            Check::Addresses => "no address is held twice",
            Check::Requests => "requests fail only while a fault lies on their path",
            Check::Convergence => "the cluster converges",
            Check::Status => "whatever stays broken is named by status",
        })
    }
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub check: Check,
    begin: Duration,
    end: Duration,
    message: String,
    /// The disturbances from which the cluster had not yet recovered.
    in_force: Vec<Disturbance>,
}

impl Violation {
    fn new(check: Check, begin: Duration, end: Duration, message: String) -> Violation {
        Violation { check, begin, end, message, in_force: Vec::new() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (begin, end) = (self.begin.as_secs_f64(), self.end.as_secs_f64());
        write!(f, "VIOLATED: {}\n  from {begin:.1} s to {end:.1} s: {}", self.check, self.message)?;
        if self.in_force.is_empty() {
            return f.write_str("\n  in force: nothing");
        }
        self.in_force.iter().try_for_each(|disturbance| write!(f, "\n  in force: {disturbance}"))
    }
}

/// All violations, the earliest first.
pub fn violations(history: &History) -> Vec<Violation> {
    let mut all = writes::lost("the API", &history.api_counter, &history.api_rollbacks);
    all.extend(writes::lost("the database", &history.database_counter, &history.database_rollbacks));
    all.extend(breaches(&history.breaches));
    all.extend(addresses_held_twice(&history.arp_probes));
    all.extend(unexplained_failures(&history.requests, &history.disturbances));
    all.extend(
        history
            .defects
            .iter()
            .map(|(at, it)| Violation::new(Check::Convergence, *at, *at, it.message.clone())),
    );
    all.extend(history.status_inquiries.iter().filter_map(unnamed_defect));
    all.sort_by_key(|violation| violation.begin);
    for violation in &mut all {
        let overlaps = |it: &&Disturbance| it.begin <= violation.end && violation.begin <= it.converged;
        violation.in_force = history.disturbances.iter().filter(overlaps).copied().collect();
    }
    all
}

/// Splits items into one list for each key, and keeps their order.
fn group<'a, T, K: Ord>(items: impl Iterator<Item = &'a T>, key: impl Fn(&T) -> K) -> Vec<Vec<&'a T>> {
    let mut groups: BTreeMap<K, Vec<&T>> = BTreeMap::new();
    items.for_each(|item| groups.entry(key(item)).or_default().push(item));
    groups.into_values().collect()
}

fn breaches(breaches: &[Breach]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for of_pod in group(breaches.iter(), |it| it.to) {
        for incident in of_pod.chunk_by(|a, b| b.at < a.at + SAME_INCIDENT) {
            let (first, count) = (incident[0], incident.len());
            let message =
                format!("{count} connections reached it on {}, the first from {}", first.to, first.from);
            violations.push(Violation::new(Check::Isolation, first.at, incident[count - 1].at, message));
        }
    }
    violations
}

fn addresses_held_twice(probes: &[ArpProbe]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for of_address in group(probes.iter(), |it| it.address) {
        for incident in of_address.chunk_by(|a, b| a.holders.len() > 1 && b.holders.len() > 1) {
            let (first, last) = (incident[0], incident[incident.len() - 1]);
            if last.at > first.at + HANDOVER {
                let holders = Vec::from_iter(last.holders.iter().map(ToString::to_string)).join(" and ");
                let message = format!("{holders} replied for {}", first.address);
                violations.push(Violation::new(Check::Addresses, first.at, last.at, message));
            }
        }
    }
    violations
}

fn unexplained_failures(requests: &[Request], disturbances: &[Disturbance]) -> Vec<Violation> {
    let unexplained = requests.iter().filter(|it| it.failure.is_some() && !paths::may_fail(it, disturbances));
    let mut violations = Vec::new();
    for of_client in group(unexplained, |it| it.client) {
        for incident in of_client.chunk_by(|a, b| b.begin < a.end + SAME_INCIDENT) {
            let (first, count) = (incident[0], incident.len());
            let reason = first.failure.as_ref().map_or("", |failure| &failure.message);
            let message = format!("{}: {count} failed, the first with: {reason}", first.client);
            violations.push(Violation::new(Check::Requests, first.begin, incident[count - 1].end, message));
        }
    }
    violations
}

/// A defect of a machine is named by a complaint of that machine, or by one that has its name.
fn unnamed_defect(StatusInquiry { at, defect, complaints }: &StatusInquiry) -> Option<Violation> {
    let names_it = |complaint: &Complaint| {
        defect.machine.is_none_or(|it| complaint.reporter == it || complaint.text.contains(&it.to_string()))
    };
    let message = format!("corten status does not name this: {}", defect.message);
    (!complaints.iter().any(names_it)).then(|| Violation::new(Check::Status, *at, *at, message))
}
