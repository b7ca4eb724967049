//! The volumes that `corten node remove` would leave without a node.

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::Client;
use cluster_backup::local_volumes::{self, LocalVolume, State};
use tokio::time::Instant;

use super::{binary_size, move_command};

/// The node may be a server that has just died as the leader, so the first attempts can fail.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// Names the node's volumes, each with its way out. If there are any, it asks on a terminal, unless `is_confirmed`.
/// Returns whether there are any.
pub async fn confirm(client: &Client, node: &str, is_confirmed: bool) -> Result<bool> {
    let mut volumes = list(client).await.with_context(|| format!("{node} was not removed"))?;
    volumes.retain(|volume| volume.node == node && volume.state != State::NodeRemoved);
    let Some(first) = volumes.first() else { return Ok(false) };
    eprintln!("these volumes are only on {node}, and no pod can use them once it is removed:");
    for volume in &volumes {
        let line = format!(
            "{}, {}, in {}",
            volume.claim.as_ref().unwrap_or(&volume.name),
            binary_size(volume.size_bytes),
            volume.path
        );
        eprintln!("  {}", line.replace(char::is_control, " "));
    }
    let commands = Vec::from_iter(volumes.iter().filter_map(move_command));
    let asks = !is_confirmed && std::io::stdin().is_terminal();
    if asks && first.state != State::NodeDown && !commands.is_empty() {
        eprintln!("to lose no data, move them first:");
        commands.iter().for_each(|command| eprintln!("  {command}"));
    } else if !commands.is_empty() {
        eprintln!("their data stays on that machine; join it again, or restore them onto another node:");
        commands.iter().for_each(|command| eprintln!("  {command} --from-backup"));
    }
    if asks && !crate::commands::ask(&format!("Remove {node}?"))? {
        bail!("nothing was changed");
    }
    Ok(true)
}

async fn list(client: &Client) -> Result<Vec<LocalVolume>> {
    let deadline = Instant::now() + LIST_TIMEOUT;
    loop {
        match tokio::time::timeout_at(deadline, local_volumes::list(client)).await {
            Ok(Err(_)) if Instant::now() + Duration::from_secs(1) < deadline => {
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
            result => return result.context("listing its volumes")?,
        }
    }
}
