//! Starts the control plane's tasks that upstream does not have: applying the manifests in `D/manifests`,
//! installing HelmCharts, and warning about unsupported features in objects.

use std::time::Duration;

use addons::manifests::{self, Controller, shared};
use addons::{helm, unsupported_features};
use anyhow::Result;
use client::Client;
use futures::FutureExt as _;
use process::world::World;
use settings::options::Feature;
use settings::problems::Problems;
use settings::{Directory, Settings};
use tasks::{Finished, Tasks};

/// How long the start waits for the first pass, so that `up` can print its problems. containerd starts
/// meanwhile.
const FIRST_PASS: Duration = Duration::from_millis(300);
const HELM_CRDS: Duration = Duration::from_secs(1);

/// The client is an administrator's.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    (client, store): (&Client, &etcd::Store),
    leads: tokio::sync::watch::Receiver<bool>,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let (clock, entropy) = (world.clock.clone(), world.entropy.clone());
    let sent = directory.state().join("warnings");
    let warner = client.clone();
    crate::leases::while_leading("unsupported-features", leads.clone(), tasks, move |term| {
        let ended = term.shutdown().clone();
        unsupported_features::run(warner.clone(), sent.clone(), clock.clone(), entropy.clone(), ended)
    });

    let (served, helm_crds) = tokio::sync::oneshot::channel();
    let mut served = Some(served);
    if let Some(config) = helm::Config::of(directory, settings) {
        let (client, world, mut served) = (client.clone(), world.clone(), served.take());
        crate::leases::while_leading("helm", leads.clone(), tasks, move |term| {
            helm::run(config.clone(), client.clone(), world.clone(), served.take(), term)
        });
    }
    drop(served);

    if !settings.is_enabled(Feature::Manifests) {
        return Ok(());
    }
    // A restore leaves one server, with the manifests that were given to all.
    if settings.is_replicated() || shared::exists(client).await {
        start_shared_manifests(directory, settings, (client, store), leads, world, tasks);
        return Ok(());
    }
    let (folder, record, problems) =
        (directory.manifests(), directory.manifests_record(), Problems::of(directory));
    manifests::create_folder(&folder, &record);
    // A first pass before the CRDs are served would report each HelmChart as an unknown kind.
    if folder.read_dir().is_ok_and(|mut files| files.next().is_some()) {
        let _ = tokio::time::timeout(HELM_CRDS, helm_crds).await;
    }
    let (passed, first_pass) = tokio::sync::oneshot::channel();
    let (client, mut passed) = (client.clone(), Some(passed));
    // It ends at once if it cannot read its record, and reports that itself.
    crate::leases::while_leading("manifests", leads, tasks, move |term| {
        Controller::new(folder.clone(), record.clone(), client.clone(), problems.clone())
            .run(passed.take(), term.shutdown().clone())
            .map(|()| Finished)
    });
    // After the timeout, the pass continues in the background.
    let _ = tokio::time::timeout(FIRST_PASS, first_pass).await;
    Ok(())
}

fn start_shared_manifests(
    directory: &Directory,
    settings: &Settings,
    (client, store): (&Client, &etcd::Store),
    leads: tokio::sync::watch::Receiver<bool>,
    world: &World,
    tasks: &Tasks,
) {
    let (store, name, is_replicated) = (store.clone(), settings.node_name.clone(), settings.is_replicated());
    let servers = move || match is_replicated {
        true => store.members().into_iter().map(|member| member.name).collect(),
        false => vec![name.clone()],
    };
    let server = shared::Server {
        name: settings.node_name.clone(),
        directory: directory.clone(),
        client: client.clone(),
        all_servers: std::sync::Arc::new(servers),
        leads: leads.clone(),
        world: world.clone(),
    };
    let leader = server.start(tasks);
    crate::leases::while_leading("manifests", leads, tasks, move |term| {
        leader.clone().run(term.shutdown().clone()).map(|()| Finished)
    });
}
