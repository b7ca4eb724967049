//! The nodes' health records, kept by events, so that a pass visits only the nodes that may need something. Pure.
//!
//! **Invariant:** each node is either in `watched`, which every pass visits, or in `resting`, from which a pass takes
//! it when its grace period may have ended.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Node;
use jiff::{SignedDuration, Timestamp};

use super::plan::{self, Health};
use super::stall::StallDetector;
use crate::context::{name, uid};

const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";

pub(super) struct Tracker {
    grace: SignedDuration,
    startup_grace: SignedDuration,
    records: HashMap<Arc<str>, Record>,
    watched: BTreeSet<Arc<str>>,
    /// By the last heartbeat at the time of insertion, so that a renewal need not move its node.
    resting: BTreeSet<(Timestamp, Arc<str>)>,
    pub zones: BTreeMap<String, ZoneCounts>,
    pub stalls: StallDetector,
}

/// The nodes of a zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ZoneCounts {
    pub ready: usize,
    pub not_ready: usize,
    /// They do not count for the zone's health, but it gets a rate limiter for them.
    excluded: usize,
}

struct Record {
    name: Arc<str>,
    uid: String,
    health: Health,
    zone: String,
    is_excluded: bool,
    /// `None` if the node has never reported.
    is_ready: Option<bool>,
    /// Its pods may not all have been marked as not ready.
    has_unmarked_pods: bool,
    /// Its key in `resting`.
    rests_since: Option<Timestamp>,
}

impl Record {
    fn count_in<'a>(&self, counts: &'a mut ZoneCounts) -> &'a mut usize {
        match self.is_ready {
            _ if self.is_excluded => &mut counts.excluded,
            Some(true) => &mut counts.ready,
            _ => &mut counts.not_ready,
        }
    }
}

impl Tracker {
    pub(super) fn new(grace: SignedDuration, startup_grace: SignedDuration, now: Timestamp) -> Tracker {
        let (records, watched, resting, zones) = Default::default();
        Tracker {
            grace,
            startup_grace,
            records,
            watched,
            resting,
            zones,
            stalls: StallDetector::new(grace, now),
        }
    }

    /// Records a node's state and its Lease's renew time, and has the next pass visit it.
    pub(super) fn observe(&mut self, node: &Node, renewed: Option<Timestamp>, now: Timestamp) {
        let before = self.remove(name(node)).filter(|record| record.uid == uid(node));
        let record = Record {
            name: name(node).into(),
            uid: uid(node).to_owned(),
            health: plan::observe(before.as_ref().map(|record| &record.health), node, renewed, now),
            zone: plan::zone_of(node),
            is_excluded: node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED)),
            is_ready: plan::ready(node).map(|status| status == "True"),
            // The previous leader may have stopped after marking the node but before marking its pods.
            has_unmarked_pods: before
                .as_ref()
                .map_or(plan::ready(node) == Some("Unknown"), |record| record.has_unmarked_pods),
            rests_since: None,
        };
        if let Some(before) =
            before.filter(|before| before.is_ready == Some(true) && before.health.at < record.health.at)
        {
            self.stalls.record_heartbeat(before.health.at, now);
        }
        *record.count_in(self.zones.entry(record.zone.clone()).or_default()) += 1;
        self.watched.insert(record.name.clone());
        self.records.insert(record.name.clone(), record);
    }

    pub(super) fn knows(&self, node: &str) -> bool {
        self.records.contains_key(node)
    }

    pub(super) fn forget(&mut self, node: &str) {
        self.remove(node);
    }

    fn remove(&mut self, node: &str) -> Option<Record> {
        let record = self.records.remove(node)?;
        match record.rests_since {
            Some(since) => self.resting.remove(&(since, record.name.clone())),
            None => self.watched.remove(node),
        };
        if let Some(counts) = self.zones.get_mut(&record.zone) {
            *record.count_in(counts) -= 1;
            if *counts == ZoneCounts::default() {
                self.zones.remove(&record.zone);
            }
        }
        Some(record)
    }

    /// Records a renew time from the informer.
    pub(super) fn observe_lease(&mut self, node: &str, renewed: Option<Timestamp>, now: Timestamp) {
        self.update_health(node, now, |health| health.renew(renewed, now));
    }

    /// Records a renew time from the API server. Returns whether it is a new heartbeat.
    pub(super) fn observe_live_lease(
        &mut self,
        node: &str,
        renewed: Option<Timestamp>,
        now: Timestamp,
    ) -> bool {
        self.update_health(node, now, |health| health.is_revived_by(renewed, now))
    }

    fn update_health(
        &mut self,
        node: &str,
        now: Timestamp,
        update: impl FnOnce(&mut Health) -> bool,
    ) -> bool {
        let Some(record) = self.records.get_mut(node) else { return false };
        let previous = record.health.at;
        let is_heartbeat = update(&mut record.health);
        if is_heartbeat && record.is_ready == Some(true) {
            self.stalls.record_heartbeat(previous, now);
        }
        is_heartbeat
    }

    /// The nodes for this pass.
    pub(super) fn due(&mut self, now: Timestamp) -> Vec<Arc<str>> {
        while self.stalls.may_mark(now)
            && self.resting.first().is_some_and(|(since, _)| now.duration_since(*since) > self.grace)
            && let Some((_, node)) = self.resting.pop_first()
            && let Some(record) = self.records.get_mut(&node)
        {
            record.rests_since =
                (!plan::is_unresponsive(&record.health, self.grace, now)).then_some(record.health.at);
            match record.rests_since {
                Some(since) => self.resting.insert((since, node)),
                None => self.watched.insert(node),
            };
        }
        self.watched.iter().cloned().collect()
    }

    /// For how long no pass will find a node, unless one changes.
    pub(super) fn idle_time(&self, now: Timestamp) -> Duration {
        match self.resting.first() {
            _ if !self.watched.is_empty() => Duration::ZERO,
            Some((since, _)) => {
                self.grace.saturating_sub(now.duration_since(*since)).try_into().unwrap_or_default()
            }
            None => Duration::MAX,
        }
    }

    /// Whether the node has been silent for its grace period, and the control plane is not to blame.
    pub(super) fn is_unresponsive(&self, node: &str, now: Timestamp) -> bool {
        self.records.get(node).is_some_and(|record| {
            let grace = if record.is_ready.is_some() { self.grace } else { self.startup_grace };
            plan::is_unresponsive(&record.health, grace, now) && self.stalls.may_mark(now)
        })
    }

    /// Returns the previous value.
    pub(super) fn set_unmarked_pods(&mut self, node: &str, has_unmarked_pods: bool) -> bool {
        let record = self.records.get_mut(node);
        record.is_some_and(|record| std::mem::replace(&mut record.has_unmarked_pods, has_unmarked_pods))
    }

    /// Stops visiting a node if it is ready. It returns with its next change, or when its heartbeats stop.
    pub(super) fn rest(&mut self, node: &str) {
        if let Some(record) = self.records.get_mut(node)
            && record.is_ready == Some(true)
            && self.watched.remove(node)
        {
            (record.rests_since, record.has_unmarked_pods) = (Some(record.health.at), false);
            self.resting.insert((record.health.at, record.name.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    const GRACE: SignedDuration = SignedDuration::from_secs(40);

    fn node(name: &str, ready: &str, zone: &str) -> Node {
        let metadata = json!({"name": name, "labels": {"topology.kubernetes.io/zone": zone}});
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        tree::from_value(json!({"metadata": metadata, "status": status})).unwrap()
    }

    /// Every sequence of five steps.
    #[test]
    fn the_indexes_agree_with_a_scan() {
        let states = [node("a", "True", "x"), node("a", "Unknown", "y"), node("b", "True", "x")];
        for sequence in 0..7_usize.pow(5) {
            let mut now = Timestamp::UNIX_EPOCH;
            let mut tracker = Tracker::new(GRACE, GRACE, now);
            for step in (0..5).map(|place| sequence / 7_usize.pow(place) % 7) {
                now += SignedDuration::from_secs(15);
                match step {
                    3 => tracker.observe_lease("a", Some(now), now),
                    4 => tracker.forget("a"),
                    5 => tracker.rest("a"),
                    6 => tracker.rest("b"),
                    state => tracker.observe(&states[state], None, now),
                }
                let (due, mut zones) = (tracker.due(now), BTreeMap::<String, ZoneCounts>::new());
                for (node, record) in &tracker.records {
                    *record.count_in(zones.entry(record.zone.clone()).or_default()) += 1;
                    let needs_visit = record.is_ready != Some(true) || tracker.is_unresponsive(node, now);
                    assert!(!needs_visit || due.contains(node), "sequence {sequence}");
                }
                assert_eq!(zones, tracker.zones, "sequence {sequence}");
                assert_eq!(due.len() + tracker.resting.len(), tracker.records.len(), "sequence {sequence}");
            }
        }
    }
}
