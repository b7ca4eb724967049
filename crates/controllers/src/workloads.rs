//! Compact cached forms of the numerous kinds that hold a pod template. They have all fields, but keep the
//! template as JSON text. Workload and PodGroup, which belong to Jobs, are here too.
//!
//! A typed template takes ten times the memory of its JSON, because each variable and volume has a field for
//! every kind of source. Most of these objects are only history, and a template is read only to create pods
//! or to compare it.

use std::sync::Arc;

use api::Read as _;
use api::apps::v1 as apps;
use api::batch::v1 as batch;
use api::core::v1::{PodSpec, PodTemplateSpec};
use api::meta::v1::{LabelSelector, ObjectMeta};
use api::scheduling::v1beta1 as scheduling;
use apimachinery::codec::json::skim;
use kinds::pod_template::equal_ignoring_hash;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};
use tree::{Value, json};

use crate::{Error, Result};

/// Raw JSON, which is serialized again unchanged. Cheap to clone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Json(Arc<RawValue>);

impl Json {
    pub(crate) fn of(value: &impl Serialize) -> Option<Json> {
        to_raw_value(value).ok().map(|text| Json(text.into()))
    }

    pub(crate) fn value(&self) -> Option<Value> {
        Value::read(self.0.get()).ok()
    }
}

/// Compares bytes, so unequal values may still be equivalent.
impl PartialEq for Json {
    fn eq(&self, other: &Json) -> bool {
        self.0.get() == other.0.get()
    }
}

/// A [`PodTemplateSpec`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Template {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) metadata: Option<ObjectMeta>,
    #[serde(skip_serializing_if = "Option::is_none")]
    spec: Option<Json>,
}

impl Template {
    /// # Errors
    /// The text is not a valid pod spec, which no API server would accept.
    pub(crate) fn typed(&self) -> Result<PodTemplateSpec> {
        let spec = self.spec.as_ref().map(|spec| PodSpec::read(spec.0.get())).transpose();
        let spec = spec.map_err(|error| Error::NotYet(format!("cannot parse the pod template: {error}")))?;
        Ok(PodTemplateSpec { metadata: self.metadata.clone(), spec })
    }

    /// See [`equal_ignoring_hash`].
    pub(crate) fn equals_ignoring_hash(&self, other: &Template) -> bool {
        let metadata = |of: &Template| json!({"metadata": of.metadata});
        let spec = |of: &Template| json!({"spec": of.spec.as_ref().and_then(Json::value)});
        equal_ignoring_hash(metadata(self), metadata(other))
            && (self.spec == other.spec || equal_ignoring_hash(spec(self), spec(other)))
    }

    /// Whether `restartPolicy` is `OnFailure`.
    pub(crate) fn restarts_on_failure(&self) -> bool {
        let spec = self.spec.as_ref().map_or("", |spec| spec.0.get()).as_bytes();
        skim::member(spec, 0, "restartPolicy").is_some_and(|at| spec[at..].starts_with(br#""OnFailure""#))
    }
}

impl From<&PodTemplateSpec> for Template {
    fn from(typed: &PodTemplateSpec) -> Template {
        Template { metadata: typed.metadata.clone(), spec: typed.spec.as_ref().and_then(Json::of) }
    }
}

/// Defines a struct with the name and fields of an API type: first the fields that are always serialized,
/// then the optional ones.
macro_rules! like {
    ($(#[$more:meta])? $group:ident::$name:ident { $($field:ident: $ty:ty),+; $($option:ident: $of:ty),* $(,)? }) => {
        #[derive(Clone, Debug, Default, PartialEq, Deserialize)]
        $(#[$more])?
        #[serde(rename_all = "camelCase", default)]
        pub(crate) struct $name {
            $(pub(crate) $field: $ty,)+
            $(#[serde(skip_serializing_if = "Option::is_none")] pub(crate) $option: Option<$of>,)*
        }

        // Fails to compile if the API type gains a field, which a write would otherwise drop.
        const _: fn($group::$name) = |$group::$name { $($field: _,)+ $($option: _,)* }| ();
    };
}

/// Like `like!`, for a top-level kind.
macro_rules! kind {
    ($group:ident::$name:ident { $($field:ident: $ty:ty),+; $($option:ident: $of:ty),* }) => {
        like!($group::$name { $($field: $ty),+; $($option: $of),* });
        api::stands_for!($name, $group::$name);

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut map = serializer.serialize_map(None)?;
                map.serialize_entry("apiVersion", <Self as api::Resource>::API_VERSION)?;
                map.serialize_entry("kind", <Self as api::Resource>::KIND)?;
                $(map.serialize_entry(stringify!($field), &self.$field)?;)+
                $(if let Some(value) = &self.$option {
                    map.serialize_entry(stringify!($option), value)?;
                })*
                map.end()
            }
        }
    };
}

kind!(apps::Deployment { metadata: ObjectMeta; spec: DeploymentSpec, status: apps::DeploymentStatus });
kind!(apps::ReplicaSet { metadata: ObjectMeta; spec: ReplicaSetSpec, status: apps::ReplicaSetStatus });
kind!(apps::ControllerRevision { metadata: ObjectMeta, revision: i64; data: Json });
kind!(batch::Job { metadata: ObjectMeta; spec: JobSpec, status: batch::JobStatus });
kind!(scheduling::Workload { metadata: ObjectMeta, spec: scheduling::WorkloadSpec; });
kind!(scheduling::PodGroup {
    metadata: ObjectMeta, spec: scheduling::PodGroupSpec; status: scheduling::PodGroupStatus
});

like!(#[derive(Serialize)] apps::DeploymentSpec {
    selector: LabelSelector,
    template: Template;
    min_ready_seconds: i32,
    paused: bool,
    progress_deadline_seconds: i32,
    replicas: i32,
    revision_history_limit: i32,
    strategy: apps::DeploymentStrategy,
});

like!(#[derive(Serialize)] apps::ReplicaSetSpec {
    selector: LabelSelector;
    min_ready_seconds: i32,
    replicas: i32,
    template: Template,
});

like!(#[derive(Serialize)] batch::JobSpec {
    template: Template;
    active_deadline_seconds: i64,
    backoff_limit: i32,
    backoff_limit_per_index: i32,
    completion_mode: String,
    completions: i32,
    managed_by: String,
    manual_selector: bool,
    max_failed_indexes: i32,
    parallelism: i32,
    pod_failure_policy: batch::PodFailurePolicy,
    pod_replacement_policy: String,
    scheduling: batch::JobSchedulingConfiguration,
    selector: LabelSelector,
    success_policy: batch::SuccessPolicy,
    suspend: bool,
    ttl_seconds_after_finished: i32,
});

#[cfg(test)]
mod tests {
    use super::*;

    fn template(spec: &str) -> Template {
        serde_json::from_str(&format!(r#"{{"spec":{spec}}}"#)).unwrap()
    }

    #[test]
    fn what_is_read_is_written_again() {
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"}, "spec": {
            "backoffLimitPerIndex": 0, "ttlSecondsAfterFinished": 1,
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"ofNextYear": [1]}}}});
        assert_eq!(tree::to_value(Job::read(&job.to_string()).unwrap()).unwrap(), job);
        // A revision's data is immutable, including the order of its keys.
        let revision = r#"{"apiVersion":"apps/v1","kind":"ControllerRevision","metadata":{},"revision":0,"data":{"b":1.0,"a":2}}"#;
        assert_eq!(serde_json::to_string(&ControllerRevision::read(revision).unwrap()).unwrap(), revision);
    }

    #[test]
    fn templates_are_compared_by_what_they_mean() {
        let check = |a: &str, b: &str, same: bool| {
            assert_eq!(template(a).equals_ignoring_hash(&template(b)), same, "{a} {b}");
        };
        check(r#"{"hostname":"a","priority":1}"#, r#"{"priority":1, "hostname":"\u0061"}"#, true);
        check(r#"{"overhead":{"cpu":"1"}}"#, r#"{"overhead":{"cpu":"1000m"},"volumes":[]}"#, true);
        check(r#"{"hostname":"a"}"#, r#"{"hostname":"b"}"#, false);
        let odd = r#"{"volumes":[{"csi":{"volumeAttributes":{"$serde_json::private::RawValue":"?"}}}]}"#;
        check(odd, &odd.replace('?', "!"), false);
    }

    #[test]
    fn the_restart_policy_is_the_pods_and_no_containers() {
        assert!(template(r#"{"containers":[], "restartPolicy": "OnFailure"}"#).restarts_on_failure());
        let own = r#"{"containers":[{"restartPolicy":"OnFailure"}],"restartPolicy":"Never"}"#;
        assert!(!template(own).restarts_on_failure());
        assert!(!Template::default().restarts_on_failure());
    }

    #[test]
    fn no_pod_is_made_of_what_cannot_be_read() {
        assert!(template(r#"{"containers":3}"#).typed().is_err());
    }
}
