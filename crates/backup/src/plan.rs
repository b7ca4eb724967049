//! Decides which volumes a backup takes, which pods it freezes together, and which hooks it runs. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use api::meta::v1::ObjectMeta;
use api::storage::v1::StorageClass;
use kinds::volume_binding::{
    BIND_COMPLETED, PROVISIONED_BY, annotation, claim_name, reachable_from, volume_class,
};
use ordered::{CollectOrdered, StableSort};
use serde::{Deserialize, Serialize};

use crate::manifest::{Volume, is_plain};

pub const HOSTNAME: &str = "kubernetes.io/hostname";
/// Velero's label, on a claim or a PersistentVolume.
const EXCLUDE_LABEL: &str = "velero.io/exclude-from-backup";
/// Velero's default.
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
const FREEZING_PROGRAMS: [&str; 2] = ["fsfreeze", "xfs_freeze"];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Sorted by name, each with the path in its PersistentVolume.
    pub volumes: Vec<Volume>,
    /// The local volumes that cannot be taken.
    pub problems: Vec<String>,
    pub omissions: Vec<String>,
}

fn qualified(namespace: &Option<String>, name: &str) -> String {
    format!("{}/{name}", namespace.as_deref().unwrap_or_default())
}

/// `NAMESPACE/NAME`.
pub fn full_name(object: &ObjectMeta) -> String {
    qualified(&object.namespace, object.name.as_deref().unwrap_or_default())
}

fn is_excluded(object: &ObjectMeta) -> bool {
    object.labels.as_ref().and_then(|labels| labels.get(EXCLUDE_LABEL)).is_some_and(|value| value == "true")
}

/// The claims that a pod uses, as `NAMESPACE/NAME`. One that has finished uses none.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> {
    let mounted =
        pod.spec.iter().filter(|_| !has_finished(pod)).flat_map(|spec| spec.volumes.iter().flatten());
    mounted.filter_map(|volume| Some(qualified(&pod.metadata.namespace, &claim_name(pod, volume)?)))
}

pub fn has_finished(pod: &Pod) -> bool {
    matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}

pub fn node_of_pod(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

/// The objects of a cluster that say where its volumes are.
#[derive(Default)]
pub struct Objects {
    pub volumes: Vec<PersistentVolume>,
    pub claims: Vec<PersistentVolumeClaim>,
    pub classes: Vec<StorageClass>,
    pub nodes: Vec<Node>,
    pub pods: Vec<Pod>,
    /// The name of the provisioner of local volumes.
    pub provisioner: &'static str,
}

fn describe(object: &PersistentVolume) -> Volume {
    let claim = object.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    Volume {
        name: object.metadata.name.clone().unwrap_or_default(),
        claim: claim.and_then(|claim| Some(qualified(&claim.namespace, claim.name.as_ref()?))),
        ..Volume::default()
    }
}

/// The node that a volume's affinity names, also if that is gone.
fn named_node(volume: &PersistentVolume) -> Option<&String> {
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let [term] = &required.node_selector_terms[..] else { return None };
    let by_name =
        term.match_expressions.as_ref()?.iter().find(|it| it.key == HOSTNAME && it.operator == "In")?;
    by_name.values.as_ref().filter(|values| values.len() == 1)?.first()
}

impl Objects {
    pub fn node(&self, name: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.metadata.name.as_deref() == Some(name))
    }

    /// The only node on which a static volume can be, or on which it is used.
    fn node_of_static(&self, object: &PersistentVolume, claim: Option<&String>) -> Option<String> {
        let only =
            |names: BTreeSet<&str>| names.first().filter(|_| names.len() == 1).map(|name| name.to_string());
        let reachable =
            self.nodes.iter().filter(|node| reachable_from(object, node.metadata.labels.as_ref()));
        let users = self.pods.iter().filter(|pod| claims_of(pod).any(|used| Some(&used) == claim));
        only(reachable.filter_map(|node| node.metadata.name.as_deref()).collect_set())
            .or_else(|| named_node(object).cloned())
            .or_else(|| only(users.filter_map(node_of_pod).collect_set()))
    }

    /// `None` for a volume that is not on a node's own disks.
    ///
    /// # Errors
    /// The reason, if it is there and cannot be copied.
    pub fn local_volume(&self, object: &PersistentVolume) -> Result<Option<Volume>, &'static str> {
        let Some(spec) = &object.spec else { return Ok(None) };
        let path = spec.local.as_ref().map(|it| &it.path).or(spec.host_path.as_ref().map(|it| &it.path));
        let Some(path) = path else { return Ok(None) };
        if spec.volume_mode.as_deref() == Some("Block") {
            return Err("block devices are not supported");
        }
        let mut volume = Volume { path: path.into(), ..describe(object) };
        volume.is_static = annotation(&object.metadata, PROVISIONED_BY) != Some(self.provisioner)
            || !volume.path.ends_with(&volume.name);
        let node = match volume.is_static {
            true => self.node_of_static(object, volume.claim.as_ref()),
            false => named_node(object).cloned(),
        };
        volume.node = node.ok_or("it is not tied to one node")?;
        let class = self.classes.iter().find(|class| {
            class.metadata.name.as_deref() == Some(volume_class(object))
                && class.provisioner == self.provisioner
        });
        let directory = class.and_then(|class| class.parameters.as_ref()?.get("nodePath"));
        volume.class_directory = directory.map(PathBuf::from).filter(|path| is_plain(path));
        if volume.is_valid() { Ok(Some(volume)) } else { Err("its path is not absolute") }
    }

    /// Accounts for every PersistentVolume.
    pub fn coverage(&self) -> Coverage {
        let excluded = self.claims.iter().filter(|claim| is_excluded(&claim.metadata));
        let excluded = ordered::btree_set(excluded.map(|claim| full_name(&claim.metadata)));
        let mut coverage = Coverage::default();
        for object in &self.volumes {
            let (named, phase) =
                (describe(object), object.status.as_ref().and_then(|it| it.phase.as_deref()));
            let policy =
                object.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
            let mut omit =
                |reason: &str| coverage.omissions.push(format!("{named} is not included: {reason}"));
            if is_excluded(&object.metadata) || named.claim.as_ref().is_some_and(|it| excluded.contains(it)) {
                omit(&format!("it has the label {EXCLUDE_LABEL}"));
                continue;
            }
            match self.local_volume(object) {
                Ok(None) => omit("it is not a local volume"),
                _ if (phase, policy) == (Some("Released"), Some("Delete")) => omit("its claim was deleted"),
                Ok(Some(volume)) if !volume.is_static || named.claim.is_some() => {
                    coverage.volumes.push(volume)
                }
                Err(reason) if named.claim.is_some() => {
                    coverage.problems.push(format!("{named} is missing: {reason}"));
                }
                _ => omit("no claim has used it"),
            }
        }
        let has_volume =
            |name: &String| self.volumes.iter().any(|it| it.metadata.name.as_ref() == Some(name));
        for claim in &self.claims {
            let name = full_name(&claim.metadata);
            let is_bound = annotation(&claim.metadata, BIND_COMPLETED).is_some() && !excluded.contains(&name);
            if is_bound
                && !claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()).is_some_and(has_volume)
            {
                coverage
                    .problems
                    .push(format!("{name} is missing: it is being moved, or has lost its volume"));
            }
        }
        coverage.volumes.stable_sort_by(|a, b| a.name.cmp(&b.name));
        coverage
    }
}

/// Volumes that are read at one point in time, and the pods that use them. Both are indexes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub volumes: BTreeSet<usize>,
    pub pods: BTreeSet<usize>,
}

/// Volumes that share a pod are in one group: a database's log must match its data. The last group has the volumes
/// without a pod.
pub fn groups(volumes: &[Volume], pods: &[Pod]) -> Vec<Group> {
    let claims =
        volumes.iter().enumerate().filter_map(|(index, volume)| Some((volume.claim.clone()?, index)));
    let mut by_claim = BTreeMap::<String, Vec<usize>>::new();
    // A retained volume still names its former claim.
    claims.for_each(|(claim, index)| by_claim.entry(claim).or_default().push(index));
    let mut groups: Vec<Group> = Vec::new();
    for (index, pod) in pods.iter().enumerate() {
        let used = ordered::btree_set(claims_of(pod).filter_map(|it| by_claim.get(&it)).flatten().copied());
        if used.is_empty() {
            continue;
        }
        let mut joined = Group { volumes: used.clone(), pods: ordered::btree_set([index]) };
        for other in groups.extract_if(.., |group| !group.volumes.is_disjoint(&used)) {
            joined.volumes.extend(other.volumes);
            joined.pods.extend(other.pods);
        }
        groups.push(joined);
    }
    let used = ordered::btree_set(groups.iter().flat_map(|group| &group.volumes).copied());
    let idle = ordered::btree_set((0..volumes.len()).filter(|index| !used.contains(index)));
    groups.extend((!idle.is_empty()).then(|| Group { volumes: idle, ..Group::default() }));
    groups
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub container_id: String,
    pub command: Vec<String>,
    pub timeout: Duration,
    /// Whether a failure makes the backup partial.
    pub is_required: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Pre,
    Post,
}

/// The hook in Velero's annotations. A pod that is not running has none, as in Velero.
///
/// # Errors
/// If a hook that is required cannot run.
pub fn hook(pod: &Pod, phase: Phase) -> Result<Option<Hook>, String> {
    // Without a phase, it is Velero's first spelling.
    let prefixes = if phase == Phase::Pre { &["pre.", ""][..] } else { &["post."] };
    let find = |prefix: &str, key: &str| {
        let value = annotation(&pod.metadata, &format!("{prefix}hook.backup.velero.io/{key}"));
        value.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    };
    let found = prefixes.iter().find_map(|prefix| Some((*prefix, find(prefix, "command")?)));
    let status = pod.status.as_ref().filter(|status| status.phase.as_deref() == Some("Running"));
    let (Some((prefix, command)), Some(status)) = (found, status) else { return Ok(None) };
    let is_required = find(prefix, "on-error").as_deref() != Some("Continue");
    let parse = || {
        let command: Vec<String> = match command.starts_with('[') {
            true => serde_json::from_str(&command)
                .map_err(|error| format!("its command is not a JSON list: {error}"))?,
            false => vec![command.clone()],
        };
        // Velero's manual suggests it for disks of their own. Here it would freeze the node's file system.
        let program = command.first().ok_or("its command is empty")?.rsplit('/').next();
        if program.is_some_and(|program| FREEZING_PROGRAMS.contains(&program)) {
            return Ok(None);
        }
        // A script may do more than that, so it is not skipped in silence.
        let mut words = command.iter().flat_map(|it| it.split(|it: char| !it.is_alphanumeric() && it != '_'));
        if let Some(word) = words.find(|word| FREEZING_PROGRAMS.contains(word)) {
            return Err(format!(
                "it runs {word}, which would freeze the node's disk: remove that, since the pod is frozen anyway"
            ));
        }
        let first = || Some(pod.spec.as_ref()?.containers.first()?.name.clone());
        let name = find(prefix, "container").or_else(first).unwrap_or_default();
        let mut containers =
            status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        let id =
            containers.find(|container| container.name == name).and_then(|it| it.container_id.as_deref());
        let id =
            id.and_then(|id| id.rsplit('/').next()).ok_or(format!("the pod runs no container {name:?}"))?;
        let nanoseconds = find(prefix, "timeout").and_then(|text| go_compat::parse_duration(&text).ok());
        let timeout = nanoseconds.and_then(|count| u64::try_from(count).ok()).filter(|count| *count > 0);
        // The runtime takes whole seconds, and 0 is no limit.
        let timeout =
            timeout.map_or(HOOK_TIMEOUT, |count| Duration::from_secs(count.div_ceil(1_000_000_000)));
        Ok(Some(Hook { container_id: id.to_owned(), command, timeout, is_required }))
    };
    parse().or_else(|error| if is_required { Err(error) } else { Ok(None) })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn volume(name: &str, node: &str, change: impl FnOnce(&mut Value)) -> PersistentVolume {
        let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
        let mut object = json!({
            "metadata": {"name": name, "annotations": {PROVISIONED_BY: "own"}},
            "spec": {
                "local": {"path": format!("/v/{name}")}, "claimRef": {"namespace": "n", "name": name},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
                "persistentVolumeReclaimPolicy": "Delete",
            },
        });
        change(&mut object);
        from_value(object).unwrap()
    }

    fn pod(phase: &str, claims: &[&str], annotations: Value) -> Pod {
        let volumes =
            claims.iter().map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
        let status = |name| json!({"name": name, "containerID": format!("x://id-{name}")});
        from_value(json!({
            "metadata": {"namespace": "n", "name": "p", "annotations": annotations},
            "spec": {"containers": [{"name": "a"}, {"name": "b"}], "volumes": Vec::from_iter(volumes)},
            "status": {"phase": phase, "containerStatuses": [status("b"), status("a")]},
        }))
        .unwrap()
    }

    #[test]
    fn every_volume_is_taken_or_named() {
        let host_path = |name| {
            let claim = json!({"namespace": "n", "name": name});
            volume(name, "a", |it| it["spec"] = json!({"hostPath": {"path": "/data"}, "claimRef": claim}))
        };
        let all = vec![
            volume("here", "a", |_| ()),
            volume("there", "b", |_| ()),
            volume("static", "a", |it| it["metadata"]["annotations"] = json!({})),
            volume("unused", "a", |it| it["spec"] = json!({"hostPath": {"path": "/"}})),
            host_path("used"),
            host_path("anywhere"),
            volume("device", "a", |it| it["spec"]["volumeMode"] = "Block".into()),
            volume("nfs", "a", |it| it["spec"]["local"] = Value::Null),
            volume("cache", "b", |_| ()),
            volume("deleted", "a", |it| it["status"] = json!({"phase": "Released"})),
            volume("a-retained", "a", |it| {
                it["status"] = json!({"phase": "Released"});
                it["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
            }),
        ];
        let claim =
            json!({"metadata": {"namespace": "n", "name": "cache", "labels": {EXCLUDE_LABEL: "true"}}});
        let moving = json!({
            "metadata": {"namespace": "n", "name": "moving", "annotations": {BIND_COMPLETED: "yes"}},
            "spec": {"volumeName": "moving"},
        });
        let node =
            |name| from_value(json!({"metadata": {"name": name, "labels": {HOSTNAME: name}}})).unwrap();
        let mut user = pod("Running", &["used"], json!({}));
        user.spec.as_mut().unwrap().node_name = Some("b".into());
        let objects = Objects {
            volumes: all,
            claims: from_value(json!([claim, moving])).unwrap(),
            nodes: vec![node("a"), node("b")],
            pods: vec![user],
            provisioner: "own",
            ..Objects::default()
        };
        let Coverage { volumes, problems, omissions } = objects.coverage();
        let names = |lines: &[String]| {
            Vec::from_iter(lines.iter().map(|line| line.split(' ').next().unwrap().to_owned()))
        };
        let taken =
            Vec::from_iter(volumes.iter().map(|it| format!("{} {} {}", it.name, it.node, it.is_static)));
        let expected =
            ["a-retained a false", "here a false", "static a true", "there b false", "used b true"];
        assert_eq!(taken, expected);
        assert_eq!(names(&problems), ["n/anywhere", "n/device", "n/moving"]);
        assert_eq!(names(&omissions), ["unused", "n/nfs", "n/cache", "n/deleted"]);
    }

    #[test]
    fn volumes_that_share_a_pod_are_frozen_together() {
        let all = ["a", "b", "c", "d", "e"].map(|name| volume(name, "a", |_| ()));
        let pods = [
            ("Running", &["a"][..]),
            ("Running", &["b"]),
            ("Pending", &["c"]),
            ("Running", &["a", "b"]),
            ("Succeeded", &["d"]),
            ("Running", &["other"]),
        ];
        let pods = pods.map(|(phase, claims)| pod(phase, claims, json!({})));
        let expected =
            [(&[2][..], &[2][..]), (&[0, 1], &[0, 1, 3]), (&[3, 4], &[])].map(|(volumes, pods)| Group {
                volumes: volumes.iter().copied().collect(),
                pods: pods.iter().copied().collect(),
            });
        let objects = Objects { volumes: all.into(), provisioner: "own", ..Objects::default() };
        assert_eq!(groups(&objects.coverage().volumes, &pods), expected);
    }

    #[test]
    fn hooks_are_read_as_velero_reads_them() {
        for (phase, fields, expected) in [
            (Phase::Pre, "pre.command=/bin/a b", r#"id-a ["/bin/a b"] 30s true"#),
            (Phase::Pre, r#"command=["x","y"];container=b;timeout=1500ms"#, r#"id-b ["x", "y"] 2s true"#),
            (Phase::Post, "post.command=x;post.on-error=Continue;post.timeout=no", r#"id-a ["x"] 30s false"#),
            (Phase::Post, "command=x;pre.command=x", "none"),
            (Phase::Pre, r#"pre.command=["/sbin/fsfreeze","--freeze","/data"]"#, "none"),
            (Phase::Pre, r#"pre.command=["sh","-c","sync&&/sbin/fsfreeze -f /data"]"#, "it runs fsfreeze"),
            (Phase::Post, r#"post.command=["sudo","xfs_freeze","-u","/data"]"#, "it runs xfs_freeze"),
            (Phase::Pre, "pre.command=[x]", "its command is not a JSON list"),
            (Phase::Pre, "pre.command=[]", "its command is empty"),
            (Phase::Pre, "pre.command=x;pre.container=c", "the pod runs no container"),
            (Phase::Pre, "pre.command=x;pre.container=c;pre.on-error=Continue", "none"),
        ] {
            let annotations = fields.split(';').map(|field| {
                let (key, value) = field.split_once('=').unwrap();
                let (prefix, key) = key.split_at(key.find('.').map_or(0, |dot| dot + 1));
                (format!("{prefix}hook.backup.velero.io/{key}"), value)
            });
            let found = match hook(&pod("Running", &[], Value::from_iter(annotations)), phase) {
                Ok(Some(it)) => {
                    format!("{} {:?} {:?} {}", it.container_id, it.command, it.timeout, it.is_required)
                }
                Ok(None) => "none".to_owned(),
                Err(error) => error,
            };
            assert!(found.starts_with(expected), "{fields}: {found}");
        }
    }
}
