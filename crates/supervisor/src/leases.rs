//! Leader election for the parts of `up` that must run on one server at a time.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::coordination::v1::Lease;
use api::meta::v1::MicroTime;
use client::{Client, LeaderConfig, LeaderElector};
use futures::future::{BoxFuture, FutureExt as _};
use process::world::World;
use settings::data_dir::restart_notice::RestartNotice;
use settings::{Directory, Settings};
use tasks::{Exit, Tasks};
use tokio::sync::watch;

/// The Lease for what upstream does not have: the load balancer, the Ingress's statuses and the virtual IP.
const OWN_LEASE: &str = "corten";
/// The pause before a new election, in case the work ends at once.
const PAUSE: Duration = Duration::from_secs(1);
/// How long [`extend_leadership`] may take.
const EXTENSION_TIMEOUT: Duration = Duration::from_secs(2);

fn config(name: &str, settings: &Settings) -> LeaderConfig {
    // The same at every start, so that a server takes its own lease back without waiting for it to expire. The PID
    // file ensures that the earlier process is gone.
    let identity = format!("{}_corten", settings.node_name);
    // A lone server renews rarely, since no other waits for it. With several, a renewal must outlast a Raft
    // election, and no more.
    let seconds = if settings.is_replicated() { [5, 4, 1] } else { [30, 25, 10] };
    let [lease_duration, renew_deadline, retry_period] = seconds.map(Duration::from_secs);
    LeaderConfig {
        lease_duration,
        renew_deadline,
        retry_period,
        ..LeaderConfig::new("kube-system", name, &identity)
    }
}

/// Runs what `start` returns while this server holds the lease. Unlike upstream's components, the process does
/// not exit when it loses the lease, since it has other jobs: it stops the work, and stands for election again.
pub fn hold(
    name: &str,
    settings: &Settings,
    client: Client,
    world: &World,
    tasks: &Tasks,
    start: impl FnMut(Tasks) -> BoxFuture<'static, ()> + Send + 'static,
) {
    elect(config(name, settings), client, || false, world, tasks, start);
}

/// At shutdown the lease is released, unless it `is_kept`.
fn elect(
    config: LeaderConfig,
    client: Client,
    is_kept: impl Fn() -> bool + Clone + Send + Sync + 'static,
    world: &World,
    tasks: &Tasks,
    start: impl FnMut(Tasks) -> BoxFuture<'static, ()> + Send + 'static,
) {
    let (world, start) = (world.clone(), shared(start));
    tasks.graceful().restarting(&config.name.clone(), move |tasks| {
        let (config, client, World { clock, entropy }, start, is_kept) =
            (config.clone(), client.clone(), world.clone(), start.clone(), is_kept.clone());
        async move {
            while !tasks.shutdown().is_cancelled() {
                let elector =
                    LeaderElector::new(config.clone(), client.clone(), clock.clone(), entropy.clone())
                        .with_urgent_runtime(&tasks)
                        .with_few_wake_ups();
                tokio::select! {
                    biased;
                    true = async { tasks.shutdown().cancelled().await; is_kept() } => {}
                    () = elector.run(tasks.shutdown().clone(), |term| start(tasks.until(term))) => {}
                }
                tasks.shutdown().run_until_cancelled(tokio::time::sleep(PAUSE)).await;
            }
        }
    });
}

/// Lets every run of a restarting task call `start`.
fn shared<T>(start: impl FnMut(Tasks) -> T + Send) -> impl Fn(Tasks) -> T + Clone + Send + Sync {
    let start = Arc::new(Mutex::new(start));
    move |tasks| start.lock().unwrap_or_else(PoisonError::into_inner)(tasks)
}

/// Tells `sender` whether this server holds Corten's own lease. A lone server always does, without a Lease object.
/// With a virtual IP it is kept through a restart, because a move of the address breaks its connections.
pub fn leadership(
    directory: &Directory,
    settings: &Settings,
    admin: &Client,
    sender: watch::Sender<bool>,
    world: &World,
    tasks: &Tasks,
) {
    struct Term(watch::Sender<bool>);
    // The elector drops the work when the lease is lost.
    impl Drop for Term {
        fn drop(&mut self) {
            self.0.send_replace(false);
        }
    }
    if !settings.is_replicated() {
        sender.send_replace(true);
        // A dropped sender would read as the end of the term.
        std::mem::forget(sender);
        return;
    }
    let (directory, has_vip) = (directory.clone(), settings.control_plane.vip.is_some());
    let is_kept = move || has_vip && RestartNotice::is_posted_for_this_process(&directory);
    elect(config(OWN_LEASE, settings), admin.clone(), is_kept, world, tasks, move |tasks| {
        sender.send_replace(true);
        let term = Term(sender.clone());
        Box::pin(async move {
            tasks.shutdown().cancelled().await;
            drop(term);
        })
    });
}

/// Returns whether no other server can lead for at least `seconds` from then on.
pub fn extend_leadership(
    seconds: u32,
    settings: &Settings,
    admin: &Client,
    world: &World,
) -> impl Future<Output = bool> + Clone + use<> {
    let (config, admin, clock) = (config(OWN_LEASE, settings), admin.clone(), world.clock.clone());
    let duration = i32::try_from(u64::from(seconds) + EXTENSION_TIMEOUT.as_secs() + 1).ok();
    let extend = async move {
        loop {
            let Ok(mut lease) = admin.get::<Lease>(&config.namespace, &config.name).await else {
                return false;
            };
            let spec = lease.spec.get_or_insert_default();
            if spec.holder_identity.as_ref() != Some(&config.identity) {
                return false;
            }
            (spec.lease_duration_seconds, spec.renew_time) = (duration, Some(MicroTime(clock.now())));
            match admin.update(&lease).await {
                // With the last renewal.
                Err(error) if error.is_conflict() => {}
                result => return result.is_ok(),
            }
        }
    };
    async { tokio::time::timeout(EXTENSION_TIMEOUT, extend).await.unwrap_or(false) }.shared()
}

/// Runs what `start` returns during each term of a [`leadership`]. Its tasks shut down when the term ends.
pub fn while_leading<F: Future<Output: Exit> + Send + 'static>(
    name: &str,
    leads: watch::Receiver<bool>,
    tasks: &Tasks,
    start: impl FnMut(Tasks) -> F + Send + 'static,
) {
    let start = shared(start);
    tasks.restarting(name, move |tasks| {
        let (mut leads, start) = (leads.clone(), start.clone());
        async move {
            while leads.wait_for(|leads| *leads).await.is_ok() {
                let (term, end_term) = tasks.scoped();
                let work = term.graceful().vital("term", start(term.clone()));
                let _ = leads.wait_for(|leads| !leads).await;
                drop(end_term);
                let _ = work.await;
            }
        }
    });
}
