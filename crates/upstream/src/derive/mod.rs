//! Derives the facts of a release from its published definitions and its source. Pure.

mod descriptions;
mod digests;
mod flags;
mod gates;
mod names;
mod rbac;
mod resources;
mod types;

use std::sync::LazyLock;

use anyhow::{Context, Result};
use regex::RegexSet;
use serde_json::Value;

pub use self::rbac::rbac_facts;
use crate::facts::{Facts, Subject};
use crate::go::Declarations;
use crate::repository::Release;

/// Whether [`facts`] reads this file.
pub fn is_input(path: &str) -> bool {
    static INPUTS: LazyLock<RegexSet> = LazyLock::new(|| {
        let lists: [&[&str]; 8] = [
            &descriptions::INPUTS,
            &digests::INPUTS,
            &flags::inputs(),
            &gates::INPUTS,
            &names::INPUTS,
            &rbac::INPUTS,
            &resources::INPUTS,
            &types::INPUTS,
        ];
        RegexSet::new(lists.concat()).expect("the patterns are constant, and tested")
    });
    INPUTS.is_match(path) && !path.ends_with("_test.go") && !path.ends_with(".pb.go")
}

pub fn facts(release: &Release) -> Result<Facts> {
    let definitions = types::Definitions::read(release)?;
    let [served, others] = definitions.tables()?;
    let texts = [
        (Subject::Types, served),
        (Subject::OtherTypes, others),
        (Subject::Descriptions, descriptions::table(release)?),
        (Subject::Resources, resources::table(release, &definitions)?),
        (Subject::Gates, gates::table(release)?),
        (Subject::Rbac, rbac::table(release)?),
        (Subject::Flags, flags::table(release)?),
        (Subject::Configuration, flags::configuration(release)?),
        (Subject::Names, names::table(release)?),
        (Subject::Conformance, names::conformance(release)?),
        (Subject::Digests, digests::table(release)?),
    ];
    Ok(Facts { version: release.tag.parse()?, tag: release.tag.clone(), texts: texts.into() })
}

/// The import path of the package that a file is in.
fn import_path(path: &str) -> String {
    let directory = path.rsplit_once('/').map_or("", |(directory, _)| directory);
    directory
        .strip_prefix("staging/src/")
        .map_or_else(|| format!("k8s.io/kubernetes/{directory}"), str::to_owned)
}

/// Of the Go files that a regular expression matches.
fn declarations(release: &Release, pattern: &str) -> Result<Declarations> {
    let mut declarations = Declarations::default();
    for path in release.paths(pattern)? {
        declarations.add(&import_path(path), release.text(path)?);
    }
    Ok(declarations)
}

fn list<'a>(value: &'a Value, key: &str) -> Result<&'a [Value]> {
    Ok(value[key].as_array().with_context(|| format!("a list {key} was expected"))?)
}

fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Empty if it is absent.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
impl Release {
    fn of(files: &[(&str, &str)]) -> Release {
        assert!(files.iter().all(|(path, _)| is_input(path)), "{files:?}");
        let files = files.iter().map(|(path, text)| (path.to_string(), text.as_bytes().to_vec())).collect();
        Release { tag: "v1.50.0".to_owned(), files }
    }
}
