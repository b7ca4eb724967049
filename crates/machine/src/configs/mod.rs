//! The one place where each part's own configuration is derived from the settings.

pub mod component_options;
pub mod kubelet;
pub mod network;
pub mod traffic;

use anyhow::Result;
use components::component_args::Component;

use crate::data_dir::Directory;
use crate::problems::Problems;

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
