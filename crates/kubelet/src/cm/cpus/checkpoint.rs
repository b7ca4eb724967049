//! `cpu_manager_state`, in upstream's format, so that a node can switch between the two kubelets.

use std::collections::BTreeMap;
use std::path::Path;

use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};

use super::policy::{Assignments, PodCpus};
use super::set::{self, CpuSet};
use crate::cm::state_file;

pub const FILE: &str = "cpu_manager_state";
/// The Go type's name is part of the checksum. Upstream accepts both, and writes the first.
const TYPE_NAMES: [&str; 2] = ["CPUManagerCheckpoint", "CPUManagerCheckpointV2"];

/// The format has no version field. A later version has more fields, which are refused.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Checkpoint {
    policy_name: String,
    default_cpu_set: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    entries: BTreeMap<String, BTreeMap<String, String>>,
    checksum: u32,
}

impl Checkpoint {
    /// FNV-1a of the struct as go-spew prints it.
    fn checksum(&self, type_name: &str) -> u32 {
        let map = |entries: Vec<String>| format!("map[{}]", entries.join(" "));
        let pod = |(uid, containers): (&String, &BTreeMap<String, String>)| {
            format!("{uid}:{}", map(containers.iter().map(|(name, cpus)| format!("{name}:{cpus}")).collect()))
        };
        let dump = format!(
            "(*state.{type_name}){{PolicyName:(string){} DefaultCPUSet:(string){} \
             Entries:(map[string]map[string]string){} Checksum:(checksum.Checksum)0}}",
            self.policy_name,
            self.default_cpu_set,
            map(self.entries.iter().map(pod).collect()),
        );
        go_compat::fnv32a(dump.as_bytes())
    }
}

/// The shared pool is not read, because it follows from the assignments.
fn decode(bytes: &[u8]) -> Result<Assignments, String> {
    let stored: Checkpoint = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if stored.checksum != 0 && TYPE_NAMES.iter().all(|name| stored.checksum(name) != stored.checksum) {
        return Err("the checksum is wrong".into());
    }
    let pod = |containers: BTreeMap<String, String>| -> Result<PodCpus, String> {
        containers.into_iter().map(|(name, list)| Ok((name, set::parse(&list)?))).try_collect_map()
    };
    stored.entries.into_iter().map(|(uid, containers)| Ok((uid, pod(containers)?))).try_collect_map()
}

pub fn read(path: &Path) -> Result<Assignments, String> {
    let decoded = match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Assignments::new()),
        Err(error) => Err(error.to_string()),
        Ok(bytes) => decode(&bytes),
    };
    decoded
        .map_err(|why| format!("reading {}: {why}; remove it to have all CPUs assigned anew", path.display()))
}

pub fn write(path: &Path, pool: &CpuSet, assignments: &Assignments) -> Result<(), String> {
    let lists =
        |pod: &PodCpus| pod.iter().map(|(name, cpus)| (name.clone(), set::format(cpus))).collect_map();
    let mut checkpoint = Checkpoint {
        policy_name: "static".into(),
        default_cpu_set: set::format(pool),
        entries: assignments.iter().map(|(uid, pod)| (uid.clone(), lists(pod))).collect_map(),
        checksum: 0,
    };
    checkpoint.checksum = checkpoint.checksum(TYPE_NAMES[0]);
    state_file::write(path, &checkpoint)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checksums of these two are those that upstream's tests expect.
    const EMPTY: &str = r#"{"policyName":"none","defaultCpuSet":"4-6","checksum":354655845}"#;
    const TWO: &str = r#"{"policyName":"none","defaultCpuSet":"1-3","entries":{"pod":{"container1":"4-6","container2":"1-3"}},"checksum":3610638499}"#;

    #[test]
    fn upstreams_files_are_read() {
        assert_eq!(decode(EMPTY.as_bytes()), Ok(Assignments::new()));
        assert_eq!(decode(TWO.as_bytes()).expect("valid")["pod"]["container1"], CpuSet::from([4, 5, 6]));
        for (text, expect) in [
            (TWO.replace("4-6", "4-7"), "checksum is wrong"),
            (TWO.replace("4-6", "x").replace("3610638499", "0"), "not a list of CPUs"),
            (TWO.replace("entries", "podEntries"), "unknown field"),
            (String::new(), "EOF"),
        ] {
            assert!(decode(text.as_bytes()).expect_err("invalid").contains(expect), "{text}");
        }
    }

    #[test]
    fn what_is_written_is_read() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (path, assignments) = (dir.path().join(FILE), decode(TWO.as_bytes()).expect("valid"));
        assert_eq!(read(&path), Ok(Assignments::new()));
        write(&path, &[0, 7].into(), &assignments).expect("written");
        let text = std::fs::read_to_string(&path).expect("the file");
        assert!(
            text.starts_with(r#"{"policyName":"static","defaultCpuSet":"0,7","entries":{"pod":{"#),
            "{text}"
        );
        assert_eq!(read(&path), Ok(assignments));
    }
}
