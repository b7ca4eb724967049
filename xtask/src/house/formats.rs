//! The house rule for stored formats: none gets a new version unless it waits for the end of an upgrade's trial.
//!
//! A machine on trial may go back to the installed program, which must then read all that the new one has written.

use anyhow::{Context, Result};

use super::{files, short};
use crate::run::root;

/// The constants that are past 1, with their values. Raise one only together with code that writes the earlier format
/// while `Trial::holds_formats`.
const LATER_VERSIONS: [(&str, u64); 7] = [
    ("crates/addons/src/manifests/record.rs", 2),
    ("crates/etcd/tests/it/golden_files.rs", 2),
    ("crates/settings/src/stored.rs", 3),
    ("crates/runtime/src/monitor/protocol.rs", 2),
    // These are other projects' numbers.
    ("crates/apiserver/src/storage/splice.rs", 6),
    ("crates/etcd/src/bbolt/page.rs", 2),
    ("crates/streaming/src/spdy.rs", 3),
];

/// The value, if the line declares the version of a format.
fn declared_version(line: &str) -> Option<u64> {
    let (name, rest) = line.split_once("const ")?.1.split_once(": ")?;
    let value = rest.split_once(" = ")?.1.strip_suffix(';')?.parse().ok()?;
    ["FORMAT", "VERSION", "RECORD_VERSION"].contains(&name).then_some(value)
}

/// One message for each version that is neither 1 nor listed.
pub fn violations() -> Result<Vec<String>> {
    let mut found = Vec::new();
    for file in files(&root().join("crates"))? {
        let name = short(&file);
        let text = std::fs::read_to_string(&file).with_context(|| format!("reading {name}"))?;
        let known = LATER_VERSIONS.iter().find(|(path, _)| *path == name).map_or(1, |(_, version)| *version);
        for version in text.lines().filter_map(declared_version).filter(|version| *version != known) {
            found.push(format!(
                "{name} has format {version}: write format {known} while Trial::holds_formats, and then list \
                 the new one in xtask/src/house/formats.rs"
            ));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    #[test]
    fn versions_are_found() {
        for (line, expected) in [
            ("pub const FORMAT: u32 = 2;", Some(2)),
            ("const RECORD_VERSION: u64 = 1;", Some(1)),
            ("const MAX_CLIENT_VERSIONS: usize = 32;", None),
            (r#"pub const VERSION: &str = "3.6.9";"#, None),
        ] {
            assert_eq!(super::declared_version(line), expected, "{line}");
        }
    }
}
