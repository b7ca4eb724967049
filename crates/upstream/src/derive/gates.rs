//! The feature gates, with the states that `--emulated-version` chooses from.
//!
//! ```text
//! <Name> alpha|beta|ga|deprecated on|off [locked] [needs=<Name>,…]     in this release
//!  <version> <stage> on|off [locked]                                   from that version on
//! ```
//!
//! They are read from the source. Upstream's YAML list lacks client-go's gates, and has the names of Go's constants.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use regex::Regex;

use crate::facts::Version;
use crate::repository::Release;

pub const INPUTS: [&str; 1] = [
    r"^(pkg/features|staging/src/k8s.io/(apiserver|apiextensions-apiserver|client-go|component-base|controller-manager)\b.*)/(kube|known)_features\.go$",
];

pub fn table(release: &Release) -> Result<String> {
    let source =
        release.paths(INPUTS[0])?.into_iter().map(|path| release.text(path)).collect::<Result<String>>()?;
    let source = Regex::new("//.*")?.replace_all(&source, "");
    let declared = Regex::new(
        r#"(?m)^(?:const |\t)(\w+) +(?:(?:featuregate\.)?Feature +)?= (?:featuregate\.Feature\()?"(\w+)""#,
    )?;
    let names =
        BTreeMap::from_iter(declared.captures_iter(&source).map(|it| it.extract().1).map(|[a, b]| (a, b)));
    let name_of = |constant: &str| names.get(constant.rsplit('.').next()?.trim()).copied();
    // An entry of a map from a gate to its states, or to the gates that it needs.
    let entry = Regex::new(r"(?m)^\t+([\w.]+): +\{((?:[^{}]|\{[^{}]*\})*)\},")?;
    let spec = Regex::new(r#"\{Version: version\.\w+\("([\d.]+)"\)[^{}]*\}"#)?;
    let (mut histories, mut needs) = (BTreeMap::new(), BTreeMap::new());
    for found in entry.captures_iter(&source) {
        let (_, [constant, body]) = found.extract();
        let name = name_of(constant).with_context(|| format!("no gate is declared as {constant}"))?;
        if body.contains("Version:") {
            let states = spec.captures_iter(body).map(|it| Ok((it[1].parse::<Version>()?, state(&it[0])?)));
            histories
                .insert(name, states.collect::<Result<Vec<_>>>().with_context(|| format!("gate {name}"))?);
        } else {
            needs.insert(name, Vec::from_iter(body.split(',').filter_map(name_of)));
        }
    }
    ensure!(!histories.is_empty(), "no feature gate was found");
    let (mut out, version) = (String::new(), release.tag.parse()?);
    for (name, history) in histories {
        let (_, now) = history
            .iter()
            .rfind(|(since, _)| *since <= version)
            .with_context(|| format!("{name} has no state"))?;
        let needs = needs.get(name).filter(|it| !it.is_empty()).map(|it| format!(" needs={}", it.join(",")));
        writeln!(out, "{name} {now}{}", needs.unwrap_or_default())?;
        history.iter().try_for_each(|(since, state)| writeln!(out, " {since} {state}"))?;
    }
    Ok(out)
}

fn state(spec: &str) -> Result<String> {
    let value = |key: &str| spec.split([',', '}']).find_map(|part| part.trim().strip_prefix(key));
    let stage = value("PreRelease: ").and_then(|it| it.rsplit('.').next()).context("it has no stage")?;
    let default = if value("Default: ") == Some("true") { "on" } else { "off" };
    let locked = if value("LockToDefault: ") == Some("true") { " locked" } else { "" };
    Ok(format!("{} {default}{locked}", stage.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_has_its_value_as_its_name_and_the_state_of_the_release() {
        let source = r#"
	Short featuregate.Feature = "LongName"
	Other Feature = "Other"

	Short: {
		{Version: version.MustParse("1.9"), Default: false, PreRelease: featuregate.Alpha},
		// {Version: version.MustParse("1.10"), Default: true, PreRelease: featuregate.Beta},
		{Version: version.MustParse("1.50"), Default: true, PreRelease: featuregate.GA, LockToDefault: true}, // remove {later}
		{Version: version.MustParse("1.51"), Default: false, PreRelease: featuregate.Deprecated},
	},
	generic.Other: {
		{Version: version.MustParse("1.49"), LockToDefault: true, PreRelease: Beta},
	},

	Short: {generic.Other},
	generic.Other: {},
"#;
        assert_eq!(
            table(&Release::of(&[("pkg/features/kube_features.go", source)])).unwrap(),
            "LongName ga on locked needs=Other\n 1.9 alpha off\n 1.50 ga on locked\n 1.51 deprecated off\n\
             Other beta off locked\n 1.49 beta off locked\n"
        );
    }
}
