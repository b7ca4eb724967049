//! The cluster's `--pod-network`. A process keeps the mode that it has started with, and a worker restarts when
//! the servers publish another.

use anyhow::Result;
use api::core::v1::ConfigMap;
use client::{Client, Informer, ListParams};
use machine::node_settings::{NODE_SETTINGS, NodeSettings};
use machine::resolve::network_mode::replaces_plugin;
use process::world::World;
use replication::Restart;
use settings::data_dir::learned::Learned;
use settings::join_token::NAMESPACE;
use settings::options::{Feature, PodNetworkMode};
use settings::problems::{Problem, Problems};
use settings::{Directory, Role, Settings};
use tasks::Tasks;
use tokio::sync::watch;

const SUBJECT: &str = "--pod-network";

/// Follows the published mode until the shutdown. Call it after the start, which cannot be restarted.
pub fn follow(directory: &Directory, settings: &Settings, client: Client, world: &World, tasks: &Tasks) {
    if settings.role() == Role::Server && !settings.is_replicated() {
        return;
    }
    let one = ListParams::fields(format!("metadata.name={NODE_SETTINGS}"));
    let informer: Informer<ConfigMap> = Informer::new(client, NAMESPACE, one, world.entropy.clone());
    let (sender, mut published) = watch::channel(None);
    informer.add_handler(move |event| {
        if let Ok(shared) = NodeSettings::read(event.object()) {
            sender.send_replace(shared.pod_network.map(|mode| (mode, shared.disabled)));
        }
    });
    informer.start(tasks);
    let (directory, own) = (directory.clone(), tasks.clone());
    let (role, in_use) = (settings.role(), settings.pod_network());
    let disabled_now = settings.control_plane.k3s.disabled_features();
    tasks.vital("pod-network-mode", async move {
        while published.changed().await.is_ok() {
            let Some((mode, disabled)) = published.borrow_and_update().clone() else { continue };
            let adopted = adopt(&directory, role, in_use, mode)
                .and_then(|()| adopt_disabled(&directory, role, &disabled_now, disabled));
            match adopted.map_err(anyhow::Error::downcast::<Restart>) {
                Ok(()) => {}
                Err(Ok(restart)) => own.fail("pod-network-mode", restart),
                Err(Err(error)) => return Err(error),
            }
        }
        Ok(())
    });
}

fn adopt(directory: &Directory, role: Role, own: PodNetworkMode, published: PodNetworkMode) -> Result<()> {
    let (problems, flag) = (Problems::of(directory), directory.as_flag());
    let next_pod_network = (role == Role::Worker && published != own).then_some(published);
    directory.remember(Learned::NextPodNetwork(next_pod_network))?;
    let remedy = if published == own {
        problems.clear(SUBJECT);
        return Ok(());
    } else if role != Role::Worker {
        format!("give all servers one mode: corten config set{flag} pod-network=MODE")
    } else if replaces_plugin(own, published) {
        format!("run `corten down{flag}` here, which stops this node's pods, and start the node again")
    } else {
        return Err(Restart("with the cluster's new --pod-network").into());
    };
    let message = format!("the cluster has changed to {published}, and this node still uses {own}");
    problems.report(&Problem::error(SUBJECT, message, remedy));
    Ok(())
}

/// As in k3s, the servers' `--disable-kube-proxy` and `--disable-network-policy` hold on the workers too.
fn adopt_disabled(directory: &Directory, role: Role, own: &[Feature], published: Vec<Feature>) -> Result<()> {
    if role != Role::Worker || published == own {
        return Ok(());
    }
    directory.remember(Learned::DisabledOnAllNodes(published))?;
    Err(Restart("with the features that the servers have turned on or off").into())
}

#[cfg(test)]
mod tests {
    use machine::resolve::network_mode::resolve;

    use super::*;

    #[test]
    fn a_worker_adopts_the_published_mode_and_a_server_reports_it() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let server = settings::example();
        let worker = Settings { server: Some("https://192.0.2.9:6443".into()), ..server.clone() };
        for (settings, published, restarts, problems, next_start) in [
            (&worker, PodNetworkMode::Routes, false, 0, PodNetworkMode::Routes),
            (&worker, PodNetworkMode::Wireguard, true, 0, PodNetworkMode::Wireguard),
            (&worker, PodNetworkMode::None, false, 1, PodNetworkMode::None),
            (&server, PodNetworkMode::None, false, 1, PodNetworkMode::Routes),
        ] {
            directory.save(settings).unwrap();
            let result = adopt(&directory, settings.role(), settings.pod_network(), published);
            assert_eq!(result.is_err_and(|error| error.is::<Restart>()), restarts, "{published}");
            assert_eq!(Problems::of(&directory).list().len(), problems, "{published}");
            let saved = directory.settings().unwrap().unwrap();
            assert_eq!(resolve(&directory, Some(&saved), saved.clone()).unwrap().pod_network(), next_start);
        }
    }
}
