//! The pod garbage collector. It deletes pods on nodes that no longer exist, terminating pods that were never
//! scheduled, terminated pods above a threshold, and all but the newest of those that were [`replaced`].

mod replaced;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::Node;
use api::meta::v1::DeleteOptions;
use client::{Client, Event, Store, key_of, with_grace, with_uid};
use ordered::{CollectOrdered, StableSort};
use tokio::time::Instant;

use crate::cached_pod::Pod;
use crate::context::{Context, name, namespace, uid};
use crate::disruption::{self, Disruption};
use crate::error::ErrorContext;
use crate::metrics::Metric;
use crate::{Result, nodes, pods};

const PERIOD: Duration = Duration::from_secs(20);
/// How long a node must be missing before its pods are deleted.
const QUARANTINE: Duration = Duration::from_secs(40);
/// The index of the pods that may be collected whatever their node's state, and of the nodes that are out of
/// service, all under this one value.
const COLLECTABLE: &str = "collectable";

const FORCE_DELETIONS: Metric =
    Metric::counter("pod_gc_collector_force_delete_pods_total", "Number of attempts to force-delete a pod.");
const FORCE_DELETION_ERRORS: Metric = Metric::counter(
    "pod_gc_collector_force_delete_pod_errors_total",
    "Number of errors when force-deleting pods.",
);

pub(crate) fn start(context: &Context) {
    let (own, pods, nodes) =
        (context.clone(), context.informers.get::<Pod>(), nodes::informer(&context.informers));
    pods::index_by_node(&pods);
    pods.store().add_index(COLLECTABLE, |pod| {
        let is_abandoned = pod.metadata.deletion_timestamp.is_some() && pods::node_name(pod).is_empty();
        Vec::from_iter((is_abandoned || pods::is_terminal(pod)).then(|| COLLECTABLE.into()))
    });
    nodes
        .store()
        .add_index(COLLECTABLE, |node| Vec::from_iter(is_out_of_service(node).then(|| COLLECTABLE.into())));
    let missing = Arc::new(MissingNodes::default());
    let (suspects, known) = (missing.clone(), nodes.store().clone());
    pods.add_handler(move |event| {
        let node = pods::node_name(event.object());
        let is_same = matches!(event, Event::Updated { old, new } if old.node_name == new.node_name);
        if !is_same && !node.is_empty() && known.get("", node).is_none() {
            suspects.lock().entry(node.to_owned()).or_default();
        }
    });
    let suspects = missing.clone();
    nodes.add_handler(move |event| {
        if let Event::Deleted(node) = event {
            suspects.lock().entry(name(&**node).to_owned()).or_default();
        }
    });
    context.tasks.restarting("collect", move |_| {
        let (pods, nodes, missing) = (pods.store().clone(), nodes.store().clone(), missing.clone());
        Controller { client: own.client.clone(), context: own.clone(), pods, nodes, missing }.run()
    });
}

/// The nodes that may be missing, each with when a pass first found it missing with pods bound to it.
#[derive(Default)]
struct MissingNodes(Mutex<BTreeMap<String, Option<Instant>>>);

impl MissingNodes {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Option<Instant>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == "node.kubernetes.io/out-of-service") && !nodes::is_ready(node)
}

struct Controller {
    client: Client,
    context: Context,
    pods: Store<Pod>,
    nodes: Store<Node>,
    missing: Arc<MissingNodes>,
}

/// Why a pod is deleted.
#[derive(Debug, PartialEq)]
enum Reason {
    Orphaned,
    Unscheduled,
    OutOfService,
    Surplus,
}

impl Reason {
    /// Upstream's metric label for this reason.
    fn word(&self) -> &'static str {
        match self {
            Reason::Orphaned => "orphaned",
            Reason::Unscheduled => "unscheduled",
            Reason::OutOfService => "out-of-service",
            Reason::Surplus => "terminated",
        }
    }
}

impl Controller {
    async fn run(self) {
        if !self.context.wait_for_sync().await {
            return;
        }
        loop {
            let gone = self.gone_nodes().await;
            let out_of_service = self.nodes.by_index(COLLECTABLE, COLLECTABLE);
            let out_of_service: BTreeSet<&str> =
                out_of_service.iter().map(|node| name(&**node)).collect_set();
            let lost = gone.iter().cloned().chain(out_of_service.iter().map(|node| (*node).to_owned()));
            let mut all = self.pods.by_index_any(pods::BY_NODE, lost);
            all.extend(self.pods.by_index(COLLECTABLE, COLLECTABLE));
            all.stable_sort_by_cached_key(|pod| key_of(&**pod));
            all.dedup_by(|one, other| uid(&**one) == uid(&**other));
            let plan = plan(&all, &out_of_service, &gone, self.context.config.terminated_pod_gc_threshold);
            for (pod, reason) in plan {
                let labels = [("namespace", namespace(&*pod)), ("reason", reason.word())];
                self.context.metrics.add(&FORCE_DELETIONS, &labels, 1);
                if let Err(error) = self.remove(&pod, &reason).await {
                    self.context.metrics.add(&FORCE_DELETION_ERRORS, &labels, 1);
                    tracing::warn!(pod = name(&*pod), error = %error.chain(), "failed to garbage-collect the pod");
                }
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Nodes that have been missing for long enough, confirmed with the API server.
    async fn gone_nodes(&self) -> BTreeSet<String> {
        let mut overdue = Vec::new();
        self.missing.lock().retain(|name, since| {
            let is_missing =
                self.nodes.get("", name).is_none() && self.pods.count_by_index(pods::BY_NODE, name) > 0;
            if is_missing && since.get_or_insert_with(Instant::now).elapsed() >= QUARANTINE {
                overdue.push(name.clone());
            }
            is_missing
        });
        let mut gone = BTreeSet::new();
        for name in overdue {
            if self.client.get::<Node>("", &name).await.is_err_and(|error| error.is_not_found()) {
                gone.insert(name);
            }
        }
        gone
    }

    async fn remove(&self, pod: &Pod, reason: &Reason) -> Result<()> {
        if !pods::is_terminal(pod) {
            let why = (*reason == Reason::Orphaned)
                .then_some(Disruption { reason: "DeletionByPodGC", message: "PodGC: node no longer exists" });
            disruption::mark(&self.client, pod, why, true, self.context.now()).await?;
        }
        // Delete by UID, because a StatefulSet replaces a failed pod at once under the same name.
        let options = with_uid(with_grace(DeleteOptions::default(), 0), uid(pod));
        match self.client.delete::<Pod>(namespace(pod), name(pod), &options).await {
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
            result => result.doing(|| format!("deleting pod {}", name(pod))),
        }
    }
}

/// `all` has at least the pods that may be collected.
fn plan(
    all: &[Arc<Pod>],
    out_of_service: &BTreeSet<&str>,
    gone: &BTreeSet<String>,
    limit: usize,
) -> Vec<(Arc<Pod>, Reason)> {
    let mut plan = Vec::new();
    let mut ended: Vec<&Arc<Pod>> = Vec::new();
    for pod in all {
        let (node, deleted) = (pods::node_name(pod), pod.metadata.deletion_timestamp.is_some());
        if gone.contains(node) {
            plan.push((pod.clone(), Reason::Orphaned));
        } else if deleted && node.is_empty() {
            plan.push((pod.clone(), Reason::Unscheduled));
        } else if deleted && out_of_service.contains(node) {
            plan.push((pod.clone(), Reason::OutOfService));
        }
        if pods::is_terminal(pod) {
            ended.push(pod);
        }
    }
    if limit == 0 {
        return plan;
    }
    let mut surplus = replaced::surplus(all);
    let replaced: BTreeSet<_> = surplus.iter().map(|pod| Arc::as_ptr(pod)).collect_set();
    ended.retain(|pod| !replaced.contains(&Arc::as_ptr(pod)));
    if ended.len() > limit {
        ended.stable_sort_by_key(|pod| {
            let evicted = pod.status.as_ref().and_then(|s| s.reason.as_deref()) == Some("Evicted");
            (!evicted, pod.metadata.creation_timestamp.as_ref().map(|time| time.0), name(&***pod).to_owned())
        });
        surplus.extend(&ended[..ended.len() - limit]);
    }
    let taken: BTreeSet<_> = plan.iter().map(|(pod, _)| Arc::as_ptr(pod)).collect_set();
    surplus.retain(|pod| !taken.contains(&Arc::as_ptr(pod)));
    plan.extend(surplus.into_iter().map(|pod| (pod.clone(), Reason::Surplus)));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    /// Cases from upstream's `TestGCTerminated`, `TestGCUnscheduledTerminating` and `TestGCOrphaned`.
    #[test]
    fn what_is_collected() {
        let pod = |name: &str, node: &str, phase: &str, age: i64, deleted: bool| -> Arc<Pod> {
            let mut meta = json!({"name": name, "creationTimestamp":
                jiff::Timestamp::from_second(1000 - age).unwrap().to_string()});
            if deleted {
                meta["deletionTimestamp"] = json!("1970-01-01T00:00:00Z");
            }
            let pod = json!({"metadata": meta, "spec": {"nodeName": node, "containers": []},
                "status": {"phase": phase}});
            Arc::new(tree::from_value(pod).unwrap())
        };
        let all = [
            pod("runs", "n", "Running", 1, false),
            pod("ends", "n", "Running", 1, true),
            pod("orphan", "gone", "Running", 1, false),
            pod("unbound", "", "Pending", 1, false),
            pod("unbound-deleted", "", "Pending", 1, true),
            pod("old", "n", "Succeeded", 9, false),
            pod("older", "n", "Failed", 10, false),
            pod("young", "n", "Failed", 2, false),
        ];
        let gone = BTreeSet::from(["gone".to_owned()]);
        let got: Vec<_> = plan(&all, &BTreeSet::new(), &gone, 1)
            .into_iter()
            .map(|(pod, why)| format!("{} {why:?}", name(&*pod)))
            .collect();
        assert_eq!(got, ["orphan Orphaned", "unbound-deleted Unscheduled", "older Surplus", "old Surplus"]);
        assert_eq!(plan(&all, &BTreeSet::new(), &BTreeSet::new(), 0).len(), 1);
    }
}
