//! `--feature-gates` for all components except the API server. Installers pass the same list to each, so all
//! accept the same gates.

use anyhow::{Context, Result};
use apiserver::feature_gates::Gates;
use clap::Args;

use super::unsupported::warn_of_ignored_gates;
use super::warnings::warn;

/// The gates that the controllers support both on and off.
pub const SCALE_TO_ZERO: &str = "HPAScaleToZero";
pub const TOLERANCE: &str = "HPAConfigurableTolerance";
pub const MAX_UNAVAILABLE: &str = "MaxUnavailableStatefulSet";
pub const STORAGE_VERSIONS: &str = "StorageVersionAPI";

#[derive(Args, Clone, Debug)]
pub struct FeatureGateFlags {
    /// Feature gates to turn on or off, as NAME=true or NAME=false
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    feature_gates: Vec<String>,
}

const CHANGEABLE: [&str; 4] = [SCALE_TO_ZERO, TOLERANCE, MAX_UNAVAILABLE, STORAGE_VERSIONS];

impl FeatureGateFlags {
    /// Validates the gates for a component that none of the changeable gates affects.
    pub fn check_unused(&self, component: &str) -> Result<()> {
        let (gates, defaults) = (self.gates()?, Gates::default());
        for name in CHANGEABLE.into_iter().filter(|name| gates.enabled(name) != defaults.enabled(name)) {
            warn(format!("the feature gate {name} has no effect on {component}"));
        }
        Ok(())
    }

    /// Parses the gates. Only those that the controllers support both on and off can be changed.
    pub fn gates(&self) -> Result<Gates> {
        Gates::parse_among(&self.feature_gates.join(","), &CHANGEABLE)
            .inspect(warn_of_ignored_gates)
            .context("--feature-gates")
    }
}
