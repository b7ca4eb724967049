//! The rows of `corten status` that compare the machines: their versions, their settings, and a rollout.

use std::collections::BTreeMap;

use rollout::machine_comparison::{MachineComparison, RolloutStatus};

/// Each with its label.
pub fn rows(comparison: &MachineComparison, which: &str) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if comparison.machines.len() > 1 {
        let versions = comparison.machines.iter().map(|machine| {
            (
                &machine.name,
                machine.version.as_ref().map_or("unknown".to_owned(), |it| format!("corten {it}")),
            )
        });
        rows.push(("versions", by_value(versions)));
    }
    for (key, servers) in &comparison.differing_settings {
        let text = |values: &[String]| {
            if values.is_empty() { "the default".to_owned() } else { values.join(",") }
        };
        let values = by_value(servers.iter().map(|(name, values)| (name, text(values))));
        rows.push(("differs", format!("{key}: {values}")));
    }
    rows.extend(comparison.rollout.iter().map(|RolloutStatus { description, waiting_for, .. }| {
        let names = waiting_for.join(", ");
        ("rollout", format!("{description}; waiting for {names}; corten rollout watch{which} follows it"))
    }));
    // A worker chooses its version's text.
    rows.into_iter().map(|(label, text)| (label, text.replace(char::is_control, " "))).collect()
}

/// Such as `3 on a, b; 7 on c`.
fn by_value<'a>(values: impl Iterator<Item = (&'a String, String)>) -> String {
    let mut names: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    values.for_each(|(name, value)| names.entry(value).or_default().push(name));
    Vec::from_iter(names.iter().map(|(value, names)| format!("{value} on {}", names.join(", ")))).join("; ")
}
