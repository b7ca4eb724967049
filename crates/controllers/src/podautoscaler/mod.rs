//! The horizontal pod autoscaler. It scales the target of each HorizontalPodAutoscaler by its pods' resource
//! usage or by other metrics.
//!
//! An autoscaler is synced when it is new or its spec changes, and then once per sync period. `measure` reads
//! the metrics, `replicas` converts them into replica counts, `proposal` picks the highest, and `limits` bounds
//! it.

mod limits;
mod measure;
mod metrics;
mod plan;
mod proposal;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::autoscaling::v1::Scale;
use api::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus, MetricStatus,
};
use ordered::CollectOrdered;

use apimachinery::labels::Selector;
use apimachinery::quantity::Quantity;
use client::{ApiResource, ByLabels, Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of};
use jiff::SignedDuration;
use tokio::time::Instant;

use crate::cached_pod::Pod;
use crate::context::{Context, name, uid};
use crate::scales::{ScaleError, Scales};
use crate::write_tracker::WriteTracker;
use limits::{History, Limits};
use plan::{ABLE_TO_SCALE, Goal, SCALING_ACTIVE, SizingMode, Status};
use replicas::{Target, Tolerances};

/// The number of attempts to write a scale on conflicts, and the delay between them.
const MAX_WRITE_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The `--horizontal-pod-autoscaler-*` flags. `default` has upstream's values.
#[derive(Clone, Debug)]
pub struct AutoscalerConfig {
    /// The interval between syncs of each autoscaler.
    pub sync_period: Duration,
    /// The default stabilization window: an autoscaler scales down only to the highest recommendation within
    /// this time.
    pub downscale_stabilization: Duration,
    /// Metrics within this fraction of their target cause no scaling.
    pub tolerance: f64,
    /// How long after its start a pod's CPU samples may be skipped.
    pub cpu_initialization_period: Duration,
    /// A readiness change this soon after a pod's start counts as its initial readiness.
    pub initial_readiness_delay: Duration,
    /// The number of autoscalers that are synced concurrently.
    pub concurrent_syncs: usize,
}

impl Default for AutoscalerConfig {
    fn default() -> AutoscalerConfig {
        AutoscalerConfig {
            sync_period: Duration::from_secs(15),
            downscale_stabilization: Duration::from_secs(300),
            tolerance: 0.1,
            cpu_initialization_period: Duration::from_secs(300),
            initial_readiness_delay: Duration::from_secs(30),
            concurrent_syncs: 5,
        }
    }
}

pub(crate) fn start(context: &Context) {
    let autoscalers = context.informers.get::<HorizontalPodAutoscaler>();
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        recorder: context.recorder("horizontal-pod-autoscaler"),
        autoscalers: autoscalers.store().clone(),
        pods: Pod::by_labels(&context.informers.get()),
        scales: Scales::new(context.client.clone()),
        known: Mutex::default(),
        written: WriteTracker::default(),
        has_generation: context.config.gates.enabled("HPAGeneration"),
    });
    metrics::show(context, autoscalers.store());
    let queue = WorkQueue::new();
    let (into, period) = (queue.clone(), context.config.autoscaler.sync_period);
    let has_generation = controller.has_generation;
    autoscalers.add_handler(move |event| match event {
        // A status write must not trigger the next sync, which might write again.
        Event::Updated { old, new }
            if !has_generation || old.metadata.generation == new.metadata.generation =>
        {
            into.add_after(key_of(&**new), period)
        }
        event => into.add(key_of(&**event.object())),
    });
    let again = queue.clone();
    context.work("horizontalpodautoscaler", &queue, context.config.autoscaler.concurrent_syncs, move |key| {
        let (this, again) = (controller.clone(), again.clone());
        async move {
            let current = this.written.current(&this.autoscalers, &key).inspect_err(|_| {
                let labels = [("group", "autoscaling"), ("resource", "horizontalpodautoscalers")];
                this.context.metrics.add(&metrics::STALE_SKIPS, &labels, 1);
            });
            if let Some(autoscaler) = current? {
                if let Err(error) = this.reconcile(&key, &autoscaler).await {
                    tracing::warn!( %error, "failed to sync the autoscaler; retrying in the next period");
                }
                again.add_after(key, period);
            } else {
                this.known().remove(&key);
                this.written.gone(&key);
                this.forget(&key);
            }
            Ok(())
        }
    });
}

struct Controller {
    context: Context,
    client: Client,
    recorder: Recorder,
    autoscalers: Store<HorizontalPodAutoscaler>,
    pods: ByLabels<Pod>,
    scales: Scales,
    known: Mutex<BTreeMap<Key, AutoscalerState>>,
    written: WriteTracker,
    /// The feature gate HPAGeneration.
    has_generation: bool,
}

/// The in-memory state of an autoscaler.
#[derive(Default)]
struct AutoscalerState {
    uid: String,
    history: History,
    /// The selector of its target's pods.
    selector: Option<Selector>,
    /// A status whose write failed. Without its ScaledToZero condition, the target would stay at zero for good.
    unwritten: Option<Box<HorizontalPodAutoscalerStatus>>,
}

/// Why nothing was scaled. The text appears in both the condition and an event.
type FailureMessage = String;

/// Why there are no pods to measure: a condition's reason, an event's reason, and a message.
type SelectorError = (&'static str, &'static str, String);

impl Controller {
    fn known(&self) -> MutexGuard<'_, BTreeMap<Key, AutoscalerState>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn warn(&self, hpa: &HorizontalPodAutoscaler, reason: &str, message: impl Into<String>) {
        self.recorder.event(hpa, EventType::Warning, reason, message);
    }

    /// Discards the state of an earlier autoscaler with the same name.
    fn recognize(&self, key: &Key, hpa: &HorizontalPodAutoscaler) {
        let mut all = self.known();
        let known = all.entry(key.clone()).or_default();
        if known.uid != uid(hpa) {
            *known = AutoscalerState { uid: uid(hpa).to_owned(), ..AutoscalerState::default() };
        }
    }

    async fn reconcile(&self, key: &Key, hpa: &HorizontalPodAutoscaler) -> Result<(), FailureMessage> {
        self.recognize(key, hpa);
        let (spec, begun) = (&hpa.spec, Instant::now());
        let unwritten = self.known().get_mut(key).and_then(|known| known.unwritten.take());
        let generation = hpa.metadata.generation.filter(|_| self.has_generation);
        let mut status =
            Status::new(unwritten.as_deref().or(hpa.status.as_ref()), generation, self.context.now());
        let outcome = match self.target(key, hpa).await {
            Ok((resource, scale)) => {
                let message = "the HPA controller was able to get the target's current scale";
                status.set(ABLE_TO_SCALE, true, "SucceededGetScale", message);
                self.follow(key, hpa, &resource, scale, &mut status).await
            }
            Err(error) => {
                let error = error.to_string();
                self.warn(hpa, "FailedGetScale", &error);
                let message =
                    format!("the HPA controller was unable to get the target's current scale: {error}");
                status.set(ABLE_TO_SCALE, false, "FailedGetScale", message);
                let about = &spec.scale_target_ref;
                Err(format!("failed to query scale subresource for {}/{}: {error}", about.kind, about.name))
            }
        };
        let (action, desired) = (status.action, status.status.desired_replicas);
        let outcome = self.write(hpa, status).await.and(outcome);
        self.count(hpa, action, outcome.is_ok().then_some(desired), begun);
        outcome
    }

    async fn target(
        &self,
        key: &Key,
        hpa: &HorizontalPodAutoscaler,
    ) -> Result<(ApiResource, Scale), ScaleError> {
        let about = &hpa.spec.scale_target_ref;
        let version = about.api_version.as_deref().unwrap_or_default();
        let group = version.split_once('/').map_or("", |(group, _)| group);
        let resource = self.scales.resource(group, "", &about.kind).await?;
        let scale = self.scales.get(&resource, &key.namespace, &about.name).await?;
        Ok((resource, scale))
    }

    /// Computes the desired replicas and scales the target.
    async fn follow(
        &self,
        key: &Key,
        hpa: &HorizontalPodAutoscaler,
        resource: &ApiResource,
        scale: Scale,
        status: &mut Status,
    ) -> Result<(), FailureMessage> {
        let spec = &hpa.spec;
        let config = &self.context.config.autoscaler;
        let current = scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or_default();
        let now = self.context.clock.now();
        self.known().entry(key.clone()).or_default().history.begin(current, now);
        let goal = Goal::new(spec, &status.status, self.context.config.gates.enabled("HPAScaleToZero"));
        let (mut metrics, mut warning) = (Vec::new(), Ok(()));
        let (replicas, reason) = match goal.sizing_mode(current) {
            SizingMode::Off => {
                let message = "scaling is disabled since the replica count of the target is zero";
                status.set(SCALING_ACTIVE, false, "ScalingDisabled", message);
                status.forget_zero(&goal);
                (current, String::new())
            }
            SizingMode::Set(replicas, reason) => (replicas, reason.to_owned()),
            SizingMode::Measure => {
                let (recommendation, found) = self.measure(key, hpa, &scale, current, status).await;
                metrics = found;
                match recommendation {
                    Ok((replicas, metric, error)) => {
                        warning = error.map_or(Ok(()), Err);
                        let down_window = signed(config.downscale_stabilization);
                        let limits = Limits { spec, min: goal.min, down_window, now };
                        let mut known = self.known();
                        let history = &mut known.entry(key.clone()).or_default().history;
                        let decision = goal.decide(&limits, history, current, (replicas, &metric), status);
                        (decision.replicas, decision.reason)
                    }
                    Err(error) => {
                        status.sizes(current, None, metrics, false);
                        self.warn(hpa, "FailedComputeMetricsReplicas", &error);
                        return Err(error);
                    }
                }
            }
        };
        if replicas == current {
            status.sizes(current, Some(current), metrics, false);
            return warning;
        }
        if let Err(error) =
            self.scale(key, spec.scale_target_ref.name.as_str(), resource, scale, replicas).await
        {
            let message = format!("New size: {replicas}; reason: {reason}; error: {error}");
            self.warn(hpa, "FailedRescale", message);
            let message = format!("the HPA controller was unable to update the target scale: {error}");
            status.set(ABLE_TO_SCALE, false, "FailedUpdateScale", message);
            status.sizes(current, None, metrics, false);
            return Err(format!("failed to rescale {}: {error}", spec.scale_target_ref.name));
        }
        let message = format!("the HPA controller was able to update the target scale to {replicas}");
        status.set(ABLE_TO_SCALE, true, "SucceededRescale", message);
        let message = format!("New size: {replicas}; reason: {reason}");
        self.recorder.event(hpa, EventType::Normal, "SuccessfulRescale", message);
        self.known().entry(key.clone()).or_default().history.scaled(spec, current, replicas, now);
        status.note_zero(&goal, current, replicas);
        status.action = metrics::action(current, replicas);
        status.sizes(current, Some(replicas), metrics, true);
        warning
    }

    /// Returns the proposed replicas with the deciding metric and any errors, and the status of each metric.
    async fn measure(
        &self,
        key: &Key,
        hpa: &HorizontalPodAutoscaler,
        scale: &Scale,
        current: i32,
        status: &mut Status,
    ) -> (Result<(i32, String, Option<String>), FailureMessage>, Vec<MetricStatus>) {
        let there = scale.status.as_ref();
        let text = there.and_then(|status| status.selector.as_deref()).unwrap_or_default();
        let (selector, pods) = match self.select(key, text) {
            Ok(selected) => selected,
            Err((reason, event, message)) => {
                self.warn(hpa, event, &message);
                let shown = match event {
                    "SelectorRequired" => "the HPA target's scale is missing a selector".into(),
                    _ => message.clone(),
                };
                status.set(SCALING_ACTIVE, false, reason, shown);
                return (Err(message), Vec::new());
            }
        };
        let config = &self.context.config.autoscaler;
        let target = Target {
            pods: &pods,
            desired_replicas: current,
            there: there.map(|status| status.replicas).unwrap_or_default(),
            tolerances: self.tolerances(hpa),
            cpu_initialization: signed(config.cpu_initialization_period),
            initial_readiness: signed(config.initial_readiness_delay),
            now: self.context.clock.now(),
        };
        let specs = hpa.spec.metrics.as_deref().unwrap_or_default();
        let mut outcomes = Vec::new();
        // Read them sequentially, because there may be thousands, each with a sample per pod.
        for spec in specs {
            let begun = Instant::now();
            let measured =
                measure::measure(&self.client, &self.scales, spec, &key.namespace, &selector).await;
            let outcome = proposal::propose(spec, measured, &target);
            self.count_metric(hpa, spec, &outcome, begun);
            outcomes.push(outcome);
        }
        for failure in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
            self.warn(hpa, failure.reason, &failure.why);
        }
        let shown = |outcome: &Result<proposal::Proposal, _>| match outcome {
            Ok(proposal) => proposal.status.clone(),
            Err(_) => MetricStatus::default(),
        };
        let metrics = outcomes.iter().map(shown).collect();
        let combined = proposal::combine(&outcomes, current);
        let Some((replicas, metric)) = combined.desired_replicas else {
            if let Some(failure) = outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
                let message = format!("the HPA was unable to compute the replica count: {}", failure.why);
                status.set(SCALING_ACTIVE, false, failure.reason, message);
            }
            return (Err(combined.error.unwrap_or_else(|| "no metrics are specified".into())), metrics);
        };
        let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
        status.set(SCALING_ACTIVE, true, "ValidMetricFound", message);
        (Ok((replicas, metric, combined.error)), metrics)
    }

    /// The target's pods, provided that no other autoscaler selects them.
    fn select(&self, key: &Key, text: &str) -> Result<(Selector, Vec<Arc<Pod>>), SelectorError> {
        if text.is_empty() {
            return Err(("InvalidSelector", "SelectorRequired", "selector is required".into()));
        }
        let selector = Selector::parse(text).map_err(|error| {
            let why =
                format!("couldn't convert selector into a corresponding internal selector object: {error}");
            ("InvalidSelector", "InvalidSelector", why)
        })?;
        let pods = self.pods.matching(&key.namespace, &selector);
        let mut known = self.known();
        known.entry(key.clone()).or_default().selector = Some(selector.clone());
        let selects = |known: &AutoscalerState| {
            let selector = known.selector.as_ref();
            selector.is_some_and(|s| pods.iter().any(|pod| s.matches_map(pod.metadata.labels.as_deref())))
        };
        let near = known
            .range(Key::new(&key.namespace, "")..)
            .take_while(|(other, _)| other.namespace == key.namespace);
        let same = near.filter(|(_, known)| selects(known));
        let same: BTreeSet<String> = same.map(|(other, _)| other.to_string()).collect_set();
        if same.len() > 1 {
            let two = same.into_iter().take(2).collect::<Vec<_>>().join(" ");
            let why = format!("pods by selector {text} are controlled by more than one HPA (e.g. [{two}])");
            return Err(("AmbiguousSelector", "AmbiguousSelector", why));
        }
        Ok((selector, pods))
    }

    fn tolerances(&self, hpa: &HorizontalPodAutoscaler) -> Tolerances {
        let config = &self.context.config.autoscaler;
        let behavior = hpa.spec.behavior.as_ref();
        let own = |rules: Option<&HPAScalingRules>| {
            let own = rules.and_then(|rules| rules.tolerance.as_ref());
            let own = own.and_then(|text| Quantity::parse(&text.0).ok()).map(|amount| amount.as_f64());
            own.unwrap_or(config.tolerance)
        };
        Tolerances {
            down: own(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
            up: own(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
        }
    }

    async fn scale(
        &self,
        key: &Key,
        target: &str,
        resource: &ApiResource,
        mut scale: Scale,
        replicas: i32,
    ) -> Result<(), ScaleError> {
        let mut tries = 0;
        loop {
            scale.spec.get_or_insert_default().replicas = Some(replicas);
            tries += 1;
            match self.scales.update(resource, &key.namespace, target, &scale).await {
                Err(error) if error.is_conflict() && tries < MAX_WRITE_ATTEMPTS => {
                    scale = self.scales.get(resource, &key.namespace, target).await?;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    async fn write(&self, hpa: &HorizontalPodAutoscaler, status: Status) -> Result<(), FailureMessage> {
        if hpa.status.clone().unwrap_or_default() == status.status {
            return Ok(());
        }
        let updated = HorizontalPodAutoscaler { status: Some(status.status), ..hpa.clone() };
        match self.client.update_status(&updated).await {
            Ok(written) => self.written.note(&written),
            Err(error) if error.is_not_found() => {}
            Err(error) => {
                self.known().entry(key_of(hpa)).or_default().unwritten = updated.status.map(Box::new);
                self.warn(hpa, "FailedUpdateStatus", error.chain());
                return Err(format!("failed to update status for {}: {}", name(hpa), error.chain()));
            }
        }
        Ok(())
    }
}

fn signed(time: Duration) -> SignedDuration {
    SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX)
}
