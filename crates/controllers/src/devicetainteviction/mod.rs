//! The device taint eviction controller (KEP-5055). It evicts pods whose devices have NoExecute taints that
//! their claims do not tolerate, or no longer tolerate. A taint comes from the driver's ResourceSlice, or from a
//! DeviceTaintRule.

mod plan;
mod rule;
mod rule_status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use api::dynamic_resources::v1::{ResourceClaim, ResourceSlice};
use api::meta::v1::DeleteOptions;
use client::{Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of};
use kinds::pod::claims;

use crate::Result;
use crate::cached_pod::Pod;
use crate::context::{Context, namespace, sibling, uid};
use crate::disruption::{self, Disruption};
use crate::error::ErrorContext;
use crate::metrics::Metric;
use plan::{Eviction, eviction, is_tainted, pool, pools};
use rule::Rule;

const NAME: &str = "device-taint-eviction-controller";
const BY_POOL: &str = "pool";

const POD_DELETIONS: Metric = Metric::counter(
    "device_taint_eviction_controller_pod_deletions_total",
    "Number of pods evicted because of a taint.",
);
const DELETION_LATENCY: Metric = Metric::bounds(
    "device_taint_eviction_controller_pod_deletion_duration_seconds",
    "Time between a pod's eviction becoming due and its deletion.",
    &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 30.0, 60.0, 120.0, 180.0, 240.0],
);

pub(crate) fn start(context: &Context) {
    [&POD_DELETIONS, &DELETION_LATENCY].into_iter().for_each(|metric| context.metrics.show(metric));
    let pods = context.informers.get::<Pod>();
    let all = context.informers.get::<ResourceClaim>();
    let slices = context.informers.get::<ResourceSlice>();
    all.store().add_index(BY_POOL, pools);
    slices.store().add_index(BY_POOL, |slice| vec![pool(&slice.spec.driver, &slice.spec.pool.name)]);
    // The drivers' taints must evict even if the API server does not serve rules.
    let rule_context = Context { informers: context.informers.scoped(), ..context.clone() };
    let rules =
        context.config.gates.enabled("DRADeviceTaintRules").then(|| rule_context.informers.get::<Rule>());
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        recorder: context.recorder(NAME),
        pods: pods.store().clone(),
        claims: all.store().clone(),
        slices: slices.store().clone(),
        queue: WorkQueue::new(),
        rules: rules.as_ref().map_or_else(Store::new, |rules| rules.store().clone()),
        rule_queue: WorkQueue::new(),
        state: Mutex::default(),
    });
    if let Some(rules) = &rules {
        rule_status::start(&rule_context, rules, controller.clone());
    }
    let this = controller.clone();
    pods.add_handler(move |event| {
        let place = |pod: &Pod| (crate::pods::node_name(pod).to_owned(), claims::names(pod));
        let same = matches!(event, Event::Updated { old, new } if place(old) == place(new));
        if !same && !claims::entries(&**event.object()).is_empty() {
            this.queue.add(key_of(&**event.object()));
        }
    });
    let this = controller.clone();
    all.add_handler(move |event| {
        if let Event::Updated { old, .. } = event {
            this.look_at_users(old);
        }
        this.look_at_users(event.object());
    });
    let this = controller.clone();
    slices.add_handler(move |event| {
        let slice = event.object();
        let pool = pool(&slice.spec.driver, &slice.spec.pool.name);
        // A new slice may also supersede a tainted one.
        let before = matches!(event, Event::Updated { old, .. } if is_tainted(old));
        if before || is_tainted(slice) || this.slices.by_index(BY_POOL, &pool).iter().any(|s| is_tainted(s)) {
            this.claims.by_index(BY_POOL, &pool).iter().for_each(|claim| this.look_at_users(claim));
        }
    });
    let (queue, workers) = (controller.queue.clone(), context.config.concurrency.device_taint_eviction);
    context.work(NAME, &queue, workers, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

struct Controller {
    context: Context,
    client: Client,
    recorder: Recorder,
    pods: Store<Pod>,
    claims: Store<ResourceClaim>,
    slices: Store<ResourceSlice>,
    queue: WorkQueue<Key>,
    /// Empty if the feature gate DRADeviceTaintRules is off.
    rules: Store<Rule>,
    /// The names of the rules whose status may be out of date.
    rule_queue: WorkQueue<String>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The pods that will be evicted, or whose eviction the informer does not show yet.
    victims: BTreeMap<Key, Victim>,
    /// The number of pods that each rule has evicted since this controller started.
    evicted_by_rule: BTreeMap<String, usize>,
}

struct Victim {
    uid: String,
    rules: BTreeSet<String>,
    is_evicted: bool,
}

/// The pods for which a claim is reserved.
fn users(claim: &ResourceClaim) -> impl Iterator<Item = Key> {
    let consumers = claim.status.iter().flat_map(|status| status.reserved_for.iter().flatten());
    consumers
        .filter(|consumer| consumer.resource == "pods")
        .map(|consumer| sibling(&claim.metadata, &consumer.name))
}

impl Controller {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn look_at_users(&self, claim: &ResourceClaim) {
        users(claim).for_each(|pod| self.queue.add(pod));
    }

    fn is_evictable(&self, key: &Key, pod: &Pod) -> bool {
        let is_evicted = self.state().victims.get(key).is_some_and(|it| it.is_evicted && it.uid == uid(pod));
        !is_evicted && pod.metadata.deletion_timestamp.is_none()
    }

    /// Replaces the record of a pod, and returns the old one. The rules of both report that after a while, when
    /// other pods may have followed.
    fn set_victim(&self, key: &Key, victim: Option<Victim>) -> Option<Victim> {
        let report = |victim: &Victim| {
            victim.rules.iter().for_each(|rule| self.rule_queue.add_after(rule.clone(), rule_status::PERIOD));
        };
        victim.iter().for_each(report);
        let before = match victim {
            Some(victim) => self.state().victims.insert(key.clone(), victim),
            None => self.state().victims.remove(key),
        };
        before.inspect(report)
    }

    fn eviction(&self, pod: &Pod) -> Option<Eviction> {
        eviction(
            pod,
            |name| self.claims.get(namespace(pod), name),
            |pool| self.slices.by_index(BY_POOL, pool),
            |device| {
                self.rules.by_index_any(BY_POOL, rule::keys_for(&device.driver, &device.pool).into_iter())
            },
        )
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(pod) = self.pods.get_key(&key).filter(|pod| pod.metadata.deletion_timestamp.is_none())
        else {
            self.set_victim(&key, None);
            return Ok(());
        };
        if !self.is_evictable(&key, &pod) {
            return Ok(());
        }
        let Some(Eviction { at, rules }) = self.eviction(&pod) else {
            if self.set_victim(&key, None).is_some_and(|before| before.uid == uid(&*pod)) {
                self.event(&pod, "Cancelling deletion");
            }
            return Ok(());
        };
        let victim =
            |is_evicted| Some(Victim { uid: uid(&*pod).to_owned(), rules: rules.clone(), is_evicted });
        self.set_victim(&key, victim(false));
        let left = Duration::try_from(at.duration_since(self.context.clock.now())).unwrap_or_default();
        if !left.is_zero() {
            self.queue.add_after(key, left);
            return Ok(());
        }
        self.event(&pod, "Marking for deletion");
        let why = Disruption {
            reason: "DeletionByDeviceTaintManager",
            message: "Device Taint manager: deleting due to NoExecute taint",
        };
        disruption::mark(&self.client, &pod, Some(why), false, self.context.now()).await?;
        let options = client::with_uid(DeleteOptions::default(), uid(&*pod));
        match self.client.delete::<Pod>(&key.namespace, &key.name, &options).await {
            Ok(()) => self.count_eviction(at, &rules),
            Err(error) if error.is_not_found() || error.is_conflict() => {}
            Err(error) => return Err(error).doing(|| format!("evicting pod {key}")),
        }
        self.set_victim(&key, victim(true));
        Ok(())
    }

    fn count_eviction(&self, due: jiff::Timestamp, rules: &BTreeSet<String>) {
        let late = self.context.clock.now().duration_since(due);
        self.context.metrics.add(&POD_DELETIONS, &[], 1);
        self.context.metrics.observe(&DELETION_LATENCY, &[], late.as_secs_f64());
        // Under the lock, so that the count of a deleted rule does not come back.
        let counts = &mut self.state().evicted_by_rule;
        for rule in rules.iter().filter(|rule| self.rules.get("", rule).is_some()) {
            *counts.entry(rule.clone()).or_default() += 1;
        }
    }

    fn event(&self, pod: &Pod, message: &str) {
        self.recorder.event(pod, EventType::Normal, "DeviceTaintManagerEviction", message);
    }
}
