//! The ResourceQuota controller, which recalculates the usage of each quota. Admission charges a quota when
//! objects are created. This controller applies new limits and frees the usage of deleted objects.
//!
//! It watches only the kinds that some quota limits, and only their metadata. The objects are listed when a
//! quota is recalculated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use api::Read as _;
use api::core::v1::{PersistentVolumeClaim, ResourceQuota, Service};
use api::dynamic_resources::v1::DeviceClass;
use client::{
    ApiResource, Client, Event, Gvr, Key, Kind as _, ListParams, PartialObject, SharedInformers, Store,
    WorkQueue, key_of,
};
use kinds::quota::{Object, charge_extended, is_ignored, recount};
use ordered::CollectOrdered;
use tree::Value;

use crate::cached_pod::Pod;
use crate::context::{Context, namespace};
use crate::error::ErrorContext;
use crate::pacing::{LISTED_OBJECT_WEIGHT, Pacer};
use crate::{Error, Result, pods};

/// Resources whose usage depends on more than their metadata.
const FULL_OBJECT_RESOURCES: [(&str, &str); 4] =
    [("", "pods"), ("", "services"), ("", "persistentvolumeclaims"), ("resource.k8s.io", "resourceclaims")];

pub(crate) fn start(context: &Context) {
    let quotas = context.informers.get::<ResourceQuota>();
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        quotas: quotas.store().clone(),
        pacer: Pacer::new(&queue),
        queue,
        // Separate informers, because more are started later.
        informers: SharedInformers::new(context.informers.client().clone(), context.entropy.clone()),
        followed: Mutex::default(),
        served: Mutex::default(),
    });
    let this = controller.clone();
    quotas.add_handler(move |event| match event {
        // Ignore status updates, which come from this controller and from admission.
        Event::Updated { old, new } if old.spec == new.spec => {}
        event => this.queue.add(key_of(&**event.object())),
    });
    // The metadata does not show that a pod has finished or that a Service has changed its type.
    let this = controller.clone();
    context.informers.get::<Pod>().add_handler(move |event| match event {
        Event::Updated { old, new } if charged(old) != charged(new) => {
            this.changed("", "pods", namespace(&**new))
        }
        Event::Deleted(pod) => this.changed("", "pods", namespace(&**pod)),
        _ => {}
    });
    let this = controller.clone();
    context.informers.get::<Service>().add_handler(move |event| {
        if let Event::Updated { old, new } = event
            && old.spec != new.spec
        {
            this.changed("", "services", namespace(&**new));
        }
    });
    let this = controller.clone();
    context.informers.get::<PersistentVolumeClaim>().add_handler(move |event| {
        if let Event::Updated { old, new } = event
            && provided(old) != provided(new)
        {
            this.changed("", "persistentvolumeclaims", namespace(&**new));
        }
    });
    let queue = controller.queue.clone();
    let workers = context.config.concurrency.resource_quota;
    context.work("resource_quota_controller_resource_changes", &queue, workers, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

/// The mutable parts of a pod that affect its quota usage.
fn charged(pod: &Pod) -> impl PartialEq + '_ {
    let status = pod.status.as_ref();
    let containers = status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let inits = status.into_iter().flat_map(|status| status.init_container_statuses.iter().flatten());
    let resources: Vec<_> = containers.chain(inits).map(|one| (&one.name, &one.resources)).collect();
    let spec = pod.spec.as_ref();
    (pods::is_terminal(pod), spec.is_some_and(|spec| spec.active_deadline_seconds.is_some()), resources)
}

/// The mutable parts of a claim that affect its quota usage: its size and its classes.
fn provided(claim: &PersistentVolumeClaim) -> impl PartialEq + '_ {
    let (spec, status) = (claim.spec.as_ref(), claim.status.as_ref());
    (
        status.and_then(|status| status.allocated_resources.as_ref()),
        spec.and_then(|spec| spec.volume_attributes_class_name.as_ref()),
        status.and_then(|status| status.current_volume_attributes_class_name.as_ref()),
    )
}

struct Controller {
    context: Context,
    client: Client,
    quotas: Store<ResourceQuota>,
    queue: WorkQueue<Key>,
    pacer: Pacer<Key>,
    informers: SharedInformers,
    /// The watched resources, each with the quotas that limit it.
    followed: Mutex<BTreeMap<Gvr, BTreeSet<Key>>>,
    /// By group and resource.
    served: Mutex<BTreeMap<(String, String), ApiResource>>,
}

impl Controller {
    /// Queues the quotas of a namespace that limit a resource, after one of its objects was deleted or
    /// changed.
    fn changed(&self, group: &str, resource: &str, namespace: &str) {
        for quota in self.quotas.list_namespace(namespace) {
            let value = quota.to_tree().unwrap_or_default();
            if !recount::limits(&value, group, resource).is_empty() {
                self.pacer.add(key_of(&*quota));
            }
        }
    }

    async fn sync(self: &Arc<Self>, key: Key) -> Result<()> {
        let Some(quota) = self.quotas.get_key(&key) else {
            self.follow(&key, &[]);
            return Ok(());
        };
        let value = quota.to_tree().map_err(|error| Error::NotYet(error.to_string()))?;
        let limited = self.limited(&value).await?;
        self.follow(&key, &limited);
        let (mut objects, mut counted, mut done) = (Vec::new(), Vec::new(), Ok(()));
        for resource in &limited {
            let (group, name) = (&*resource.gvr.group, &*resource.gvr.resource);
            let all = self.client.dynamic(&resource.gvr);
            let doing = || format!("counting {name} for quota {key}");
            let params = ListParams::default();
            if FULL_OBJECT_RESOURCES.contains(&(group, name)) {
                let items =
                    self.listed(resource, all.list(&key.namespace, &params).await).doing(doing)?.items;
                for item in &items {
                    // It is better to fail than to report less usage than there is.
                    let object = Object::read(group, name, item)
                        .map_err(|error| Error::NotYet(format!("{}: {error}", doing())))?;
                    objects.push(object.into_owned());
                }
            } else {
                let found = self.listed(resource, all.list_metadata(&key.namespace, &params).await);
                let count = match found.doing(doing) {
                    Ok(found) => found.items.len(),
                    // A kind whose conversion webhook or server is down keeps its previous usage, and blocks
                    // no other.
                    Err(error) => {
                        done = Err(error);
                        continue;
                    }
                };
                let one = Object::read(group, name, &Value::Null).ok().map(Object::into_owned);
                objects.extend(one.iter().cycle().take(count * usize::from(one.is_some())).cloned());
            }
            counted.push((group, name));
        }
        self.pacer.pause(&key, LISTED_OBJECT_WEIGHT * objects.len());
        if objects.iter().any(|object| matches!(object, Object::ResourceClaim(..))) {
            let classes = self.client.list::<DeviceClass>("", &ListParams::default()).await;
            let classes = classes.doing(|| format!("listing DeviceClasses for quota {key}"))?.items;
            let classes: Vec<Value> = classes.iter().filter_map(|class| tree::to_value(class).ok()).collect();
            charge_extended(&mut objects, classes.iter(), self.context.clock.now());
        }
        if let Some(status) = recount::status(&value, &counted, &objects, self.context.clock.now()) {
            let status = tree::from_value(status).map_err(|error| Error::NotYet(error.to_string()))?;
            let updated = ResourceQuota { status: Some(status), ..ResourceQuota::clone(&quota) };
            match self.client.update_status(&updated).await {
                Err(error) if error.is_not_found() => {}
                result => drop(result.doing(|| format!("writing the status of quota {key}"))?),
            }
        }
        // Resync periodically, regardless of events.
        let period = self.context.config.resource_quota_sync_period;
        if !period.is_zero() {
            self.queue.add_after(key, period);
        }
        done
    }

    /// Forgets a resource that is no longer served, so that the retry runs discovery again.
    fn listed<T>(&self, resource: &ApiResource, result: client::Result<T>) -> client::Result<T> {
        if result.as_ref().is_err_and(|error| error.is_not_found()) {
            let key = (resource.gvr.group.to_string(), resource.gvr.resource.to_string());
            self.served().remove(&key);
        }
        result
    }

    /// The served resources that a quota limits.
    async fn limited(&self, quota: &Value) -> Result<Vec<ApiResource>> {
        let find = |served: &BTreeMap<_, ApiResource>| -> Vec<ApiResource> {
            let limits = |r: &&ApiResource| !recount::limits(quota, &r.gvr.group, &r.gvr.resource).is_empty();
            served.values().filter(limits).cloned().collect()
        };
        let named: BTreeSet<&str> =
            quota["spec"]["hard"].as_object().into_iter().flatten().map(|(n, _)| &**n).collect_set();
        let found = find(&self.served());
        let known: BTreeSet<&str> =
            found.iter().flat_map(|r| recount::limits(quota, &r.gvr.group, &r.gvr.resource)).collect_set();
        if known == named {
            return Ok(found);
        }
        // The kind may be new.
        let resources = self.client.discover().await.doing(|| "discovering resources for quota".into())?;
        let mut served = self.served();
        *served = resources
            .into_iter()
            .filter(|r| {
                r.preferred
                    && r.namespaced
                    && ["create", "list", "watch", "delete"].iter().all(|verb| r.can(verb))
            })
            .filter(|r| !is_ignored(&r.gvr.group, &r.gvr.resource))
            .map(|r| ((r.gvr.group.to_string(), r.gvr.resource.to_string()), r))
            .collect_map();
        Ok(find(&served))
    }

    fn served(&self) -> std::sync::MutexGuard<'_, BTreeMap<(String, String), ApiResource>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Watches the resources that a quota limits for deletions, and stops watching those that no quota
    /// limits.
    fn follow(self: &Arc<Self>, quota: &Key, limited: &[ApiResource]) {
        let mut followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        for quotas in followed.values_mut() {
            quotas.remove(quota);
        }
        // The shared informer reports pods. A second cache of them would be as large as the first.
        for resource in limited.iter().filter(|resource| resource.gvr != Pod::gvr()) {
            let quotas = followed.entry(resource.gvr.clone()).or_insert_with(|| {
                self.listen(&resource.gvr);
                BTreeSet::new()
            });
            quotas.insert(quota.clone());
        }
        followed.retain(|gvr, quotas| {
            if quotas.is_empty() {
                self.informers.forget(gvr);
            }
            !quotas.is_empty()
        });
    }

    fn listen(self: &Arc<Self>, gvr: &Gvr) {
        let (this, group, name) = (self.clone(), gvr.group.to_string(), gvr.resource.to_string());
        self.informers.metadata(gvr).add_handler(move |event: &Event<PartialObject>| {
            if let Event::Deleted(object) = event {
                this.changed(&group, &name, object.metadata.namespace.as_deref().unwrap_or_default());
            }
        });
        self.informers.start(&self.context.tasks);
    }
}
