//! The ResourceClaim controller. It creates claims from the templates that pods refer to, reserves claims for
//! pods that bypassed the scheduler, and releases claims that no pod uses.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::PodResourceClaim;
use api::dynamic_resources::v1::{ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
use api::meta::v1::DeleteOptions;
use client::{Client, Event, EventType, Key, Patch, Recorder, Store, WorkQueue, key_of, with_uid};
use kinds::pod::claims::{self, Name};
use tree::json;

use crate::cached_pod::Pod;
use crate::context::{Context, name, namespace, sibling, uid};
use crate::error::ErrorContext;
use crate::metrics::{Metric, text};
use crate::write_tracker::WriteTracker;
use crate::{Error, Metrics, Result, owners};
use plan::{FINALIZER, from_template, is_done, owning_pod, prefix, release};

const MANAGER: &str = "ResourceClaimController";
const BY_CLAIM: &str = "resourceClaims";
const BY_TEMPLATE: &str = "resourceClaimTemplates";

const CREATED: Metric = Metric::counter(
    "dynamic_resource_allocation_resourceclaim_creates_total",
    "Number of ResourceClaim creation requests.",
);
const CLAIMS: Metric =
    Metric::gauge("dynamic_resource_allocation_resource_claims", "Number of ResourceClaims.");

pub(crate) fn start(context: &Context) {
    let pods = context.informers.get::<Pod>();
    let all = context.informers.get::<ResourceClaim>();
    let templates = context.informers.get::<ResourceClaimTemplate>();
    pods.store().add_index(BY_CLAIM, |pod| {
        claims::names(pod).iter().map(|claim| sibling(&pod.metadata, claim).to_string()).collect()
    });
    pods.store().add_index(BY_TEMPLATE, |pod| {
        let names =
            claims::entries(pod).iter().filter_map(|claim| claim.resource_claim_template_name.as_ref());
        names.map(|template| sibling(&pod.metadata, template).to_string()).collect()
    });
    owners::index(all.store());
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("resource_claim"),
        pods: pods.store().clone(),
        claims: all.store().clone(),
        templates: templates.store().clone(),
        written: WriteTracker::default(),
        queue: WorkQueue::new(),
        metrics: context.metrics.clone(),
    });
    let this = controller.clone();
    context.metrics.read(&CLAIMS, move || {
        let mut counts: BTreeMap<String, f64> = BTreeMap::new();
        this.claims
            .list()
            .iter()
            .for_each(|claim| *counts.entry(text(&plan::labels(claim))).or_default() += 1.0);
        counts.into_iter().collect()
    });
    let this = controller.clone();
    pods.add_handler(move |event| this.pod_changed(event.object(), matches!(event, Event::Deleted(_))));
    let this = controller.clone();
    all.add_handler(move |event| {
        let key = key_of(&**event.object());
        for pod in this.pods.by_index(BY_CLAIM, &key.to_string()) {
            this.pod_changed(&pod, false);
        }
        match event {
            Event::Deleted(_) => this.written.gone(&key),
            _ => this.queue.add(Task::Claim(key)),
        }
    });
    let this = controller.clone();
    templates.add_handler(move |event| {
        if !matches!(event, Event::Deleted(_)) {
            for pod in this.pods.by_index(BY_TEMPLATE, &key_of(&**event.object()).to_string()) {
                this.pod_changed(&pod, false);
            }
        }
    });
    let (queue, workers) = (controller.queue.clone(), context.config.concurrency.resourceclaim);
    context.work("resource_claim", &queue, workers, move |task| {
        let controller = controller.clone();
        async move {
            match task {
                Task::Pod(key) => controller.pod(&key).await,
                Task::Claim(key) => controller.claim(&key).await,
            }
        }
    });
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Task {
    Pod(Key),
    Claim(Key),
}

struct Controller {
    client: Client,
    recorder: Recorder,
    pods: Store<Pod>,
    claims: Store<ResourceClaim>,
    templates: Store<ResourceClaimTemplate>,
    written: WriteTracker,
    queue: WorkQueue<Task>,
    metrics: Metrics,
}

impl Controller {
    fn pod_changed(&self, pod: &Pod, deleted: bool) {
        if deleted || is_done(pod) {
            for claim in claims::names(pod) {
                self.queue.add(Task::Claim(sibling(&pod.metadata, &claim)));
            }
        } else if !claims::entries(pod).is_empty() {
            self.queue.add(Task::Pod(key_of(pod)));
        }
    }

    async fn pod(&self, key: &Key) -> Result<()> {
        // A finished pod needs no claims. Those that it had are being deleted.
        let wants = |pod: &Arc<Pod>| pod.metadata.deletion_timestamp.is_none() && !is_done(pod);
        let Some(pod) = self.pods.get_key(key).filter(wants) else { return Ok(()) };
        let mut made = Vec::new();
        for entry in claims::entries(&*pod) {
            let claim = self.own(&pod, entry).await.inspect_err(|error| {
                if !error.is_race() {
                    let message = format!("PodResourceClaim {}: {}", entry.name, error.chain());
                    self.recorder.event(&*pod, EventType::Warning, "FailedResourceClaimCreation", message);
                }
            })?;
            made.extend(claim.map(|claim| (entry.name.clone(), claim)));
        }
        if !made.is_empty() {
            self.note(&pod, made).await?;
        }
        if crate::pods::node_name(&pod).is_empty() {
            // The scheduler will reserve the claims.
            return Ok(());
        }
        for entry in claims::entries(&*pod) {
            let (Name::Shared(claim) | Name::Own(claim)) = claims::name(&*pod, entry) else { continue };
            let Some(claim) = self.claims.get(&key.namespace, claim) else { return Ok(()) };
            if matches!(claims::name(&*pod, entry), Name::Own(_)) && !claims::is_for(&*pod, &claim) {
                let what = format!("ResourceClaim {} was not created for Pod {key}", name(&*claim));
                return Err(Error::NotYet(what));
            }
            let allocated = claim.status.as_ref().is_some_and(|status| status.allocation.is_some());
            if allocated && !claims::is_reserved_for(&*pod, &claim) {
                self.reserve(&pod, &claim).await?;
            }
        }
        Ok(())
    }

    /// Creates the pod's claim from its template, unless it exists. Returns its name if the pod's status does
    /// not have it yet.
    async fn own(&self, pod: &Pod, entry: &PodResourceClaim) -> Result<Option<String>> {
        match claims::name(pod, entry) {
            Name::Shared(_) | Name::Unneeded => return Ok(None),
            Name::Own(claim) => {
                let found = match self.claims.get(namespace(pod), claim) {
                    None => self.uncached_claim(namespace(pod), claim).await?,
                    cached => cached,
                };
                if found.is_some_and(|found| claims::is_for(pod, &found)) {
                    return Ok(None);
                }
            }
            Name::Absent => {}
            Name::Unsupported => return Err(Error::NotYet("none of the supported fields are set".into())),
        }
        let Some(template) = &entry.resource_claim_template_name else { return Ok(None) };
        let start = prefix(name(pod), &entry.name);
        if self.written.behind_any(&self.claims, &sibling(&pod.metadata, &start), |_| true) {
            return Err(Error::Behind(format!("the claim {} of pod {}", entry.name, name(pod))));
        }
        // An earlier sync may have created it and failed to write the status.
        let made = owners::owned(pod, &self.claims);
        if let Some(claim) = made.iter().find(|claim| plan::is_for_entry(claim, &entry.name)) {
            return Ok(Some(name(&**claim).to_owned()));
        }
        let Some(template) = self.templates.get(namespace(pod), template) else {
            let kind = "resourceclaimtemplate.resource.k8s.io";
            let what = format!("resource claim template {template:?}: {kind} {template:?} not found");
            return Err(Error::NotYet(what));
        };
        let new_claim = from_template(&template, pod, &entry.name);
        let claim = self.client.create(&new_claim).await;
        let status = if claim.is_ok() { "success" } else { "failure" };
        let labels = [
            ("admin_access", plan::admin_access(&new_claim)),
            ("owner_api_group", ""),
            ("owner_api_kind", "Pod"),
            ("status", status),
        ];
        self.metrics.add(&CREATED, &labels, 1);
        let claim = claim.doing(|| "create ResourceClaim".into())?;
        self.written.note(&claim);
        Ok(Some(name(&claim).to_owned()))
    }

    /// A new leader's cache may lack a claim that the pod's status names.
    async fn uncached_claim(&self, namespace: &str, claim: &str) -> Result<Option<Arc<ResourceClaim>>> {
        match self.client.get(namespace, claim).await {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(|found| Some(Arc::new(found))).doing(|| "checking claim existence".into()),
        }
    }

    /// Adds the names of claims to the pod's status.
    async fn note(&self, pod: &Pod, made: Vec<(String, String)>) -> Result<()> {
        let before = pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
        let mut statuses: Vec<_> = before
            .filter(|status| made.iter().all(|(entry, _)| *entry != status.name))
            .map(|status| json!(status))
            .collect();
        statuses.extend(made.iter().map(|(entry, claim)| json!({"name": entry, "resourceClaimName": claim})));
        let object = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name(pod), "namespace": namespace(pod)},
            "status": {"resourceClaimStatuses": statuses},
        });
        let patch = Patch::Apply { object, field_manager: MANAGER.into(), force: true };
        match self.client.patch_status::<Pod>(namespace(pod), name(pod), &patch).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result
                .map(|_| ())
                .doing(|| format!("writing the claim names to the status of pod {}", name(pod))),
        }
    }

    async fn reserve(&self, pod: &Pod, claim: &ResourceClaim) -> Result<()> {
        let mut claim = claim.clone();
        let reserved = claim.status.get_or_insert_default().reserved_for.get_or_insert_default();
        reserved.push(ResourceClaimConsumerReference {
            api_group: None,
            resource: "pods".into(),
            name: name(pod).into(),
            uid: uid(pod).into(),
        });
        let result = self.client.update_status(&claim).await;
        result.map(|_| ()).doing(|| format!("reserve claim {}", name(&claim)))
    }

    async fn claim(&self, key: &Key) -> Result<()> {
        let Some(claim) = self.claims.get_key(key) else { return Ok(()) };
        let mut remaining = Vec::new();
        for consumer in claim.status.iter().flat_map(|status| status.reserved_for.iter().flatten()) {
            if self.still_uses(consumer, &key.namespace).await? {
                remaining.push(consumer.clone());
            }
        }
        let unused = remaining.is_empty();
        let mut current = ResourceClaim::clone(&claim);
        if let Some(released) = release(&claim, remaining) {
            current = if released.status == claim.status {
                released
            } else {
                match self.client.update_status(&released).await {
                    Err(error) if error.is_not_found() => return Ok(()),
                    written => written.doing(|| format!("releasing claim {key}"))?,
                }
            };
            let allocated = current.status.as_ref().is_some_and(|status| status.allocation.is_some());
            let finalizers = current.metadata.finalizers.get_or_insert_default();
            if !allocated && finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
                finalizers.retain(|finalizer| finalizer != FINALIZER);
                match self.client.update(&current).await {
                    Err(error) if error.is_not_found() => return Ok(()),
                    result => drop(result.doing(|| format!("removing the finalizer from claim {key}"))?),
                }
            }
        }
        // The garbage collector would wait until the pod itself is deleted.
        if let Some((owner, owner_uid)) = owning_pod(&current).filter(|_| unused)
            && let Some(pod) = self.pods.get(&key.namespace, owner)
            && (uid(&*pod) != owner_uid || is_done(&pod))
        {
            let options = with_uid(DeleteOptions::default(), uid(&*claim));
            return match self.client.delete::<ResourceClaim>(&key.namespace, &key.name, &options).await {
                Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
                result => result.doing(|| format!("delete unused generated claim {key}")),
            };
        }
        Ok(())
    }

    /// Whether a consumer may still use a claim. Consumers other than pods are not checked.
    async fn still_uses(&self, consumer: &ResourceClaimConsumerReference, space: &str) -> Result<bool> {
        if consumer.api_group.as_deref().is_some_and(|group| !group.is_empty()) || consumer.resource != "pods"
        {
            return Ok(true);
        }
        if let Some(pod) = self.pods.get(space, &consumer.name).filter(|pod| uid(&**pod) == consumer.uid) {
            return Ok(!is_done(&pod));
        }
        // The informer may lack the pod or still have its predecessor, and the scheduler may be about to bind
        // it.
        match self.client.get::<Pod>(space, &consumer.name).await {
            Ok(pod) => Ok(uid(&pod) == consumer.uid),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error).doing(|| format!("getting pod {}", consumer.name)),
        }
    }
}
