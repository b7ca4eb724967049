//! The proxy's sync loop: watches the API, and keeps the kernel in the desired state.

use super::dataplane::{Check, Dataplane, SyncKind};
use super::health::{Health, Progress, eligible};
use super::health_checks::{self, HealthChecks};
use super::latencies::Latencies;
use super::machine_addresses::MachineAddresses;
use super::model::{Change, ServiceKey, ServicePort, machine, observe, service_of};
use super::stale_flows::{StaleFlows, lost_tcp_endpoints};
use super::{Config, Mode, Node, NodePortAddresses, Protocol};
use api::core::v1::{Node as ApiNode, Service};
use api::discovery::v1::EndpointSlice;
use apimachinery::clock::{Clock, Entropy};
use client::{Event, Informer, ListParams, SharedInformers};
use exposition::Samples;
use linux::conntrack;
use linux::netlink::Netlink;
use linux::nftables::Watch;
use network::BY_SERVICE;
use network::load_balancer::node_exposure;
use network::status::{Failure, Part, Status};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tasks::Tasks;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

const SWEEP_AFTER: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::from_secs(86_400 * 365);

/// A proxy that is ready to run.
pub struct Proxy {
    config: Config,
    informers: SharedInformers,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    node: Informer<ApiNode>,
    handle: Handle,
    status: Status,
}

/// A view of a running proxy, for its health and metrics endpoints. Cheap to clone.
#[derive(Clone, Default)]
pub struct Handle {
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    changed: Notify,
    /// The Services that the next sync must read.
    dirty: Mutex<BTreeSet<ServiceKey>>,
    /// The mode in use.
    mode: watch::Sender<Mode>,
    progress: Mutex<Progress>,
    sync_period: Duration,
    own: Mutex<Option<Arc<EndpointSlice>>>,
    /// Whether the kernel has rules for the Service of `own`.
    serves_own: watch::Sender<bool>,
    node_eligible: AtomicBool,
    health_checks: watch::Sender<HealthChecks>,
    /// The machine's addresses, as of the last plan of `health_checks`.
    health_check_addresses: Mutex<Vec<IpAddr>>,
    transactions: AtomicU64,
    failures: AtomicU64,
    repairs: AtomicU64,
    service_ports: AtomicU64,
    endpoints: AtomicU64,
    latencies: Latencies,
}

impl State {
    fn dirty(&self) -> MutexGuard<'_, BTreeSet<ServiceKey>> {
        self.dirty.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(|e| e.into_inner())
    }
}

impl Handle {
    pub fn health(&self) -> Health {
        let eligible = self.state.node_eligible.load(Ordering::Relaxed);
        self.state.progress().health(self.state.sync_period, eligible, Instant::now())
    }

    /// The mode in use, which is not the configured one after a fallback.
    pub fn mode(&self) -> Mode {
        *self.state.mode.borrow()
    }

    /// Whether the first sync has reached the kernel.
    pub fn has_synced(&self) -> bool {
        self.health().since_sync.is_some()
    }

    /// The Services' health check node ports, as of the rules that are in the kernel. It notifies when one comes or
    /// goes, and not of a new count.
    pub fn health_checks(&self) -> watch::Receiver<HealthChecks> {
        self.state.health_checks.subscribe()
    }

    /// The number of transactions so far.
    pub fn transactions(&self) -> u64 {
        self.state.transactions.load(Ordering::Relaxed)
    }

    /// Overrides the cluster's EndpointSlice of the same name, once that exists. This is for node-local
    /// endpoints, such as the node's DNS server.
    pub fn override_slice(&self, slice: EndpointSlice) {
        let service = service_of(&slice);
        let old = self.state.own.lock().unwrap_or_else(|e| e.into_inner()).replace(Arc::new(slice));
        self.note_change(service.into_iter().chain(old.and_then(|old| service_of(&old))));
    }

    /// Waits until the kernel has rules for the Service of the slice that was given to
    /// [`Handle::override_slice`].
    pub async fn override_applied(&self) {
        // The sender lives as long as `self`.
        let _ = self.state.serves_own.subscribe().wait_for(|is_served| *is_served).await;
    }

    /// `NAMESPACE/NAME` of that Service.
    fn own_service(&self) -> Option<String> {
        service_of(self.state.own.lock().unwrap_or_else(|e| e.into_inner()).as_ref()?)
    }

    /// The cluster's slices, with this node's override applied.
    fn with_own(&self, mut slices: Vec<Arc<EndpointSlice>>) -> Vec<Arc<EndpointSlice>> {
        if let Some(own) = &*self.state.own.lock().unwrap_or_else(|e| e.into_inner()) {
            let key = client::key_of(&**own);
            slices.iter_mut().filter(|slice| client::key_of(&***slice) == key).for_each(|s| *s = own.clone());
        }
        slices
    }

    /// In Prometheus' text format.
    pub fn metrics(&self) -> String {
        let s = &self.state;
        let mut out = String::new();
        for (name, help, value) in [
            ("transactions_total", "Transactions applied", &s.transactions),
            ("nftables_sync_failures_total", "Transactions refused", &s.failures),
            (
                "repairs_total",
                "Times that the rules were restored after another program changed them",
                &s.repairs,
            ),
            ("service_ports", "Current number of Service ports", &s.service_ports),
            ("endpoints", "Endpoints known", &s.endpoints),
        ] {
            let name = format!("kubeproxy_sync_proxy_rules_{name}");
            Samples::by_name(&mut out, &name, help).sample(&[], value.load(Ordering::Relaxed));
        }
        s.latencies.write(&mut out);
        out
    }

    fn note_change(&self, services: impl IntoIterator<Item = String>) {
        self.state.dirty().extend(services.into_iter().map(ServiceKey::from));
        self.state.progress().change(Instant::now());
        self.state.changed.notify_one();
    }
}

impl Proxy {
    /// Requests the informers that it needs, without starting them. `entropy` adds jitter to retries.
    pub fn build(config: Config, informers: &SharedInformers, entropy: Arc<dyn Entropy>) -> Self {
        let own = ListParams {
            field_selector: format!("metadata.name={}", config.node_name),
            ..ListParams::default()
        };
        let state = Arc::new(State { sync_period: config.sync_period, ..State::default() });
        state.mode.send_replace(config.mode);
        let proxy = Proxy {
            services: informers.get(),
            slices: informers.get(),
            node: Informer::new(informers.client().clone(), "", own, entropy),
            informers: informers.clone(),
            config,
            handle: Handle { state },
            status: Status::default(),
        };
        let handle = proxy.handle.clone();
        proxy.services.add_handler(move |event| handle.note_change([service_key(event.object())]));
        proxy.slices.store().add_index(BY_SERVICE, |slice| Vec::from_iter(service_of(slice)));
        let handle = proxy.handle.clone();
        proxy.slices.add_handler(move |event| {
            // A slice's label can change.
            let old = if let Event::Updated { old, .. } = event { service_of(old) } else { None };
            handle.note_change(old.into_iter().chain(service_of(event.object())));
            handle.state.latencies.note(event);
        });
        let (handle, mut known) = (proxy.handle.clone(), None);
        proxy.node.add_handler(move |event| {
            let usable = !matches!(event, Event::Deleted(_)) && eligible(event.object());
            handle.state.node_eligible.store(usable, Ordering::Relaxed);
            // A Node's status changes all the time; only these facts make a difference.
            let facts = Some(facts(event.object()));
            if facts != known {
                known = facts;
                handle.note_change([]);
            }
        });
        proxy
    }

    /// Reports failures to `status` instead of the log.
    pub fn with_status(self, status: Status) -> Self {
        Proxy { status, ..self }
    }

    /// Also times how long the changes from now on take to reach the kernel.
    pub fn with_clock(self, clock: Arc<dyn Clock>) -> Self {
        self.handle.state.latencies.set_clock(clock);
        self
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs until shutdown, and leaves the rules in place then: connections outlive the proxy.
    /// [`cleanup`](super::cleanup) removes them.
    pub fn start(self, tasks: &Tasks) {
        self.informers.start(tasks);
        self.node.start(tasks);
        let proxy = Arc::new(self);
        tasks.graceful().restarting("proxy", move |tasks| proxy.clone().follow(tasks));
    }

    /// Begins with a replacement of all rules, so it does not depend on an earlier run.
    async fn follow(self: Arc<Self>, tasks: Tasks) {
        // Rules built from half the objects would cut off the other half.
        let shutdown = tasks.shutdown();
        let ready = self.services.wait_for_sync(shutdown).await
            && self.slices.wait_for_sync(shutdown).await
            && self.node.wait_for_sync(shutdown).await;
        if !ready {
            return;
        }
        let mut dataplane = Dataplane::new(self.config.clone(), &tasks);
        let (mut failures, mut addresses) = (Failures::default(), MachineAddresses::default());
        self.handle.note_change(self.services.store().list().iter().map(|service| service_key(service)));
        let mut check_at = Instant::now() + self.config.sync_period;
        let mut sweep_at = Instant::now() + NEVER;
        let mut reloads = self.watch_reloads();
        loop {
            let synced = self.sync(&mut dataplane, &mut addresses, &mut failures).await;
            let now = Instant::now();
            let retry_at = if synced { now + NEVER } else { now + RETRY_AFTER };
            if dataplane.has_retired() {
                sweep_at = sweep_at.min(now + SWEEP_AFTER);
            }
            // Changes during this pause are batched into one transaction.
            let pause = tokio::time::sleep(self.config.min_sync_period);
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = pause => {}
            }
            loop {
                tokio::select! {
                    biased;
                    () = shutdown.cancelled() => return,
                    () = sleep_until(sweep_at) => {
                        let swept = dataplane.sweep(SWEEP_AFTER / 2).await;
                        sweep_at = Instant::now() + if dataplane.has_retired() { SWEEP_AFTER } else { NEVER };
                        if let Err(error) = swept {
                            warn("unused chains could not be deleted", &error);
                            break;
                        }
                    }
                    () = check_due(check_at, &mut reloads), if synced => {
                        let damaged = self.check(&mut dataplane).await;
                        // Measured from the end of the check, so that a slow check leaves time for changes.
                        check_at = Instant::now() + self.config.sync_period;
                        if damaged {
                            break;
                        }
                    }
                    // After the timers, so that a constant stream of changes cannot starve them.
                    () = self.handle.state.changed.notified() => break,
                    () = addresses.changed() => break,
                    () = sleep_until(retry_at) => break,
                }
            }
        }
    }

    /// Watches the chains with hooks, which a reload of the firewall removes and changes of Services leave alone.
    fn watch_reloads(&self) -> Watch {
        let (table, handle) = (self.config.table.clone(), self.handle.clone());
        Watch::open(move |change| match handle.mode() {
            Mode::Nftables => change.affects(&table, "nat-prerouting"),
            _ => change.affects_built_in_chain("nat") || change.affects_built_in_chain("filter"),
        })
    }

    /// Checks for changes by other programs. Returns `true` if our rules must be replaced.
    async fn check(&self, dataplane: &mut Dataplane) -> bool {
        match dataplane.check().await {
            Ok(Check::Unchanged | Check::Intact) => self.open_loopback(dataplane),
            Ok(Check::Outdated) => return true,
            Ok(Check::Damaged) => {
                self.handle.state.repairs.fetch_add(1, Ordering::Relaxed);
                let mode = self.handle.mode().name();
                tracing::warn!(table = %self.config.table, "another program changed the proxy's {mode} rules; restoring them");
                return true;
            }
            Err(error) => warn("the rules could not be checked", &error),
        }
        false
    }

    /// `None` if it does not exist, or is left to another proxy.
    fn served_service(&self, key: &str) -> Option<Arc<Service>> {
        let (namespace, name) = key.split_once('/')?;
        let is_served = self.config.all_services || self.handle.own_service().as_deref() == Some(key);
        self.services.store().get(namespace, name).filter(|_| is_served)
    }

    /// Reads our Node, the machine's addresses, and the Services that have changed. Returns `false` if the
    /// addresses could not be read.
    async fn observe(&self, dataplane: &mut Dataplane, addresses: &mut MachineAddresses) -> bool {
        let mut dirty = std::mem::take(&mut *self.handle.state.dirty());
        for key in &dirty {
            match self.served_service(key).and_then(|service| node_exposure(&service)) {
                Some(_) => addresses.users.insert(key.clone()),
                None => addresses.users.remove(key),
            };
        }
        let refreshed = addresses.refresh(&self.config).await;
        let node = self.node.store().get("", &self.config.node_name);
        let node = node.map(|node| facts(&node)).unwrap_or_default();
        if matches!(refreshed, Ok(true)) || node != *dataplane.node() {
            dirty.extend(addresses.users.iter().cloned());
        }
        for key in dirty {
            let service = self.served_service(&key);
            let slices = self.handle.with_own(self.slices.store().by_index(BY_SERVICE, &key));
            let mut ports = observe(service.as_slice(), &slices, &self.config.node_name);
            if let Some(exposure) = service.and_then(|service| node_exposure(&service)) {
                for port in &mut ports {
                    port.unlisted_ips =
                        machine::unlisted_ips((&self.config, &node), &addresses.current, exposure, port);
                }
            }
            dataplane.services.set(key, ports);
        }
        dataplane.set_node(node);
        refreshed
            .inspect_err(|error| warn("the machine's addresses could not be read; trying again", error))
            .is_ok()
    }

    /// One sync: read, plan, apply. Returns `false` if it must be retried.
    async fn sync(
        &self,
        dataplane: &mut Dataplane,
        addresses: &mut MachineAddresses,
        failures: &mut Failures,
    ) -> bool {
        let state = &self.handle.state;
        let (began, changes) = (Instant::now(), state.latencies.changes());
        state.progress().begin(began);
        let has_addresses = self.observe(dataplane, addresses).await;
        let kind = match dataplane.sync().await {
            Ok(kind) => kind,
            Err(error) => {
                state.failures.fetch_add(1, Ordering::Relaxed);
                state.latencies.synced(began.elapsed(), 0);
                self.status.report(Part::ServiceRules, Some(sync_failure(self.config.mode, &error)));
                return false;
            }
        };
        self.open_loopback(dataplane);
        state.mode.send_replace(dataplane.config().mode);
        state.transactions.fetch_add(u64::from(kind != SyncKind::Nothing), Ordering::Relaxed);
        let (ports, endpoints) = dataplane.services.counts();
        state.service_ports.store(ports as u64, Ordering::Relaxed);
        state.endpoints.store(endpoints as u64, Ordering::Relaxed);
        state.progress().applied(Instant::now());
        state.latencies.synced(began.elapsed(), changes);

        let (change, is_replaced) = (dataplane.services.change(), kind == SyncKind::Replacement);
        let has_health_checks = change.old.iter().chain(&change.new).any(|port| port.health_check_port != 0);
        if is_replaced || has_health_checks || failures.health_checks {
            let is_unknown = is_replaced || failures.health_checks;
            let result = self.publish_health_checks(dataplane, (!is_unknown).then_some(&change)).await;
            let result = result.inspect_err(|error| {
                warn("the addresses for health checks could not be read; trying again", error)
            });
            failures.health_checks = result.is_err();
        }
        let lost = lost_tcp_endpoints(&change.old, &change.new);
        if !lost.is_empty()
            && let Err(error) = conntrack::forget_unreplied_tcp(move |flow| lost.contains(&flow.target)).await
        {
            // They expire by themselves, and `status` names the cause for UDP.
            tracing::debug!("{}", error.chain());
        }
        let is_unknown = is_replaced || failures.udp_flows;
        let new = if is_unknown { dataplane.services.ports().collect() } else { change.new };
        if let Some(stale) = StaleFlows::plan(&udp_ports(&change.old), &udp_ports(&new), is_unknown) {
            failures.udp_flows = !self.forget_flows(stale).await;
        }
        dataplane.services.commit();

        self.status.report(Part::ProxyMode, dataplane.fallback_reason.as_deref().map(fallback_warning));
        self.status.report(Part::ServiceRules, None);
        let own = self.handle.own_service().unwrap_or_default();
        state
            .serves_own
            .send_replace(dataplane.services.get(&own).iter().any(|port| !port.endpoints.is_empty()));
        has_addresses && !failures.health_checks
    }

    /// Without a `change`, it plans those of all Services.
    async fn publish_health_checks(
        &self,
        dataplane: &Dataplane,
        change: Option<&Change<'_>>,
    ) -> linux::Result<()> {
        let state = &self.handle.state;
        let has_check = |port: &ServicePort| port.health_check_port != 0;
        let mut machine: Vec<IpAddr> = Vec::new();
        if matches!(self.config.node_ports, NodePortAddresses::Within(_) | NodePortAddresses::PrimaryAnd(_))
            && (change.is_some() || dataplane.services.ports().any(has_check))
        {
            machine = own_addresses().await?;
            // Each pod's interface adds one, and no listener can be bound to it without a scope.
            machine.retain(|it| !matches!(it, IpAddr::V6(address) if address.is_unicast_link_local()));
        }
        let plan = |ports: &[&ServicePort]| {
            health_checks::plan(dataplane.config(), dataplane.node(), &machine, ports)
        };
        let mut planned_for = state.health_check_addresses.lock().unwrap_or_else(|e| e.into_inner());
        match change.filter(|_| *planned_for == machine) {
            Some(Change { old, new }) => {
                state.health_checks.send_if_modified(|all| health_checks::patch(all, &plan(old), plan(new)));
            }
            None => _ = state.health_checks.send_replace(plan(&Vec::from_iter(dataplane.services.ports()))),
        }
        *planned_for = machine;
        Ok(())
    }

    fn open_loopback(&self, dataplane: &Dataplane) {
        let failure = dataplane.open_loopback().err().map(|error| {
            let message = format!("node ports do not work on 127.0.0.1: {}", error.chain());
            Failure::warning(message, "use the node IP, or mount /proc/sys writable")
        });
        self.status.report(Part::LoopbackNodePorts, failure);
    }

    /// Returns whether it succeeded.
    async fn forget_flows(&self, stale: StaleFlows) -> bool {
        let forgotten = match own_addresses().await {
            Ok(machine) => conntrack::forget_udp(move |flow| stale.contains(flow, &machine)).await,
            Err(error) => Err(error),
        };
        let failure = forgotten.as_ref().err().map(|error| {
            let message = format!("UDP clients may keep using deleted endpoints: {}", error.chain());
            Failure::warning(message, "sudo modprobe nf_conntrack_netlink")
        });
        self.status.report(Part::UdpFlows, failure);
        forgotten.is_ok()
    }
}

/// The steps that failed in the last sync. The next one does them for every Service.
#[derive(Default)]
struct Failures {
    health_checks: bool,
    /// No sync is triggered for it, because the kernel may lack `nf_conntrack_netlink`.
    udp_flows: bool,
}

async fn check_due(deadline: Instant, reloads: &mut Watch) {
    // Either is a reason to check.
    let _ = tokio::time::timeout_at(deadline, reloads.changed()).await;
}

fn service_key(service: &Service) -> String {
    let key = client::key_of(service);
    format!("{}/{}", key.namespace, key.name)
}

fn udp_ports(ports: &[&ServicePort]) -> Vec<ServicePort> {
    ports.iter().copied().filter(|port| port.protocol == Protocol::Udp).cloned().collect()
}

fn sync_failure(mode: Mode, error: &linux::Error) -> Failure {
    let remedy = match mode {
        Mode::Nftables => {
            "`corten check` shows what nft or the kernel lacks; after an update of the kernel, reboot"
        }
        Mode::Iptables | Mode::Userspace => {
            "install iptables and the kernel's modules for it, or choose another --proxy-mode"
        }
        Mode::Ipvs => {
            "install iptables and the kernel modules ip_vs, ip_set and dummy, or choose another --proxy-mode"
        }
    };
    Failure::error(format!("Services and outbound traffic from pods do not work: {}", error.chain()), remedy)
}

fn fallback_warning(reason: &str) -> Failure {
    Failure::warning(
        format!("using iptables, because nftables does not work ({reason})"),
        "--proxy-mode iptables makes this the setting; the built-in NetworkPolicy enforcer needs nftables",
    )
}

async fn own_addresses() -> linux::Result<Vec<IpAddr>> {
    Ok(Netlink::connect()?.addresses().await?.iter().map(|own| own.prefix.addr()).collect())
}

fn facts(node: &ApiNode) -> Node {
    let spec = node.spec.as_ref();
    let listed = spec.and_then(|s| s.pod_cidrs.clone()).filter(|c| !c.is_empty());
    let cidrs = listed.or_else(|| spec.and_then(|s| s.pod_cidr.clone()).map(|c| vec![c])).unwrap_or_default();
    let addresses = node.status.as_ref().and_then(|s| s.addresses.as_deref()).unwrap_or_default();
    // External addresses count only for a node that has no internal one.
    let own = if addresses.iter().any(|a| a.type_ == "InternalIP") { "InternalIP" } else { "ExternalIP" };
    let zone = node.metadata.labels.as_ref().and_then(|labels| labels.get("topology.kubernetes.io/zone"));
    let of_type = |type_: &str| {
        addresses.iter().filter(|a| a.type_ == type_).filter_map(|a| a.address.parse().ok()).collect()
    };
    Node {
        zone: zone.cloned().unwrap_or_default(),
        pod_cidrs: cidrs.iter().filter_map(|c| c.parse().ok()).collect(),
        addresses: of_type(own),
        external_addresses: of_type("ExternalIP"),
    }
}

fn warn(what: &str, error: &linux::Error) {
    tracing::warn!(error = %error.chain(), "{what}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn the_addresses_of_a_node() {
        let check = |addresses: tree::Value, expect: &str| {
            let node: ApiNode =
                tree::from_value(json!({"metadata": {}, "status": {"addresses": addresses}})).unwrap();
            assert_eq!(facts(&node).addresses, [expect.parse::<IpAddr>().unwrap()]);
        };
        let external = || json!({"type": "ExternalIP", "address": "192.0.2.1"});
        check(json!([external(), {"type": "InternalIP", "address": "10.0.0.1"}]), "10.0.0.1");
        check(json!([external()]), "192.0.2.1");
    }

    #[test]
    fn another_zone_is_a_change_and_another_label_is_none() {
        let of = |labels: tree::Value| {
            let node: ApiNode = tree::from_value(json!({"metadata": {"labels": labels}})).unwrap();
            facts(&node)
        };
        assert_eq!(
            of(json!({"topology.kubernetes.io/zone": "a"})),
            Node { zone: "a".into(), ..Node::default() }
        );
        assert_eq!(of(json!({"rack": "a"})), Node::default());
    }

    #[test]
    fn what_a_node_has_for_itself() {
        let slice = |service: &str, address: &str| {
            crate::testing::slice(
                "kube-system",
                service,
                "IPv4",
                json!([]),
                json!([{"addresses": [address]}]),
            )
        };
        let cluster = vec![slice("kube-dns", "10.0.0.1"), slice("other", "10.0.0.2")];
        let handle = Handle::default();
        assert_eq!(handle.with_own(cluster.clone()), cluster);
        handle.override_slice(EndpointSlice::clone(&slice("kube-dns", "10.0.1.1")));
        assert_eq!(handle.with_own(cluster), [slice("kube-dns", "10.0.1.1"), slice("other", "10.0.0.2")]);
        assert_eq!(handle.with_own(vec![]), []);
    }
}
