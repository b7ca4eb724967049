//! Installs, upgrades and uninstalls the releases that HelmChart objects describe, as k3s's Helm controller does.
//!
//! A sync ([`reconcile`]) reads a HelmChart with what it refers to ([`inputs`]) and Helm's record of its [`release`],
//! and decides ([`plan`]). It then builds a [`command`] from the chart's [`source`] and [`values`], and runs the real
//! Helm: on this [`host`] in a [`sandbox`], or in a [`job`]. The result goes into the HelmChart's [`status`].
//! [`takeover`] deals with what k3s's controller has left.
//!
//! **Invariants.**
//! - An attempt is in the status before Helm starts, so that the next leader knows that it was cut off.
//! - A release that holds data is uninstalled only when its HelmChart is deleted.
//! - No shell is involved, and no credential or value from a Secret is in an argument, a status or a log.
//! - Without HelmCharts, there is one idle watch.

mod command;
mod crds;
mod host;
mod inputs;
mod job;
mod message;
mod objects;
mod plan;
mod reconcile;
mod release;
pub mod sandbox;
mod source;
mod status;
mod takeover;
mod values;
mod watches;

use std::path::PathBuf;
use std::time::Duration;

use client::{Client, Event, Informer, Key, ListParams, PartialObject, WorkQueue, key_of};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use process::world::World;
use settings::{Directory, Settings};
use tasks::Tasks;
use tokio::sync::oneshot;
use tracing::Instrument as _;

use reconcile::Reconciler;

pub use status::problems;

/// The image that k3s uses. Only its `helm` program is run, not its entry script.
const DEFAULT_JOB_IMAGE: &str = "docker.io/rancher/klipper-helm:v0.14.2-build20261207";

/// The longest pause after a failed request.
const MAX_REQUEST_RETRY: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Config {
    /// Has the charts that `https://%{KUBERNETES_API}%/static/` names.
    static_folder: PathBuf,
    /// How the host's Helm reaches and verifies this server.
    api_server_url: String,
    ca_file: PathBuf,
    /// How the Job of a `bootstrap` chart reaches the server that it runs on.
    secure_port: u16,
    cluster_domain: String,
    job_image: String,
}

impl Config {
    /// `None` if the controller is disabled.
    pub fn of(directory: &Directory, settings: &Settings) -> Option<Config> {
        let options = &settings.control_plane;
        (options.disable_helm_controller != Some(true)).then(|| Config {
            static_folder: directory.static_files(),
            api_server_url: settings.api_server_url(),
            ca_file: directory.authority(),
            secure_port: settings.secure_port,
            cluster_domain: settings.cluster_domain.clone(),
            job_image: options.helm_job_image.clone().unwrap_or_else(|| DEFAULT_JOB_IMAGE.to_owned()),
        })
    }
}

/// Runs until `tasks` shut down, which also stops Helm on this host. `served` is dropped once the CRDs are served.
pub fn run(
    config: Config,
    admin: Client,
    world: World,
    served: Option<oneshot::Sender<()>>,
    tasks: Tasks,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let work = async {
            crds::establish(&admin).await;
            drop(served);
            sync_charts(config, admin, world, &tasks).await;
        };
        tasks.shutdown().run_until_cancelled(work).await;
    })
}

async fn sync_charts(config: Config, admin: Client, world: World, tasks: &Tasks) {
    let queue = WorkQueue::<Key>::with_delays(Duration::from_millis(100), MAX_REQUEST_RETRY);
    let (all, entropy) = (ListParams::default(), world.entropy.clone());
    let charts = Informer::<PartialObject>::metadata(admin.clone(), objects::charts(), "", all, entropy);
    let keys = queue.clone();
    charts.add_handler(move |event| match event {
        Event::Updated { old, new } if !needs_sync(old, new) => {}
        _ => keys.add(key_of(&**event.object())),
    });
    charts.start(tasks);

    let Some(first) = queue.get().await else { return };
    let reconciler = Reconciler::new(config, admin, charts.store().clone(), queue.clone(), world, tasks);
    // Helm may wait minutes for a hook, so no chart waits for another one's sync.
    let mut syncs = FuturesUnordered::from_iter([sync(&reconciler, &queue, first).boxed()]);
    loop {
        tokio::select! {
            Some(key) = queue.get() => syncs.push(sync(&reconciler, &queue, key).boxed()),
            Some(()) = syncs.next() => {}
            else => return,
        }
    }
}

/// The controller's own writes of the status need none.
fn needs_sync(old: &PartialObject, new: &PartialObject) -> bool {
    let (old, new) = (&old.metadata, &new.metadata);
    (old.generation, &old.annotations, &old.deletion_timestamp)
        != (new.generation, &new.annotations, &new.deletion_timestamp)
}

async fn sync(reconciler: &Reconciler, queue: &WorkQueue<Key>, key: Key) {
    let span = tracing::info_span!("reconcile", controller = "helm", object = %key);
    match reconciler.sync(&key).instrument(span.clone()).await {
        Ok(delay) => {
            queue.forget(&key);
            delay.into_iter().for_each(|delay| queue.add_after(key.clone(), delay));
        }
        Err(error) => {
            // The first failures are mostly conflicts with a user's change.
            if queue.retries(&key) > 1 {
                span.in_scope(|| tracing::warn!("{}", error.chain()));
            }
            queue.add_rate_limited(key.clone());
        }
    }
    queue.done(&key);
}

/// Turns "not found" into `None`.
fn found<T>(response: client::Result<T>) -> client::Result<Option<T>> {
    match response {
        Err(error) if error.is_not_found() => Ok(None),
        response => response.map(Some),
    }
}

/// A forced server-side apply.
fn apply(object: tree::Value) -> client::Patch {
    client::Patch::Apply { object, field_manager: "corten-helm".to_owned(), force: true }
}
