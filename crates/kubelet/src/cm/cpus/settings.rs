//! The CPU manager's configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use super::set::{self, CpuSet};

const FULL_CORES: &str = "full-pcpus-only";
const STRICT_RESERVATION: &str = "strict-cpu-reservation";
const UNSUPPORTED_OPTIONS: [&str; 4] = [
    "align-by-socket",
    "distribute-cpus-across-cores",
    "distribute-cpus-across-numa",
    "prefer-align-cpus-by-uncorecache",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CpuManagerSettings {
    /// Whether `cpuManagerPolicy` is `static`.
    pub is_static: bool,
    /// A container gets whole cores, or its pod is rejected.
    pub full_pcpus_only: bool,
    /// The reserved CPUs are not in the shared pool.
    pub strict_cpu_reservation: bool,
    /// `reservedSystemCPUs`. If empty, as many CPUs are chosen as the reservations add up to.
    pub reserved: CpuSet,
    pub reconcile_period: Duration,
}

impl Default for CpuManagerSettings {
    fn default() -> CpuManagerSettings {
        CpuManagerSettings {
            is_static: false,
            full_pcpus_only: false,
            strict_cpu_reservation: false,
            reserved: CpuSet::new(),
            reconcile_period: Duration::from_secs(10),
        }
    }
}

impl CpuManagerSettings {
    pub fn set_policy(&mut self, name: &str) -> Result<(), String> {
        if !matches!(name, "" | "none" | "static") {
            return Err(format!("cpuManagerPolicy {name:?}: give none or static"));
        }
        self.is_static = name == "static";
        Ok(())
    }

    /// Replaces all options.
    pub fn set_options(&mut self, options: &BTreeMap<String, String>) -> Result<(), String> {
        (self.full_pcpus_only, self.strict_cpu_reservation) = (false, false);
        for (name, value) in options {
            let is_on = go_compat::parse_bool(value)
                .ok_or_else(|| format!("cpuManagerPolicyOptions: {name} is {value:?}: give true or false"))?;
            match name.as_str() {
                FULL_CORES => self.full_pcpus_only = is_on,
                STRICT_RESERVATION => self.strict_cpu_reservation = is_on,
                _ if !is_on && UNSUPPORTED_OPTIONS.contains(&name.as_str()) => {}
                _ => {
                    return Err(format!(
                        "cpuManagerPolicyOptions: {name} is not supported, only {FULL_CORES} and \
                         {STRICT_RESERVATION}"
                    ));
                }
            }
        }
        Ok(())
    }

    pub fn set_reserved(&mut self, list: &str) -> Result<(), String> {
        self.reserved = set::parse(list).map_err(|error| format!("reservedSystemCPUs: {error}"))?;
        Ok(())
    }

    /// Checks the settings against each other, and against the reserved amounts by resource name.
    pub fn check(&self, amounts: &BTreeMap<String, String>) -> Result<(), String> {
        if !self.is_static && (self.full_pcpus_only || self.strict_cpu_reservation) {
            return Err("cpuManagerPolicyOptions need cpuManagerPolicy static".into());
        }
        if self.is_static && self.reserved.is_empty() && reserved_count(amounts) == 0 {
            return Err(
                "cpuManagerPolicy static needs a CPU for the shared pool: set reservedSystemCPUs, or \
                        cpu in systemReserved or kubeReserved"
                    .into(),
            );
        }
        Ok(())
    }
}

/// The reserved amount of CPU, rounded up to whole CPUs.
pub fn reserved_count(amounts: &BTreeMap<String, String>) -> usize {
    let amount = amounts.get("cpu").and_then(|text| apimachinery::quantity::Quantity::parse(text).ok());
    amount.and_then(|amount| usize::try_from(amount.value()).ok()).unwrap_or_default()
}
