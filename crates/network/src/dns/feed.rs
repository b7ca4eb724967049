//! The half of the DNS that observes: it turns objects and resolv.conf into [entries](Entry).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::{ConfigMap, Node, Service};
use api::discovery::v1::EndpointSlice;
use apimachinery::clock::Entropy;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use client::{Event, Informer, Object, SharedInformers};
use linux::netlink::IpNet;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::custom::{CustomConfig, custom_files};
use super::entry::{self, Batch, Changes, CustomFiles, Entry, NodeResolvers, Settings};
use super::resolv_conf::ResolvConf;
use super::server::Server;

/// How long the cluster's names wait for `coredns-custom`. Resolvers time out later than this.
const CUSTOM_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// If there are any, queries from other addresses get no response.
    pub clients: Vec<IpNet>,
    /// `cluster.local` by default.
    pub domain: String,
    /// The resolvers for external names. Without any, such names get NXDOMAIN at once.
    pub resolvers: Vec<SocketAddr>,
    /// A resolv.conf whose name servers are used instead, as soon as it has any.
    pub resolv_conf: Option<ResolvConf>,
    /// The pod and Service CIDRs, whose reverse lookups are never forwarded.
    pub reverse: Vec<IpNet>,
    /// Seconds; 5 to 30 is sensible.
    pub ttl: u32,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            clients: Vec::new(),
            domain: "cluster.local".to_owned(),
            resolvers: Vec::new(),
            resolv_conf: None,
            reverse: Vec::new(),
            ttl: 5,
        }
    }
}

pub struct Feed {
    config: Config,
    informers: SharedInformers,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
    /// With the addresses that lead back to this server.
    custom: Option<(Informer<ConfigMap>, Vec<IpAddr>)>,
    pending: Arc<Pending>,
}

/// The changes that have not been published. Of each key, only the last counts.
#[derive(Default)]
struct Pending {
    changes: Mutex<BTreeMap<String, Option<Entry>>>,
    added: Notify,
}

impl Feed {
    pub fn new(config: Config, informers: &SharedInformers) -> Feed {
        Feed {
            config,
            informers: informers.clone(),
            services: informers.get(),
            slices: informers.get(),
            nodes: informers.get(),
            custom: None,
            pending: Arc::default(),
        }
    }

    /// Publishes the one ConfigMap that `informer` follows, as the [`CustomConfig`]. `own` are the addresses that
    /// lead back to this server. The caller starts the informer.
    pub fn follow_custom(&mut self, informer: &Informer<ConfigMap>, own: Vec<IpAddr>) {
        self.custom = Some((informer.clone(), own));
    }

    /// Runs until shutdown. It publishes one complete batch, when the informers have synced, and then the changes.
    ///
    /// What is known earlier comes in batches that are not complete, so that stored entries stay in use: the
    /// resolvers, and the cluster's names if `coredns-custom` is late.
    pub async fn run(self, tasks: Tasks, publish: impl Fn(Batch) + Send + Sync + 'static) {
        self.informers.start(&tasks);
        let mut first = NodeResolvers { servers: self.config.resolvers.clone(), unusable_file: None };
        if let Some(file) = &self.config.resolv_conf {
            first = file.read(&first.servers);
        }
        let resolvers = Mutex::new(first.clone());
        let publish_resolvers = |latest: NodeResolvers| {
            lock(&resolvers).clone_from(&latest);
            let changes = vec![(entry::RESOLVERS.to_owned(), Some(Entry::Resolvers(latest)))];
            publish(Batch { is_complete: false, changes });
        };
        // The stored resolvers are better than none.
        if !first.servers.is_empty() {
            publish_resolvers(first.clone());
        }
        let follow_file = async {
            match &self.config.resolv_conf {
                Some(file) => file.follow(first, publish_resolvers).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = tasks.shutdown().cancelled() => {}
            _ = follow_file => {}
            () = self.follow_objects(&resolvers, &publish) => {}
        }
    }

    /// Serves the entries on `sockets`, in this process, until shutdown.
    pub async fn serve(
        self,
        (udp, tcp): (std::net::UdpSocket, std::net::TcpListener),
        entropy: Arc<dyn Entropy>,
        tasks: Tasks,
    ) {
        let server = Server::new(entropy);
        let serve = server.serve(udp, tcp, &tasks);
        tokio::join!(serve, self.run(tasks, move |batch| server.apply(batch.changes)));
    }

    /// Never returns.
    async fn follow_objects(&self, resolvers: &Mutex<NodeResolvers>, publish: &impl Fn(Batch)) {
        synced(&self.services).await;
        synced(&self.slices).await;
        synced(&self.nodes).await;
        self.pending.follow(&self.services, |service| Vec::from_iter(entry::of_service(service)));
        self.pending.follow(&self.slices, |slice| Vec::from_iter(entry::of_slice(slice)));
        self.pending.follow(&self.nodes, |node| Vec::from_iter(entry::of_node(node)));
        let publish_changes = async || loop {
            self.pending.added.notified().await;
            let changes = Vec::from_iter(std::mem::take(&mut *lock(&self.pending.changes)));
            if !changes.is_empty() {
                publish(Batch { is_complete: false, changes });
            }
        };
        if let Some((informer, own)) = &self.custom {
            if tokio::time::timeout(CUSTOM_TIMEOUT, synced(informer)).await.is_err() {
                lock(&self.pending.changes).clear();
                publish(Batch { is_complete: false, changes: self.snapshot(Vec::new()) });
                tokio::select! {
                    () = synced(informer) => {}
                    () = publish_changes() => {}
                }
            }
            let (domain, own) = (self.config.domain.clone(), own.clone());
            // The entry outlives the ConfigMap.
            let entries = move |map: Option<&ConfigMap>| custom_entries(map, &domain, &own);
            self.pending.follow_states(informer, entries);
        }
        // The changes that come from here on are published after the snapshot.
        lock(&self.pending.changes).clear();
        let mut others = match &self.custom {
            Some((informer, own)) => {
                custom_entries(informer.store().list().pop().as_deref(), &self.config.domain, own)
            }
            None => custom_entries(None, &self.config.domain, &[]),
        };
        others.push((entry::RESOLVERS.to_owned(), Entry::Resolvers(lock(resolvers).clone())));
        publish(Batch { is_complete: true, changes: self.snapshot(others) });
        publish_changes().await;
    }

    /// `entries`, the cluster's names and the settings.
    fn snapshot(&self, mut entries: Vec<(String, Entry)>) -> Changes {
        entries.extend(self.services.store().list().iter().filter_map(|it| entry::of_service(it)));
        entries.extend(self.slices.store().list().iter().filter_map(|it| entry::of_slice(it)));
        entries.extend(self.nodes.store().list().iter().filter_map(|it| entry::of_node(it)));
        let Config { domain, ttl, clients, reverse, .. } = &self.config;
        let [clients, reverse] = [clients, reverse].map(|all| all.iter().map(IpNet::to_string).collect());
        let settings = Settings { domain: domain.clone(), ttl: *ttl, clients, reverse };
        entries.push((entry::SETTINGS.to_owned(), Entry::Settings(settings)));
        entries.into_iter().map(|(key, entry)| (key, Some(entry))).collect()
    }
}

impl Pending {
    fn follow<K: Object>(self: &Arc<Self>, informer: &Informer<K>, entries: fn(&K) -> Vec<(String, Entry)>) {
        self.follow_states(informer, move |object| object.map(entries).unwrap_or_default());
    }

    /// Adds the difference that each event makes to `entries`, which gets `None` for an object that does not exist.
    fn follow_states<K: Object>(
        self: &Arc<Self>,
        informer: &Informer<K>,
        entries: impl Fn(Option<&K>) -> Vec<(String, Entry)> + Send + 'static,
    ) {
        // The informer may outlive the feed.
        let pending = Arc::downgrade(self);
        informer.add_handler(move |event| {
            let Some(pending) = pending.upgrade() else { return };
            let (old, new) = match event {
                Event::Added(new) => (entries(None), entries(Some(new))),
                Event::Updated { old, new } => (entries(Some(old)), entries(Some(new))),
                Event::Deleted(old) => (entries(Some(old)), entries(None)),
            };
            if old != new {
                let mut changes = lock(&pending.changes);
                let gone = old.iter().filter(|entry| !new.contains(entry));
                changes.extend(gone.map(|(key, _)| (key.clone(), None)));
                let added = new.into_iter().filter(|entry| !old.contains(entry));
                changes.extend(added.map(|(key, entry)| (key, Some(entry))));
                pending.added.notify_one();
            }
        });
    }
}

fn custom_entries(map: Option<&ConfigMap>, domain: &str, own: &[IpAddr]) -> Vec<(String, Entry)> {
    let (files, mut entries) = (map.map(custom_files).unwrap_or_default(), Vec::new());
    if CustomConfig::parse(&files, domain, own).needs_system_cas() {
        let certificates = tls::system_roots().iter().map(|der| BASE64_STANDARD.encode(der)).collect();
        entries.push((entry::SYSTEM_CAS.to_owned(), Entry::SystemCas(certificates)));
    }
    entries.push((entry::CUSTOM.to_owned(), Entry::Custom(CustomFiles { files, own: own.to_vec() })));
    entries
}

async fn synced<K: Object>(informer: &Informer<K>) {
    informer.wait_for_sync(&CancellationToken::new()).await;
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
