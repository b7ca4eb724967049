//! Snapshots of a cluster with real nodes.
//!
//! A snapshot is a copy of the cluster's `data`, taken while all nodes are frozen, so the volumes are as a power cut
//! would leave them. The stores are not copied: a restored one must continue above every revision that a client has
//! seen. The objects are a snapshot of the store, which the first server restores at its next start.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::{RealCluster, lock};
use crate::home::swap_into_place;
use crate::process::node::{self, DATA_DIR};
use crate::process::{in_parallel, readiness};
use crate::records::{NodeState, Stored as _};

/// The store's snapshot, relative to the first server's root.
pub const STORE: &str = "var/lib/corten-restore.db";
/// Where a running server saves it.
const NEW_STORE: &str = "var/lib/corten-snapshot.db";

/// In Corten's data directory: containers, which do not survive a reset, and what describes the replaced store.
const NOT_COPIED: &str = "corten.history corten.kept corten.pid corten.reserve corten.runtime corten.usage etcd.sock \
    kubelet logs snapshots store";

/// Whether a path in `data` is left out of a snapshot.
fn is_skipped(path: &Path) -> bool {
    let Ok(of_nodes) = path.strip_prefix("nodes") else { return false };
    let of_node = of_nodes.iter().skip(1).collect::<std::path::PathBuf>();
    let Ok(file) = of_node.strip_prefix("root") else { return of_node.starts_with("usr/work") };
    let in_data_dir = file.strip_prefix(DATA_DIR).ok().and_then(|it| it.iter().next());
    ["var/log/pods", "var/log/containers", "var/lib/kubelet", NEW_STORE].iter().any(|it| file.starts_with(it))
        || in_data_dir.is_some_and(|name| NOT_COPIED.split_whitespace().any(|skipped| skipped == name))
}

impl RealCluster {
    pub(super) fn snapshot(&self, to: &Path) -> Result<()> {
        let server = self.servers_in(&[NodeState::Running]).first().copied();
        let server = server.context("every server is stopped or disconnected; start or connect one")?;
        // The list is also a linearizable read, after which this server has every acknowledged write.
        let pods = self.pods()?;
        let _one_at_a_time = lock(&self.snapshotting);
        server.run(&["snapshot", "save", &format!("/{NEW_STORE}")])?;
        let machines = Vec::from_iter(self.nodes.iter().map(|node| node.machine()));
        let set_frozen = |is_frozen| {
            let results =
                Vec::from_iter(machines.iter().flat_map(|it| it.as_ref()).map(|it| it.set_frozen(is_frozen)));
            results.into_iter().collect::<Result<()>>()
        };
        let copied = set_frozen(true).and_then(|()| backup::copy_tree(&self.around.data, to, is_skipped));
        set_frozen(false).and(copied)?;
        let saved = node::root(&self.around.data, &server.spec.name).join(NEW_STORE);
        fs::rename(saved, node::root(to, &self.nodes[0].spec.name).join(STORE))?;
        readiness::ready_pods(&pods).write(to)
    }

    /// The cluster keeps running until the snapshot has been copied, so a full disk changes nothing.
    pub fn reset(&mut self, snapshot: &Path) -> Result<Vec<String>> {
        self.require_program()?;
        let scratch = self.cluster.home.scratch()?;
        let data = scratch.path.join("data");
        fs::create_dir(&data)?;
        backup::copy_tree(snapshot, &data, |_| false).context("copying the snapshot")?;
        if self.cluster.spec().durable {
            rustix::fs::syncfs(crate::home::open(&data)?)?;
        }
        in_parallel::<_, _, ()>(0..self.nodes.len(), |index| self.cut_power(index))?;
        self.images = None;
        swap_into_place(&data, &self.around.data)?;
        // It now has the replaced files, which may be many. If this process exits first, a sweep finishes.
        std::thread::spawn(|| drop(scratch));
        self.serve_images()?;
        self.start_nodes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_and_host_paths_are_copied_and_containers_are_not() {
        for (path, expect) in [
            ("images/store", false),
            ("nodes/a/root/data/store", false),
            ("nodes/a/root/var/lib/corten/volumes/pvc/store", false),
            ("nodes/a/root/var/lib/corten/pki/ca.key", false),
            ("nodes/a/usr/upper/local/bin/x", false),
            ("nodes/a/usr/work/work", true),
            ("nodes/a/root/var/lib/corten/store/meta", true),
            ("nodes/a/root/var/lib/corten/corten.runtime", true),
            ("nodes/a/root/var/log/pods/p", true),
        ] {
            assert_eq!(is_skipped(Path::new(path)), expect, "{path}");
        }
    }
}
