//! The loop that writes Services' statuses, events and Leases. While no Service has the type LoadBalancer, it
//! sleeps on the informers that the node has anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use api::core::v1::{Node, Service};
use api::discovery::v1::EndpointSlice;
use api::meta::v1::Time;
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Event, EventType, Informer, Receipt, Recorder, SharedInformers};
use client::{Object as _, key_of};
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::announcers::{self, Candidates, Heartbeats};
use super::plan::{self, Decision, Snapshot};
use super::request::ignored_annotations;
use super::{Pool, objects, own_condition};

/// The pause after a pass, during which changes are batched.
const PAUSE: Duration = Duration::from_millis(100);
/// How often heartbeats are checked, and how soon a failed write or a taken port is tried again.
const RECHECK: Duration = Duration::from_secs(3);
/// After this many overwritten statuses, a Service is left to the controller that does it.
const MAX_OVERWRITES: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Enabled,
    Disabled,
}

pub struct Config {
    pub mode: Mode,
    /// If it is empty, Services get the addresses of the nodes.
    pub pool: Pool,
}

pub struct Controller {
    config: Config,
    client: Client,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    wake: Arc<Notify>,
    /// Whether nodes matter, which is while we have a Service.
    is_active: Arc<AtomicBool>,
    heartbeats: Option<Heartbeats>,
    /// False once the last Lease is known to be deleted.
    may_have_leases: bool,
    /// By UID, the resource versions at which another controller had changed our addresses.
    overwrites: BTreeMap<String, BTreeSet<String>>,
    /// The UIDs of Services, with the annotations that they have been warned of.
    warnings: BTreeSet<(String, String)>,
    /// Set by [`Controller::run`].
    tasks: Tasks,
}

impl Controller {
    /// `client` writes Services' statuses, events and Leases. The caller starts the `informers`.
    pub fn build(
        config: Config,
        client: Client,
        informers: &SharedInformers,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Controller {
        let controller = Controller {
            config,
            client,
            services: informers.get(),
            slices: informers.get(),
            nodes: informers.get(),
            clock,
            entropy,
            wake: Arc::default(),
            is_active: Arc::default(),
            tasks: Tasks::default(),
            heartbeats: None,
            may_have_leases: true,
            overwrites: BTreeMap::new(),
            warnings: BTreeSet::new(),
        };
        objects::index_services(controller.services.store());
        controller.add_handlers();
        controller
    }

    fn add_handlers(&self) {
        let wake = self.wake.clone();
        self.services.add_handler(move |event| {
            let matters = objects::is_relevant;
            if matters(event.object()) || matches!(event, Event::Updated { old, .. } if matters(old)) {
                wake.notify_one();
            }
        });
        let (wake, services) = (self.wake.clone(), self.services.store().clone());
        self.slices.add_handler(move |event| {
            let slice = event.object();
            let service = plan::service_name(slice).and_then(|name| services.get(slice.namespace(), name));
            if service.is_some_and(|service| plan::is_load_balancer(&service) && plan::is_local(&service)) {
                wake.notify_one();
            }
        });
        let (wake, is_active) = (self.wake.clone(), self.is_active.clone());
        self.nodes.add_handler(move |event| {
            if is_active.load(Relaxed)
                && !matches!(event, Event::Updated { old, new } if plan::node_facts(old) == plan::node_facts(new))
            {
                wake.notify_one();
            }
        });
    }

    /// Runs until shutdown. Statuses and Leases stay as they are afterwards.
    pub async fn run(mut self, tasks: Tasks) {
        let (name, shutdown) = ("corten-load-balancer", tasks.shutdown());
        let recorder = Recorder::start(self.client.clone(), name, "", self.clock.clone(), &tasks);
        self.tasks = tasks.clone();
        let work = async {
            self.services.wait_for_sync(shutdown).await;
            self.slices.wait_for_sync(shutdown).await;
            self.nodes.wait_for_sync(shutdown).await;
            loop {
                let needs_recheck = self.pass(&recorder).await;
                sleep(PAUSE).await;
                tokio::select! {
                    () = self.wake.notified() => {}
                    () = sleep(RECHECK), if needs_recheck => {}
                }
            }
        };
        shutdown.run_until_cancelled(Box::pin(work)).await;
    }

    fn observe(&mut self) -> Snapshot {
        let services = objects::services(self.services.store());
        let balanced = || services.iter().filter(|service| plan::is_load_balancer(service));
        let uids = ordered::btree_set(balanced().filter_map(|service| service.metadata.uid.as_ref()));
        self.overwrites.retain(|uid, _| uids.contains(uid));
        for service in balanced().filter(|service| plan::is_overwritten(service)) {
            let versions =
                self.overwrites.entry(service.metadata.uid.clone().unwrap_or_default()).or_default();
            versions.insert(service.resource_version().to_owned());
        }
        let is_active = self.config.mode == Mode::Enabled && !uids.is_empty();
        self.is_active.store(is_active, Relaxed);
        if !is_active {
            return Snapshot { services, ..Snapshot::default() };
        }
        let contested = self.overwrites.iter().filter(|(_, versions)| versions.len() >= MAX_OVERWRITES);
        let listening = self.config.pool.is_empty().then(linux::sockets::listening_ports).unwrap_or_default();
        Snapshot {
            slices: objects::slices(self.slices.store(), &services),
            nodes: self.nodes.store().list(),
            host_ports: listening
                .into_iter()
                .map(|(protocol, port)| (protocol.to_uppercase(), port.into()))
                .collect_set(),
            contested: contested.map(|(uid, _)| uid.clone()).collect_set(),
            services,
        }
    }

    /// Returns whether another pass is needed even if no object changes.
    async fn pass(&mut self, recorder: &Recorder) -> bool {
        let snapshot = self.observe();
        let decisions =
            plan::plan((self.config.mode == Mode::Enabled).then_some(&self.config.pool), &snapshot);
        self.warn_of_annotations(&decisions, recorder);
        let (candidates, mut last_write, mut needs_recheck) = (plan::candidates(&decisions), None, false);
        for (service, decision) in &decisions {
            match self.write_status(service, decision, recorder).await {
                Ok(receipt) => last_write = last_write.max(receipt),
                Err(error) => {
                    if !error.is_conflict() && !error.is_not_found() {
                        tracing::warn!(
                            "writing the status of the Service {}: {}",
                            key_of(&**service),
                            error.chain()
                        );
                    }
                    needs_recheck = true;
                }
            }
            needs_recheck |= matches!(decision, Decision::Pending { reason: "PortConflict", .. });
        }
        needs_recheck |= !candidates.is_empty();
        needs_recheck |= !self.announce(candidates, &decisions, recorder).await;
        // A plan from before our own writes could hand out an address twice.
        while last_write.is_some_and(|receipt| !self.services.store().is_past(receipt)) {
            sleep(PAUSE).await;
        }
        needs_recheck
    }

    fn warn_of_annotations(&mut self, decisions: &[(Arc<Service>, Decision)], recorder: &Recorder) {
        let former = std::mem::take(&mut self.warnings);
        for (service, _) in decisions.iter().filter(|(_, decision)| *decision != Decision::Release) {
            for key in ignored_annotations(service) {
                let warning = (service.metadata.uid.clone().unwrap_or_default(), key);
                if !former.contains(&warning) {
                    let message = format!(
                        "{} has no effect: there is one pool; choose an address with metallb.io/loadBalancerIPs",
                        warning.1
                    );
                    recorder.event(&**service, EventType::Warning, "UnsupportedAnnotation", message);
                }
                self.warnings.insert(warning);
            }
        }
    }

    async fn write_status(
        &self,
        service: &Service,
        decision: &Decision,
        recorder: &Recorder,
    ) -> client::Result<Option<Receipt>> {
        let status = Some(plan::status(service, decision, Time(self.clock.now())));
        if status == service.status {
            return Ok(None);
        }
        let written = self.client.update_status(&Service { status, ..service.clone() }).await?;
        let (old, new) = (own_condition(service), own_condition(&written));
        if let Some(new) = new.filter(|new| old.is_none_or(|old| old.message != new.message)) {
            match new.status.as_str() {
                "True" => recorder.event(service, EventType::Normal, "AddressAssigned", &new.message),
                _ => recorder.event(service, EventType::Warning, &new.reason, &new.message),
            }
        }
        Ok(Some(Receipt::of(&written)))
    }

    /// Returns whether the Leases are as planned.
    async fn announce(
        &mut self,
        candidates: Candidates,
        decisions: &[(Arc<Service>, Decision)],
        recorder: &Recorder,
    ) -> bool {
        let lost = if candidates.is_empty() {
            self.heartbeats = None;
            BTreeSet::new()
        } else {
            self.heartbeats
                .get_or_insert_with(|| Heartbeats::start(&self.client, &self.entropy, &self.tasks))
                .lost_nodes()
        };
        self.may_have_leases |= !candidates.is_empty();
        if !self.may_have_leases {
            return true;
        }
        match announcers::reconcile(&self.client, &*self.clock, self.nodes.store(), &candidates, &lost).await
        {
            Ok(moved) => {
                for (address, node) in moved {
                    let has_it = |decision: &Decision| matches!(decision, Decision::PoolAddresses(all) if all.iter().any(|(own, _)| *own == address));
                    for (service, _) in decisions.iter().filter(|(_, decision)| has_it(decision)) {
                        let message = format!("the node {node} announces {address}");
                        recorder.event(&**service, EventType::Normal, "AddressAnnounced", message);
                    }
                }
                self.may_have_leases = !candidates.is_empty();
                true
            }
            Err(error) => {
                tracing::warn!("writing the Leases of load balancer addresses: {}", error.chain());
                false
            }
        }
    }
}
