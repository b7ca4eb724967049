//! The namespace controller. It deletes the content of a terminating namespace and then removes its
//! finalizer. Pods are deleted first, so that the objects that they depend on outlive them (KEP-5080). All
//! other resources from discovery follow.
//!
//! The deletion of the last object that it waits for queues a namespace. Timers only refresh its conditions.

mod aggregated;
mod conditions;
mod content_watches;

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Namespace;
use api::meta::v1::ObjectMeta;
use client::{ApiResource, Client, Event, Gvr, Key, ListParams, Store, WorkQueue, background, key_of};

use crate::cached_pod::Pod;
use crate::context::{Context, name, namespace};
use crate::error::ErrorContext;
use crate::{Error, Result, pods};
use conditions::Findings;
use content_watches::ContentWatches;

/// This controller's finalizer in `spec.finalizers`.
const KUBERNETES_FINALIZER: &str = "kubernetes";
/// The maximum retry delay for a namespace.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The estimated seconds until content that waits for a finalizer is gone.
const FINALIZER_ESTIMATE_SECONDS: u64 = 15;

pub(crate) fn start(context: &Context) {
    let namespaces = context.informers.get::<Namespace>();
    let all_pods = context.informers.get::<Pod>();
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        namespaces: namespaces.store().clone(),
        pods: all_pods.store().clone(),
        queue: WorkQueue::with_delays(Duration::from_millis(5), MAX_RETRY_DELAY),
        content_watches: ContentWatches::default(),
    });
    let this = controller.clone();
    namespaces.add_handler(move |event| {
        let found = event.object();
        if matches!(event, Event::Deleted(_)) {
            this.content_watches.stop(&key_of(&**found));
        } else if found.metadata.deletion_timestamp.is_some() {
            this.queue.add_after(key_of(&**found), this.context.config.namespace_deletion_delay);
        }
    });
    let this = controller.clone();
    all_pods.add_handler(move |event| {
        // Most namespace deletions wait for the last pod.
        if let Event::Deleted(pod) = event
            && let Some(found) = this.namespaces.get("", namespace(&**pod))
            && this.is_due(&found)
            && !this.pods.has_any_in(namespace(&**pod))
        {
            this.queue.add(key_of(&*found));
        }
    });
    let queue = controller.queue.clone();
    let workers = context.config.concurrency.namespace;
    context.work("namespace", &queue, workers, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

struct Controller {
    context: Context,
    client: Client,
    namespaces: Store<Namespace>,
    pods: Store<Pod>,
    queue: WorkQueue<Key>,
    content_watches: ContentWatches,
}

/// The remaining objects of one resource.
#[derive(Default)]
struct RemainingContent {
    number: usize,
    finalizers: Vec<String>,
    seconds: u64,
}

impl RemainingContent {
    fn of<'a>(items: impl ExactSizeIterator<Item = &'a ObjectMeta>, grace: u64) -> RemainingContent {
        let number = items.len();
        let finalizers: Vec<String> =
            items.flat_map(|item| item.finalizers.iter().flatten().cloned()).collect();
        let seconds = match number {
            0 => 0,
            _ if grace > 0 => grace,
            // No finalizer holds it, so it should be gone.
            _ if finalizers.is_empty() => 0,
            _ => FINALIZER_ESTIMATE_SECONDS,
        };
        RemainingContent { number, seconds, finalizers }
    }
}

impl Controller {
    /// Whether the namespace is terminating and the delay for in-flight creations has passed.
    fn is_due(&self, found: &Namespace) -> bool {
        found.metadata.deletion_timestamp.as_ref().is_some_and(|at| {
            let passed =
                Duration::try_from(self.context.clock.now().duration_since(at.0)).unwrap_or_default();
            passed >= self.context.config.namespace_deletion_delay
        })
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let found = match self.client.get::<Namespace>("", &key.name).await {
            Err(error) if error.is_not_found() => None,
            found => Some(found.doing(|| format!("getting namespace {key}"))?),
        };
        let Some(mut found) = found.filter(awaits_finalization) else {
            self.content_watches.stop(&key);
            return Ok(());
        };
        self.queue.add_after(key.clone(), pause(self.context.config.namespace_sync_period));
        if found.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Terminating") {
            found.status.get_or_insert_default().phase = Some("Terminating".into());
            found = match self.client.update_status(&found).await {
                Err(error) if error.is_not_found() => return Ok(()),
                written => written.doing(|| format!("marking namespace {key} as terminating"))?,
            };
        }
        let mut findings = Findings::default();
        let seconds = self.empty(&found, &mut findings).await;
        match findings.remaining.keys().next() {
            Some(gvr) => self.content_watches.wait_for(&self.context, &self.queue, &key, gvr),
            None => self.content_watches.stop(&key),
        }
        let now = self.context.now();
        if conditions::update(found.status.get_or_insert_default(), &findings, &now) {
            match self.client.update_status(&found).await {
                Ok(written) => found = written,
                Err(error) if error.is_not_found() => return Ok(()),
                Err(error) => {
                    tracing::debug!( error = %error.chain(), "failed to write the namespace's conditions")
                }
            }
        }
        if let Some(error) = findings.discovery_error.or_else(|| findings.content_errors.into_iter().next()) {
            return Err(Error::NotYet(error));
        }
        if seconds > 0 {
            self.queue.add_after(key, Duration::from_secs(seconds / 2 + 1));
            return Ok(());
        }
        self.finalize(&key, found).await
    }

    /// Deletes all content. Returns the estimated seconds until the rest is gone, or 0 if nothing is left.
    async fn empty(&self, found: &Namespace, findings: &mut Findings) -> u64 {
        let is_early = aggregated::is_in_grace_period(found, self.context.clock.now());
        // An unavailable aggregated API may still hold content. Delete the rest, but keep the namespace.
        let resources = match self.client.discover_all().await {
            Ok(found) => {
                findings.discovery_error = found.failure().map(|error| {
                    format!("Discovery failed for some groups, {} failing: {error}", found.failed.len())
                });
                found.resources
            }
            Err(error) => {
                findings.discovery_error = Some(error.chain());
                return 0;
            }
        };
        let mut resources: Vec<ApiResource> =
            resources.into_iter().filter(|r| r.namespaced && r.preferred && r.can("delete")).collect();
        let pods = resources.iter().position(|r| r.gvr == Gvr::new("", "v1", "pods"));
        let mut seconds = 0;
        if let Some(place) = pods {
            let pods = resources.remove(place);
            seconds = self.empty_resource(found, &pods, findings).await;
            if findings.remaining.contains_key(&pods.gvr) {
                // Upstream reports only errors while it waits for the pods.
                findings.remaining.clear();
                findings.finalizers.clear();
                return seconds.max(1);
            }
        }
        for resource in &resources {
            seconds = seconds.max(self.empty_resource(found, resource, findings).await);
        }
        if seconds == 0 && is_early {
            match aggregated::serves_any(&self.client, &resources).await {
                Ok(true) => return aggregated::GRACE_PERIOD.as_secs(),
                Ok(false) => {}
                Err(error) => findings.content_errors.push(error.chain()),
            }
        }
        seconds
    }

    async fn empty_resource(
        &self,
        found: &Namespace,
        resource: &ApiResource,
        findings: &mut Findings,
    ) -> u64 {
        let left = self.try_empty(found, resource).await.unwrap_or_else(|error| {
            findings.content_errors.push(error);
            RemainingContent::default()
        });
        if left.number > 0 {
            findings.remaining.insert(resource.gvr.clone(), left.number);
        }
        if left.number > 0 && left.seconds == 0 {
            findings.content_errors.push(format!(
                "unexpected items still remain in namespace: {} for gvr: {}",
                name(found),
                resource.gvr
            ));
        }
        for finalizer in left.finalizers {
            *findings.finalizers.entry(finalizer).or_default() += 1;
        }
        left.seconds
    }

    async fn try_empty(&self, found: &Namespace, resource: &ApiResource) -> Result<RemainingContent, String> {
        let space = name(found);
        let dynamic = self.client.dynamic(&resource.gvr);
        let mut grace = 0;
        if resource.gvr.group.is_empty() && resource.gvr.resource == "pods" {
            let cached = self.pods.list_namespace(space);
            grace = self.grace(found, &cached);
            // Deleting and listing them again would change nothing. Once the cache has none, the server is asked.
            if !cached.is_empty() && cached.iter().all(|pod| is_deletion_pending(&pod.metadata)) {
                return Ok(RemainingContent::of(cached.iter().map(|pod| &*pod.metadata), grace));
            }
        }
        let absent = |error: &client::Error| error.is_not_found() || error.code() == 405;
        let all = ListParams::default();
        let mut deleted = false;
        if resource.can("deletecollection") {
            match dynamic.delete_collection(space, &background(), &all).await {
                Ok(()) => deleted = true,
                Err(error) if absent(&error) => {}
                Err(error) => return Err(error.chain()),
            }
        }
        if !resource.can("list") {
            return Ok(RemainingContent::default());
        }
        let mut items = match dynamic.list_metadata(space, &all).await {
            Ok(list) => list.items,
            Err(error) if absent(&error) => return Ok(RemainingContent::default()),
            Err(error) => return Err(error.chain()),
        };
        if !deleted && !items.is_empty() {
            for item in &items {
                let name = item.metadata.name.as_deref().unwrap_or_default();
                match dynamic.delete(space, name, &background()).await {
                    Err(error) if !absent(&error) => return Err(error.chain()),
                    _ => {}
                }
            }
            items = dynamic.list_metadata(space, &all).await.map_err(|error| error.chain())?.items;
        }
        Ok(RemainingContent::of(items.iter().map(|item| &item.metadata), grace))
    }

    /// The longest grace period of the pods, unless it has passed.
    fn grace(&self, found: &Namespace, pods: &[Arc<Pod>]) -> u64 {
        let graces = pods.iter().filter(|pod| !pods::is_terminal(pod));
        let longest = graces
            .filter_map(|pod| pod.spec.as_ref()?.termination_grace_period_seconds)
            .max()
            .unwrap_or_default();
        let deleted = found.metadata.deletion_timestamp.as_ref().map(|time| time.0);
        let passed = deleted.map_or(0, |at| self.context.clock.now().duration_since(at).as_secs());
        if passed >= longest { 0 } else { u64::try_from(longest).unwrap_or_default() }
    }

    async fn finalize(&self, key: &Key, mut found: Namespace) -> Result<()> {
        if let Some(finalizers) = found.spec.as_mut().and_then(|spec| spec.finalizers.as_mut()) {
            finalizers.retain(|finalizer| finalizer != KUBERNETES_FINALIZER);
        }
        match self.client.update_subresource(&found, "finalize").await {
            Err(error) if !error.is_not_found() => Err(error).doing(|| format!("finalizing namespace {key}")),
            _ => Ok(()),
        }
    }
}

/// Whether an object was deleted, and waits for its kubelet or a finalizer. With neither, its deletion was
/// interrupted, and must be repeated.
fn is_deletion_pending(meta: &ObjectMeta) -> bool {
    let has_finalizer = meta.finalizers.as_ref().is_some_and(|all| !all.is_empty());
    meta.deletion_timestamp.is_some() && (has_finalizer || meta.deletion_grace_period_seconds > Some(0))
}

fn awaits_finalization(found: &Namespace) -> bool {
    let finalizers = found.spec.as_ref().and_then(|spec| spec.finalizers.as_deref()).unwrap_or_default();
    found.metadata.deletion_timestamp.is_some() && !finalizers.is_empty()
}

/// The delay until a terminating namespace is synced again. A period of zero means no period.
fn pause(period: Duration) -> Duration {
    if period.is_zero() { MAX_RETRY_DELAY } else { period.min(MAX_RETRY_DELAY) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses() {
        assert_eq!(
            [Duration::ZERO, MAX_RETRY_DELAY / 2, MAX_RETRY_DELAY * 2].map(pause),
            [MAX_RETRY_DELAY, MAX_RETRY_DELAY / 2, MAX_RETRY_DELAY]
        );
    }
}
