//! A cache of preemption dry runs per pod template and node. An entry is valid until the node changes, so an
//! unschedulable pod is cheap if a similar one came before it.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::node::NodeId;
use crate::pod::Template;

/// The number of cached templates.
const CACHE_SIZE: usize = 8;

/// Outcomes by template and node.
pub struct DryRunCache<T>(Vec<CacheEntry<T>>);

struct CacheEntry<T> {
    template: Arc<Template>,
    version: u64,
    /// The position in the cluster's change log that it is up to date with.
    position: u64,
    nodes: Vec<Option<T>>,
}

impl<T> Default for DryRunCache<T> {
    fn default() -> DryRunCache<T> {
        DryRunCache(Vec::new())
    }
}

impl<T: Clone> DryRunCache<T> {
    /// The template's valid entries by [`NodeId::index`], for the caller to read and fill. `version` covers
    /// everything else that the outcomes depend on.
    pub fn of(&mut self, template: &Arc<Template>, version: u64, cluster: &Cluster) -> &mut [Option<T>] {
        let known = self.0.iter().position(|known| Arc::ptr_eq(&known.template, template));
        let mut known = match known {
            Some(at) => self.0.remove(at),
            None => CacheEntry { template: template.clone(), version, position: 0, nodes: Vec::new() },
        };
        let changes = cluster.changes();
        match changes.since(known.position).filter(|_| known.version == version) {
            Some(changed) => changed.for_each(|id: NodeId| {
                if let Some(outcome) = known.nodes.get_mut(id.index()) {
                    *outcome = None;
                }
            }),
            None => known.nodes.clear(),
        }
        (known.version, known.position) = (version, changes.position());
        known.nodes.resize(cluster.slots(), None);
        if self.0.len() == CACHE_SIZE {
            self.0.remove(0);
        }
        self.0.push(known);
        self.0.last_mut().map(|known| &mut *known.nodes).unwrap_or_default()
    }
}
