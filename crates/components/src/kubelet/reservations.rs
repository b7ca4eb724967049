//! The node resources that pods cannot use: `kubeReserved` and `systemReserved`.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail};
use apimachinery::quantity::Quantity;
use ordered::CollectOrdered;

const RESOURCES: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];

/// Sums the amounts by resource. Pods are affected equally by both kinds of reservation.
pub fn sum(amounts: impl Iterator<Item = (String, String)>) -> Result<BTreeMap<String, String>> {
    let mut sums: BTreeMap<String, Quantity> = BTreeMap::new();
    for (name, text) in amounts {
        if !RESOURCES.contains(&name.as_str()) {
            bail!("{name} cannot be reserved, only {}", RESOURCES.join(", "));
        }
        let mut amount = Quantity::parse(&text).map_err(|error| anyhow!("{name} {text:?}: {error}"))?;
        if amount.sign() < 0 {
            bail!("{name} {text:?} is negative");
        }
        if name == "cpu" {
            // To the nearest millicore, as upstream.
            amount = Quantity::from_milli(amount.scaled_value(-6).saturating_add(500) / 1000);
        }
        sums.entry(name).or_default().add(&amount);
    }
    Ok(sums.into_iter().map(|(name, sum)| (name, sum.canonical())).collect_map())
}

/// Validates `enforceNodeAllocatable`. Only the cgroup of all pods gets limits.
pub(crate) fn check_enforced(upon: &[String], cgroups_per_qos: bool) -> Result<()> {
    if upon.iter().any(|name| name == "none") {
        if upon.len() > 1 {
            bail!("enforceNodeAllocatable: none cannot be combined with other values");
        }
        return Ok(());
    }
    if let Some(other) = upon.iter().find(|name| *name != "pods") {
        bail!("enforceNodeAllocatable {other:?}: only pods is supported");
    }
    if !upon.is_empty() && !cgroups_per_qos {
        bail!("enforceNodeAllocatable needs cgroupsPerQOS");
    }
    Ok(())
}
