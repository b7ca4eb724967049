//! What a server's node uses of its control plane. It exists first, so that the node can start from its saved state
//! while the store waits for other machines.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use apiserver::server::ApiServer;
use client::{Client, Transport};
use machine::snapshots::Snapshots;
use node_link::saved_state::{self, SavedState};
use settings::{Directory, Settings};
use tokio::sync::watch;

use crate::component_metrics::ControlPlaneMetrics;
use crate::control_plane::Admin;
use crate::node;
use crate::transport::{self, ADMIN, ADMIN_GROUPS, Deferred};

pub struct NodeLink {
    /// `None` until the control plane has started.
    server: watch::Sender<Option<Arc<ApiServer>>>,
    pub leads: watch::Sender<bool>,
    pub metrics: Arc<ControlPlaneMetrics>,
    /// `None` if the store needs no other machine.
    pub saved_state: Option<SavedState>,
}

impl NodeLink {
    pub fn new(directory: &Directory, settings: &Settings) -> Result<NodeLink> {
        let server = watch::Sender::new(None);
        let saved_state = if settings.runs_pods() && (settings.is_replicated() || settings.etcd.is_some()) {
            let servers = Arc::new(Deferred::new(server.subscribe(), ADMIN, &ADMIN_GROUPS));
            Some(SavedState::new(servers, directory, &settings.node_name))
        } else {
            // A server that was one of several before a restore has left it.
            saved_state::remove(directory).context("removing the saved state")?;
            None
        };
        Ok(NodeLink { server, leads: watch::Sender::new(false), metrics: Arc::default(), saved_state })
    }

    /// Sends the node's requests to `server` from now on.
    pub fn connect(&self, server: &Arc<ApiServer>) {
        self.server.send_replace(Some(server.clone()));
        self.saved_state.iter().for_each(SavedState::go_live);
    }

    pub fn clients(&self, settings: &Settings, snapshots: Option<Snapshots>) -> node::Clients {
        let node_user = format!("system:node:{}", settings.node_name);
        let (state, admin) =
            (self.saved_state.as_ref(), |state| self.client(state, ADMIN, &ADMIN_GROUPS, "corten"));
        node::Clients {
            kubelet: self.client(state, &node_user, &["system:nodes"], "kubelet"),
            renewals: Default::default(),
            proxy: self.client(state, "system:kube-proxy", &[], "kube-proxy"),
            // It provisions volumes as upstream's binder does with in-tree plugins, so it uses that account.
            volumes: self.client(
                None,
                "system:serviceaccount:kube-system:persistent-volume-binder",
                &["system:serviceaccounts", "system:serviceaccounts:kube-system"],
                "local-path-provisioner",
            ),
            admin: Some(Admin {
                client: admin(None),
                node_client: admin(state),
                leads: self.leads.subscribe(),
                metrics: self.metrics.clone(),
                snapshots,
            }),
            servers: None,
            saved_state: self.saved_state.clone(),
        }
    }

    /// Without a `state`, its requests wait for the control plane.
    fn client(&self, state: Option<&SavedState>, user: &str, groups: &[&str], agent: &str) -> Client {
        let deferred =
            || -> Arc<dyn Transport> { Arc::new(Deferred::new(self.server.subscribe(), user, groups)) };
        let server = self.server.borrow().clone();
        match (state, server) {
            (Some(state), _) => Client::new(Arc::new(state.with_servers(deferred())), agent),
            (None, Some(server)) => transport::node_client(&server, user, groups, agent),
            (None, None) => Client::new(deferred(), agent),
        }
    }
}
