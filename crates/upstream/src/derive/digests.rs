//! Digests of upstream's test objects and discovery documents, with which tests compare Corten's.
//!
//! ```text
//! json|protobuf <group>.<version>.<Kind> <digest>     see `crate::vectors`
//! discovery <group>/<version>/<resource> <digest>     in aggregated discovery
//! discovery v1 <digest>                               the list at /api/v1
//! ```

use std::collections::BTreeSet;

use anyhow::Result;

use super::resources::{AGGREGATED, CORE};
use super::{list, text};
use crate::facts::{digest, json_digest};
use crate::repository::Release;

pub const INPUTS: [&str; 1] = [r"^staging/src/k8s.io/api/testdata/HEAD/[\w.]+\.[A-Z]\w*\.(json|pb)$"];

pub fn table(release: &Release) -> Result<String> {
    let mut lines = BTreeSet::from([format!("discovery v1 {}\n", json_digest(release.json(CORE)?))]);
    for path in release.paths(INPUTS[0])? {
        let file = path.rsplit('/').next().unwrap_or(path);
        lines.insert(match file.strip_suffix(".json") {
            Some(name) => format!("json {name} {}\n", json_digest(release.json(path)?)),
            None => format!("protobuf {} {}\n", file.trim_end_matches(".pb"), digest(&release.files[path])),
        });
    }
    for group in list(&release.json(AGGREGATED)?, "items")? {
        for version in list(group, "versions")? {
            for resource in list(version, "resources")? {
                let name = [&group["metadata"]["name"], &version["version"], &resource["resource"]].map(text);
                lines.insert(format!("discovery {} {}\n", name.join("/"), json_digest(resource.clone())));
            }
        }
    }
    Ok(lines.into_iter().collect())
}
