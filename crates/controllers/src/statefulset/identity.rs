//! The identity of a StatefulSet's pods: their ordinals, names, labels and volumes.

use std::collections::{BTreeMap, BTreeSet};

use api::apps::v1::StatefulSet;
use api::core::v1::{self, PersistentVolumeClaimVolumeSource, Volume};
use client::{Key, Kind};
use ordered::CollectOrdered;

use crate::cached_pod::HasLabels;
use crate::context::{name, namespace};
use crate::history::REVISION_HASH;
use crate::{owners, pods};

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// Splits a pod's name into the set's name and the ordinal: `web-3` is ordinal 3 of `web`. The ordinal is
/// `None` if it overflows.
pub(super) fn parse(pod: &str) -> Option<(&str, Option<i32>)> {
    let (parent, ordinal) = pod.rsplit_once('-')?;
    let digits = !ordinal.is_empty() && ordinal.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| (parent, ordinal.parse().ok()))
}

/// A pod's ordinal.
pub(super) fn ordinal(pod: &impl Kind) -> Option<i32> {
    parse(name(pod)).and_then(|(_, ordinal)| ordinal)
}

/// Whether a pod's name makes it a member of the set.
pub(super) fn is_member(set: &StatefulSet, pod: &impl Kind) -> bool {
    parse(name(pod)).is_some_and(|(parent, _)| parent == name(set))
}

/// The first ordinal, and the one after the last.
pub(super) fn range(set: &StatefulSet) -> std::ops::Range<i32> {
    let start = set.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or_default();
    start..start.saturating_add(replicas(set))
}

/// `spec.replicas`.
pub(super) fn replicas(set: &StatefulSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

/// The pod's revision label.
pub(super) fn revision(pod: &impl HasLabels) -> &str {
    pod.labels().and_then(|labels| labels.get(REVISION_HASH)).map_or("", String::as_str)
}

/// The name of a pod's claim for one of the set's claim templates.
pub(super) fn claim_name(set: &StatefulSet, template: &str, ordinal: i32) -> String {
    format!("{template}-{}-{ordinal}", name(set))
}

/// Builds a pod. `set` must be the StatefulSet at the pod's revision.
pub(super) fn pod(set: &StatefulSet, revision: &str, ordinal: i32) -> v1::Pod {
    let spec = set.spec.clone();
    let mut pod = pods::from_template(&set.metadata, spec.template, owners::controller_ref(set));
    pod.metadata.name = Some(format!("{}-{ordinal}", name(set)));
    label(&mut pod, ordinal);
    pod.metadata.labels.get_or_insert_default().insert(REVISION_HASH.into(), revision.into());
    let inner = pod.spec.get_or_insert_default();
    inner.hostname = pod.metadata.name.clone();
    inner.subdomain = spec.service_name;
    mount(set, &mut pod, ordinal);
    pod
}

fn label(pod: &mut v1::Pod, ordinal: i32) {
    let name = name(pod).to_owned();
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(POD_NAME.into(), name);
    labels.insert(POD_INDEX.into(), ordinal.to_string());
}

/// Adds the set's claims as volumes of the pod, replacing template volumes with the same name.
fn mount(set: &StatefulSet, pod: &mut v1::Pod, ordinal: i32) {
    let templates = || set.spec.volume_claim_templates.iter().flatten();
    let volume = |template: &str| Volume {
        name: template.into(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: claim_name(set, template, ordinal),
            read_only: None,
        }),
        ..Volume::default()
    };
    let spec = pod.spec.get_or_insert_default();
    // Modify in place, because a volume takes kilobytes.
    let mut volumes = spec.volumes.take().unwrap_or_default();
    let claimed: BTreeSet<&str> = templates().map(name).collect_set();
    volumes.retain(|own| !claimed.contains(own.name.as_str()));
    let own = volumes.len();
    volumes.extend(templates().map(|template| volume(name(template))));
    volumes.rotate_left(own);
    spec.volumes = (!volumes.is_empty()).then_some(volumes);
}

/// Whether the pod's identity labels still match its name.
pub(super) fn is_labelled(pod: &(impl Kind + HasLabels)) -> bool {
    pod.labels().and_then(|labels| labels.get(POD_NAME)).is_some_and(|label| label == name(pod))
}

/// Restores the pod's identity labels and volumes.
pub(super) fn correct(set: &StatefulSet, pod: &mut v1::Pod) {
    let Some(ordinal) = ordinal(pod) else { return };
    if !is_labelled(pod) {
        label(pod, ordinal);
    }
    if !has_storage(set, sources(pod), ordinal) {
        mount(set, pod, ordinal);
    }
}

/// The name of a volume, and its claim if it has one.
type Source<'a> = (&'a str, Option<&'a PersistentVolumeClaimVolumeSource>);

fn sources(pod: &v1::Pod) -> impl Iterator<Item = Source<'_>> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.map(|volume| (volume.name.as_str(), volume.persistent_volume_claim.as_ref()))
}

/// Whether a pod's volumes are the claims of the set's templates.
pub(super) fn has_storage<'a>(
    set: &StatefulSet,
    volumes: impl Iterator<Item = Source<'a>>,
    ordinal: i32,
) -> bool {
    let volumes: BTreeMap<_, _> = volumes.collect_map();
    let mut templates = set.spec.volume_claim_templates.iter().flatten();
    templates.all(|template| {
        let claim = volumes.get(name(template)).copied().flatten();
        claim.is_some_and(|claim| claim.claim_name == claim_name(set, name(template), ordinal))
    })
}

/// Whether a pod's name follows this set's naming scheme.
pub(super) fn names_pod(set: &StatefulSet, pod: &Key) -> bool {
    pod.namespace == namespace(set) && parse(&pod.name).is_some_and(|(parent, _)| parent == name(set))
}

/// Whether a claim's name follows this set's naming scheme.
pub(super) fn names_claim(set: &StatefulSet, claim: &Key) -> bool {
    claim.namespace == namespace(set) && sets_of_claim(&claim.name).any(|candidate| candidate == name(set))
}

/// The sets that could have given a claim its name, `TEMPLATE-SET-ORDINAL`. Both names may have dashes.
pub(super) fn sets_of_claim(claim: &str) -> impl Iterator<Item = &str> {
    let parent = parse(claim).map_or("", |(parent, _)| parent);
    parent.match_indices('-').map(|(at, _)| &parent[at + 1..])
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    /// Cases from upstream's `TestGetParentNameAndOrdinal`.
    #[test]
    fn names() {
        let check = |pod: &str, expect| assert_eq!(parse(pod), expect, "{pod}");
        check("foo-1", Some(("foo", Some(1))));
        check("foo-bar-12", Some(("foo-bar", Some(12))));
        check("foo", None);
        check("foo-", None);
        check("foo-a1", None);
        check("foo-99999999999", Some(("foo", None)));
        check("-1", Some(("", Some(1))));
    }

    /// A quadratic comparison would block a thread for too long.
    #[test]
    fn many_volumes_and_many_claims() {
        const MANY: usize = 20_000;
        let claim = |at: usize| {
            let mut claim = v1::PersistentVolumeClaim::default();
            claim.metadata.name = Some(format!("c{at}"));
            claim
        };
        let volume = |at: usize| Volume { name: format!("v{at}"), ..Volume::default() };
        let mut set = StatefulSet::default();
        set.spec.volume_claim_templates = Some((0..MANY).map(claim).collect());
        let mut pod = v1::Pod::default();
        pod.spec.get_or_insert_default().volumes = Some((0..MANY).map(volume).collect());
        mount(&set, &mut pod, 0);
        assert!(has_storage(&set, sources(&pod), 0));
        assert_eq!(pod.spec.unwrap().volumes.unwrap().len(), 2 * MANY);
    }

    /// Cases from upstream's `TestUpdateIdentity` and `TestUpdateStorage`.
    #[test]
    fn pods_are_corrected() {
        let set: StatefulSet = tree::from_value(json!({
            "metadata": {"name": "web", "namespace": "n", "uid": "u"},
            "spec": {"serviceName": "nginx", "selector": {"matchLabels": {"a": "b"}},
                "template": {"metadata": {"labels": {"a": "b"}},
                    "spec": {"containers": [], "volumes": [{"name": "data", "emptyDir": {}}, {"name": "x"}]}},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}}))
        .unwrap();
        let pod = pod(&set, "web-r", 3);
        assert_eq!(
            tree::to_value(&pod).unwrap(),
            json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "web-3", "generateName": "web-", "namespace": "n",
                    "labels": {"a": "b", POD_NAME: "web-3", POD_INDEX: "3", REVISION_HASH: "web-r"},
                    "ownerReferences": [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "uid": "u",
                        "controller": true, "blockOwnerDeletion": true}]},
                "spec": {"containers": [], "hostname": "web-3", "subdomain": "nginx", "volumes": [
                    {"name": "data", "persistentVolumeClaim": {"claimName": "data-web-3"}}, {"name": "x"}]}})
        );
        let check = |spoil: &dyn Fn(&mut v1::Pod)| {
            let mut changed = pod.clone();
            spoil(&mut changed);
            correct(&set, &mut changed);
            assert_eq!(changed, pod);
        };
        check(&|_| {});
        check(&|pod| drop(pod.metadata.labels.as_mut().unwrap().remove(POD_NAME)));
        check(&|pod| drop(pod.spec.as_mut().unwrap().volumes.as_mut().unwrap().remove(0)));
    }
}
