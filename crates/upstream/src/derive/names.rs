//! Lists of names: a line for each kind of part, with a line for each part. And a line for each conformance test.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use regex::Regex;

use super::text;
use crate::repository::Release;

const CONTROLLERS: &str = r"^cmd/kube-controller-manager/names/controller_names\.go$";
const ADMISSION: &str = r"^(plugin/pkg|staging/src/k8s.io/apiserver/pkg)/admission/.*\.go$";
const SCHEDULER: &str = r"^pkg/scheduler/framework/plugins/names/names\.go$";
const METRICS: &str = r"/instrumentation/testdata/stable-metrics-list\.yaml$";
const CONFORMANCE: &str = "test/conformance/testdata/conformance.yaml";
pub const INPUTS: [&str; 5] = [CONTROLLERS, ADMISSION, SCHEDULER, METRICS, CONFORMANCE];

pub fn table(release: &Release) -> Result<String> {
    let mut out = String::new();
    for (kind, files, constant) in [
        ("admission-plugins", ADMISSION, "PluginName"),
        ("controllers", CONTROLLERS, r"\w+Controller"),
        ("scheduler-plugins", SCHEDULER, r"\w+"),
    ] {
        let declaration = Regex::new(&format!(r#"(?m)^(?:const |\t){constant} +(?:string +)?= "([\w-]+)""#))?;
        let source =
            release.paths(files)?.into_iter().map(|path| release.text(path)).collect::<Result<String>>()?;
        let names =
            BTreeSet::from_iter(declaration.captures_iter(&source).map(|it| format!(" {}\n", &it[1])));
        ensure!(!names.is_empty(), "no {kind} were found");
        write!(out, "{kind}\n{}", String::from_iter(names))?;
    }
    let metrics = release.yaml(release.paths(METRICS)?[0])?;
    let metrics = metrics.as_array().context("the metrics are no list")?.iter().map(|metric| {
        let parts = ["namespace", "subsystem", "name"].map(|key| text(&metric[key]));
        let name = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("_");
        format!(" {name} {}\n", text(&metric["stabilityLevel"]).to_lowercase())
    });
    Ok(format!("{out}metrics\n{}", String::from_iter(BTreeSet::from_iter(metrics))))
}

pub fn conformance(release: &Release) -> Result<String> {
    let tests = release.yaml(CONFORMANCE)?;
    let names = tests
        .as_array()
        .context("the tests are no list")?
        .iter()
        .map(|it| format!("{}\n", text(&it["codename"])));
    Ok(BTreeSet::from_iter(names).into_iter().collect())
}
