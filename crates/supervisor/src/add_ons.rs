//! Starts the control plane's tasks that upstream does not have: applying the manifests in `D/manifests`, and
//! warning about unsupported features in objects.

use std::time::Duration;

use addons::manifests::{self, Controller};
use addons::unsupported_features;
use anyhow::Result;
use client::Client;
use components::world::World;
use futures::FutureExt as _;
use machine::problems::Problems;
use machine::settings::options::Feature;
use machine::{Directory, Settings};
use tasks::{Finished, Tasks};

/// How long the start waits for the first pass, so that `up` can print its problems. containerd starts
/// meanwhile.
const FIRST_PASS: Duration = Duration::from_millis(300);

/// The client is an administrator's.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    client: &Client,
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

    let (folder, problems) = (directory.manifests(), Problems::of(directory));
    if settings.is_enabled(Feature::Manifests) {
        let record = directory.state().join("manifests.json");
        manifests::create_folder(&folder, &record);
        let (passed, first_pass) = tokio::sync::oneshot::channel();
        let (client, has_other_servers, mut passed) =
            (client.clone(), settings.is_replicated(), Some(passed));
        // It ends at once if it cannot read its record, and reports that itself.
        crate::leases::while_leading("manifests", leads, tasks, move |term| {
            Controller::new(
                folder.clone(),
                record.clone(),
                has_other_servers,
                client.clone(),
                problems.clone(),
            )
            .run(passed.take(), term.shutdown().clone())
            .map(|()| Finished)
        });
        // After the timeout, the pass continues in the background.
        let _ = tokio::time::timeout(FIRST_PASS, first_pass).await;
    }
    Ok(())
}
