//! Leader election for the parts of `up` that must run on one server at a time.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::{Client, LeaderConfig, LeaderElector};
use components::world::World;
use futures::future::BoxFuture;
use machine::Settings;
use tasks::{Exit, Tasks};
use tokio::sync::watch;

/// The Lease for what upstream does not have: the load balancer, the Ingress's statuses and the virtual IP.
const OWN_LEASE: &str = "corten";
/// The pause before a new election, in case the work ends at once.
const PAUSE: Duration = Duration::from_secs(1);

fn config(name: &str, settings: &Settings) -> LeaderConfig {
    // The same at every start, so that a server takes its own lease back without waiting for it to expire. The PID
    // file ensures that the earlier process is gone.
    let identity = format!("{}_corten", settings.node_name);
    // A lone server renews rarely, since each renewal is a synced write. With several, a renewal must outlast a
    // Raft election, and no more.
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
    let (config, world, start) = (config(name, settings), world.clone(), shared(start));
    tasks.graceful().restarting(name, move |tasks| {
        let (config, client, World { clock, entropy }, start) =
            (config.clone(), client.clone(), world.clone(), start.clone());
        async move {
            while !tasks.shutdown().is_cancelled() {
                let elector =
                    LeaderElector::new(config.clone(), client.clone(), clock.clone(), entropy.clone());
                elector.run(tasks.shutdown().clone(), |term| start(tasks.until(term))).await;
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
pub fn leadership(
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
    hold(OWN_LEASE, settings, admin.clone(), world, tasks, move |tasks| {
        sender.send_replace(true);
        let term = Term(sender.clone());
        Box::pin(async move {
            tasks.shutdown().cancelled().await;
            drop(term);
        })
    });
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
