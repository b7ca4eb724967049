//! The taint eviction controller. It evicts pods from nodes with NoExecute taints that they do not tolerate,
//! or no longer tolerate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::core::v1::{Node, ObjectReference, Taint, Toleration};
use api::meta::v1::DeleteOptions;
use client::{Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of};
use kinds::pod::scheduling::tolerates;
use tokio::time::Instant;

use crate::cached_pod::Pod;
use crate::context::{Context, name, uid};
use crate::disruption::{self, Disruption};
use crate::error::ErrorContext;
use crate::metrics::Metric;
use crate::pods::BY_NODE;
use crate::{Result, pods};

/// A node's pods are evicted concurrently, as upstream does with one timer each. Their writes then share the
/// store's disk syncs, and their owners see many deletions at once.
const WORKERS: usize = 128;

const POD_DELETIONS: Metric = Metric::counter(
    "taint_eviction_controller_pod_deletions_total",
    "Number of pods evicted because of a taint.",
);
const DELETION_LATENCY: Metric = Metric::bounds(
    "taint_eviction_controller_pod_deletion_duration_seconds",
    "Time between a pod's eviction becoming due and its deletion.",
    &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 30.0, 60.0, 120.0, 180.0, 240.0],
);

pub(crate) fn start(context: &Context) {
    [&POD_DELETIONS, &DELETION_LATENCY].into_iter().for_each(|metric| context.metrics.show(metric));
    let nodes = crate::nodes::informer(&context.informers);
    let all_pods = context.informers.get::<Pod>();
    pods::index_by_node(&all_pods);
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        context: context.clone(),
        recorder: context.recorder("taint-eviction-controller"),
        nodes: nodes.store().clone(),
        pods: all_pods.store().clone(),
        queue: WorkQueue::new(),
        waiting: Mutex::default(),
    });
    let this = controller.clone();
    nodes.add_handler(move |event| {
        let same = match event {
            Event::Updated { old, new } => no_execute(old) == no_execute(new),
            // Evictions may still be pending from an earlier node with this name.
            Event::Added(node) => no_execute(node).is_empty() && this.waiting().is_empty(),
            Event::Deleted(_) => true,
        };
        if !same {
            for pod in this.pods.by_index(BY_NODE, name(&**event.object())) {
                this.queue.add(key_of(&*pod));
            }
        }
    });
    let this = controller.clone();
    all_pods.add_handler(move |event| {
        let node = pods::node_name(event.object());
        let matters = match event {
            _ if node.is_empty() => false,
            Event::Deleted(pod) if this.waiting().contains_key(&key_of(&**pod)) => true,
            Event::Updated { old, new }
                if old.node_name == new.node_name && tolerations(old) == tolerations(new) =>
            {
                false
            }
            // The pod is in the store by now, so a later taint will find it.
            _ => this.nodes.get("", node).is_none_or(|node| !no_execute(&node).is_empty()),
        };
        if matters {
            this.queue.add(key_of(&**event.object()));
        }
    });
    let queue = controller.queue.clone();
    context.work("noexec_taint_pod", &queue, WORKERS, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

fn no_execute(node: &Node) -> Vec<Taint> {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.filter(|taint| taint.effect == "NoExecute").cloned().collect()
}

fn tolerations(pod: &Pod) -> &[Toleration] {
    pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default()
}

/// How long a pod may stay.
#[derive(Debug, PartialEq, Eq)]
enum TolerationTime {
    Forever,
    /// Counted from when the taints were first observed.
    For(Duration),
}

/// The shortest time of all tolerations that are needed, or zero if a taint is not tolerated.
fn plan(taints: &[Taint], tolerations: &[Toleration]) -> TolerationTime {
    if taints.is_empty() {
        return TolerationTime::Forever;
    }
    let mut used = Vec::new();
    for taint in taints {
        match tolerations.iter().find(|toleration| tolerates(toleration, taint)) {
            Some(toleration) => used.push(toleration),
            None => return TolerationTime::For(Duration::ZERO),
        }
    }
    let shortest = used.iter().filter_map(|toleration| toleration.toleration_seconds).min();
    shortest.map_or(TolerationTime::Forever, |seconds| {
        TolerationTime::For(Duration::from_secs(u64::try_from(seconds).unwrap_or_default()))
    })
}

/// A scheduled eviction.
struct PendingEviction {
    uid: String,
    since: Instant,
    /// The time that the pod's tolerations allowed at the last sync.
    tolerated: Duration,
    /// How long after `since` the pod is evicted.
    due: Duration,
}

impl PendingEviction {
    fn new(uid: &str, tolerated: Duration, now: Instant) -> PendingEviction {
        PendingEviction { uid: uid.to_owned(), since: now, tolerated, due: tolerated }
    }

    /// Updates the tolerated time. A shorter time counts from now, because it may be for a new taint.
    fn allow(&mut self, tolerated: Duration, now: Instant) {
        self.due = if tolerated > self.tolerated {
            self.due.max(tolerated)
        } else {
            self.due.min(now.saturating_duration_since(self.since).saturating_add(tolerated))
        };
        self.tolerated = tolerated;
    }
}

struct Controller {
    client: Client,
    context: Context,
    recorder: Recorder,
    nodes: Store<Node>,
    pods: Store<Pod>,
    queue: WorkQueue<Key>,
    waiting: Mutex<BTreeMap<Key, PendingEviction>>,
}

impl Controller {
    fn waiting(&self) -> MutexGuard<'_, BTreeMap<Key, PendingEviction>> {
        self.waiting.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(pod) = self.pods.get_key(&key).filter(|pod| pod.metadata.deletion_timestamp.is_none())
        else {
            if self.waiting().remove(&key).is_some() {
                self.event(&key, format!("Cancelling deletion of Pod {key}"));
            }
            return Ok(());
        };
        let taints =
            self.nodes.get("", pods::node_name(&pod)).map(|node| no_execute(&node)).unwrap_or_default();
        let time = match plan(&taints, tolerations(&pod)) {
            TolerationTime::Forever => {
                if self.waiting().remove(&key).is_some() {
                    self.event(&key, format!("Cancelling deletion of Pod {key}"));
                }
                return Ok(());
            }
            TolerationTime::For(time) => time,
        };
        let (since, time) = {
            let (mut waiting, now) = (self.waiting(), Instant::now());
            let fresh = || PendingEviction::new(uid(&*pod), time, now);
            let entry = waiting.entry(key.clone()).or_insert_with(fresh);
            if entry.uid != uid(&*pod) {
                *entry = fresh();
            }
            entry.allow(time, now);
            (entry.since, entry.due)
        };
        let left = time.saturating_sub(since.elapsed());
        if !left.is_zero() {
            self.queue.add_after(key, left);
            return Ok(());
        }
        self.event(&key, format!("Marking for deletion Pod {key}"));
        let why = Disruption {
            reason: "DeletionByTaintManager",
            message: "Taint manager: deleting due to NoExecute taint",
        };
        disruption::mark(&self.client, &pod, Some(why), false, self.context.now()).await?;
        let options = client::with_uid(DeleteOptions::default(), uid(&*pod));
        let result = self.client.delete::<Pod>(&key.namespace, &key.name, &options).await;
        if result.is_ok() {
            self.context.metrics.add(&POD_DELETIONS, &[], 1);
            self.context.metrics.observe(
                &DELETION_LATENCY,
                &[],
                since.elapsed().saturating_sub(time).as_secs_f64(),
            );
        }
        match result {
            Err(error) if !error.is_not_found() && !error.is_conflict() => {
                Err(error).doing(|| format!("evicting pod {key}"))
            }
            _ => {
                self.waiting().remove(&key);
                Ok(())
            }
        }
    }

    fn event(&self, pod: &Key, message: String) {
        let about = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            namespace: Some(pod.namespace.clone()),
            name: Some(pod.name.clone()),
            ..ObjectReference::default()
        };
        self.recorder.record(about, EventType::Normal, "TaintManagerEviction", message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    /// Cases from upstream's `TestCreatePod` and `TestGetMinTolerationTime`.
    #[test]
    fn stays() {
        let check = |taints: Value, tolerations: Value, expect: TolerationTime| {
            let taints: Vec<Taint> = tree::from_value(taints).unwrap();
            let tolerations: Vec<Toleration> = tree::from_value(tolerations).unwrap();
            assert_eq!(plan(&taints, &tolerations), expect);
        };
        let taint = |key: &str| json!({"key": key, "effect": "NoExecute"});
        let bears = |key: &str, seconds: Value| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
        let seconds = |n| TolerationTime::For(Duration::from_secs(n));
        check(json!([]), json!([]), TolerationTime::Forever);
        check(json!([taint("a")]), json!([]), seconds(0));
        check(json!([taint("a")]), json!([bears("a", json!(300))]), seconds(300));
        check(json!([taint("a")]), json!([bears("a", Value::Null)]), TolerationTime::Forever);
        check(json!([taint("a")]), json!([bears("a", json!(-1))]), seconds(0));
        check(json!([taint("a"), taint("b")]), json!([bears("a", json!(300))]), seconds(0));
        check(
            json!([taint("a"), taint("b")]),
            json!([bears("a", json!(300)), bears("b", json!(60))]),
            seconds(60),
        );
        check(json!([taint("a")]), json!([{"operator": "Exists"}]), TolerationTime::Forever);
    }
}
