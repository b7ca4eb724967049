//! The zones' shares of the cluster's CPUs, kept up to date node by node.

use std::collections::{BTreeMap, HashMap};

use api::core::v1::Node;
use apimachinery::quantity::Quantity;
use client::Event;
use ordered::CollectOrdered;

use crate::context::name;
use crate::nodes::{is_ready, zone};

const CONTROL_PLANE_ROLES: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];

/// A node's zone and millicores. `None` if it lacks either.
type NodeCapacity = Option<(Box<str>, i64)>;

/// Sums over the ready worker nodes.
#[derive(Debug, Default)]
pub(super) struct ZoneCapacity {
    /// What each has added. The event of a deletion may show another state than the last event did.
    by_node: HashMap<Box<str>, NodeCapacity>,
    millicores: BTreeMap<String, i128>,
    /// The nodes that lack a zone or allocatable CPU.
    incomplete: isize,
}

fn is_ready_worker(node: &Node) -> bool {
    let has_label =
        |key: &&str| node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(*key));
    is_ready(node) && !CONTROL_PLANE_ROLES.iter().any(has_label)
}

fn capacity(node: &Node) -> NodeCapacity {
    let cpu = Quantity::parse(&node.status.as_ref()?.allocatable.as_ref()?.get("cpu")?.0).ok()?.milli_value();
    zone(node).filter(|_| cpu > 0).map(|zone| (zone.into(), cpu))
}

impl ZoneCapacity {
    /// Returns whether the sums have changed.
    pub(super) fn see(&mut self, event: &Event<Node>) -> bool {
        let node: &Node = event.object();
        let new = (!matches!(event, Event::Deleted(_)) && is_ready_worker(node)).then(|| capacity(node));
        if self.by_node.get(name(node)) == new.as_ref() {
            return false;
        }
        if let Some(old) = self.by_node.remove(name(node)) {
            self.count(&old, -1);
        }
        if let Some(new) = new {
            self.count(&new, 1);
            self.by_node.insert(name(node).into(), new);
        }
        true
    }

    fn count(&mut self, capacity: &NodeCapacity, sign: i8) {
        let Some((zone, cpu)) = capacity else {
            self.incomplete += isize::from(sign);
            return;
        };
        let sum = self.millicores.entry(zone.to_string()).or_default();
        *sum += i128::from(sign) * i128::from(*cpu);
        if *sum == 0 {
            self.millicores.remove(&**zone);
        }
    }

    /// `None` if there is only one zone, or a node lacks the information.
    pub(super) fn shares(&self) -> Option<BTreeMap<String, f64>> {
        let total: i128 = self.millicores.values().sum();
        let share = |(zone, cpu): (&String, &i128)| (zone.clone(), *cpu as f64 / total as f64);
        (self.incomplete == 0 && self.millicores.len() > 1)
            .then(|| self.millicores.iter().map(share).collect_map())
    }
}
