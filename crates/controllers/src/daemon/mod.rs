//! The DaemonSet controller, which runs one pod on every eligible node.
//!
//! `placement` finds the eligible nodes, `plan` decides which pods to create and delete, and `revision`
//! maintains the ControllerRevisions.

mod failures;
mod placement;
mod plan;
mod revision;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::apps::v1::DaemonSet;
use api::core::v1::Node;
use api::meta::v1::LabelSelector;
use client::{Event, EventType, Key, Store, WorkQueue, key_of};

use crate::cached_pod::Pod;
use crate::context::{Context, name, uid, write_shared_status};
use crate::owners::Owner;
use crate::pacing::{self, Pacer};
use crate::pod_control::PodControl;
use crate::replacement_backoff::ReplacementBackoff;
use crate::workloads::ControllerRevision;
use crate::{Result, history, owners, pods};
use failures::Failures;
use placement::{Daemon, Verdict};
use plan::{Plan, SyncInput};

const WORKERS: usize = 2;
/// The maximum number of pod creations, and of deletions, in one sync, unless the cluster is very large.
const BURST: usize = 250;

pub(crate) fn start(context: &Context) {
    let sets = context.informers.get::<DaemonSet>();
    let revisions = context.informers.get::<ControllerRevision>();
    let all_pods = context.informers.get::<Pod>();
    let nodes = crate::nodes::informer(&context.informers);
    owners::index(all_pods.store());
    owners::index(revisions.store());
    pods::index_by_node(&all_pods);
    let (recorder, queue) = (context.recorder("daemonset-controller"), WorkQueue::new());
    let controller = Arc::new(Controller {
        context: context.clone(),
        backoff: ReplacementBackoff::new(context, &recorder, &queue),
        control: PodControl::new(context.client.clone(), recorder, all_pods.store()),
        sets: sets.store().clone(),
        revisions: revisions.store().clone(),
        pods: all_pods.store().clone(),
        nodes: nodes.store().clone(),
        pacer: Pacer::new(&queue),
        queue,
        failures: Mutex::default(),
    });
    let this = controller.clone();
    sets.add_handler(move |event| {
        if let Event::Deleted(ds) = event {
            this.control.expectations.forget(&key_of(&**ds));
        }
        this.pacer.add_changed(event);
    });
    let this = controller.clone();
    revisions.add_handler(move |event| this.revision_changed(event));
    let this = controller.clone();
    all_pods.add_handler(move |event| this.pod_changed(event));
    let changed_nodes = WorkQueue::new();
    let into = changed_nodes.clone();
    nodes.add_handler(move |event| {
        fn relevant(node: &Node) -> impl PartialEq + '_ {
            (&node.metadata.labels, node.spec.as_ref().and_then(|spec| spec.taints.as_ref()))
        }
        match event {
            Event::Added(node) => into.add(name(&**node).to_owned()),
            Event::Updated { old, new } if relevant(old) != relevant(new) => {
                into.add(name(&**new).to_owned())
            }
            _ => {}
        }
    });
    let this = controller.clone();
    context.work("daemonset-node-updates", &changed_nodes, WORKERS, move |node| {
        let controller = this.clone();
        async move {
            controller.node_changed(&node);
            Ok(())
        }
    });
    let queue = controller.queue.clone();
    context.work("daemonset", &queue, WORKERS, move |key| {
        let controller = controller.clone();
        async move {
            let done = controller.sync(key.clone()).await;
            controller.control.expectations.remind(key, &controller.queue);
            done
        }
    });
}

struct Controller {
    context: Context,
    backoff: ReplacementBackoff,
    control: PodControl,
    sets: Store<DaemonSet>,
    revisions: Store<ControllerRevision>,
    pods: Store<Pod>,
    nodes: Store<Node>,
    queue: WorkQueue<Key>,
    pacer: Pacer<Key>,
    failures: Mutex<Failures>,
}

impl Controller {
    /// Unlike upstream, also for a new revision of its own: that has a stale number if the informer was behind.
    /// That sync is delayed, because clients that create a duplicate expect to find it, as a conformance test does.
    fn revision_changed(&self, event: &Event<ControllerRevision>) {
        let is_new = matches!(event, Event::Added(new) if owners::controller_of(&new.metadata).is_some());
        for ds in owners::affected(event, &self.sets) {
            match is_new {
                true => self.queue.add_after(key_of(&*ds), Duration::from_secs(1)),
                false => self.queue.add(key_of(&*ds)),
            }
        }
    }

    fn pod_changed(&self, event: &Event<Pod>) {
        self.backoff.see(event, &self.sets, placement::target(event.object()).unwrap_or_default());
        self.control.see(event, &self.sets).into_iter().for_each(|key| self.queue.add(key));
        for ds in owners::affected(event, &self.sets) {
            let min_ready = u64::try_from(plan::min_ready(&ds)).unwrap_or_default();
            if min_ready > 0 && pods::became_ready(event) {
                // Timestamps have a resolution of one second.
                self.pacer.add_after(key_of(&*ds), Duration::from_secs(min_ready + 1));
            }
            self.pacer.add(key_of(&*ds));
        }
    }

    /// Queues the DaemonSets that a node's change affects.
    fn node_changed(&self, node: &str) {
        let Some(found) = self.nodes.get("", node) else { return };
        let there = self.pods.by_index(pods::BY_NODE, node);
        let owners: BTreeSet<&str> = there
            .iter()
            .filter_map(|pod| owners::controller_of(&pod.metadata))
            .map(|owner| owner.uid.as_str())
            .collect();
        for ds in self.sets.list() {
            let has_pod = owners.contains(uid(&*ds));
            // Even if the pod is already there: a node that returns still has it, but the status does not
            // count it.
            let concerns = has_pod || Daemon::new(&ds).verdict(&found) == Verdict::Run;
            if concerns {
                self.pacer.add(key_of(&*ds));
            }
        }
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(ds) = self.sets.get_key(&key) else {
            self.control.expectations.forget(&key);
            return Ok(());
        };
        if ds.spec.selector == LabelSelector::default() {
            let message = "This daemon set is selecting all pods. A non-empty selector is required.";
            self.control.recorder.event(&*ds, EventType::Warning, "SelectingAll", message);
            return Ok(());
        }
        // The garbage collector may have deleted its revisions already, so its pods cannot be classified.
        if ds.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }
        let selector = ds.selector();
        // Check before listing the pods, or the list could miss a pod that is observed in between.
        let ready = self.control.expectations.satisfied(&key);
        let candidates = owners::candidates(&*ds, &selector, &self.pods);
        self.pacer.pause(&key, candidates.len().max(self.nodes.len()));
        let pods = owners::claim_all(&self.control.client, &*ds, &selector, candidates).await?;
        let (current, old) = self.revisions(&ds, &selector, &pods).await?;

        let nodes: BTreeMap<String, Arc<Node>> =
            self.nodes.list().into_iter().map(|node| (name(&*node).to_owned(), node)).collect();
        let seen = SyncInput {
            ds: &ds,
            daemon: &Daemon::new(&ds),
            nodes: &nodes,
            by_node: &plan::by_node(&pods),
            hash: revision::hash(&current),
            now: self.context.clock.now(),
        };
        let done = if ready { self.update(&key, &seen).await } else { Ok(()) };
        let done = match done {
            Ok(()) if ready => {
                let in_use = |revision: &ControllerRevision| {
                    pods.iter().any(|pod| revision::label(pod) == revision::label(revision))
                };
                let old: Vec<_> = old.iter().collect();
                let limit = ds.spec.revision_history_limit;
                history::delete(&self.control.client, history::superfluous(&old, limit, in_use)).await
            }
            done => done,
        };
        let status = plan::status(&seen, ready);
        if plan::min_ready(&ds) > 0 && status.number_ready != status.number_available.unwrap_or_default() {
            let wait = u64::try_from(plan::min_ready(&ds)).unwrap_or_default();
            self.pacer.add_after(key, Duration::from_secs(wait));
        }
        if ds.status.as_ref() != Some(&status) {
            // Other clients write its conditions.
            let written =
                write_shared_status(&self.control.client, &*ds, &ds.metadata, Some(&ds.spec), &status).await;
            return done.and(written.map(|_| ()));
        }
        done
    }

    /// Creates missing pods and deletes misplaced ones. Once all are in place, continues the rolling update.
    async fn update(&self, key: &Key, seen: &SyncInput<'_>) -> Result<()> {
        let mut plan = {
            let mut failures = self.failures.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
            plan::manage(seen, &mut failures)
        };
        if let Some(again) = plan.again {
            self.pacer.add_after(key.clone(), again);
        }
        for (kind, reason, message) in plan.events.drain(..) {
            self.control.recorder.event(seen.ds, kind, reason, message);
        }
        // A node that waits does not hold up the rolling update of the others.
        let is_admitted = |node: &String| self.backoff.admit(seen.ds, node, 1) == 1;
        plan.create.retain(is_admitted);
        if plan.is_empty() && plan::is_rolling(seen.ds) {
            plan = plan::roll(seen);
            plan.create.retain(is_admitted);
        }
        if plan.is_empty() { Ok(()) } else { self.apply(key, seen, plan).await }
    }

    async fn apply(&self, key: &Key, seen: &SyncInput<'_>, mut plan: Plan) -> Result<()> {
        let burst = pacing::burst(BURST, seen.nodes.len());
        plan.create.truncate(burst);
        plan.delete.truncate(burst);
        self.control.expectations.expect(key, plan.create.len(), &plan.delete);
        let pod = |at: usize| seen.daemon.pod(seen.ds, seen.hash, &plan.create[at]);
        let created = self.control.create(key, seen.ds, plan.create.len(), pod).await;
        let deleted = self.control.delete(key, seen.ds, &plan.delete).await;
        created.and(deleted)
    }
}
