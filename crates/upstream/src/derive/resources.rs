//! The resources, from upstream's discovery documents.
//!
//! The lines are those of `crates/api/src/tables/resources.rs`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use regex::Regex;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::types::{Definitions, from_go};
use super::{import_path, list, strings, text};
use crate::repository::Release;

pub const AGGREGATED: &str = "api/discovery/aggregated_v2.json";
pub const CORE: &str = "api/discovery/api__v1.json";
const LIFECYCLES: &str = r"^staging/src/k8s.io/api/\w+/\w+/zz_generated.prerelease-lifecycle\.go$";
pub const INPUTS: [&str; 2] = ["^api/discovery/", LIFECYCLES];

/// Storage prefixes that are not the resource's name (upstream's `SpecialDefaultResourcePrefixes`; the two
/// groups that are served by servers of their own put their group first).
fn prefix(group: &str, plural: &str) -> String {
    match (group, plural) {
        ("", "replicationcontrollers") => "controllers".into(),
        ("", "endpoints") => "services/endpoints".into(),
        ("", "nodes") => "minions".into(),
        ("", "services") => "services/specs".into(),
        ("networking.k8s.io", "ingresses") => "ingress".into(),
        ("apiextensions.k8s.io" | "apiregistration.k8s.io", _) => format!("{group}/{plural}"),
        _ => plural.into(),
    }
}

/// The package of a group's types, without the version.
fn package_of(group: &str) -> String {
    match group {
        "" => "io.k8s.api.core".into(),
        "rbac.authorization.k8s.io" => "io.k8s.api.rbac".into(),
        "flowcontrol.apiserver.k8s.io" => "io.k8s.api.flowcontrol".into(),
        "internal.apiserver.k8s.io" => "io.k8s.api.apiserverinternal".into(),
        "apiextensions.k8s.io" => "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions".into(),
        "apiregistration.k8s.io" => "io.k8s.kube-aggregator.pkg.apis.apiregistration".into(),
        _ => format!("io.k8s.api.{}", group.trim_end_matches(".k8s.io")),
    }
}

/// The group of a package, the other way round; `package` ends in the version.
pub fn group_of(package: &str) -> String {
    let base = package.rsplit_once('.').map_or("", |(base, _)| base);
    let short = base.rsplit('.').next().unwrap_or_default();
    match short {
        "core" | "meta" => String::new(),
        "apps" | "autoscaling" | "batch" | "extensions" | "policy" => short.into(),
        "rbac" => "rbac.authorization.k8s.io".into(),
        "flowcontrol" => "flowcontrol.apiserver.k8s.io".into(),
        "apiserverinternal" => "internal.apiserver.k8s.io".into(),
        _ => format!("{short}.k8s.io"),
    }
}

/// One resource of one version, in the shape of aggregated discovery.
struct Row<'a> {
    group: &'a str,
    version: &'a str,
    resource: Value,
}

struct Table<'a> {
    release: &'a Release,
    definitions: &'a Definitions,
    rows: Vec<Row<'a>>,
    lifecycles: BTreeMap<String, String>,
}

pub fn table(release: &Release, definitions: &Definitions) -> Result<String> {
    let (groups, mut rows) = (release.json(AGGREGATED)?, core(&release.json(CORE)?)?);
    for group in list(&groups, "items")? {
        for version in list(group, "versions")? {
            let (resources, group, version) =
                (list(version, "resources")?, text(&group["metadata"]["name"]), text(&version["version"]));
            rows.extend(resources.iter().map(|it| Row { group, version, resource: it.clone() }));
        }
    }
    let (table, mut out) =
        (Table { release, definitions, rows, lifecycles: lifecycles(release)? }, String::new());
    for rows in table.rows.chunk_by(|a, b| (a.group, a.version) == (b.group, b.version)) {
        writeln!(out, "version {}", join(rows[0].group, rows[0].version))?;
        for row in rows {
            table
                .write_row(row, &mut out)
                .with_context(|| format!("resource {}", row.resource["resource"]))?;
        }
    }
    Ok(out)
}

/// The words of each type's lifecycle.
fn lifecycles(release: &Release) -> Result<BTreeMap<String, String>> {
    let method = Regex::new(concat!(
        r"func \(in \*(\w+)\) APILifecycle(\w+)\(.*\n\treturn ",
        r#"(?:1, (\d+)|.*Group: "(.*)", Version: "(.*)", Kind: "(.*)")"#
    ))?;
    let mut words: BTreeMap<String, String> = BTreeMap::new();
    for path in release.paths(LIFECYCLES)? {
        for found in method.captures_iter(release.text(path)?) {
            let words = words.entry(from_go(&format!("{}.{}", import_path(path), &found[1]))).or_default();
            match found.get(3) {
                Some(minor) => write!(words, " {}=1.{}", found[2].to_lowercase(), minor.as_str())?,
                None => write!(words, " successor={}/{}/{}", &found[4], &found[5], &found[6])?,
            }
        }
    }
    Ok(words)
}

/// The core group comes as a legacy list: subresources are entries of their own (`pods/log`).
fn core(document: &Value) -> Result<Vec<Row<'static>>> {
    let mut rows: Vec<Row> = Vec::new();
    for entry in list(document, "resources")? {
        let name = entry["name"].as_str().context("a resource has a name")?;
        let kind = serde_json::json!({
            "group": entry["group"], "version": entry["version"], "kind": entry["kind"],
        });
        match name.split_once('/') {
            None => {
                let mut resource = entry.clone();
                resource["resource"] = name.into();
                resource["singularResource"] = entry["singularName"].clone();
                resource["responseKind"] = kind;
                resource["scope"] = if entry["namespaced"] == true { "Namespaced" } else { "Cluster" }.into();
                resource["subresources"] = Value::Array(Vec::new());
                rows.push(Row { group: "", version: "v1", resource });
            }
            Some((parent, sub)) => {
                // `serviceaccounts/token` follows its parent in the list, as all others do
                let parent = rows.iter_mut().find(|r| r.resource["resource"] == parent);
                let parent = parent.with_context(|| format!("{name} has no parent"))?;
                let sub = serde_json::json!({
                    "subresource": sub, "responseKind": kind, "verbs": entry["verbs"],
                });
                parent.resource["subresources"].as_array_mut().context("subresources")?.push(sub);
            }
        }
    }
    Ok(rows)
}

impl Table<'_> {
    fn write_row(&self, row: &Row, out: &mut String) -> Result<()> {
        let resource = &row.resource;
        let (plural, kind) = (text(&resource["resource"]), text(&resource["responseKind"]["kind"]));
        let scope = if resource["scope"] == "Namespaced" { "namespaced" } else { "cluster" };
        let words = |list: &Value| Vec::from_iter(strings(list)).join(",");
        write!(out, " resource {plural} {kind} {scope}")?;
        for (key, value) in [
            ("singular", text(&resource["singularResource"]).to_owned()),
            ("short", words(&resource["shortNames"])),
            ("in", words(&resource["categories"])),
            ("verbs", words(&resource["verbs"])),
        ] {
            if !value.is_empty() {
                write!(out, " {key}={value}")?;
            }
        }
        let (group, version) = kind_version(&resource["responseKind"], row);
        let object = self.type_name(&group, &version, kind)?;
        write!(out, " object={object}")?;
        if strings(&resource["verbs"]).any(|verb| verb == "list") {
            write!(out, " list={}", self.type_name(&group, &version, &format!("{kind}List"))?)?;
        }
        if let Some(hash) = self.storage_version_hash(row)? {
            // Events of both groups are stored as core ones.
            let same = |other: &&Row| {
                other.resource["resource"] == plural && (other.group == row.group || plural == "events")
            };
            let versions = Vec::from_iter(self.rows.iter().filter(same));
            let stored = versions.iter().find(|it| hash_of(it.group, it.version, kind) == hash);
            // Upstream stores CRDs in a version that it does not serve. Corten takes the preferred one.
            let stored = stored.or(versions.first()).unwrap_or(&row);
            let hash = hash_of(stored.group, stored.version, kind);
            let stored = self.type_name(stored.group, stored.version, kind)?;
            write!(out, " at={} as={stored} hash={hash}", prefix(row.group, plural))?;
            if versions.len() > 1 {
                out.push_str(" shared");
            }
        }
        writeln!(out, "{}", self.lifecycles.get(&object).map_or("", String::as_str))?;
        for sub in resource["subresources"].as_array().into_iter().flatten() {
            let (name, kind) = (text(&sub["subresource"]), text(&sub["responseKind"]["kind"]));
            let (group, version) = kind_version(&sub["responseKind"], row);
            let (object, verbs) = (self.type_name(&group, &version, kind)?, words(&sub["verbs"]));
            writeln!(out, "  sub {name} {kind} {} verbs={verbs} object={object}", join(&group, &version))?;
        }
        Ok(())
    }

    fn type_name(&self, group: &str, version: &str, kind: &str) -> Result<String> {
        let name = format!("{}.{version}.{kind}", package_of(group));
        ensure!(self.definitions.has_type(&name), "there is no type {name}");
        Ok(name)
    }

    /// Only the older form of discovery has it.
    fn storage_version_hash(&self, row: &Row) -> Result<Option<String>> {
        let path = format!("api/discovery/apis__{}__{}.json", row.group, row.version);
        let document = self.release.json(if row.group.is_empty() { CORE } else { &path })?;
        let entry = list(&document, "resources")?.iter().find(|it| it["name"] == row.resource["resource"]);
        Ok(entry.and_then(|it| it["storageVersionHash"].as_str()).map(str::to_owned))
    }
}

fn hash_of(group: &str, version: &str, kind: &str) -> String {
    base64::engine::general_purpose::STANDARD
        .encode(&Sha256::digest(format!("{group}/{version}/{kind}"))[..8])
}

/// Discovery leaves group and version empty where they are the resource's own.
fn kind_version(kind: &Value, row: &Row) -> (String, String) {
    let part = |key: &str| kind[key].as_str().unwrap_or_default();
    match (part("group"), part("version")) {
        ("", "") => (row.group.to_owned(), row.version.to_owned()),
        (group, version) => (group.to_owned(), version.to_owned()),
    }
}

fn join(group: &str, version: &str) -> String {
    if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") }
}
