//! A runtime that `--container-runtime-endpoint` names. It has its own configuration, and may have other
//! users.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use cri::RuntimeKind;
use cri::containerd::Images;
use machine::container_runtime::external::unused_settings;
use settings::problems::Problems;
use settings::{Directory, Settings};
use tasks::{Finished, Tasks};

use super::{cni_directories, cni_file, images_folder, trial_sandbox};

/// The start continues if the runtime does not respond within this time. The node is then not Ready, and
/// reports why.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY: Duration = Duration::from_secs(1);

/// Gives the runtime the cluster's CNI configuration and images, and reports what will not work.
///
/// # Errors
/// When what listens at the endpoint does not serve the CRI.
pub async fn prepare(
    directory: &Directory,
    settings: &Settings,
    client: &cri::Client,
    tasks: &Tasks,
) -> Result<()> {
    if let Some(problem) = unused_settings(directory, settings) {
        Problems::of(directory).report(&problem);
    }
    let has_bridge = settings.has_own_pod_network();
    if let Ok(connected) = tokio::time::timeout(RESPONSE_TIMEOUT, connect(client)).await {
        return set_up(directory, client, connected?, has_bridge, tasks).await;
    }
    let (directory, client, later) = (directory.clone(), client.clone(), tasks.clone());
    tasks.vital("external-runtime", async move {
        let work = async { set_up(&directory, &client, connect(&client).await?, has_bridge, &later).await };
        work.await.context("preparing the container runtime").map(|()| Finished)
    });
    Ok(())
}

/// The runtime, and the configuration that it reports. That may hold passwords.
async fn configuration(client: &cri::Client) -> Result<(RuntimeKind, tree::Value), cri::Error> {
    let info = client.info().await?;
    let configuration = info.get("config").and_then(|text| serde_json::from_str(text).ok());
    Ok((client.kind().await?, configuration.unwrap_or_default()))
}

/// Waits until the runtime responds, and returns its [`configuration`].
pub(super) async fn connect(client: &cri::Client) -> Result<(RuntimeKind, tree::Value)> {
    loop {
        match configuration(client).await {
            Ok(configuration) => return Ok(configuration),
            Err(error) if error.is_unimplemented() => bail!(
                "{} does not serve the CRI v1 ({error}). Docker's containerd has it switched off: remove \"cri\" from \
                 disabled_plugins in /etc/containerd/config.toml and run `systemctl restart containerd`. Or leave \
                 --container-runtime-endpoint out, and Corten runs its own runtime",
                client.path().display()
            ),
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

async fn set_up(
    directory: &Directory,
    client: &cri::Client,
    (kind, configuration): (RuntimeKind, tree::Value),
    has_bridge: bool,
    tasks: &Tasks,
) -> Result<()> {
    match has_bridge {
        true => cni_file::maintain(directory, &configuration, tasks)?,
        false => cni_file::remove(directory)?,
    }
    if has_bridge && kind != RuntimeKind::Containerd {
        cni_directories::check(directory, client, kind, tasks);
    }
    images_folder::start(directory, (client, Images::at(client.path())), Some(client.path()), tasks).await?;
    trial_sandbox::check(directory, client, trial_sandbox::Backend::External(kind), tasks).await;
    Ok(())
}
