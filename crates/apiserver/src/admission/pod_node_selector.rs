//! The PodNodeSelector plugin restricts the pods of a namespace to certain nodes (upstream
//! `plugin/pkg/admission/podnodeselector`). Off by default.

use std::collections::BTreeMap;

use apimachinery::labels::{Operator, Requirement};
use apimachinery::status::Status;
use ordered::CollectOrdered;
use serde::Deserialize;
use tree::Value;

use super::{AdmissionAttributes, Operation, View, is_pod, map_mut, namespace_annotation, text};

pub const NAME: &str = "PodNodeSelector";
/// The top-level key of the plugin's configuration.
pub const SECTION: &str = "podNodeSelectorPluginConfig";
const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";
/// For namespaces without the annotation.
const DEFAULT: &str = "clusterDefaultNodeSelector";

type Labels = BTreeMap<String, String>;

/// The allowed node selector labels per namespace, and [`DEFAULT`].
#[derive(Clone, Debug, Default)]
pub struct Configuration(BTreeMap<String, Labels>);

impl Configuration {
    /// # Errors
    /// The first invalid selector. Upstream reports that only when it admits a pod.
    pub fn read(given: &Value) -> Result<Self, String> {
        let texts = Option::<BTreeMap<String, Option<String>>>::deserialize(&given[SECTION]);
        let read = |(name, text): (String, Option<String>)| {
            let labels = labels(&text.unwrap_or_default()).map_err(|why| format!("{name}: {why}"))?;
            Ok((name, labels))
        };
        let texts = texts.map_err(|error| error.to_string())?;
        texts.into_iter().flatten().map(read).try_collect_map().map(Self)
    }
}

/// Parses `a=b, c=d`.
fn labels(text: &str) -> Result<Labels, String> {
    let one = |term: &str| {
        let [key, value] = term.split('=').collect::<Vec<_>>()[..] else {
            return Err(format!("invalid selector: [{}]", term.replace('=', " ")));
        };
        let (key, value) = (key.trim().to_owned(), value.trim().to_owned());
        Requirement::new(&key, Operator::Equals, vec![value.clone()]).map_err(|error| error.to_string())?;
        Ok((key, value))
    };
    text.split(',').filter(|_| !text.is_empty()).map(one).try_collect_map()
}

fn of_namespace(view: &View<'_>, a: &AdmissionAttributes<'_>) -> Result<Labels, Status> {
    match namespace_annotation(view, a, ANNOTATION)? {
        Some(text) => labels(&text).map_err(|why| Status::failure(500, "", why)),
        None => Ok(view.configuration.node_selectors.0.get(DEFAULT).cloned().unwrap_or_default()),
    }
}

pub fn mutate(view: &View<'_>, a: &AdmissionAttributes<'_>, pod: &mut Value) -> Result<(), Status> {
    if !is_pod(a) || a.operation != Operation::Create {
        return Ok(());
    }
    for (key, value) in of_namespace(view, a)? {
        if let Some(selector) = map_mut(&mut pod["spec"], "nodeSelector") {
            selector.entry(&*key).or_insert(value.into());
        }
    }
    validate(view, a, pod)
}

pub fn validate(view: &View<'_>, a: &AdmissionAttributes<'_>, pod: &Value) -> Result<(), Status> {
    if !is_pod(a) || a.operation != Operation::Create {
        return Ok(());
    }
    let own = || pod["spec"]["nodeSelector"].as_object().into_iter().flatten();
    let given = of_namespace(view, a)?;
    let allowed = view.configuration.node_selectors.0.get(a.namespace).filter(|allowed| !allowed.is_empty());
    let agrees = |labels: &Labels, key: &str, value: &Value| labels.get(key).map(|own| value == own.as_str());
    let why = if own().any(|(key, value)| agrees(&given, key, value) == Some(false)) {
        "its node selector conflicts with that of its namespace"
    } else if allowed
        .is_some_and(|allowed| own().any(|(key, value)| agrees(allowed, key, value) != Some(true)))
    {
        "it selects nodes by labels that are not allowed in its namespace"
    } else {
        return Ok(());
    };
    Err(Status::forbidden(a.group, a.resource, text(pod, "/metadata/name"), why))
}
