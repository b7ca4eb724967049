//! Keeps the labels and taints of the settings on the Node, also on one that is already registered.
//!
//! **Invariant.** Only what an earlier start has set is removed, and only while it still has that value. An
//! annotation of the Node records it, so that the record changes in the same write.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::{Node, Taint};
use client::{Client, Patch};
use components::component_args::last_value;
use linux::netlink::IpNet;
use machine::configs::kubelet::{is_allowed_for_kubelet, is_same_slot};
use network::policy::CONTROL_PLANE_LABEL;
use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};
use settings::problems::{Problem, Problems};
use settings::{Directory, Role, Settings};
use tasks::Tasks;
use tree::json;

const ANNOTATION: &str = "corten.dev/configured-metadata";
const RECORD_VERSION: u32 = 1;
const SUBJECT: &str = "node labels and taints";

/// An admission webhook may hold a write up for longer than a start should wait.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The retry interval while the Node differs from the settings.
const RETRY: Duration = Duration::from_secs(5);

/// The labels and taints that the settings ask for, or have asked for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    version: u32,
    labels: BTreeMap<String, String>,
    taints: Vec<Taint>,
}

fn is_same(one: &Taint, other: &Taint) -> bool {
    is_same_slot(one, other)
        && one.value.as_deref().unwrap_or_default() == other.value.as_deref().unwrap_or_default()
}

/// The desired Node, and the kubectl commands for the changes that the node may not make itself.
fn plan(node: &Node, desired: &Record, is_admin: bool) -> (Node, Vec<String>) {
    let mut node = node.clone();
    let name = node.metadata.name.clone().unwrap_or_default();
    let annotations = node.metadata.annotations.get_or_insert_default();
    let earlier = annotations.remove(ANNOTATION).and_then(|text| serde_json::from_str::<Record>(&text).ok());
    let earlier = earlier.filter(|record| record.version == RECORD_VERSION).unwrap_or_default();
    let (mut record, mut commands) = (desired.clone(), Vec::new());

    let labels = node.metadata.labels.get_or_insert_default();
    let may_change = |key: &str| is_admin || is_allowed_for_kubelet(key);
    for (key, value) in &earlier.labels {
        if desired.labels.contains_key(key) || labels.get(key) != Some(value) {
            continue;
        }
        if may_change(key) {
            labels.remove(key);
        } else {
            record.labels.insert(key.clone(), value.clone());
            commands.push(format!("kubectl label node {name} {key}-"));
        }
    }
    if is_admin {
        labels.insert(CONTROL_PLANE_LABEL.to_owned(), "true".to_owned());
    }
    for (key, value) in &desired.labels {
        if may_change(key) {
            labels.insert(key.clone(), value.clone());
        } else if labels.get(key) != Some(value) {
            commands.push(format!("kubectl label node {name} {key}={value} --overwrite"));
        }
    }

    let taints = node.spec.get_or_insert_default().taints.get_or_insert_default();
    for old in earlier.taints.iter().filter(|old| !desired.taints.iter().any(|new| is_same_slot(old, new))) {
        if is_admin {
            taints.retain(|taint| !is_same(taint, old));
        } else if taints.iter().any(|taint| is_same(taint, old)) {
            record.taints.push(old.clone());
            commands.push(format!("kubectl taint node {name} {}:{}-", old.key, old.effect));
        }
    }
    for new in &desired.taints {
        if taints.iter().any(|taint| is_same(taint, new)) {
            continue;
        }
        if is_admin {
            taints.retain(|taint| !is_same_slot(taint, new));
            taints.push(new.clone());
        } else {
            let value = new.value.as_deref().unwrap_or_default();
            commands
                .push(format!("kubectl taint node {name} {}={value}:{} --overwrite", new.key, new.effect));
        }
    }

    if !record.labels.is_empty() || !record.taints.is_empty() {
        annotations.insert(ANNOTATION.to_owned(), serde_json::to_string(&record).unwrap_or_default());
    }
    (node, commands)
}

/// The entries of a merge patch that turn one map into the other.
fn difference(
    before: &Option<BTreeMap<String, String>>,
    after: &Option<BTreeMap<String, String>>,
) -> BTreeMap<String, Option<String>> {
    let value = |map: &Option<BTreeMap<String, String>>, key: &String| map.as_ref()?.get(key).cloned();
    let keys = before.iter().chain(after).flat_map(BTreeMap::keys);
    keys.filter(|key| value(before, key) != value(after, key))
        .map(|key| (key.clone(), value(after, key)))
        .collect_map()
}

/// `None` if nothing changes.
fn patch(before: &Node, after: &Node) -> Option<Patch> {
    let labels = difference(&before.metadata.labels, &after.metadata.labels);
    let annotations = difference(&before.metadata.annotations, &after.metadata.annotations);
    let taints = |node: &Node| node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
    if taints(before) != taints(after) {
        // The list is replaced as a whole, so no other write may have come in between.
        let version = &before.metadata.resource_version;
        let metadata = json!({"resourceVersion": version, "labels": labels, "annotations": annotations});
        return Some(Patch::Merge(json!({"metadata": metadata, "spec": {"taints": taints(after)}})));
    }
    let is_changed = !labels.is_empty() || !annotations.is_empty();
    is_changed.then(|| Patch::Merge(json!({"metadata": {"labels": labels, "annotations": annotations}})))
}

/// Warns if the Node's pod CIDR is too small for `max_pods`, or differs from the configured size.
fn pod_cidr_problem(node: &Node, max_pods: u32, mask_size: Option<u8>) -> Option<Problem> {
    let text = node.spec.as_ref()?.pod_cidr.as_ref()?;
    let cidr = text.parse::<IpNet>().ok().filter(|cidr| cidr.addr().is_ipv4())?;
    // Without the network's address, the gateway and the broadcast address.
    let addresses = (1_u64 << (32 - cidr.prefix_len())).saturating_sub(3);
    let renew = format!(
        "run `kubectl delete node {}` and restart this node; its pods get new addresses",
        node.metadata.name.as_deref()?
    );
    if let Some(size) = mask_size.filter(|size| *size != cidr.prefix_len()) {
        let message = format!("node-cidr-mask-size={size} is for new nodes, and this one keeps {text}");
        return Some(Problem::warning("pod CIDR", message, renew));
    }
    (u64::from(max_pods) > addresses).then(|| {
        let message = format!("the node accepts {max_pods} pods, but its pod CIDR {text} has {addresses} addresses");
        let remedy = format!(
            "lower --max-pods; or give the server --kube-controller-manager-arg node-cidr-mask-size=N with an N below \
             {}, then {renew}",
            cidr.prefix_len()
        );
        Problem::warning("pod CIDR", message, remedy)
    })
}

struct Reconciler {
    client: Client,
    name: String,
    is_admin: bool,
    desired: Record,
    max_pods: u32,
    mask_size: Option<u8>,
    problems: Problems,
}

impl Reconciler {
    /// Returns the commands that are left to the user.
    async fn apply(&self) -> Result<Vec<String>> {
        loop {
            let node: Node = self.client.get("", &self.name).await.context("reading the Node")?;
            if let Some(problem) = pod_cidr_problem(&node, self.max_pods, self.mask_size) {
                self.problems.report(&problem);
            }
            let (planned, commands) = plan(&node, &self.desired, self.is_admin);
            let Some(patch) = patch(&node, &planned) else { return Ok(commands) };
            match self.client.patch::<Node>("", &self.name, &patch).await {
                Err(error) if error.is_conflict() => {}
                written => return written.map(|_| commands).context("updating the Node"),
            }
        }
    }

    /// Whether the Node now matches the settings. If not, a problem says why.
    async fn attempt(&self) -> bool {
        let applied = tokio::time::timeout(TIMEOUT, self.apply()).await.context("updating the Node");
        let problem = match applied.and_then(|result| result) {
            Ok(commands) if commands.is_empty() => {
                self.problems.clear(SUBJECT);
                return true;
            }
            Ok(commands) => Problem::error(
                SUBJECT,
                "a joined node may not change its own taints, nor most labels under kubernetes.io and k8s.io",
                format!("run as the cluster's administrator:\n{}", commands.join("\n")),
            ),
            Err(error) => Problem::error(
                SUBJECT,
                format!("{error:#}"),
                "check the API server, and admission webhooks and policies for Nodes; Corten keeps trying",
            ),
        };
        self.problems.report(&problem);
        false
    }
}

/// Brings the registered Node in line with the settings, and keeps trying in the background if that fails.
/// `client` is an administrator's on the server, and the kubelet's on a joined node.
pub async fn reconcile(
    directory: &Directory,
    settings: &Settings,
    client: Client,
    tasks: &Tasks,
) -> Result<()> {
    let config = machine::configs::kubelet::requested(directory, settings, &mut Vec::new())?;
    let arguments = &settings.control_plane.kube_controller_manager_arg;
    let mask_size =
        ["node-cidr-mask-size", "node-cidr-mask-size-ipv4"].map(|flag| last_value(arguments, flag));
    let reconciler = Reconciler {
        client,
        name: settings.node_name.clone(),
        is_admin: settings.role() == Role::Server,
        desired: Record {
            version: RECORD_VERSION,
            labels: config.node_labels,
            taints: config.register_with_taints,
        },
        max_pods: config.max_pods,
        mask_size: mask_size.into_iter().flatten().find_map(|size| size.parse().ok()),
        problems: Problems::of(directory),
    };
    if tasks.shutdown().run_until_cancelled(reconciler.attempt()).await == Some(false) {
        tasks.job("node-metadata", async move {
            loop {
                tokio::time::sleep(RETRY).await;
                if reconciler.attempt().await {
                    return;
                }
            }
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words with a colon are taints, the others labels.
    fn record(line: &str) -> Record {
        let (taints, labels): (Vec<_>, Vec<_>) = line.split_whitespace().partition(|word| word.contains(':'));
        let label = |word: &str| word.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        Record {
            version: RECORD_VERSION,
            labels: labels.into_iter().filter_map(label).collect(),
            taints: taints.into_iter().map(|word| components::kubelet::taint("", word).unwrap()).collect(),
        }
    }

    fn node(has: &str, annotation: &str) -> Node {
        let Record { labels, taints, .. } = record(has);
        let metadata = json!({"name": "n", "labels": labels, "annotations": {"corten.dev/configured-metadata": annotation}});
        tree::from_value(
            json!({"metadata": metadata, "spec": {"taints": taints, "podCIDR": "10.244.0.0/24"}}),
        )
        .unwrap()
    }

    fn has(node: &Node) -> Record {
        let mut labels = node.metadata.labels.clone().unwrap();
        labels.remove(CONTROL_PLANE_LABEL);
        Record { version: RECORD_VERSION, labels, taints: node.spec.clone().unwrap().taints.unwrap() }
    }

    #[test]
    fn only_what_the_settings_have_set_is_changed() {
        let role = "node-role.kubernetes.io/worker=true";
        // On the Node, set by the last start, desired now, as administrator, the result, the commands.
        for (present, earlier, desired, is_admin, expect, commands) in [
            ("u=1 u:NoSchedule", "", "a=1 a:NoExecute", true, "u=1 a=1 u:NoSchedule a:NoExecute", ""),
            (
                "a=1 a=1:NoSchedule",
                "a=1 a=1:NoSchedule",
                "a=2 a=2:NoSchedule",
                true,
                "a=2 a=2:NoSchedule",
                "",
            ),
            ("u=1 a=1 a:NoSchedule a:NoExecute", "a=1 a:NoSchedule", "", true, "u=1 a:NoExecute", ""),
            ("a=mine a=mine:NoSchedule", "a=1 a=1:NoSchedule", "", true, "a=mine a=mine:NoSchedule", ""),
            ("", "", role, true, role, ""),
            ("a=1 t:NoSchedule", "a=1", "b=1 t:NoSchedule", false, "b=1 t:NoSchedule", ""),
            ("", "", role, false, "", "kubectl label node n node-role.kubernetes.io/worker=true --overwrite"),
            (role, role, "", false, role, "kubectl label node n node-role.kubernetes.io/worker-"),
            ("", "", "t=1:NoSchedule", false, "", "kubectl taint node n t=1:NoSchedule --overwrite"),
            (
                "t=1:NoSchedule",
                "t=1:NoSchedule",
                "",
                false,
                "t=1:NoSchedule",
                "kubectl taint node n t:NoSchedule-",
            ),
        ] {
            let before = node(present, &serde_json::to_string(&record(earlier)).unwrap());
            let (after, left) = plan(&before, &record(desired), is_admin);
            assert_eq!(
                (has(&after), left.join("; ")),
                (record(expect), commands.to_owned()),
                "{present} to {desired}"
            );
            assert_eq!(after.metadata.labels.as_ref().unwrap().contains_key(CONTROL_PLANE_LABEL), is_admin);
            let (again, still_left) = plan(&after, &record(desired), is_admin);
            assert!(patch(&after, &again).is_none() && still_left == left, "{present} to {desired}");
        }
    }

    #[test]
    fn the_record_of_version_1_is_read_and_no_other() {
        let golden =
            r#"{"version":1,"labels":{"a":"1"},"taints":[{"effect":"NoSchedule","key":"t","value":"1"}]}"#;
        let present = "a=1 t=1:NoSchedule";
        let after = |annotation: &str| has(&plan(&node(present, annotation), &record(""), true).0);
        assert_eq!(after(golden), record(""));
        for unknown in [&golden.replace(":1,", ":2,"), "{"] {
            assert_eq!(after(unknown), record(present));
        }
    }

    #[test]
    fn a_pod_cidr_limits_the_pods() {
        let message =
            |max_pods, mask_size| pod_cidr_problem(&node("", ""), max_pods, mask_size).map(|it| it.message);
        assert_eq!((message(253, None), message(110, Some(24))), (None, None));
        assert!(message(254, None).unwrap().contains("10.244.0.0/24 has 253 addresses"));
        assert!(message(110, Some(22)).unwrap().contains("keeps 10.244.0.0/24"));
    }
}
