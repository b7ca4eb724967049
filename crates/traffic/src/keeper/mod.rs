//! The root process's side: the configuration, the sockets, and the file that keeps the configuration.

mod journal;
mod peer;
mod saved;
mod saver;
mod sockets;
mod state;
mod succession;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ingress::data_plane::AccessLog;
use ingress::model::ListenPort;
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::lock;
use crate::protocol::{Changes, Command, Listener, Section, Serving, SocketName};
use journal::Journal;
use peer::Peer;
use state::State;

const METRICS_TIMEOUT: Duration = Duration::from_secs(2);

pub type Reporter = Box<dyn Fn(Option<String>) + Send + Sync>;

pub struct Config {
    /// With `arguments`, the command that calls [`crate::process::main`].
    pub program: PathBuf,
    pub arguments: Vec<OsString>,
    /// Has the journal, and a socket for each process. It must be in memory, so that a stalled disk delays no restart.
    pub run_directory: PathBuf,
    /// A process that is alone exits when this is deleted.
    pub data_directory: PathBuf,
    /// The file with the last configuration.
    pub saved: PathBuf,
    /// It must not block.
    pub access_log: AccessLog,
    /// Gets the reason while no process can be kept running, and `None` when one serves.
    pub report: Reporter,
    /// Gets the reason while the file cannot be written, and `None` when it has been.
    pub report_saving: Reporter,
}

/// The configuration and the sockets of this node's traffic process. Cheap to clone.
#[derive(Clone)]
pub struct Traffic(Arc<Shared>);

struct Shared {
    config: Config,
    state: Mutex<State>,
    /// It is written while `state` is locked, so that no reader is ahead of it.
    journal: Mutex<Journal>,
    /// Those of the listeners. It is locked before `state`.
    sockets: Mutex<BTreeMap<SocketName, Arc<OwnedFd>>>,
    /// Counts the changes of the configuration. It is also sent, unchanged, when a section becomes live.
    revision: watch::Sender<u64>,
    /// Cancelled once the API server has been reached.
    connected: CancellationToken,
    current: Mutex<Option<Arc<Peer>>>,
}

impl Traffic {
    /// Takes over from the processes that run, or else serves the saved configuration. A process outlives the
    /// shutdown of `tasks`; [`stop`] ends it.
    pub async fn start(config: Config, tasks: &Tasks) -> Traffic {
        let (found, journal) = (Peer::find(&config.run_directory).await, Journal::new(&config.run_directory));
        // Without a process, it may be that of a deleted cluster.
        let current = (!found.is_empty()).then(|| journal.read()).and_then(|result| {
            result.inspect_err(|error| tracing::warn!(%error, "failed to read the journal")).ok()
        });
        let mut is_saved = current.is_none();
        // Changes that a crash has left are merged at once: the file still has the TLS keys that they delete.
        let read = || {
            saved::read(&config.saved).inspect(|_| is_saved = !saved::changes_path(&config.saved).exists())
        };
        let mut saved = current.map_or_else(read, Ok).unwrap_or_else(|error| {
            tracing::warn!(%error, "DNS and the Ingress wait for a server: {} is unusable", config.saved.display());
            Default::default()
        });
        let (predecessors, inherited) = succession::inherit(found, &config, tasks).await;
        let listeners = std::mem::take(&mut saved.listeners);
        let traffic = Traffic(Arc::new(Shared {
            config,
            state: Mutex::new(State::new(saved)),
            journal: Mutex::new(journal),
            sockets: Mutex::new(inherited),
            revision: watch::Sender::new(0),
            connected: CancellationToken::new(),
            current: Mutex::default(),
        }));
        for (listener, error) in traffic.set_listeners(|_| false, listeners) {
            tracing::warn!(%error, "failed to open the saved listener {listener:?}");
        }
        let saved_revision = is_saved.then(|| *traffic.0.revision.borrow());
        tasks.vital("process", succession::keep(traffic.clone(), predecessors, tasks.clone()));
        tasks
            .graceful()
            .vital("save", saver::save_changes(traffic.clone(), saved_revision, tasks.shutdown().clone()));
        traffic
    }

    /// A complete batch replaces the section, including what was saved of it.
    pub fn publish(&self, section: Section, is_complete: bool, changes: Changes) {
        let mut state = lock(&self.0.state);
        let partial = (!is_complete).then(|| changes.clone());
        let has_changed = state.publish(section, is_complete, changes);
        match partial {
            _ if !has_changed => {}
            Some(changes) => lock(&self.0.journal).append(section, &changes, &state.configuration),
            None => lock(&self.0.journal).rewrite(&state.configuration),
        }
        drop(state);
        if has_changed || is_complete {
            self.0.revision.send_modify(|revision| *revision += u64::from(has_changed));
        }
    }

    /// Says that the API server responds, so that a process of an earlier start is outdated from now on.
    pub fn mark_connected(&self) {
        self.0.connected.cancel();
    }

    /// Where the DNS listens: from the start on, if it did so before.
    pub fn dns_address(&self) -> Option<SocketAddr> {
        lock(&self.0.state).configuration.listeners.iter().find_map(|listener| match listener {
            Listener::Dns(address) => Some(*address),
            Listener::Ingress(..) => None,
        })
    }

    /// Moves the DNS to a port of `address`, and returns that. It is a free one, unless an earlier process has handed
    /// over its own, which the file may not know.
    pub fn listen_for_dns(&self, address: IpAddr) -> io::Result<SocketAddr> {
        let inherited = lock(&self.0.sockets).keys().find_map(|name| match name {
            SocketName::Udp(own) if own.ip() == address => Some(*own),
            _ => None,
        });
        let address = match inherited {
            Some(address) => address,
            None => {
                let (udp, tcp) = network::dns::bind(SocketAddr::new(address, 0))?;
                let address = tcp.local_addr()?;
                let sockets =
                    [(SocketName::Udp(address), udp.into()), (SocketName::Tcp(address), tcp.into())];
                lock(&self.0.sockets).extend(sockets.map(|(name, socket)| (name, Arc::new(socket))));
                address
            }
        };
        let failure = self.set_listeners(is_dns, ordered::btree_set([Listener::Dns(address)])).pop();
        failure.map_or(Ok(address), |(_, error)| Err(error))
    }

    pub fn close_dns(&self) {
        self.set_listeners(is_dns, BTreeSet::new());
    }

    /// Opens these ports for the Ingress, and closes its others. Returns those that cannot be opened.
    pub fn set_ingress_ports(&self, address: IpAddr, ports: &[ListenPort]) -> Vec<(ListenPort, io::Error)> {
        let listeners =
            ports.iter().map(|port| Listener::Ingress(SocketAddr::new(address, port.number), *port));
        let failures = self.set_listeners(|listener| !is_dns(listener), listeners.collect_set());
        let of_port = |(listener, error)| match listener {
            Listener::Ingress(_, port) => Some((port, error)),
            Listener::Dns(_) => None,
        };
        failures.into_iter().filter_map(of_port).collect()
    }

    fn set_listeners(
        &self,
        is_replaced: fn(&Listener) -> bool,
        new: BTreeSet<Listener>,
    ) -> Vec<(Listener, io::Error)> {
        let (mut sockets, mut failures) = (lock(&self.0.sockets), Vec::new());
        let old = lock(&self.0.state).configuration.listeners.clone();
        let mut listeners = ordered::btree_set(old.iter().copied().filter(|it| !is_replaced(it)));
        for listener in new {
            let open = |name| {
                if let std::collections::btree_map::Entry::Vacant(slot) = sockets.entry(name) {
                    slot.insert(Arc::new(sockets::bind(name)?));
                }
                Ok(())
            };
            match listener.sockets().into_iter().try_for_each(open) {
                Ok(()) => _ = listeners.insert(listener),
                Err(error) => failures.push((listener, error)),
            }
        }
        let names = |all: &BTreeSet<Listener>| ordered::btree_set(all.iter().flat_map(|it| it.sockets()));
        for name in names(&old).difference(&names(&listeners)) {
            sockets.remove(name);
        }
        if listeners != old {
            let mut state = lock(&self.0.state);
            (state.configuration.listeners, state.needs_rewrite) = (listeners, true);
            lock(&self.0.journal).rewrite(&state.configuration);
            drop(state);
            self.0.revision.send_modify(|revision| *revision += 1);
        }
        failures
    }

    /// The listeners, and their sockets in the same order.
    fn listeners(&self) -> (Vec<Listener>, Vec<Arc<OwnedFd>>) {
        let sockets = lock(&self.0.sockets);
        let listeners = Vec::from_iter(lock(&self.0.state).configuration.listeners.iter().copied());
        let own = listeners.iter().flat_map(|it| it.sockets()).filter_map(|name| sockets.get(&name).cloned());
        let own = own.collect();
        (listeners, own)
    }

    /// Closes the inherited sockets that no listener has claimed. The file may be older than the process that had
    /// them, so they are kept until it is replaced.
    fn close_unused_sockets(&self) {
        let mut sockets = lock(&self.0.sockets);
        let state = lock(&self.0.state);
        let used = ordered::btree_set(state.configuration.listeners.iter().flat_map(|it| it.sockets()));
        sockets.retain(|name, _| used.contains(name));
    }

    /// A faulty process can shut a socket down for all that share it.
    fn replace_dead_sockets(&self) {
        for (name, socket) in lock(&self.0.sockets).iter_mut().filter(|(_, socket)| sockets::is_dead(socket))
        {
            tracing::warn!("replacing the socket {name:?}, which no longer listens");
            match sockets::bind_in_place_of(socket, *name) {
                Ok(new) => *socket = Arc::new(new),
                Err(error) => tracing::warn!(%error, "failed to replace the socket {name:?}"),
            }
        }
    }

    /// Returns when the state satisfies `condition`.
    async fn until(&self, condition: impl Fn(&State) -> bool) {
        let mut revision = self.0.revision.subscribe();
        while !condition(&lock(&self.0.state)) && revision.changed().await.is_ok() {}
    }

    /// Follows a section from the moment when it has been published whole.
    pub async fn subscribe(&self, section: Section) -> Subscription {
        self.until(|state| state.live.contains(&section)).await;
        Subscription::new(self, section)
    }

    /// In Prometheus' text format. Empty while no process responds.
    pub async fn metrics(&self) -> String {
        let Some(peer) = lock(&self.0.current).clone() else { return String::new() };
        let mut metrics = peer.metrics.subscribe();
        // It is one packet, so the timeout cannot cut it.
        let ask = async {
            peer.channel.send(&Command::Metrics, &[]).await.is_ok() && metrics.changed().await.is_ok()
        };
        if timeout(METRICS_TIMEOUT, ask).await == Ok(true) { metrics.borrow().clone() } else { String::new() }
    }
}

fn is_dns(listener: &Listener) -> bool {
    matches!(listener, Listener::Dns(_))
}

/// A reader of one section.
pub struct Subscription {
    traffic: Traffic,
    reader: u64,
}

impl Subscription {
    fn new(traffic: &Traffic, section: Section) -> Subscription {
        Subscription { traffic: traffic.clone(), reader: lock(&traffic.0.state).add_reader(section) }
    }

    /// All entries at first, and then what has changed since the last call.
    pub fn take(&self) -> Changes {
        lock(&self.traffic.0.state).read(self.reader)
    }

    /// Like [`Subscription::take`], but waits for a change. It may be cancelled.
    pub async fn next(&self) -> Changes {
        let mut revision = self.traffic.0.revision.subscribe();
        loop {
            let changes = self.take();
            if !changes.is_empty() || revision.changed().await.is_err() {
                return changes;
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        lock(&self.traffic.0.state).remove_reader(self.reader);
    }
}

/// What the processes serve. They respond only while no [`Traffic`] runs.
pub async fn serving(run_directory: &Path) -> Serving {
    let mut all = Serving::default();
    for peer in Peer::find(run_directory).await {
        let Serving { dns, ingress } = peer.serving().await.unwrap_or_default();
        all = Serving { dns: all.dns || dns, ingress: all.ingress || ingress };
    }
    all
}

/// Kills all processes, and deletes the `saved` configuration. No [`Traffic`] may run meanwhile.
pub async fn stop(run_directory: &Path, saved: Option<&Path>) -> io::Result<()> {
    for peer in Peer::find(run_directory).await {
        peer.kill().await;
    }
    let files = saved.into_iter().flat_map(|path| [path.to_owned(), saved::changes_path(path)]);
    let results = Vec::from_iter(
        [std::fs::remove_dir_all(run_directory)].into_iter().chain(files.map(std::fs::remove_file)),
    );
    let mut errors = results.into_iter().filter_map(Result::err);
    errors.find(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
}
