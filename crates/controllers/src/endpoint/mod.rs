//! The Endpoints controller, which maintains each Service's Endpoints object. Only old clients still use
//! these instead of EndpointSlices.

mod plan;

use std::sync::Arc;

use api::core::v1::{Endpoints, Node, Service};
use api::meta::v1::DeleteOptions;
use client::{ByLabels, Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of};

use crate::cached_pod::Pod;
use crate::context::Context;
use crate::error::ErrorContext;
use crate::pacing::Pacer;
use crate::service_pods::{self, TriggerTimes};
use crate::write_tracker::WriteTracker;
use crate::{Error, Result};

/// Old leader elections keep their state in Endpoints that have no Service.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";

pub(crate) fn start(context: &Context) {
    let services = context.informers.get::<Service>();
    let pods = context.informers.get::<Pod>();
    let endpoints = context.informers.get::<Endpoints>();
    let nodes = crate::nodes::informer(&context.informers);
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        recorder: context.recorder("endpoint-controller"),
        services: services.store().clone(),
        pods: Pod::by_labels(&pods),
        nodes: nodes.store().clone(),
        endpoints: endpoints.store().clone(),
        pacer: Pacer::new(&queue),
        queue,
        written: WriteTracker::default(),
        triggers: TriggerTimes::default(),
    });
    let config = &context.config.endpoints;
    service_pods::follow(
        &services,
        &pods,
        &controller.queue,
        &controller.pacer,
        config.endpoint_updates_batch_period,
    );
    crate::built_in_components::follow(&services, &nodes, &controller.pacer);
    let this = controller.clone();
    endpoints.add_handler(move |event| {
        let key = key_of(&**event.object());
        if matches!(event, Event::Deleted(_)) {
            this.written.gone(&key);
            if this.services.get_key(&key).is_some() {
                this.queue.add(key);
            }
        }
    });
    // Endpoints may be left over from Services that were deleted while the controller was not running.
    let (this, wait) = (controller.clone(), context.clone());
    context.tasks.job("leftovers", async move {
        if wait.wait_for_sync().await {
            let all = this.endpoints.list();
            let leads =
                |e: &Endpoints| e.metadata.annotations.as_ref().is_some_and(|a| a.contains_key(LEADER));
            all.iter().filter(|endpoints| !leads(endpoints)).for_each(|left| this.queue.add(key_of(&**left)));
        }
    });
    let queue = controller.queue.clone();
    context.work("endpoint", &queue, config.concurrent_endpoint_syncs, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

struct Controller {
    client: Client,
    recorder: Recorder,
    services: Store<Service>,
    pods: ByLabels<Pod>,
    nodes: Store<Node>,
    endpoints: Store<Endpoints>,
    queue: WorkQueue<Key>,
    pacer: Pacer<Key>,
    written: WriteTracker,
    triggers: TriggerTimes,
}

impl Controller {
    async fn sync(&self, key: Key) -> Result<()> {
        let Some(service) = self.services.get_key(&key) else {
            self.triggers.forget(&key);
            let options = DeleteOptions::default();
            return match self.client.delete::<Endpoints>(&key.namespace, &key.name, &options).await {
                Err(error) if !error.is_not_found() => {
                    Err(error).doing(|| format!("deleting Endpoints {key}"))
                }
                _ => Ok(()),
            };
        };
        let Some(pods) = service_pods::selected(&service, &self.pods, &self.nodes, &self.services) else {
            return Ok(());
        };
        if self.written.behind(&self.endpoints, &key) {
            return Err(Error::Behind(format!("Endpoints {key}")));
        }
        self.pacer.pause(&key, pods.len());
        let trigger = self.triggers.next(&service, &pods);
        let current = self.endpoints.get_key(&key);
        let Some(desired) = plan::plan(&service, &pods, current.as_deref(), trigger) else { return Ok(()) };
        let (result, verb) = match current {
            Some(_) => (self.client.update_brief(&desired).await, "update"),
            None => (self.client.create_brief(&desired).await, "create"),
        };
        match result {
            Ok(written) => {
                self.written.note(&written);
                Ok(())
            }
            Err(error) if error.is_namespace_terminating() => Ok(()),
            Err(error) => {
                if !error.is_conflict() {
                    let reason =
                        if verb == "create" { "FailedToCreateEndpoint" } else { "FailedToUpdateEndpoint" };
                    let of = if verb == "create" { "endpoint for service" } else { "endpoint" };
                    let message = format!("Failed to {verb} {of} {key}: {}", error.chain());
                    self.recorder.event(&desired, EventType::Warning, reason, message);
                }
                Err(error).doing(|| format!("{verb} of Endpoints {key}"))
            }
        }
    }
}
