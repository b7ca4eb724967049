//! Leader election for the parts of `up` that must run on one server at a time.

use std::time::Duration;

use client::{Client, LeaderConfig, LeaderElector};
use components::parts::Parts;
use components::world::World;
use futures::future::BoxFuture;
use machine::Settings;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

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
    let seconds = if settings.replication.is_some() { [5, 4, 1] } else { [30, 25, 10] };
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
    parts: &Parts,
    mut start: impl FnMut(CancellationToken) -> BoxFuture<'static, ()> + Send + 'static,
) {
    let (config, world, shutdown) = (config(name, settings), world.clone(), parts.shutdown.clone());
    parts.tracker.spawn(async move {
        while !shutdown.is_cancelled() {
            let elector = LeaderElector::new(
                config.clone(),
                client.clone(),
                world.clock.clone(),
                world.entropy.clone(),
            );
            elector.run(shutdown.clone(), &mut start).await;
            shutdown.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
        }
    });
}

/// Whether this server holds Corten's own lease. A lone server always does, without a Lease object.
pub fn leadership(
    settings: &Settings,
    admin: &Client,
    world: &World,
    parts: &Parts,
) -> watch::Receiver<bool> {
    struct Term(watch::Sender<bool>);
    // The elector drops the work when the lease is lost.
    impl Drop for Term {
        fn drop(&mut self) {
            self.0.send_replace(false);
        }
    }
    let (sender, receiver) = watch::channel(settings.replication.is_none());
    if settings.replication.is_none() {
        // A dropped sender would read as the end of the term.
        parts
            .tracker
            .spawn(parts.shutdown.clone().run_until_cancelled_owned(async move { sender.closed().await }));
        return receiver;
    }
    hold(OWN_LEASE, settings, admin.clone(), world, parts, move |ended| {
        sender.send_replace(true);
        let term = Term(sender.clone());
        Box::pin(async move {
            ended.cancelled().await;
            drop(term);
        })
    });
    receiver
}

/// Runs what `start` returns during each term of a [`leadership`]. Its token is cancelled when the term ends.
pub fn while_leading<F: Future<Output = ()> + Send>(
    mut leads: watch::Receiver<bool>,
    parts: &Parts,
    mut start: impl FnMut(CancellationToken) -> F + Send + 'static,
) {
    let shutdown = parts.shutdown.clone();
    parts.tracker.spawn(async move {
        while shutdown.run_until_cancelled(async { leads.wait_for(|leads| *leads).await.is_ok() }).await
            == Some(true)
        {
            let term = shutdown.child_token();
            let end = async {
                term.run_until_cancelled(async { leads.wait_for(|leads| !leads).await.is_ok() }).await;
                term.cancel();
            };
            tokio::join!(start(term.clone()), end);
        }
    });
}
