//! `--feature-gates` of the controller manager and the scheduler. Installers give both the same list, so both take the same.

use anyhow::{Context, Result};
use apiserver::server::features::Gates;
use clap::Args;

use super::absent::note_gates;

/// What controllers can do either way.
pub const SCALE_TO_ZERO: &str = "HPAScaleToZero";
pub const TOLERANCE: &str = "HPAConfigurableTolerance";
pub const MAX_UNAVAILABLE: &str = "MaxUnavailableStatefulSet";
pub const STORAGE_VERSIONS: &str = "StorageVersionAPI";

#[derive(Args, Clone, Debug)]
pub struct Features {
    /// Features to turn on or off, as NAME=true
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    feature_gates: Vec<String>,
}

impl Features {
    /// Only those can be changed that controllers can do either way.
    pub fn gates(&self) -> Result<Gates> {
        let changeable = [SCALE_TO_ZERO, TOLERANCE, MAX_UNAVAILABLE, STORAGE_VERSIONS];
        Gates::parse_among(&self.feature_gates.join(","), &changeable)
            .inspect(note_gates)
            .context("--feature-gates")
    }
}
