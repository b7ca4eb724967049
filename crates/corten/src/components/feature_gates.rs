//! `--feature-gates` of the components but the API server. Installers give all the same list, so all take the same.

use anyhow::{Context, Result};
use apiserver::server::features::Gates;
use clap::Args;

use super::absent::note_gates;
use super::warnings::warn;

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

const CHANGEABLE: [&str; 4] = [SCALE_TO_ZERO, TOLERANCE, MAX_UNAVAILABLE, STORAGE_VERSIONS];

impl Features {
    /// Checks the gates for a component that depends on none of those that can be changed.
    pub fn check_unused(&self, component: &str) -> Result<()> {
        let (gates, defaults) = (self.gates()?, Gates::default());
        for name in CHANGEABLE.into_iter().filter(|name| gates.enabled(name) != defaults.enabled(name)) {
            warn(format!("the feature gate {name} has no effect on {component}"));
        }
        Ok(())
    }

    /// Only those can be changed that controllers can do either way.
    pub fn gates(&self) -> Result<Gates> {
        Gates::parse_among(&self.feature_gates.join(","), &CHANGEABLE)
            .inspect(note_gates)
            .context("--feature-gates")
    }
}
