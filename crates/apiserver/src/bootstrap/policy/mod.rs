//! The default RBAC roles and bindings, as data.
//!
//! The text files in this folder hold upstream's policy (`bootstrappolicy`, its test data). An
//! unindented line begins an object, and indented lines are its rules or subjects:
//!
//! ```text
//! role [namespace/]name [part-of group...] [sum-of group...]
//!   verb,verb group,group resource resource [named name name]      group "core" is the empty one
//!   verb,verb urls /path /path
//! binding [namespace/]name Role|ClusterRole role
//!   User|Group name  or  ServiceAccount namespace/name
//! gate Feature                                                     what follows needs this feature
//! ```
//!
//! `part-of view` gives a role the label that the aggregated role `view` (`sum-of view`) selects.

use tree::{Map, Value, json};

use crate::authorization::rbac::Rule;
use api::feature_gates::Gates;

const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
pub const GROUP: &str = "rbac.authorization.k8s.io";
pub const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const BOOTSTRAPPING: (&str, &str) = ("kubernetes.io/bootstrapping", "rbac-defaults");
const CONTROLLER: &str = "system:controller:";

const CLUSTER: &str = include_str!("cluster.txt");
const CONTROLLERS: &str = include_str!("controllers.txt");
const BINDINGS: &str = include_str!("bindings.txt");
const GATED: &str = include_str!("gated.txt");

/// Every object.
pub fn objects(gates: &Gates) -> tree::List {
    let mut all = parse(&[CLUSTER, CONTROLLERS, BINDINGS, GATED], gates);
    let bound: tree::List = all.iter().filter_map(bind_controller).collect();
    all.extend(bound);
    all
}

/// The rules of `system:node`, which the node authorizer gives to every kubelet.
pub fn node_rules(gates: &Gates) -> Vec<Rule> {
    let node = parse(&[CLUSTER, GATED], gates).into_iter().find(|o| o["metadata"]["name"] == "system:node");
    node.map(|role| Rule::list(&role)).unwrap_or_default()
}

fn metadata(name: &str) -> Value {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    let mut metadata = Map::new();
    metadata.insert("name".into(), name.into());
    if !namespace.is_empty() {
        metadata.insert("namespace".into(), namespace.into());
    }
    metadata.insert("labels".into(), json!({(BOOTSTRAPPING.0): BOOTSTRAPPING.1}));
    metadata.insert("annotations".into(), json!({ AUTO_UPDATE: "true" }));
    Value::Object(metadata)
}

fn aggregation_label(group: &str) -> String {
    format!("rbac.authorization.k8s.io/aggregate-to-{group}")
}

fn parse(texts: &[&str], gates: &Gates) -> tree::List {
    let (mut out, mut at, mut is_on) = (tree::List::new(), 0, true);
    for line in texts.iter().flat_map(|text| text.lines()).filter(|l| !l.is_empty() && !l.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["gate", feature] => is_on = gates.enabled(feature),
            _ if !is_on => {}
            _ if line.starts_with(' ') => out.get_mut(at).into_iter().for_each(|object| add(object, &words)),
            _ => {
                let Some(object) = begin(&words) else { continue };
                let is_it = |known: &Value| {
                    ["/metadata/name", "/metadata/namespace", "/kind"]
                        .iter()
                        .all(|at| known.pointer(at) == object.pointer(at))
                };
                at = out.iter().position(is_it).unwrap_or(out.len());
                if at == out.len() {
                    out.push(object);
                }
            }
        }
    }
    out
}

fn begin(words: &[&str]) -> Option<Value> {
    match words {
        ["role", name, rest @ ..] => {
            let kind = if name.contains('/') { "Role" } else { "ClusterRole" };
            let mut role =
                json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata(name), "rules": []});
            let mut mode = "";
            for word in rest {
                match (*word, mode) {
                    ("part-of" | "sum-of", _) => mode = word,
                    (group, "part-of") => {
                        role["metadata"]["labels"][aggregation_label(group)] = "true".into()
                    }
                    (group, _) => {
                        let selector = json!({"matchLabels": {(aggregation_label(group)): "true"}});
                        role["aggregationRule"] = json!({"clusterRoleSelectors": [selector]});
                        role["rules"] = Value::Null;
                    }
                }
            }
            Some(role)
        }
        ["binding", name, role_kind, role] => {
            let kind = if name.contains('/') { "RoleBinding" } else { "ClusterRoleBinding" };
            Some(json!({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata(name),
                "roleRef": {"apiGroup": GROUP, "kind": role_kind, "name": role}}))
        }
        _ => None,
    }
}

fn add(object: &mut Value, words: &[&str]) {
    let [first, second, rest @ ..] = words else { return };
    match *first {
        "User" | "Group" => push(object, json!({"kind": first, "apiGroup": GROUP, "name": second})),
        "ServiceAccount" => {
            let (namespace, name) = second.split_once('/').unwrap_or(("", second));
            push(object, json!({"kind": first, "name": name, "namespace": namespace}));
        }
        verbs => {
            let verbs: Vec<&str> = verbs.split(',').collect();
            let rule = if *second == "urls" {
                Rule::urls(&verbs, rest)
            } else {
                let groups: Vec<&str> = second.split(',').map(|g| if g == "core" { "" } else { g }).collect();
                let named = rest.iter().position(|w| *w == "named").unwrap_or(rest.len());
                let (resources, names) = rest.split_at(named);
                Rule::resources(&verbs, &groups, resources, names.get(1..).unwrap_or_default())
            };
            if let Some(rules) = object["rules"].as_array_mut() {
                rules.push(rule.to_value());
            }
        }
    }
}

fn push(binding: &mut Value, subject: Value) {
    match binding["subjects"].as_array_mut() {
        Some(subjects) => subjects.push(subject),
        None => binding["subjects"] = json!([subject]),
    }
}

/// A controller runs as the service account of its name.
fn bind_controller(role: &Value) -> Option<Value> {
    let name = role["metadata"]["name"].as_str()?;
    let account = name.strip_prefix(CONTROLLER).filter(|_| role["kind"] == "ClusterRole")?;
    let mut binding = begin(&["binding", name, "ClusterRole", name])?;
    push(&mut binding, json!({"kind": "ServiceAccount", "name": account, "namespace": "kube-system"}));
    Some(binding)
}

#[cfg(test)]
mod tests {
    use apimachinery::version::Release;

    use super::*;
    use crate::authorization::Attributes;

    #[test]
    fn the_policy_is_read_whole() {
        let mut objects = parse(&[CLUSTER, CONTROLLERS, BINDINGS], &Gates::default());
        objects.extend(Vec::from_iter(objects.iter().filter_map(bind_controller)));
        let count = |kind: &str| objects.iter().filter(|o| o["kind"] == kind).count();
        let lines = [CLUSTER, CONTROLLERS, BINDINGS].map(str::lines).into_iter().flatten();
        let begins = lines.filter(|l| l.starts_with("role ") || l.starts_with("binding ")).count();
        assert_eq!(objects.len(), begins + count("ClusterRole") - parse(&[CLUSTER], &Gates::default()).len());
        let rules =
            objects.iter().filter(|o| o["rules"].is_array()).map(|o| Rule::list(o).len()).sum::<usize>();
        let subjects: usize =
            objects.iter().filter_map(|o| o["subjects"].as_array()).map(tree::List::len).sum();
        let controllers = parse(&[CONTROLLERS], &Gates::default()).len();
        let indented = [CLUSTER, CONTROLLERS, BINDINGS].map(str::lines).into_iter().flatten();
        assert_eq!(rules + subjects, indented.filter(|l| l.starts_with(' ')).count() + controllers);
    }

    #[test]
    fn the_permissions_are_upstreams() {
        let is_upstreams = |it: &&Value| it["metadata"]["name"] != "corten:aggregated-metrics-reader";
        for release in [Release::OLDEST, Release::BINARY] {
            let objects = objects(&Gates::emulating(release));
            let objects = Vec::from_iter(
                objects.iter().filter(is_upstreams).map(|it| serde_json::to_value(it).unwrap()),
            );
            let ours = upstream::derive::rbac_facts(&objects).unwrap();
            let facts = upstream::facts::Facts::read(release.to_string().parse().unwrap()).unwrap();
            let [ours, theirs] =
                [&ours, facts.text(upstream::facts::Subject::Rbac)].map(upstream::facts::blocks);
            ours.iter().zip(&theirs).for_each(|(ours, theirs)| assert_eq!(ours, theirs));
            assert_eq!(ours.len(), theirs.len());
        }
    }

    #[test]
    fn samples() {
        let objects = objects(&Gates::default());
        let find = |kind: &str, name: &str| {
            objects.iter().find(|o| o["kind"] == kind && o["metadata"]["name"] == name).unwrap()
        };
        let edit = find("ClusterRole", "edit");
        assert_eq!(edit["rules"], Value::Null);
        assert_eq!(
            edit["aggregationRule"],
            json!({"clusterRoleSelectors": [{"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-edit": "true"}}]})
        );
        assert_eq!(
            edit["metadata"]["labels"],
            json!({"kubernetes.io/bootstrapping": "rbac-defaults", "rbac.authorization.k8s.io/aggregate-to-admin": "true"})
        );
        assert_eq!(
            *find("Role", "extension-apiserver-authentication-reader"),
            json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role",
                "metadata": {"name": "extension-apiserver-authentication-reader", "namespace": "kube-system",
                    "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
                    "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"}},
                "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get", "list", "watch"],
                    "resourceNames": ["extension-apiserver-authentication"]}]})
        );
        assert_eq!(
            find("ClusterRoleBinding", "system:controller:replicaset-controller")["subjects"],
            json!([{"kind": "ServiceAccount", "name": "replicaset-controller", "namespace": "kube-system"}])
        );
        assert_eq!(find("ClusterRoleBinding", "system:node").get("subjects"), None);
    }

    #[test]
    fn rules_of_nodes() {
        let rules = node_rules(&Gates::default());
        let ask = |verb, resource| {
            let a = Attributes { is_resource: true, verb, resource, ..Attributes::default() };
            rules.iter().any(|r| r.allows(&a))
        };
        assert!(ask("list", "services") && !ask("delete", "services") && ask("create", "events"));
    }
}
