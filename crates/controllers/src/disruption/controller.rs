//! The disruption controller. It maintains the status of PodDisruptionBudgets, which the API server checks
//! before it evicts a pod.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::apps::v1::StatefulSet;
use api::core::v1::ReplicationController;
use api::meta::v1::OwnerReference;
use api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use apimachinery::labels::Selector;
use client::{
    ByLabels, BySelector, Client, Event, EventType, Key, Patch, Recorder, Store, WorkQueue, key_of,
};
use jiff::SignedDuration;

use super::plan;
use crate::cached_pod::Pod;
use crate::context::{Context, name, namespace, selector, selector_text, uid};
use crate::error::ErrorContext;
use crate::pacing::Pacer;
use crate::scales::{ScaleError, Scales};
use crate::workloads::{Deployment, ReplicaSet};
use crate::{Result, owners};

pub(crate) fn start(context: &Context) {
    let budgets = context.informers.get::<PodDisruptionBudget>();
    let all_pods = context.informers.get::<Pod>();
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        recorder: context.recorder("controllermanager"),
        budgets: budgets.store().clone(),
        by_selector: BySelector::new(budgets.store(), budget_selector),
        pods: all_pods.store().clone(),
        by_labels: Pod::by_labels(&all_pods),
        old_sets: context.informers.get::<ReplicationController>().store().clone(),
        sets: context.informers.get::<ReplicaSet>().store().clone(),
        deployments: context.informers.get::<Deployment>().store().clone(),
        stateful_sets: context.informers.get::<StatefulSet>().store().clone(),
        scales: Scales::new(context.client.clone()),
        pacer: Pacer::new(&queue),
        queue,
        stale: WorkQueue::new(),
    });
    let pacer = controller.pacer.clone();
    budgets.add_handler(move |event| pacer.add_changed(event));
    let this = controller.clone();
    all_pods.add_handler(move |event| this.pod_changed(event));
    let (queue, this) = (controller.queue.clone(), controller.clone());
    context.work("disruption", &queue, context.config.concurrency.disruption, move |key| {
        let this = this.clone();
        async move { this.sync(key).await }
    });
    let queue = controller.stale.clone();
    context.work("stale_pod_disruption", &queue, 1, move |key| {
        let this = controller.clone();
        async move { this.sync_stale(key).await }
    });
}

fn budget_selector(budget: &PodDisruptionBudget) -> Selector {
    budget.spec.as_ref().and_then(|spec| spec.selector.as_ref()).map_or(Selector::nothing(), selector)
}

struct Controller {
    context: Context,
    client: Client,
    recorder: Recorder,
    budgets: Store<PodDisruptionBudget>,
    by_selector: BySelector<PodDisruptionBudget>,
    pods: Store<Pod>,
    by_labels: ByLabels<Pod>,
    old_sets: Store<ReplicationController>,
    sets: Store<ReplicaSet>,
    deployments: Store<Deployment>,
    stateful_sets: Store<StatefulSet>,
    scales: Scales,
    queue: WorkQueue<Key>,
    pacer: Pacer<Key>,
    /// Pods whose condition DisruptionTarget may become stale.
    stale: WorkQueue<Key>,
}

/// Why the expected number of pods cannot be determined. The text appears in events and in the condition.
#[derive(Debug, thiserror::Error)]
enum ExpectedPodsError {
    #[error(transparent)]
    Scale(#[from] ScaleError),
    #[error(transparent)]
    Share(#[from] apimachinery::intstr::Error),
    #[error("{0} does not implement the scale subresource")]
    NoScale(String),
    #[error("found no controllers for pod \"{0}\"")]
    NoOwner(String),
}

/// The total desired scale of the controllers of a budget's pods.
#[derive(Default)]
struct ExpectedScale {
    sum: i32,
    /// Pods without a controller.
    unmanaged: Vec<String>,
}

impl Controller {
    fn pod_changed(&self, event: &Event<Pod>) {
        let pod = event.object();
        let of = |pod: &Pod| self.by_selector.selecting(namespace(pod), pod.metadata.labels.as_deref());
        let (before, found) = (crate::pods::relabelled(event).map(of).unwrap_or_default(), of(pod));
        // Queue every budget that selects or selected the pod. A stale budget would allow evictions that it
        // should not.
        before.iter().chain(&found).for_each(|budget| self.pacer.add(key_of(&**budget)));
        if let [budget, _, ..] = found.as_slice() {
            let (ns, pod_name, chosen) = (namespace(&**pod), name(&**pod), name(&**budget));
            let message = format!(
                "Pod \"{ns}\"/\"{pod_name}\" matches multiple PodDisruptionBudgets.  Chose \"{chosen}\" arbitrarily."
            );
            self.recorder.event(&**pod, EventType::Warning, "MultiplePodDisruptionBudgets", message);
        }
        if !matches!(event, Event::Deleted(_))
            && let Some(left) = plan::stale_in(pod, self.context.clock.now())
        {
            self.stale.add_after(key_of(&**pod), wait(left));
        }
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(budget) = self.budgets.get_key(&key) else { return Ok(()) };
        let spec = budget.spec.clone().unwrap_or_default();
        let pods = self.by_labels.matching(&key.namespace, &budget_selector(&budget));
        self.pacer.pause(&key, pods.len());
        if pods.is_empty() {
            self.recorder.event(&*budget, EventType::Normal, "NoPods", "No matching pods found");
        }
        let (expected, desired) = match self.expected_and_desired(&budget, &spec, &pods).await {
            Ok(amounts) => amounts,
            Err(why) => {
                let message = format!("Failed to calculate the number of expected pods: {why}");
                let reason = "CalculateExpectedPodCountFailed";
                self.recorder.event(&*budget, EventType::Warning, reason, message);
                tracing::debug!( %why, "no disruption is allowed");
                let status = plan::failed(&budget, &why.to_string(), self.context.clock.now());
                return self.write(&budget, status).await;
            }
        };
        let plan = plan::plan(&budget, &pods, expected, desired, self.context.clock.now());
        for pod in &plan.stayed {
            let message = format!("Pod was expected by PDB {key} to be deleted but it wasn't");
            self.recorder.event(&**pod, EventType::Warning, "NotDeleted", message);
        }
        if let Some(status) = plan.status {
            self.write(&budget, status).await?;
        }
        if let Some(left) = plan.recheck {
            // Exactly at the deadline, the pod still counts as disrupted.
            self.queue.add_after(key, wait(left) + Duration::from_millis(1));
        }
        Ok(())
    }

    async fn expected_and_desired(
        &self,
        budget: &PodDisruptionBudget,
        spec: &PodDisruptionBudgetSpec,
        pods: &[Arc<Pod>],
    ) -> Result<(i32, i32), ExpectedPodsError> {
        let desired = if plan::needs_expected_scale(spec) {
            self.expected_scale(pods).await?
        } else {
            ExpectedScale::default()
        };
        let amounts =
            plan::expected_and_desired(spec, i32::try_from(pods.len()).unwrap_or(i32::MAX), desired.sum)?;
        if !desired.unmanaged.is_empty() {
            let message = format!(
                "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the \
                 status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account \
                 for these pods please set \".spec.minAvailable\" field of the PDB to an integer value.",
                selector_text(spec.selector.as_ref())
            );
            tracing::debug!( pods = ?desired.unmanaged, "pods without a controller");
            self.recorder.event(budget, EventType::Warning, "UnmanagedPods", message);
        }
        Ok(amounts)
    }

    /// Sums the desired replicas of the pods' distinct controllers.
    async fn expected_scale(&self, pods: &[Arc<Pod>]) -> Result<ExpectedScale, ExpectedPodsError> {
        let mut by_owner: BTreeMap<String, i32> = BTreeMap::new();
        let mut unmanaged = Vec::new();
        for pod in pods {
            let Some(owner) = owners::controller_of(&pod.metadata) else {
                unmanaged.push(name(&**pod).to_owned());
                continue;
            };
            if by_owner.contains_key(&owner.uid) {
                continue;
            }
            let found = match self.known_scale(owner, namespace(&**pod)) {
                Some(found) => Some(found),
                None => self.fetch_scale(owner, namespace(&**pod)).await?,
            };
            let (uid, replicas) = found.ok_or_else(|| ExpectedPodsError::NoOwner(name(&**pod).into()))?;
            by_owner.insert(uid, replicas);
        }
        let sum = by_owner.values().fold(0i32, |sum, replicas| sum.saturating_add(*replicas));
        Ok(ExpectedScale { sum, unmanaged })
    }

    /// The UID and desired replicas of a controller that is in an informer's store. For a ReplicaSet that a
    /// Deployment owns, those of the Deployment.
    fn known_scale(&self, owner: &OwnerReference, namespace: &str) -> Option<(String, i32)> {
        let found = |own: &str, replicas: Option<i32>| {
            (own == owner.uid).then(|| (owner.uid.clone(), replicas.unwrap_or(1)))
        };
        match (group(&owner.api_version), owner.kind.as_str()) {
            ("", "ReplicationController") => {
                let set = self.old_sets.get(namespace, &owner.name)?;
                found(uid(&*set), set.spec.as_ref()?.replicas)
            }
            ("apps", "StatefulSet") => {
                let set = self.stateful_sets.get(namespace, &owner.name)?;
                found(uid(&*set), set.spec.replicas)
            }
            ("apps" | "extensions", "ReplicaSet") => {
                let set = self.sets.get(namespace, &owner.name).filter(|set| uid(&**set) == owner.uid)?;
                match owners::controller_of(&set.metadata).filter(|above| above.kind == "Deployment") {
                    Some(above) => {
                        let deployment = self.deployments.get(namespace, &above.name)?;
                        let replicas = deployment.spec.as_ref()?.replicas.unwrap_or(1);
                        (uid(&*deployment) == above.uid).then(|| (above.uid.clone(), replicas))
                    }
                    None => found(uid(&*set), set.spec.as_ref()?.replicas),
                }
            }
            _ => None,
        }
    }

    /// Reads the UID and desired replicas of a controller of any kind from its `scale` subresource.
    async fn fetch_scale(
        &self,
        owner: &OwnerReference,
        namespace: &str,
    ) -> Result<Option<(String, i32)>, ExpectedPodsError> {
        let (group, version) = (group(&owner.api_version), owner.api_version.rsplit('/').next());
        let resource = self.scales.resource(group, version.unwrap_or_default(), &owner.kind).await?;
        match self.scales.get(&resource, namespace, &owner.name).await {
            Ok(scale) if scale.metadata.uid.as_ref() != Some(&owner.uid) => Ok(None),
            Ok(scale) => {
                let replicas = scale.spec.and_then(|spec| spec.replicas).unwrap_or_default();
                Ok(Some((owner.uid.clone(), replicas)))
            }
            Err(error) if error.is_not_found() => match self.scales.has_scale(&resource).await? {
                true => Ok(None),
                false if group.is_empty() => {
                    Err(ExpectedPodsError::NoScale(resource.gvr.resource.to_string()))
                }
                false => Err(ExpectedPodsError::NoScale(format!("{}.{group}", resource.gvr.resource))),
            },
            Err(error) => Err(error.into()),
        }
    }

    async fn write(&self, budget: &PodDisruptionBudget, status: PodDisruptionBudgetStatus) -> Result<()> {
        if budget.status.as_ref() == Some(&status) {
            return Ok(());
        }
        let updated = PodDisruptionBudget { status: Some(status), ..budget.clone() };
        match self.client.update_status(&updated).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result
                .map(|_| ())
                .doing(|| format!("writing the status of disruption budget {}", name(budget))),
        }
    }

    /// Resets a stale DisruptionTarget condition on a pod that was not deleted in time.
    async fn sync_stale(&self, key: Key) -> Result<()> {
        let Some(pod) = self.pods.get_key(&key) else { return Ok(()) };
        let Some(left) = plan::stale_in(&pod, self.context.clock.now()) else { return Ok(()) };
        if left.is_positive() {
            self.stale.add_after(key, wait(left));
            return Ok(());
        }
        let change = Patch::Strategic(plan::reset_target_patch(&pod, self.context.now()));
        match self.client.patch_status::<Pod>(&key.namespace, &key.name, &change).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => {
                result.map(|_| ()).doing(|| format!("resetting the DisruptionTarget condition of pod {key}"))
            }
        }
    }
}

fn group(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

fn wait(left: SignedDuration) -> Duration {
    Duration::try_from(left).unwrap_or_default()
}
