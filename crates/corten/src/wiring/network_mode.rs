//! The cluster's `--pod-network`. A process keeps the mode that it has started with, and a worker restarts when
//! the servers publish another.

use std::net::IpAddr;

use anyhow::{Result, bail, ensure};
use api::core::v1::ConfigMap;
use client::{Client, Informer, ListParams};
use tokio::sync::watch;

use super::cgroups::has_cgroups;
use super::cluster_info::{NODE_SETTINGS, NodeSettings};
use super::node::Parts;
use crate::cluster::Directory;
use crate::cluster::directory::Settings;
use crate::cluster::options::PodNetworkMode;
use crate::cluster::problems::{Problem, Problems};
use crate::cluster::token::NAMESPACE;
use crate::replication::Restart;
use crate::world::World;

const SUBJECT: &str = "--pod-network";

/// Whether the change replaces the CNI plugin. Only the plugin that has connected a pod can disconnect it.
fn replaces_plugin(from: PodNetworkMode, to: PodNetworkMode) -> bool {
    (from == PodNetworkMode::None) != (to == PodNetworkMode::None)
}

/// Puts a worker into the mode that it has learned, and refuses the settings that cannot work.
pub fn resolve(directory: &Directory, kept: Option<&Settings>, mut settings: Settings) -> Result<Settings> {
    if let Some(kept) = kept {
        let is_possible = |to| !replaces_plugin(kept.pod_network(), to) || !has_cgroups(kept);
        if let Some(next) = settings.next_pod_network.take_if(|next| is_possible(*next)) {
            settings.default_pod_network = Some(next);
        }
        if !is_possible(settings.pod_network()) {
            bail!(
                "--pod-network cannot change from {} to {} while pods may run: run `corten down{}` first, which \
                 keeps the cluster's data",
                kept.pod_network(),
                settings.pod_network(),
                directory.as_flag()
            );
        }
    }
    if let Some(address) = settings.node.node_external_ip {
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        ensure!(
            !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || is_link_local),
            "--node-external-ip {address}: give the address at which other networks reach this machine"
        );
    }
    Ok(settings)
}

/// Follows the published mode until the shutdown. Call it after the start, which cannot be restarted.
pub fn follow(directory: &Directory, settings: &Settings, client: Client, world: &World, parts: &Parts) {
    if settings.server.is_none() && settings.replication.is_none() {
        return;
    }
    let one = ListParams::fields(format!("metadata.name={NODE_SETTINGS}"));
    let informer: Informer<ConfigMap> = Informer::new(client, NAMESPACE, one, world.entropy.clone());
    let (sender, mut published) = watch::channel(None);
    informer.add_handler(move |event| {
        if let Ok(shared) = NodeSettings::read(event.object()) {
            sender.send_replace(Some(shared.pod_network.unwrap_or(PodNetworkMode::Routes)));
        }
    });
    let (directory, settings, shutdown) = (directory.clone(), settings.clone(), parts.shutdown.clone());
    parts.spawn_vital("following the cluster's --pod-network", async move {
        let react = async {
            while published.changed().await.is_ok() {
                let Some(mode) = *published.borrow_and_update() else { continue };
                adopt(&directory, &settings, mode)?;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            () = informer.run(shutdown) => Ok(()),
            result = react => result,
        }
    });
}

fn adopt(directory: &Directory, settings: &Settings, published: PodNetworkMode) -> Result<()> {
    let (own, problems, flag) = (settings.pod_network(), Problems::of(directory), directory.as_flag());
    let next_pod_network = (settings.server.is_some() && published != own).then_some(published);
    if let Some(saved) = directory.settings()?.filter(|saved| saved.next_pod_network != next_pod_network) {
        directory.save(&Settings { next_pod_network, ..saved })?;
    }
    let remedy = if published == own {
        problems.clear(SUBJECT);
        return Ok(());
    } else if settings.server.is_none() {
        "start all servers with the same --pod-network".to_owned()
    } else if replaces_plugin(own, published) {
        format!("run `corten down{flag}` here, which stops this node's pods, and start the node again")
    } else {
        return Err(Restart("with the cluster's new --pod-network").into());
    };
    let message = format!("the cluster has changed to {published}, and this node still uses {own}");
    problems.report(&Problem::error(SUBJECT, message, remedy));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_adopts_the_published_mode_and_a_server_reports_it() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let ranges = crate::cluster::ranges::plan(None, None, &[]).unwrap();
        // As the last release has saved it.
        let server: Settings = tree::from_value(tree::json!({
            "format": 1, "nodeName": "a", "securePort": 6443, "kubeletPort": 10250, "id": "none",
            "advertiseAddress": "192.0.2.1", "ranges": ranges,
        }))
        .unwrap();
        let worker = Settings { server: Some("https://192.0.2.9:6443".into()), ..server.clone() };
        for (settings, published, restarts, problems, next_start) in [
            (&worker, PodNetworkMode::Routes, false, 0, PodNetworkMode::Routes),
            (&worker, PodNetworkMode::Wireguard, true, 0, PodNetworkMode::Wireguard),
            (&worker, PodNetworkMode::None, false, 1, PodNetworkMode::None),
            (&server, PodNetworkMode::None, false, 1, PodNetworkMode::Routes),
        ] {
            directory.save(settings).unwrap();
            let result = adopt(&directory, settings, published);
            assert_eq!(result.is_err_and(|error| error.is::<Restart>()), restarts, "{published}");
            assert_eq!(Problems::of(&directory).list().len(), problems, "{published}");
            let saved = directory.settings().unwrap().unwrap();
            assert_eq!(resolve(&directory, Some(&saved), saved.clone()).unwrap().pod_network(), next_start);
        }
    }
}
