//! A simulated cluster over its life: its start, snapshots, resets and clock.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use components::component_args::last_value;
use http_body_util::BodyExt as _;
use jiff::Timestamp;

use crate::clock::MAX_OFFSET;
use crate::instance::Instance;
use crate::nodes::{self, MAX_NODES, Node};
use crate::record::Record;
use crate::state::{Snapshot, StateDirectory};

#[derive(Clone, Debug)]
pub struct Config {
    pub directory: PathBuf,
    /// They are created only in a new cluster, so a deleted one stays deleted.
    pub nodes: Vec<Node>,
    /// As `--cluster-cidr` takes it. Only for a new cluster: a snapshot brings its own.
    pub pod_cidr: String,
    /// Likewise.
    pub service_cidr: String,
    /// Each as `FLAG=VALUE`.
    pub api_server_args: Vec<String>,
    pub controller_args: Vec<String>,
    pub scheduler_args: Vec<String>,
}

impl Config {
    /// In seconds.
    fn event_ttl(&self) -> i64 {
        let given =
            last_value(&self.api_server_args, "event-ttl").and_then(|it| go_compat::parse_duration(it).ok());
        given.map_or(3600, |nanoseconds| (nanoseconds / 1_000_000_000).max(1))
    }
}

/// The CA, and the administrator's certificate and key, in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub ca: String,
    pub certificate: String,
    pub key: String,
}

/// Its methods block, and must not be called within an asynchronous runtime. Dropping it stops it.
pub struct SimulatedCluster {
    /// `None` after a reset that could neither be done nor undone.
    instance: Option<Instance>,
    config: Config,
    listener: TcpListener,
    directory: StateDirectory,
    record: Mutex<Record>,
    /// The last settings, which a reset keeps.
    chaos: Mutex<Option<serde_json::Value>>,
}

impl SimulatedCluster {
    /// Creates the cluster, or reopens the one in the directory, or begins from a snapshot. Returns when the nodes
    /// are Ready, and pods can be created.
    pub fn start(config: Config, listener: TcpListener, from: Option<&Path>) -> Result<SimulatedCluster> {
        ensure!(config.nodes.len() <= MAX_NODES, "a simulated cluster can have at most {MAX_NODES} nodes");
        listener.set_nonblocking(true).context("preparing the API server's port")?;
        let directory = StateDirectory::open(&config.directory)?;
        match (directory.current().exists(), from) {
            (true, None) => {}
            (true, Some(_)) => {
                bail!("{} already has a cluster: reset it instead", config.directory.display())
            }
            (false, Some(snapshot)) => {
                directory.restore(&Snapshot::read(snapshot)?, 0, config.event_ttl())?
            }
            (false, None) => directory.create(&Record::new(&config.pod_cidr, &config.service_cidr)?)?,
        }
        let record = Record::read(directory.current())?;
        let instance = Instance::start(&config, &record, &directory.store(), &listener)?;
        if instance.is_new {
            instance.runtime.block_on(async {
                nodes::add_defaults(&instance.server).await?;
                // With other arguments, the CIDR may not have a part for each node.
                nodes::add_nodes(&instance.server, &config.nodes, config.controller_args.is_empty()).await
            })?;
        }
        let (instance, record, chaos) = (Some(instance), Mutex::new(record), Mutex::default());
        Ok(SimulatedCluster { instance, config, listener, directory, record, chaos })
    }

    /// They change at a reset to another cluster's snapshot.
    pub fn credentials(&self) -> Credentials {
        let Record { ca, admin, .. } = lock(&self.record).clone();
        Credentials { ca: ca.certificate, certificate: admin.certificate, key: admin.key }
    }

    /// The CA with its key, for clients that need identities of their own.
    pub fn ca(&self) -> pki::issue::CertKeyPair {
        lock(&self.record).ca.clone()
    }

    /// Saves the objects, the keys and the clock's offset.
    pub fn snapshot(&self, empty_directory: &Path) -> Result<()> {
        Snapshot::write(empty_directory, &lock(&self.record), &self.instance()?.store.handle)
    }

    /// Returns to a snapshot, on the same port. Revisions only go forward, and a watch from any earlier one gets
    /// 410 Gone. After an error the cluster is as it was.
    pub fn reset(&mut self, snapshot: &Path) -> Result<()> {
        let snapshot = Snapshot::read(snapshot)?;
        let store = self.instance()?.store.handle.clone();
        self.instance = None;
        let revision = store.revision();
        // It holds the directory's lock.
        drop(store);
        let restored = self.directory.restore(&snapshot, revision, self.config.event_ttl());
        drop(snapshot);
        if let Err(error) = restored.and_then(|()| self.restart()) {
            self.instance = None;
            let undone = self.directory.roll_back().and_then(|()| self.restart());
            undone.with_context(|| format!("restarting the cluster after a failed reset ({error:#})"))?;
            return Err(error.context("the snapshot could not be restored, and the cluster is as it was"));
        }
        self.directory.commit()
    }

    fn restart(&mut self) -> Result<()> {
        let record = Record::read(self.directory.current())?;
        self.instance =
            Some(Instance::start(&self.config, &record, &self.directory.store(), &self.listener)?);
        *lock(&self.record) = record;
        let chaos = lock(&self.chaos).clone();
        chaos.map_or(Ok(()), |settings| self.set_chaos(&settings))
    }

    /// Moves the cluster's clock forward, in whole milliseconds, and returns its new time.
    pub fn advance_clock(&self, by: Duration) -> Result<Timestamp> {
        let (instance, mut record) = (self.instance()?, lock(&self.record));
        let offset = Duration::from_millis(record.clock_offset_milliseconds).saturating_add(by);
        ensure!(
            offset <= MAX_OFFSET,
            "the clock can be at most 100 years ahead of the real time: reset the cluster, or create a new one"
        );
        let mut moved = record.clone();
        moved.clock_offset_milliseconds = offset.as_millis() as u64;
        moved.write(self.directory.current())?;
        *record = moved;
        instance.advance_clock(by.as_millis() as u64)
    }

    /// Sets or removes the node's annotation, and returns when its status and taints show it.
    pub fn set_node_down(&self, name: &str, is_down: bool) -> Result<()> {
        let instance = self.instance()?;
        instance.runtime.block_on(nodes::set_down(&instance.server, name, is_down))
    }

    /// Brings back all nodes that are down.
    pub fn start_nodes(&self) -> Result<()> {
        let instance = self.instance()?;
        instance.runtime.block_on(nodes::bring_back_all(&instance.server))
    }

    /// Replaces the settings of the injected faults, as `PUT /corten/chaos` does.
    pub fn set_chaos(&self, body: &serde_json::Value) -> Result<()> {
        let (instance, mut chaos) = (self.instance()?, lock(&self.chaos));
        let request = http::Request::put("/corten/chaos").body(body.to_string().into())?;
        instance.runtime.block_on(async {
            let response = nodes::client(&instance.server).raw(request).await?;
            if response.status().is_success() {
                return Ok(());
            }
            let status = response.into_body().collect().await.map_err(anyhow::Error::from_boxed)?.to_bytes();
            let status: serde_json::Value = serde_json::from_slice(&status).context("setting chaos")?;
            bail!("{}", status["message"].as_str().unwrap_or("the API server has refused the chaos settings"))
        })?;
        *chaos = Some(body.clone());
        Ok(())
    }

    /// Stops all parts, and closes the port. The directory stays.
    pub fn stop(self) {}

    fn instance(&self) -> Result<&Instance> {
        self.instance
            .as_ref()
            .context("the cluster has stopped after a failed reset: delete it, and create it again")
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
