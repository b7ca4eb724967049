//! ControllerRevisions: snapshots of the template of a DaemonSet or StatefulSet. `kubectl rollout undo`
//! restores them, and they distinguish the pods of one template from those of the next.
//!
//! A revision's data is byte for byte the strategic merge patch that upstream writes. Upstream identifies a
//! revision by these bytes, and a cluster may switch between the two implementations.

use std::sync::Arc;

use api::Read as _;
use api::core::v1::PodTemplateSpec;
use api::meta::v1::{DeleteOptions, ObjectMeta};
use apimachinery::codec::{json, normal_form};
use apimachinery::patch::strategic_merge;
use client::{Client, Kind};
use kinds::pod_template::safe_encode;
use ordered::StableSort;
use serde::Serialize;
use tree::Value;

use crate::context::{name, namespace};
use crate::error::ErrorContext;
use crate::workloads::{ControllerRevision, Json};
use crate::{Error, Result, owners};

/// The pod label that identifies its revision: the hash for a DaemonSet, the name for a StatefulSet.
pub(crate) const REVISION_HASH: &str = "controller-revision-hash";

/// The label of a revision that has the hash of its data.
pub(crate) const DATA_HASH: &str = "controller.kubernetes.io/hash";

/// The type whose data revisions hold.
const TEMPLATE: &str = "io.k8s.api.core.v1.PodTemplateSpec";

/// The revision data for a template: the patch that restores it.
pub(crate) fn data(template: &PodTemplateSpec) -> Value {
    patch(template.to_tree().unwrap_or_default(), false)
}

/// The patch for a JSON template, normalized to Go's serialization and optionally defaulted.
fn patch(mut template: Value, defaults: bool) -> Value {
    if let Some(ty) = api::schema().find(TEMPLATE) {
        // A template that cannot be normalized still compares unequal to any that can.
        let _ = normal_form::normalize(api::schema(), ty, &mut template);
        if defaults {
            kinds::defaults::apply(ty, &mut template);
        }
    }
    template["$patch"] = "replace".into();
    tree::json!({"spec": {"template": template}})
}

/// The data of a revision.
pub(crate) fn held(revision: &ControllerRevision) -> Option<Value> {
    revision.data.as_ref()?.value()
}

/// Whether a revision holds this data, either exactly or semantically. An older version may have written
/// different zero values and applied fewer defaults.
pub(crate) fn holds(revision: &ControllerRevision, data: &Value) -> bool {
    let Some(held) = held(revision) else { return false };
    held == *data || {
        let template = |data: &Value| {
            let mut template = data["spec"]["template"].clone();
            template.as_object_mut()?.remove("$patch")?;
            Some(patch(template, true))
        };
        let only_template = held.as_object().is_some_and(|held| held.len() == 1);
        only_template && template(&held).is_some_and(|held| Some(held) == template(data))
    }
}

/// The short hash of a revision's data. It varies with the collision `count`.
pub(crate) fn hash(data: &Value, count: i32) -> String {
    let mut text = Vec::new();
    json::write_value(data, &mut text);
    text.extend_from_slice(count.to_string().as_bytes());
    // FNV-1 of 32 bits
    let hash =
        text.iter().fold(0x811c_9dc5_u32, |hash, byte| hash.wrapping_mul(0x0100_0193) ^ u32::from(*byte));
    safe_encode(&hash.to_string())
}

/// The name of a revision, limited to 253 bytes.
pub(crate) fn name_of(owner: &str, hash: &str) -> String {
    let owner: String = owner.chars().take(223).collect();
    format!("{owner}-{hash}")
}

/// The object with the revision's template. Nothing else is taken from the revision: any user may have
/// written it, and a different namespace in it would cause pods to be created there (CVE-2026-2270).
pub(crate) fn restored<K: Kind + Serialize>(object: &K, revision: &ControllerRevision) -> Result<K> {
    let broken =
        || Error::NotYet(format!("revision {} cannot be applied to {}", name(revision), name(object)));
    let ty = api::object_type(K::GROUP, K::VERSION, K::KIND).ok_or_else(broken)?;
    let mut whole = object.to_tree().map_err(|_| broken())?;
    let data = held(revision).unwrap_or_default();
    let changed = strategic_merge::apply(api::schema(), ty, whole.clone(), data).map_err(|_| broken())?;
    whole["spec"]["template"] = changed["spec"]["template"].clone();
    normal_form::normalize(api::schema(), ty, &mut whole).map_err(|_| broken())?;
    K::read(&whole.to_string()).map_err(|_| broken())
}

/// Sorts by revision number, then oldest first, then by name.
pub(crate) fn sort(revisions: &mut [Arc<ControllerRevision>]) {
    revisions.stable_sort_by(|a, b| {
        let key = |r: &ControllerRevision| {
            (r.revision, r.metadata.creation_timestamp.as_ref().map(|time| time.0), r.metadata.name.clone())
        };
        key(a).cmp(&key(b))
    });
}

/// The highest revision number plus one.
pub(crate) fn next_number(revisions: &[Arc<ControllerRevision>]) -> i64 {
    revisions.iter().map(|revision| revision.revision).max().unwrap_or_default().max(0).saturating_add(1)
}

/// The oldest of the sorted revisions that exceed the history limit, excluding those in use.
pub(crate) fn superfluous<'a>(
    revisions: &[&'a Arc<ControllerRevision>],
    limit: Option<i32>,
    in_use: impl Fn(&ControllerRevision) -> bool,
) -> Vec<&'a Arc<ControllerRevision>> {
    let Ok(limit) = usize::try_from(limit.unwrap_or(10)) else { return Vec::new() };
    let excess = revisions.len().saturating_sub(limit);
    revisions.iter().copied().filter(|revision| !in_use(revision)).take(excess).collect()
}

pub(crate) async fn delete<'a>(
    client: &Client,
    revisions: impl IntoIterator<Item = &'a Arc<ControllerRevision>>,
) -> Result<()> {
    for revision in revisions {
        let options = DeleteOptions::default();
        let deleted =
            client.delete::<ControllerRevision>(namespace(&**revision), name(&**revision), &options).await;
        match deleted {
            Err(error) if error.is_not_found() => {}
            deleted => deleted.doing(|| format!("deleting ControllerRevision {}", name(&**revision)))?,
        }
    }
    Ok(())
}

/// Renumbers a revision whose template has become current again.
pub(crate) async fn renumber(
    client: &Client,
    revision: &ControllerRevision,
    number: i64,
) -> Result<ControllerRevision> {
    let changed = ControllerRevision { revision: number, ..revision.clone() };
    client.update(&changed).await.doing(|| format!("renumbering ControllerRevision {}", name(revision)))
}

/// Builds a revision for an owner, without a name yet.
pub(crate) fn of<K: Kind>(
    owner: &K,
    template: &PodTemplateSpec,
    data: Value,
    number: i64,
) -> ControllerRevision {
    let labels = template.metadata.as_ref().and_then(|meta| meta.labels.clone());
    ControllerRevision {
        metadata: ObjectMeta {
            namespace: owner.metadata().namespace.clone(),
            labels: Some(labels.unwrap_or_default()),
            annotations: owner.metadata().annotations.clone(),
            owner_references: Some(vec![owners::controller_ref(owner)]),
            ..ObjectMeta::default()
        },
        data: Json::of(&data),
        revision: number,
    }
}

#[cfg(test)]
mod tests {
    use api::apps::v1::StatefulSet;
    use tree::json;

    use super::*;
    use crate::context::uid;

    fn template(value: Value) -> PodTemplateSpec {
        tree::from_value(value).unwrap()
    }

    fn revision(name: &str, number: i64, data: Value) -> Arc<ControllerRevision> {
        let revision = json!({"metadata": {"name": name}, "revision": number, "data": data});
        Arc::new(tree::from_value(revision).unwrap())
    }

    /// The bytes and hashes that upstream produces for the same templates.
    #[test]
    fn data_and_hash() {
        let check = |value: Value, text: &str, hashes: [&str; 2]| {
            let data = data(&template(value));
            let mut bytes = Vec::new();
            json::write_value(&data, &mut bytes);
            assert_eq!(String::from_utf8(bytes).unwrap(), text);
            assert_eq!([hash(&data, 0), hash(&data, 1)], hashes);
        };
        check(
            json!({}),
            r#"{"spec":{"template":{"$patch":"replace","metadata":{},"spec":{"containers":null}}}}"#,
            ["56fdcc77f7", "56fdcc77f6"],
        );
        check(
            json!({"spec": {"containers": [{"name": "c", "image": "i", "command": ["sh", "-c", "a && b <c>"],
                "args": [""], "ports": [{"containerPort": 80, "protocol": "TCP"}], "tty": true}]}}),
            concat!(
                r#"{"spec":{"template":{"$patch":"replace","metadata":{},"spec":{"containers":[{"args":[""],"#,
                r#""command":["sh","-c","a \u0026\u0026 b \u003cc\u003e"],"image":"i","name":"c","#,
                r#""ports":[{"containerPort":80,"protocol":"TCP"}],"resources":{},"tty":true}]}}}}"#
            ),
            ["fdc9c9bbb", "fdc9c9bbc"],
        );
        assert_eq!(name_of(&"a".repeat(300), "h").len(), 225);
    }

    /// Upstream's semantic comparison ignores different zero values and missing defaults.
    #[test]
    fn sameness() {
        let now = data(&template(json!({"spec": {"containers": [{"name": "c", "image": "i",
            "terminationMessagePath": "/dev/termination-log"}]}})));
        let check = |data: Value, same: bool| {
            assert_eq!(holds(&revision("r", 1, data.clone()), &now), same, "{data}")
        };
        check(now.clone(), true);
        let of = |spec: Value| json!({"spec": {"template": {"$patch": "replace", "metadata": {"creationTimestamp": null}, "spec": spec}}});
        check(of(json!({"containers": [{"name": "c", "image": "i", "resources": {}}]})), true);
        check(of(json!({"containers": [{"name": "c", "image": "j", "resources": {}}]})), false);
        check(json!({}), false);
    }

    #[test]
    fn a_revision_restores_the_template() {
        let set: StatefulSet = tree::from_value(json!({
            "metadata": {"name": "w", "annotations": {"a": "b"}},
            "spec": {"replicas": 5, "selector": {}, "template": {"metadata": {"labels": {"x": "new", "y": "z"}}}}}))
        .unwrap();
        let old =
            template(json!({"metadata": {"labels": {"x": "old"}}, "spec": {"containers": [{"name": "c"}]}}));
        let restored = restored(&set, &revision("r", 1, data(&old))).unwrap();
        let spec = restored.spec;
        assert_eq!(data(&spec.template), data(&old));
        assert_eq!((spec.replicas, restored.metadata.annotations), (Some(5), set.metadata.annotations));
    }

    #[test]
    fn a_revision_restores_nothing_but_the_template() {
        let set: StatefulSet = tree::from_value(json!({
            "metadata": {"name": "w", "namespace": "own", "uid": "u"},
            "spec": {"replicas": 5, "selector": {}, "template": {}}}))
        .unwrap();
        let mut forged = data(&template(json!({"spec": {"containers": [{"name": "c"}]}})));
        forged["metadata"] = json!({"name": "x", "namespace": "kube-system", "uid": "other"});
        forged["spec"]["replicas"] = json!(1);
        let restored = restored(&set, &revision("r", 1, forged)).unwrap();
        assert_eq!((name(&restored), namespace(&restored), uid(&restored)), ("w", "own", "u"));
        assert_eq!(restored.spec.replicas, Some(5));
    }

    /// Upstream's `TestSortControllerRevisions`, `TestStatefulSetControlLimitsHistory`, `TestCleanupHistory`.
    #[test]
    fn the_oldest_go() {
        let mut all = [("c", 3), ("a", 1), ("d", 3), ("b", 2)].map(|(name, n)| revision(name, n, json!({})));
        sort(&mut all);
        assert_eq!(next_number(&all), 4);
        assert_eq!(next_number(&[revision("r", i64::MAX, json!({}))]), i64::MAX);
        let check = |limit: Option<i32>, used: &str, expect: &str| {
            let all: Vec<_> = all.iter().collect();
            let gone = superfluous(&all, limit, |revision| used.contains(name(revision)));
            assert_eq!(gone.iter().map(|revision| name(&***revision)).collect::<String>(), expect);
        };
        check(None, "", "");
        check(Some(4), "", "");
        check(Some(2), "", "ab");
        check(Some(2), "a", "bc");
        check(Some(0), "bd", "ac");
        check(Some(-1), "", "");
    }
}
