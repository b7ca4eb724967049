//! The loop that keeps the routing table, the ports and the statuses in line with the cluster.
//!
//! **Invariant:** until an Ingress or a Gateway is ours, there is no port and no cache of Secrets.

mod classes;
mod config_maps;
mod diverted_ports;
mod events;
mod gateway_informers;
mod host_ports;
mod name_resolver;
mod observer;
mod ownership;
mod proxy;
mod status_writer;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::{Clock, Entropy};
use client::{Client, Key, Kind as _, Recorder, SharedInformers, reference};
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::AGENT;
use crate::acme::{self, Acme};
use crate::model::{ListenPort, PortProtocol, TransportPort, UpdateSink};
use crate::translate::gateway::{self, objects::Objects};
use crate::translate::{self, Changes, Ingress, Lookup, Planner, Warning};
use classes::Classes;
pub use classes::{AVAILABLE_ALIASES, mark_new_cluster};
pub use diverted_ports::DivertedPorts;
use events::Events;
use name_resolver::NameResolver;
use observer::{Dirty, Observer};
use ownership::Ownership;
use proxy::Proxy;
pub use proxy::{PORTS_KEY, ProxyLink, TakenPorts, open_free_ports};
use status_writer::StatusWriter;

/// The name of the built-in IngressClass and GatewayClass.
pub const CLASS_NAME: &str = "corten";
/// The `controller` of our IngressClasses.
pub const CONTROLLER: &str = "corten.dev/ingress-controller";

/// The pause after a pass, during which changes are batched.
const PAUSE: Duration = Duration::from_millis(10);
/// How soon a taken port or a failed request is tried again.
const RETRY: Duration = Duration::from_secs(3);
/// How long the first table waits for Gateway API's objects, which a broken CRD can withhold for good.
const GATEWAYS_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Enabled,
    Disabled,
}

/// Of the nodes that serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    /// Where clients should go now, which statuses name.
    pub public: Vec<IpAddr>,
    /// Also the internal ones, and those of nodes that are not Ready.
    pub all: BTreeSet<IpAddr>,
}

#[derive(Clone)]
pub struct Config {
    pub mode: Mode,
    /// The name of the server's Node.
    pub node_name: String,
    /// The server's addresses, or the virtual IP.
    pub addresses: Vec<IpAddr>,
    pub node_addresses: watch::Receiver<NodeAddresses>,
    /// Every server serves requests. Only the one that leads writes statuses and events, and orders certificates.
    pub leads: watch::Receiver<bool>,
    pub http_port: u16,
    pub https_port: u16,
    /// The ports that the machine needs although they may be free for the moment, each with what needs it.
    pub reserved_ports: BTreeMap<TransportPort, &'static str>,
    pub translation: translate::Config,
    pub acme: Option<acme::Config>,
    pub proxy: ProxyLink,
    pub clock: Arc<dyn Clock>,
}

pub struct Controller {
    config: Config,
    client: Client,
    clock: Arc<dyn Clock>,
    routing: UpdateSink,
    observer: Observer,
    classes: Classes,
    planner: Planner,
    resolver: NameResolver,
    /// Those that the next pass plans.
    lookups: Vec<(String, Lookup)>,
    /// The last plan, without its table and statuses.
    gateways: gateway::Plan,
    proxy: Proxy,
    first_pass: Option<Instant>,
    /// The names that were looked up before the first table was sent.
    resolved: BTreeSet<String>,
    statuses: StatusWriter,
    events: Events,
    acme: Option<Acme>,
    /// The Ingresses whose owner could not be found out.
    undecided: BTreeSet<Key>,
    unreported: BTreeMap<Key, Ownership>,
    /// Whether the warnings about Gateway API's objects may have changed.
    has_unreported_gateways: bool,
}

impl Controller {
    /// `client` must be able to read Secrets. The caller starts the `informers`, of which Services and
    /// EndpointSlices are used.  All its tasks are vital: a restart needs a new controller.
    pub fn build(
        config: Config,
        client: &Client,
        informers: &SharedInformers,
        entropy: Arc<dyn Entropy>,
        tasks: &Tasks,
    ) -> Controller {
        let (client, clock) = (client.with_user_agent(AGENT), config.clock.clone());
        let recorder = Recorder::start(client.clone(), AGENT, "", clock.clone(), tasks);
        let proxy = Proxy::new(config.proxy.clone());
        let routing = proxy.sink();
        let ports = [config.http_port, config.https_port];
        let own =
            config.addresses.iter().flat_map(|address| ports.map(|port| SocketAddr::new(*address, port)));
        let own = Vec::from_iter(own);
        let start_acme = |acme| {
            let proxies = proxy_addresses(&config);
            Acme::start(
                acme,
                client.clone(),
                routing.clone(),
                proxies,
                recorder.clone(),
                clock.clone(),
                tasks,
            )
        };
        Controller {
            observer: Observer::start(client.clone(), informers, entropy, config.mode, tasks),
            classes: Classes::default(),
            planner: Planner::new(config.translation.clone(), own),
            resolver: NameResolver::new(),
            lookups: Vec::new(),
            gateways: gateway::Plan::default(),
            proxy,
            first_pass: None,
            resolved: BTreeSet::new(),
            statuses: StatusWriter::start(client.clone(), tasks),
            acme: config.acme.clone().filter(|_| config.mode == Mode::Enabled).map(start_acme),
            events: Events::new(recorder),
            undecided: BTreeSet::new(),
            unreported: BTreeMap::new(),
            has_unreported_gateways: false,
            config,
            client,
            clock,
            routing,
        }
    }

    /// Runs until `shutdown`. The proxy goes on.
    pub async fn run(mut self, shutdown: CancellationToken) {
        let work = async {
            self.observer.wait_for_sync().await;
            loop {
                let needs_retry = self.pass().await;
                sleep(PAUSE).await;
                tokio::select! {
                    () = self.observer.changed() => {}
                    () = sleep(RETRY), if needs_retry => {}
                    () = self.events.repeat() => {}
                    Some(lookup) = self.resolver.next_lookup() => self.lookups.push(lookup),
                    Ok(()) = self.config.leads.changed() => {
                        self.has_unreported_gateways = true;
                        self.observer.mark_all_changed();
                    }
                    Ok(()) = self.config.node_addresses.changed() => self.observer.mark_all_changed(),
                }
            }
        };
        shutdown.run_until_cancelled(Box::pin(work)).await;
    }

    fn leads(&self) -> bool {
        *self.config.leads.borrow()
    }

    /// Returns whether another pass is needed even if no object changes.
    async fn pass(&mut self) -> bool {
        let mut dirty = self.observer.take_changes();
        let objects = self.observer.gateway_objects(&dirty, &self.gateways);
        let has_classes = self.classes.reconcile(&self.client, self.config.mode, &self.observer).await;
        dirty.ingresses.append(&mut self.undecided);
        let (mut changes, mut owners) = (Changes::default(), BTreeMap::new());
        for key in &dirty.ingresses {
            self.decide(key, &mut changes, &mut owners).await;
        }
        let objects = objects.filter(|_| self.config.mode == Mode::Enabled).map(|objects| Objects {
            node_addresses: self.config.node_addresses.borrow().all.clone(),
            ..objects
        });
        let is_needed = changes.ingresses.values().any(Option::is_some)
            || objects.as_ref().is_some_and(gateway::has_gateways);
        if is_needed {
            self.observer.start_references(&self.config.node_name).await;
        }
        let config_maps = changes.ingresses.values().flatten().flat_map(|it| translate::config_maps_of(it));
        self.observer.load_config_maps(config_maps.collect_set(), &dirty).await;
        let mut affected = self.plan(changes, &dirty, objects.as_ref());
        if !dirty.ingresses.is_empty() {
            self.observer.retain_config_maps(|key| self.planner.uses_config_map(key));
        }
        affected.append(&mut dirty.ingresses);
        if !self.proxy.has_table() && !self.is_table_whole() {
            // Their owners are reported with the first table.
            self.unreported.append(&mut owners);
            return true;
        }
        affected.extend(self.unreported.keys().cloned());
        owners = std::mem::take(&mut self.unreported).into_iter().chain(owners).collect_map();
        // A LoadBalancer Service lists a node by its external IP, if it has one.
        let addresses = [self.config.addresses.clone(), self.public_addresses()].concat();
        let desired = self.desired_ports();
        let diverted = self.observer.diverted_ports(&addresses, &desired);
        if self.proxy.set_ports(&desired, [&self.config.reserved_ports, &diverted]) {
            affected.extend(self.planner.keys().cloned());
            self.observer.replan_gateways();
        }
        for key in affected {
            self.report(&key, owners.get(&key).copied());
        }
        if std::mem::take(&mut self.has_unreported_gateways) {
            self.report_gateways();
        }
        !has_classes || !self.undecided.is_empty() || !self.proxy.failures().is_empty()
    }

    /// Whether the table has all that a proxy of an earlier run may be serving.
    fn is_table_whole(&mut self) -> bool {
        let waited = self.first_pass.get_or_insert_with(Instant::now).elapsed();
        let has_names = self.planner.external_names().iter().all(|name| self.resolved.contains(*name));
        (self.observer.has_gateways() || waited > GATEWAYS_TIMEOUT)
            && ((has_names && self.undecided.is_empty()) || waited > RETRY)
    }

    fn public_addresses(&self) -> Vec<IpAddr> {
        self.config.node_addresses.borrow().public.clone()
    }

    /// Finds out whose a changed Ingress is, and whether it must be translated again.
    async fn decide(&mut self, key: &Key, changes: &mut Changes, owners: &mut BTreeMap<Key, Ownership>) {
        let ingress = self.observer.ingresses.store().get_key(key);
        let mut ownership = Ownership::Foreign;
        if let Some(ingress) = &ingress {
            match ownership::find(&self.client, ingress, self.observer.classes.store(), &self.config).await {
                Ok(found) => ownership = found,
                Err(error) => {
                    tracing::debug!("reading the Ingress {key}: {}", error.chain());
                    self.undecided.insert(key.clone());
                    return;
                }
            }
        }
        owners.insert(key.clone(), ownership);
        let served = ingress
            .filter(|_| self.config.mode == Mode::Enabled && matches!(ownership, Ownership::Ours { .. }));
        fn inputs(ingress: &Arc<Ingress>) -> impl PartialEq + '_ {
            (&ingress.metadata.uid, &ingress.metadata.annotations, &ingress.spec)
        }
        if served.as_ref().map(inputs) != self.planner.ingress(key).map(inputs) {
            changes.ingresses.insert(key.clone(), served);
        }
    }

    /// Updates the table, and returns the Ingresses whose warnings may have changed.
    fn plan(&mut self, mut changes: Changes, dirty: &Dirty, objects: Option<&Objects>) -> BTreeSet<Key> {
        let (mut table, mut sources, mut affected) = (None, Vec::new(), BTreeSet::new());
        if let Some(objects) = objects {
            let context = gateway::Context {
                references: self.observer.references(),
                addresses: &self.public_addresses(),
                ingress_ports: [self.config.http_port, self.config.https_port],
                shared_hosts: &self.config.translation.shared_hosts,
                port_failures: self.proxy.failures(),
                now: &self.clock.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
            };
            let old = std::mem::replace(&mut self.gateways, gateway::plan(objects, &context));
            let new = &mut self.gateways;
            sources.extend(
                old.sources
                    .symmetric_difference(&new.sources)
                    .map(|it| (it.clone(), new.sources.contains(it))),
            );
            let hosts = old.named_hosts.keys().chain(new.named_hosts.keys());
            affected.extend(hosts.flat_map(|host| self.planner.users_by_age(host)));
            for change in new.statuses.drain(..).filter(|_| *self.config.leads.borrow()) {
                self.statuses.write(change.kind.gvr(), change.key, &change.resource_version, change.status);
            }
            changes.gateway_backends = Some(new.backends.clone());
            table = Some(std::mem::take(&mut new.table));
        }
        changes.secrets.clone_from(&dirty.secrets);
        changes.config_maps.clone_from(&dirty.config_maps);
        changes.services = &dirty.services | &dirty.endpoints;
        if !self.proxy.has_table() {
            self.resolved.extend(self.lookups.iter().map(|(name, _)| name.clone()));
        }
        changes.lookups = std::mem::take(&mut self.lookups);
        changes.node_addresses = Some(self.config.node_addresses.borrow().all.clone());
        let mut plan = self.planner.plan(changes, self.observer.references());
        if plan.has_other_external_names {
            self.resolver.set_names(&self.planner.external_names());
        }
        self.has_unreported_gateways |= table.is_some()
            || plan.has_other_gateway_warnings
            || plan.update.hosts.iter().any(|(host, _)| self.gateways.named_hosts.contains_key(host));
        plan.update.gateways = table;
        plan.update.sources.extend(sources);
        (self.routing)(plan.update);
        if let Some(acme) = &self.acme {
            dirty.secrets.iter().for_each(|secret| acme.secret_changed(secret));
        }
        affected.append(&mut plan.affected);
        affected
    }

    fn desired_ports(&self) -> Vec<ListenPort> {
        let [http, https] = [self.config.http_port, self.config.https_port].map(TransportPort::Tcp);
        let mut ports = self.gateways.ports.clone();
        ports.extend(self.planner.needs_http().then_some((http, PortProtocol::Http)));
        ports.extend(self.planner.needs_https().then_some((https, PortProtocol::Tls)));
        let port = |(port, protocol): (TransportPort, _)| ListenPort {
            number: port.number(),
            protocol,
            has_ingresses: port == http || port == https,
        };
        ports.into_iter().map(port).collect()
    }

    /// Writes an Ingress's status and events. `ownership` is `None` if it has not changed.
    fn report(&mut self, key: &Key, ownership: Option<Ownership>) {
        let Some(ingress) = self.observer.ingresses.store().get_key(key).filter(|_| self.leads()) else {
            self.acme.iter().for_each(|acme| acme.set_requests(key, Vec::new()));
            return self.events.forget_ingress(key);
        };
        let is_served = self.planner.ingress(key).is_some();
        let (mut warnings, failures) = (self.planner.warnings(key), self.proxy.failures());
        let http_failure = failures.get(&TransportPort::Tcp(self.config.http_port));
        if is_served {
            let https_failure = failures
                .get(&TransportPort::Tcp(self.config.https_port))
                .filter(|_| self.planner.uses_https(key));
            warnings.extend(
                http_failure.into_iter().chain(https_failure).map(|it| Warning::new("PortUnavailable", it)),
            );
            let shared =
                self.planner.hosts_of(key).filter(|host| self.gateways.named_hosts.contains_key(*host));
            warnings.extend(shared.map(|host| host_conflict(host)));
        }
        if matches!(ownership, Some(Ownership::MissingClass)) && self.config.mode == Mode::Enabled {
            warnings.extend([ownership::missing_class(&ingress)]);
        }
        if let Some(acme) = &self.acme {
            let is_own =
                |host: &str| self.planner.serves(key, host) && !self.gateways.named_hosts.contains_key(host);
            let (requests, problems) = acme::requests(&ingress, is_own);
            let is_possible = is_served && http_failure.is_none();
            warnings.extend(problems.into_iter().filter(|_| is_served));
            acme.set_requests(key, if is_possible { requests } else { Vec::new() });
        }
        let errors = ownership::port_errors(&warnings, self.config.http_port);
        self.events.set_for_ingress(key, reference(&*ingress), warnings);

        let public = self.public_addresses();
        let addresses = if is_served && http_failure.is_none() { &public[..] } else { &[] };
        let is_known = ownership::is_empty_or(&ingress, &public);
        let may_write = match ownership {
            Some(Ownership::Ours { has_foreign_status }) => !has_foreign_status,
            Some(Ownership::Former) => true,
            Some(_) => false,
            None => is_served && is_known,
        };
        if may_write
            && !(ownership::has_only(&ingress, addresses) && ownership::has_errors(&ingress, &errors))
        {
            let entries = Vec::from_iter(addresses.iter().map(|address| ownership::entry(*address, &errors)));
            let entries = if entries.is_empty() { Value::Null } else { json!(entries) };
            let version = ingress.metadata.resource_version.as_deref().unwrap_or_default();
            self.statuses.write(
                Ingress::gvr(),
                key.clone(),
                version,
                json!({"loadBalancer": {"ingress": entries}}),
            );
        }
    }

    /// Writes the events that concern Gateway API.
    fn report_gateways(&mut self) {
        if !self.leads() {
            return self.events.set_for_others(Vec::new());
        }
        if self.config.mode != Mode::Enabled {
            return;
        }
        let mut warnings = self.gateways.warnings.clone();
        let shared =
            self.gateways.named_hosts.iter().filter(|(host, _)| !self.planner.users_by_age(host).is_empty());
        warnings.extend(shared.map(|(host, user)| (user.clone(), host_conflict(host))));
        for (service, warning) in self.planner.gateway_warnings() {
            let service = self.observer.references().services.get_key(service);
            warnings.extend(service.map(|service| (reference(&*service), warning.clone())));
        }
        self.events.set_for_others(warnings);
    }
}

fn proxy_addresses(config: &Config) -> acme::ProxyAddresses {
    let (nodes, port) = (config.node_addresses.clone(), config.http_port);
    let own = ordered::btree_set(config.addresses.iter().copied());
    Arc::new(move || own.union(&nodes.borrow().all).map(|address| SocketAddr::new(*address, port)).collect())
}

fn host_conflict(host: &str) -> Warning {
    Warning::new(
        "HostConflict",
        format!("both an Ingress and a Gateway have {host}; the older one gets its requests"),
    )
}
