//! The one place where each part's own configuration is derived from the settings. `supervisor` hands these
//! to the parts, none of which holds the settings while it runs.

pub mod backups;
pub mod certificates;
pub mod component_options;
pub mod kubelet;
pub mod membership;
pub mod monitoring;
pub mod network;
pub mod network_pod;
pub mod traffic;

use anyhow::Result;
use components::component_args::Component;
use settings::problems::Problems;
use settings::{Directory, Settings};

use crate::snapshots::{self, Snapshots};

/// Runs `work`, which configures a component for this start, and reports its warnings.
pub fn configure<T>(
    directory: &Directory,
    component: &Component,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let mut warnings = Vec::new();
    let result = component.configure(&mut warnings, work);
    warnings.iter().for_each(|warning| Problems::of(directory).report(warning));
    result
}

/// The scheduled snapshots, if any, and the mark in the names of all snapshots of this server. A first start
/// learns `cluster_id` only when its store is open.
pub fn snapshots(
    directory: &Directory,
    settings: &Settings,
    cluster_id: Option<String>,
) -> Result<(Option<Snapshots>, String)> {
    let identified = Settings { cluster_id, ..settings.clone() };
    Ok((Snapshots::new(directory, &identified)?, snapshots::mark(&identified)))
}
