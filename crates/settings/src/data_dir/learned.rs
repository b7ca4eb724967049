//! What a running machine finds out, and its next start needs. This is the only way in which a running part
//! writes to the saved settings; those of its own process stay as they are.

use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};

use crate::options::{Feature, PodNetworkMode};
use crate::{ClusterSettings, Directory};

pub enum Learned {
    /// The cluster's identity, once its store exists.
    ClusterId(String),
    /// The store is a member, and these are the peer URLs of the others.
    Peers(Vec<String>),
    /// The mode that the servers publish, if this worker still uses another.
    NextPodNetwork(Option<PodNetworkMode>),
    /// The features that the servers have turned off on all nodes.
    DisabledOnAllNodes(Vec<Feature>),
    /// No worker looks for this server at its former address.
    WorkersHaveFollowed,
    /// The cluster's settings. A key that they no longer have returns to its default.
    ClusterSettings(ClusterSettings),
}

impl Directory {
    /// The caller's process holds the pid file.
    pub fn remember(&self, learned: Learned) -> Result<()> {
        // Without it, one part could overwrite what another has just saved.
        static UPDATE: Mutex<()> = Mutex::new(());
        let _guard = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        let saved = self.settings()?.context("the settings are gone")?;
        let mut next = saved.clone();
        match learned {
            Learned::ClusterId(id) => next.cluster_id = Some(id),
            Learned::Peers(peers) => next.replication.get_or_insert_default().peers = peers,
            Learned::NextPodNetwork(mode) => next.next_pod_network = mode,
            Learned::DisabledOnAllNodes(all) => next.control_plane.k3s.set_disabled_features(&all),
            Learned::WorkersHaveFollowed => next.former_address = None,
            Learned::ClusterSettings(values) => {
                next.cluster_settings.values_mut().for_each(Vec::clear);
                next.cluster_settings.extend(values);
            }
        }
        if next != saved {
            self.save(&next)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_that_save_at_the_same_time_lose_nothing() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.save(&crate::example()).unwrap();
        let peers = vec!["https://192.0.2.3:2380".to_owned()];
        let all = [
            Learned::ClusterId("1".into()),
            Learned::Peers(peers.clone()),
            Learned::NextPodNetwork(Some(PodNetworkMode::Vxlan)),
        ];
        std::thread::scope(|scope| {
            for learned in all {
                scope.spawn(|| directory.remember(learned).unwrap());
            }
        });
        let saved = directory.settings().unwrap().unwrap();
        assert_eq!(saved.cluster_id.as_deref(), Some("1"));
        assert_eq!(saved.replication.unwrap().peers, peers);
        assert_eq!(saved.next_pod_network, Some(PodNetworkMode::Vxlan));
    }
}
