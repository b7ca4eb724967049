//! Runs the informers, and collects the keys of what has changed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use api::core::v1::{Secret, Service};
use api::discovery::v1::EndpointSlice;
use apimachinery::clock::Entropy;
use client::{Client, Informer, Key, Kind as _, ListParams, Object, SharedInformers, key_of};
use tasks::Tasks;
use tokio::sync::Notify;

use super::Mode;
use super::config_maps::ConfigMaps;
use super::diverted_ports::DivertedPorts;
use super::gateway_informers::GatewayInformers;
use super::proxy::TakenPorts;
use crate::lock;
use crate::model::ListenPort;
use crate::translate::gateway::{self, objects::Objects};
use crate::translate::{Ingress, IngressClass, References, service_of, trim_secret};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

#[derive(Default)]
pub struct Dirty {
    pub ingresses: BTreeSet<Key>,
    pub secrets: BTreeSet<Key>,
    pub config_maps: BTreeSet<Key>,
    pub services: BTreeSet<Key>,
    /// The Services whose EndpointSlices have changed.
    pub endpoints: BTreeSet<Key>,
    pub classes: bool,
    pub gateways: bool,
}

/// Starts informers that record their changes. Cheap to clone.
#[derive(Clone)]
pub struct Watcher {
    pub client: Client,
    pub entropy: Arc<dyn Entropy>,
    dirty: Arc<Mutex<Dirty>>,
    wake: Arc<Notify>,
}

impl Watcher {
    fn follow<K: Object>(&self, informer: &Informer<K>, record: fn(&mut Dirty, &K)) {
        informer.add_handler(change_handler(&self.dirty, self.wake.clone(), record));
    }

    /// Runs an informer until shutdown. Its first list counts as a change even if it is empty.
    pub fn start<K: Object>(
        &self,
        informer: Informer<K>,
        tasks: &Tasks,
        record: fn(&mut Dirty, &K),
    ) -> Informer<K> {
        self.follow(&informer, record);
        informer.start(tasks);
        let (listed, shutdown, wake) = (informer.clone(), tasks.shutdown().clone(), self.wake.clone());
        tasks.job("first-list", async move {
            listed.wait_for_sync(&shutdown).await;
            wake.notify_one();
        });
        informer
    }
}

/// A shared informer keeps its handlers when the controller restarts. Nothing would empty the old `dirty` then,
/// so the handler does not keep it alive.
fn change_handler<K: Object>(
    dirty: &Arc<Mutex<Dirty>>,
    wake: Arc<Notify>,
    record: fn(&mut Dirty, &K),
) -> impl FnMut(&client::Event<K>) + use<K> {
    let dirty = Arc::downgrade(dirty);
    move |event| {
        let Some(dirty) = dirty.upgrade() else { return };
        if let client::Event::Updated { old, .. } = event {
            record(&mut lock(&dirty), old);
        }
        record(&mut lock(&dirty), event.object());
        wake.notify_one();
    }
}

pub struct Observer {
    pub ingresses: Informer<Ingress>,
    pub classes: Informer<IngressClass>,
    pub gateways: Option<GatewayInformers>,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    /// Empty until an Ingress or a Gateway is ours.
    references: References,
    has_references: bool,
    config_maps: ConfigMaps,
    /// Whether the Gateways must be planned, once their informers have synced.
    needs_gateway_plan: bool,
    /// The server's own. It starts with the `references`.
    diverted_ports: Option<DivertedPorts>,
    watcher: Watcher,
    tasks: Tasks,
}

impl Observer {
    pub fn start(
        client: Client,
        shared: &SharedInformers,
        entropy: Arc<dyn Entropy>,
        mode: Mode,
        tasks: &Tasks,
    ) -> Observer {
        let trim = |ingress: &mut Ingress| {
            drop(ingress.metadata.annotations.as_mut().map(|all| all.remove(LAST_APPLIED)))
        };
        let all = ListParams::default;
        let ingresses = Informer::compact(client.clone(), Ingress::gvr(), all(), trim, entropy.clone());
        let classes = Informer::new(client.clone(), "", all(), entropy.clone());
        let watcher = Watcher { client, entropy, dirty: Arc::default(), wake: Arc::default() };
        Observer {
            ingresses: watcher
                .start(ingresses, tasks, |dirty, ingress| _ = dirty.ingresses.insert(key_of(ingress))),
            classes: watcher.start(classes, tasks, |dirty, _| dirty.classes = true),
            gateways: (mode != Mode::Disabled).then(|| GatewayInformers::start(watcher.clone(), tasks)),
            services: shared.get(),
            slices: shared.get(),
            references: References::default(),
            has_references: false,
            needs_gateway_plan: mode != Mode::Disabled,
            config_maps: ConfigMaps::default(),
            diverted_ports: None,
            watcher,
            tasks: tasks.clone(),
        }
    }

    pub async fn wait_for_sync(&self) {
        self.ingresses.wait_for_sync(self.tasks.shutdown()).await;
        self.classes.wait_for_sync(self.tasks.shutdown()).await;
    }

    pub async fn changed(&self) {
        self.watcher.wake.notified().await;
    }

    pub fn take_changes(&mut self) -> Dirty {
        let mut dirty = std::mem::take(&mut *lock(&self.watcher.dirty));
        if dirty.classes {
            dirty.ingresses.extend(self.ingresses.store().keys());
        }
        dirty
    }

    /// Starts following Secrets, Services and EndpointSlices, and waits for them. Also follows the pods of `node`.
    pub async fn start_references(&mut self, node: &str) {
        if std::mem::replace(&mut self.has_references, true) {
            return;
        }
        let (Watcher { client, entropy, .. }, tasks) = (&self.watcher, &self.tasks);
        let wake = self.watcher.wake.clone();
        self.diverted_ports =
            Some(DivertedPorts::start(client.clone(), node, &self.services, entropy.clone(), wake, tasks));
        // Helm's are large, and many.
        let some = ListParams::fields("type!=helm.sh/release.v1");
        let secrets = Informer::compact(client.clone(), Secret::gvr(), some, trim_secret, entropy.clone());
        let secrets =
            self.watcher.start(secrets, tasks, |dirty, secret| _ = dirty.secrets.insert(key_of(secret)));
        self.watcher.follow(&self.services, |dirty, service| _ = dirty.services.insert(key_of(service)));
        self.watcher.follow(&self.slices, |dirty, slice| dirty.endpoints.extend(service_of(slice)));
        tokio::join!(
            secrets.wait_for_sync(tasks.shutdown()),
            self.services.wait_for_sync(tasks.shutdown()),
            self.slices.wait_for_sync(tasks.shutdown())
        );
        self.references = References::new(
            secrets.store().clone(),
            self.services.store().clone(),
            self.slices.store().clone(),
        );
    }

    /// Brings the `needed` ConfigMaps into the references, and the changes of earlier ones.
    pub async fn load_config_maps(&mut self, needed: BTreeSet<Key>, dirty: &Dirty) {
        self.config_maps.follow(&needed, &self.watcher, &self.tasks).await;
        for key in needed.union(&dirty.config_maps) {
            self.config_maps.copy_to(&self.references.config_maps, key);
        }
    }

    pub fn retain_config_maps(&mut self, is_used: impl Fn(&Key) -> bool) {
        self.config_maps.retain(&self.references.config_maps, is_used);
    }

    pub fn references(&self) -> &References {
        &self.references
    }

    pub fn mark_all_changed(&mut self) {
        lock(&self.watcher.dirty).classes = true;
        self.replan_gateways();
    }

    /// Whether the Gateways have been planned as they are, or are switched off.
    pub fn has_gateways(&self) -> bool {
        self.gateways.is_none() || !self.needs_gateway_plan
    }

    pub fn replan_gateways(&mut self) {
        self.needs_gateway_plan = true;
        self.watcher.wake.notify_one();
    }

    /// Gateway API's objects, if anything has changed that the `last` plan depends on.
    pub fn gateway_objects(&mut self, dirty: &Dirty, last: &gateway::Plan) -> Option<Objects> {
        self.needs_gateway_plan |= dirty.gateways
            || !dirty.secrets.is_disjoint(&last.secrets)
            || !dirty.services.is_disjoint(&last.services);
        let objects = self.gateways.as_mut().filter(|_| self.needs_gateway_plan)?.objects()?;
        self.needs_gateway_plan = false;
        Some(objects)
    }

    pub fn diverted_ports(&self, addresses: &[IpAddr], desired: &[ListenPort]) -> TakenPorts {
        self.diverted_ports.as_ref().map(|ports| ports.of(addresses, desired)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_records_nothing_once_its_controller_is_gone() {
        let (dirty, added) = (Arc::default(), client::Event::Added(Arc::<Service>::default()));
        let mut handler = change_handler(&dirty, Arc::default(), |dirty, service: &Service| {
            assert!(dirty.services.insert(key_of(service)), "it was recorded again");
        });
        handler(&added);
        assert_eq!(Arc::into_inner(dirty).map(|dirty| lock(&dirty).services.len()), Some(1));
        handler(&added);
    }
}
