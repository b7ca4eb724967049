//! A cache of preemption dry runs per pod template and node. An entry is valid until the node changes, so an
//! unschedulable pod is cheap if a similar one came before it.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::node::NodeId;
use crate::pod::Template;
use crate::sparse_vec::SparseVec;

/// The number of cached templates.
const CACHE_SIZE: usize = 8;

/// Outcomes by template and node.
pub struct DryRunCache<T>(Vec<CacheEntry<T>>);

struct CacheEntry<T> {
    template: Arc<Template>,
    version: u64,
    /// The position in the cluster's change log that it is up to date with.
    position: u64,
    nodes: SparseVec<Option<T>>,
}

impl<T> Default for DryRunCache<T> {
    fn default() -> DryRunCache<T> {
        DryRunCache(Vec::new())
    }
}

impl<T: Clone> DryRunCache<T> {
    /// The template's valid entries by [`NodeId::index`], for the caller to read and fill. `version` covers
    /// everything else that the outcomes depend on.
    pub fn of(
        &mut self,
        template: &Arc<Template>,
        version: u64,
        cluster: &Cluster,
    ) -> &mut SparseVec<Option<T>> {
        let changes = cluster.changes();
        let known = self.0.iter().position(|known| Arc::ptr_eq(&known.template, template));
        let known = known.map(|at| self.0.remove(at)).filter(|known| known.version == version);
        let valid = known.and_then(|mut known| {
            changes.since(known.position)?.for_each(|id: NodeId| known.nodes.reset(id.index()));
            Some(known.nodes)
        });
        let nodes = valid.unwrap_or_else(|| SparseVec::new(cluster.slots()));
        if self.0.len() == CACHE_SIZE {
            self.0.remove(0);
        }
        let entry = CacheEntry { template: template.clone(), version, position: changes.position(), nodes };
        &mut self.0.push_mut(entry).nodes
    }
}
