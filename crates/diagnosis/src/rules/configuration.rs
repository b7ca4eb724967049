//! ConfigMaps, Secrets and keys that a pod needs and that do not exist.

use std::collections::BTreeSet;

use ordered::{CollectOrdered, StableSort};
use tree::Value;

use super::containers::Container;
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem, TRANSIENT_SECONDS};
use crate::resource::{CONFIG_MAPS, Resource, SECRETS};
use crate::text::some_of;
use crate::typos::similar;
use crate::view::{Lookup, View};

/// An object that a pod requires, or one key of it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Reference<'a> {
    resource: &'static Resource,
    name: &'a str,
    key: Option<&'a str>,
}

/// Adds what a reference in a spec requires.
fn add<'a>(all: &mut BTreeSet<Reference<'a>>, resource: &'static Resource, source: &'a Value) {
    let name = [source.text("name"), source.text("secretName")].into_iter().find(|name| !name.is_empty());
    let Some(name) = name.filter(|_| !source.flag("optional")) else { return };
    let keys = source.items("items").iter().chain([source]).filter_map(|item| item.at("key").as_str());
    all.extend(keys.map(Some).chain([None]).map(|key| Reference { resource, name, key }));
}

pub fn of_environment(view: &View, container: &Container) -> Vec<Problem> {
    let mut all = BTreeSet::new();
    for source in container.spec.items("envFrom") {
        add(&mut all, &CONFIG_MAPS, source.at("configMapRef"));
        add(&mut all, &SECRETS, source.at("secretRef"));
    }
    for variable in container.spec.items("env") {
        add(&mut all, &CONFIG_MAPS, variable.at("valueFrom.configMapKeyRef"));
        add(&mut all, &SECRETS, variable.at("valueFrom.secretKeyRef"));
    }
    let user = format!("the environment of {}", container.title);
    let message = || container.status.text("state.waiting.message");
    check(view, container.pod, &all, &user, &message)
}

pub fn of_volumes(view: &View, pod: &Value) -> Vec<Problem> {
    let message = || view.last_event(pod, &["FailedMount"]).unwrap_or_default();
    // No Secret is read for a pod that is merely starting.
    if view.age(pod, "metadata.creationTimestamp") < TRANSIENT_SECONDS && message().is_empty() {
        return Vec::new();
    }
    let containers = pod.items("spec.containers").iter().chain(pod.items("spec.initContainers"));
    let mounted: BTreeSet<&str> =
        containers.flat_map(|it| it.items("volumeMounts")).map(|it| it.text("name")).collect_set();
    let mut all = BTreeSet::new();
    for volume in pod.items("spec.volumes").iter().filter(|volume| mounted.contains(volume.text("name"))) {
        // Admission adds this volume, and a controller its ConfigMap.
        if volume.text("name").starts_with("kube-api-access-") {
            continue;
        }
        for source in volume.items("projected.sources").iter().chain([volume]) {
            add(&mut all, &CONFIG_MAPS, source.at("configMap"));
            add(&mut all, &SECRETS, source.at("secret"));
        }
    }
    check(view, pod, &all, "a volume", &message)
}

/// `message` returns the kubelet's error, which stands in for an object that the user may not read.
fn check<'m>(
    view: &View,
    pod: &Value,
    references: &BTreeSet<Reference>,
    user: &str,
    message: &dyn Fn() -> &'m str,
) -> Vec<Problem> {
    let (namespace, mut problems) = (pod.namespace(), Vec::new());
    for &Reference { resource, name, key } in references {
        let (kind, lower_kind) = (&resource.kind, resource.kind.to_lowercase());
        let problem = match (view.get(resource, namespace, name), key) {
            (Lookup::Missing, None) => Some(missing_object(view, resource, namespace, name)),
            (Lookup::Unknown, None) => message()
                .contains(&format!("{lower_kind} \"{name}\" not found"))
                .then(|| missing_object(view, resource, namespace, name)),
            (Lookup::Found(object), Some(key)) => {
                let keys: Vec<&str> =
                    ["data", "binaryData"].iter().flat_map(|it| object.pairs(it)).map(|it| it.0).collect();
                (!keys.contains(&key)).then(|| missing_key(resource, namespace, name, key, Some(&keys)))
            }
            (Lookup::Unknown, Some(key)) => {
                let endings =
                    [format!("key {key} in {kind} {namespace}/{name}"), format!("{lower_kind} key: {key}")];
                let is_named = endings.iter().any(|ending| message().ends_with(ending));
                is_named.then(|| missing_key(resource, namespace, name, key, None))
            }
            (Lookup::Found(_), None) | (Lookup::Missing, Some(_)) => None,
        };
        problems.extend(problem.map(|problem| problem.via(pod, format!("{user} needs {name}"))));
    }
    problems
}

fn missing_object(view: &View, resource: &Resource, namespace: &str, name: &str) -> Problem {
    let (cause, template) = if *resource == SECRETS {
        (Cause::MissingSecret, "create secret generic {} --from-literal=KEY=VALUE")
    } else {
        (Cause::MissingConfigMap, "create configmap {} --from-literal=KEY=VALUE")
    };
    let summary = format!("the {} {name} does not exist", resource.kind);
    let problem = Problem::new(cause, ObjectRef::new(resource, namespace, name), "does not exist", summary);
    let others = view.names(format!("{} in {namespace}", resource.plural), || {
        view.optional(|| view.metadata(resource, namespace)).into_iter().flatten().map(Fields::name).collect()
    });
    let fix = match similar(name, &others) {
        Some(other) => format!("correct the name if you meant {other}, or create it"),
        None => "create it".to_owned(),
    };
    problem.fix(fix).command(namespace, template, &[name])
}

fn missing_key(
    resource: &Resource,
    namespace: &str,
    name: &str,
    key: &str,
    keys: Option<&[&str]>,
) -> Problem {
    let object = ObjectRef::new(resource, namespace, name);
    let finding =
        keys.map_or_else(|| format!("has no key {key}"), |keys| format!("its keys: {}", some_of(keys)));
    let mut sorted = keys.unwrap_or_default().to_vec();
    sorted.stable_sort();
    let fix = match similar(key, &sorted) {
        Some(other) => format!("correct the key if you meant {other}, or add it"),
        None => "add the key".to_owned(),
    };
    let field = if *resource == SECRETS { "stringData" } else { "data" };
    let patch = format!(r#"{{"{field}":{{{}:"VALUE"}}}}"#, Value::from(key));
    Problem::new(
        Cause::MissingKey,
        object.clone(),
        finding,
        format!("the {} {name} has no key {key}", resource.kind),
    )
    .fix(fix)
    .command(namespace, "patch {} -p {}", &[&object.to_string(), &patch])
}
