//! `--feature-gates`, and the `featureGates` of configuration files.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use api::feature_gates::{self, Gates};
use clap::Args;

use super::warnings::warn;

#[derive(Args, Clone, Debug)]
pub struct FeatureGateFlags {
    /// Feature gates to turn on or off, as NAME=true or NAME=false
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    feature_gates: Vec<String>,
}

impl FeatureGateFlags {
    /// The flag takes precedence over `gates`, which may come from a file.
    pub fn apply(&self, gates: Gates) -> Result<Gates> {
        change(gates, &self.feature_gates.join(",")).context("--feature-gates")
    }
}

fn change(before: Gates, list: &str) -> Result<Gates> {
    let reported = Vec::from_iter(before.ignored());
    let gates = before.changed_by(list)?;
    for (name, why) in gates.ignored().filter(|it| !reported.contains(it)) {
        warn(format!("the feature gate {name} has no effect: {why}"));
    }
    Ok(gates)
}

/// The `featureGates` of the kubelet's or the proxy's file. A name that is no gate may be turned off there,
/// since files outlive gates.
pub fn from_file(gates: &BTreeMap<String, bool>) -> Result<Gates> {
    let mut known = Vec::new();
    for (name, is_on) in gates {
        if *is_on || name == "AllAlpha" || feature_gates::exists(name) {
            known.push(format!("{name}={is_on}"));
        } else {
            warn(format!("featureGates: {name} has no effect: this version has no gate of that name"));
        }
    }
    change(Gates::default(), &known.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::warnings::collect;

    #[test]
    fn the_flag_beats_the_file_and_an_ignored_gate_is_reported_once() {
        let file = ["MemoryQoS", "PodsAPI", "ListFromCacheSnapshot"].map(|name| (name.to_owned(), false));
        let flags = FeatureGateFlags { feature_gates: vec!["MemoryQoS=true".into()] };
        let (gates, warnings) = collect(|| flags.apply(from_file(&file.into())?));
        let gates = gates.unwrap();
        assert!(gates.enabled("MemoryQoS") && !gates.enabled("PodsAPI"));
        assert!(matches!(&warnings[..], [one] if one.contains("ListFromCacheSnapshot")), "{warnings:?}");
    }

    #[test]
    fn a_file_may_turn_off_a_gate_that_is_gone() {
        let check = |value| collect(|| from_file(&BTreeMap::from([("Gone".to_owned(), value)])));
        assert!(matches!(check(false), (Ok(_), warnings) if warnings.concat().contains("Gone")));
        assert_eq!(check(true).0.unwrap_err().to_string(), "unrecognized feature gate: Gone");
    }
}
