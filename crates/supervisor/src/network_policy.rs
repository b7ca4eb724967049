//! Connects the NetworkPolicy enforcer to the kubelet, and lets joined nodes read what it needs.

use std::path::PathBuf;

use anyhow::{Context, Result};
use apiserver::network_peer::SUBRESOURCE;
use client::{Backoff, Client, Gvr};
use kubelet::{Kubelet, NetworkGate};
use network::status::{Failure, Part};
use network::{cni, policy};
use process::world::World;
use settings::options::Feature;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tasks::Tasks;
use tree::{Value, json};

use crate::control_plane::Admin;
use crate::network_status::status;

const RBAC: &str = "rbac.authorization.k8s.io";
/// The role that lets nodes watch NetworkPolicies.
const POLICY_READERS: &str = "corten:network-policy-reader";
/// The role that lets nodes watch the labels, addresses and ports of Pods, and the labels of Namespaces.
const PEER_READERS: &str = "corten:network-policy-peer-reader";
const GRANT_SUBJECT: &str = "NetworkPolicy permissions of joined nodes";

/// Call it before the kubelet runs. `admin` exists only on the machine of the control plane.
pub fn start(
    directory: &Directory,
    settings: &Settings,
    node_client: &Client,
    admin: Option<&Admin>,
    kubelet: &Kubelet,
    world: &World,
    tasks: &Tasks,
) -> Option<policy::Handle> {
    let (config, status) = (config(directory, settings), status(directory));
    let handle = if settings.is_enabled(Feature::NetworkPolicy) {
        let client = admin.map_or(node_client, |admin| &admin.node_client).with_user_agent("network-policy");
        let enforcer = policy::Enforcer::build(config, client, status, world.entropy.clone());
        let handle = enforcer.handle();
        kubelet.add_network_gate(gate(handle.clone()));
        let source = handle.clone();
        kubelet.metrics_sources().add(move || {
            let handle = source.clone();
            Box::pin(async move { handle.metrics().await })
        });
        enforcer.start(tasks);
        Some(handle)
    } else {
        tasks.graceful().job("network-policy/cleanup", async move {
            if let Err(error) = cleanup(&config.table, &config.bridge).await {
                let message = format!("it is disabled, but its rules may be left: {}", error.chain());
                let remedy = format!("if it exists, run `nft delete table inet {}`", config.table);
                status.report(Part::NetworkPolicy, Some(Failure::warning(message, remedy)));
            }
        });
        None
    };
    if let Some(admin) = admin {
        let grants =
            Grants { admin: admin.client.clone(), directory: directory.clone(), world: world.clone() };
        tasks.job("network-policy/permissions", grants.run(handle.clone()));
    }
    handle
}

/// Removes the rules.
pub async fn remove(directory: &Directory) -> Result<()> {
    let names = cni::names(&directory.root);
    cleanup(&policy::table_name(&names), &names.bridge).await.context("removing the NetworkPolicy rules")
}

async fn cleanup(table: &str, bridge: &str) -> linux::Result<()> {
    // It exists only while the cluster has a policy.
    let _ = std::fs::remove_file(checkpoint(table));
    policy::cleanup(table, bridge).await
}

fn checkpoint(table: &str) -> PathBuf {
    format!("/run/{table}.nft").into()
}

fn config(directory: &Directory, settings: &Settings) -> policy::Config {
    let defaults = policy::Config::new(&settings.node_name, &cni::names(&directory.root));
    policy::Config {
        checkpoint: Some(checkpoint(&defaults.table)),
        cluster_cidrs: settings.ranges.pods.networks(),
        dns_address: settings.is_enabled(Feature::Dns).then(|| settings.ranges.dns_address()),
        ..defaults
    }
}

fn gate(handle: policy::Handle) -> NetworkGate {
    Box::new(move |pod, addresses| {
        let handle = handle.clone();
        Box::pin(async move { handle.admit(&pod, &addresses).await })
    })
}

/// Maintains the permissions of joined nodes.
struct Grants {
    admin: Client,
    directory: Directory,
    world: World,
}

impl Grants {
    /// The Node authorizer shows a node only its own pods. That stays so until the cluster has a policy, and
    /// is restored by a start without one. `handle` is `None` if the feature is disabled.
    async fn run(self, handle: Option<policy::Handle>) {
        // Also if it is disabled here, because a node that cannot list policies starts no pod.
        self.retry(|| self.grant(POLICY_READERS, "networking.k8s.io", json!(["networkpolicies"]))).await;
        let is_needed = match &handle {
            Some(handle) => handle.has_policies().await,
            None => false,
        };
        if !is_needed {
            self.retry(|| self.revoke(PEER_READERS)).await;
        }
        if let Some(handle) = handle {
            handle.wait_for_policy().await;
            let peers = ["namespaces", "pods"].map(|resource| format!("{resource}/{SUBRESOURCE}"));
            self.retry(|| self.grant(PEER_READERS, "", json!(peers))).await;
        }
    }

    async fn grant(&self, name: &str, group: &str, resources: Value) -> Result<()> {
        let rule = json!({"apiGroups": [group], "resources": resources, "verbs": ["list", "watch"]});
        membership::node_roles::grant_to_nodes(&self.admin, "", name, rule).await
    }

    async fn revoke(&self, name: &str) -> Result<()> {
        let bindings = self.admin.dynamic(&Gvr::new(RBAC, "v1", "clusterrolebindings"));
        match bindings.delete("", name, &client::background()).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.with_context(|| format!("deleting clusterrolebindings/{name}")),
        }
    }

    async fn retry<F: Future<Output = Result<()>>>(&self, write: impl Fn() -> F) {
        let mut backoff = Backoff::reflector();
        while let Err(error) = write().await {
            let remedy = "Corten keeps trying; remove what blocks it, such as a webhook";
            Problems::of(&self.directory).report(&Problem::warning(
                GRANT_SUBJECT,
                format!("{error:#}"),
                remedy,
            ));
            tokio::time::sleep(backoff.next(&*self.world.entropy)).await;
        }
        Problems::of(&self.directory).clear(GRANT_SUBJECT);
    }
}
