//! The default RBAC policy, with every feature gate at its default. Rules are split up, so that only a changed
//! permission changes a line.
//!
//! ```text
//! role [<namespace>/]<name>
//!  <resource>[.<group>][:<name>] <verb>,…        or a URL instead of the resource
//! binding [<namespace>/]<name> <kind of role> <role>
//!  <kind of subject>:[<namespace>/]<name>
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::Result;
use serde_json::Value;

use super::{list, strings, text};
use crate::repository::Release;

pub const INPUTS: [&str; 1] =
    [r"^plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata/\w+-(roles|role-bindings)\.yaml$"];

pub fn table(release: &Release) -> Result<String> {
    let mut objects = Vec::new();
    for path in release.paths(INPUTS[0])? {
        objects.extend_from_slice(list(&release.yaml(path)?, "items")?);
    }
    rbac_facts(&objects)
}

/// The facts of these roles and bindings.
pub fn rbac_facts(objects: &[Value]) -> Result<String> {
    let mut blocks = BTreeMap::new();
    for object in objects {
        let (name, role) = (namespaced_name(&object["metadata"]), &object["roleRef"]);
        let mut lines: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for rule in object["rules"].as_array().into_iter().flatten() {
            targets(rule)
                .into_iter()
                .for_each(|it| lines.entry(it).or_default().extend(strings(&rule["verbs"])));
        }
        for subject in object["subjects"].as_array().into_iter().flatten() {
            lines.entry(format!("{}:{}", text(&subject["kind"]), namespaced_name(subject))).or_default();
        }
        let header = match role {
            Value::Null => format!("role {name}"),
            _ => format!("binding {name} {} {}", text(&role["kind"]), text(&role["name"])),
        };
        blocks.insert(header, lines);
    }
    let mut out = String::new();
    for (header, lines) in blocks {
        writeln!(out, "{header}")?;
        for (target, verbs) in lines {
            writeln!(out, " {}", format!("{target} {}", Vec::from_iter(verbs).join(",")).trim_end())?;
        }
    }
    Ok(out)
}

fn namespaced_name(value: &Value) -> String {
    format!("{}/{}", text(&value["namespace"]), text(&value["name"])).trim_start_matches('/').to_owned()
}

fn targets(rule: &Value) -> Vec<String> {
    let mut targets = Vec::from_iter(strings(&rule["nonResourceURLs"]).map(|url| format!("url:{url}")));
    for group in strings(&rule["apiGroups"]) {
        for resource in strings(&rule["resources"]) {
            let resource = if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") };
            let named =
                Vec::from_iter(strings(&rule["resourceNames"]).map(|name| format!("{resource}:{name}")));
            targets.extend(if named.is_empty() { vec![resource] } else { named });
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_split_and_merged() {
        let objects = "items:
- metadata: {name: reader, namespace: system}
  rules:
  - {apiGroups: ['', events.k8s.io], resources: [events], verbs: [list, get]}
  - {apiGroups: [''], resources: [events], verbs: [create, get]}
  - {apiGroups: [''], resources: [secrets], resourceNames: [a], verbs: [get]}
  - {nonResourceURLs: [/healthz], verbs: [get]}
- metadata: {name: readers}
  roleRef: {kind: ClusterRole, name: view}
  subjects: [{kind: ServiceAccount, namespace: system, name: robot}]
";
        let path = "plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata/cluster-roles.yaml";
        assert_eq!(
            table(&Release::of(&[(path, objects)])).unwrap(),
            "binding readers ClusterRole view\n ServiceAccount:system/robot\nrole system/reader\n \
             events create,get,list\n events.events.k8s.io get,list\n secrets:a get\n url:/healthz get\n"
        );
    }
}
