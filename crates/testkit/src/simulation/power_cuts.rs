//! An election on a lone server that keeps losing power, and with it the renewals that its store has deferred.
//!
//! **Rules.** No two candidates lead at once. Each write gets a higher resourceVersion than all before it. A power cut
//! takes back nothing but `renewTime`, and a watch from a lost version gets 410.

use std::cell::RefCell;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::coordination::v1::{Lease, LeaseSpec};
use api::meta::v1::MicroTime;
use apimachinery::clock::Clock as _;
use apiserver::request::UserInfo;
use client::{Client, ListParams};
use etcd::Store;
use etcd::disk::SimDisk;
use jiff::SignedDuration;
use tokio::time::{Instant, sleep};

use super::clock::WallClock;
use super::network::{Network, ProcessRun};
use super::random::Random;
use super::trace::Trace;
use super::world;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "election";
/// client-go's defaults.
const DURATION_SECONDS: i32 = 15;
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const POWER_CUTS: usize = 4;

/// How a candidate finds that a Lease has expired.
#[derive(Clone, Copy)]
enum Expiry {
    /// It has not seen the Lease change, like client-go.
    Unchanged,
    /// `renewTime` is old by its clock.
    ByClock,
}

struct Election {
    random: Random,
    trace: Arc<Trace>,
    clock: Arc<WallClock>,
    /// `None` while the server is down.
    client: RefCell<Option<Client>>,
    /// The last acknowledged write, and until when its sender leads.
    leader: RefCell<Option<(Lease, Instant)>>,
}

fn version(lease: &Lease) -> u64 {
    lease.metadata.resource_version.as_ref().and_then(|version| version.parse().ok()).unwrap_or_default()
}

fn holder(lease: &Lease) -> &str {
    lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref()).unwrap_or_default()
}

pub(super) async fn run(disk: &SimDisk, random: Random, trace: Arc<Trace>) -> Result<()> {
    let (disk, clock) = (disk.fork(random.next()), Arc::new(WallClock::start()));
    let election = Election { random, trace, clock, client: RefCell::default(), leader: RefCell::default() };
    tokio::select! {
        biased;
        Err(error) = election.stand("first", Expiry::Unchanged) => Err(error),
        Err(error) = election.stand("second", Expiry::Unchanged) => Err(error),
        Err(error) = election.stand("third", Expiry::ByClock) => Err(error),
        served = election.serve(&disk) => served,
    }
}

impl Election {
    async fn serve(&self, disk: &SimDisk) -> Result<()> {
        for _ in 0..=POWER_CUTS {
            let config = world::store_config().deferring_renewals(true);
            let (store, writer) = Store::open(config, Arc::new(disk.clone()))?;
            let writer = tokio::spawn(writer.drive());
            let server = world::server(&store, &self.clock, &self.random)?;
            let network = Network::new(server.clone(), self.random.fork(), self.trace.clone());
            let admin = UserInfo::new("admin", &["system:masters", "system:authenticated"]);
            let client = network.client("candidate", admin, &ProcessRun::begin(), true);
            self.check_survivor(&client).await?;
            self.client.replace(Some(client));
            sleep(self.random.millis(40_000)).await;
            // Each candidate first gets its response, so that the checks know the last write.
            self.client.replace(None);
            sleep(Duration::from_millis(10)).await;
            self.trace.line(format_args!("the server loses power at #{}", store.revision()));
            writer.abort();
            let _ = writer.await;
            server.stop();
            disk.crash();
            sleep(self.random.millis(4000)).await;
        }
        Ok(())
    }

    /// Compares the Lease after a start with its last acknowledged write.
    async fn check_survivor(&self, client: &Client) -> Result<()> {
        let Some((last, _)) = self.leader.borrow().clone() else { return Ok(()) };
        let found: Lease =
            client.get(NAMESPACE, NAME).await.context("reading the Lease after a power cut")?;
        let (before, after) = (version(&last), version(&found));
        ensure!(after >= before, "the Lease went back from #{before} to #{after}");
        let terms = |lease: &Lease| lease.spec.clone().map(|spec| LeaseSpec { renew_time: None, ..spec });
        ensure!(terms(&found) == terms(&last), "a power cut took back more than a renewal of #{before}");
        if found.spec != last.spec {
            let params = ListParams { resource_version: before.to_string(), ..ListParams::default() };
            let first = async { client.watch::<Lease>(NAMESPACE, &params).await?.next().await.transpose() };
            ensure!(
                first.await.is_err_and(|error| error.is_gone()),
                "a watch from the lost #{before} got no 410"
            );
            // Under a new encryption key, even this would store a new revision.
            let unchanged = client.update(&found).await;
            ensure!(
                unchanged.is_err_and(|error| error.is_conflict()),
                "the Lease was written after it lost #{before}"
            );
            let deleted = client.delete::<Lease>(NAMESPACE, NAME, &client::background()).await;
            ensure!(
                deleted.is_err_and(|error| error.is_conflict()),
                "the Lease was deleted after it lost #{before}"
            );
            self.trace.line(format_args!("#{before} is lost"));
        }
        Ok(())
    }

    async fn stand(&self, identity: &str, expiry: Expiry) -> Result<Infallible> {
        let mut seen: Option<(Option<LeaseSpec>, Instant)> = None;
        loop {
            // A long pause loses the Lease, and misses the others' renewals.
            sleep(self.random.millis(if self.random.chance(100) { 40_000 } else { 4000 })).await;
            let Some(client) = self.client.borrow().clone() else { continue };
            let (began, now) = (Instant::now(), self.clock.now());
            let mut lease = match client.get::<Lease>(NAMESPACE, NAME).await {
                Err(error) if error.is_not_found() => {
                    tree::from_value(tree::json!({"metadata": {"namespace": NAMESPACE, "name": NAME}}))?
                }
                found => found.context("reading the Lease")?,
            };
            seen.take_if(|(spec, _)| *spec != lease.spec);
            let unchanged_for = seen.get_or_insert_with(|| (lease.spec.clone(), Instant::now())).1.elapsed();
            let (is_new, is_own) = (lease.spec.is_none(), holder(&lease) == identity);
            let spec = lease.spec.get_or_insert_default();
            let age = match (expiry, &spec.renew_time) {
                (Expiry::ByClock, Some(renewed)) => now.duration_since(renewed.0),
                _ => SignedDuration::try_from(unchanged_for)?,
            };
            if !is_new && !is_own && age.as_secs() < i64::from(DURATION_SECONDS) {
                continue;
            }
            spec.holder_identity = Some(identity.to_owned());
            (spec.lease_duration_seconds, spec.renew_time) = (Some(DURATION_SECONDS), Some(MicroTime(now)));
            match if is_new { client.create(&lease).await } else { client.update(&lease).await } {
                Err(error) if error.is_conflict() || error.is_already_exists() => {}
                written => self.lead(written.context("writing the Lease")?, began + RENEW_DEADLINE)?,
            }
        }
    }

    fn lead(&self, lease: Lease, until: Instant) -> Result<()> {
        let (identity, revision) = (holder(&lease).to_owned(), version(&lease));
        let Some((before, leads_until)) = self.leader.replace(Some((lease, until))) else { return Ok(()) };
        ensure!(revision > version(&before), "#{revision} was issued after #{}", version(&before));
        if holder(&before) != identity {
            self.trace.line(format_args!("{identity} takes over"));
        }
        let overlaps = holder(&before) != identity && Instant::now() < leads_until;
        ensure!(!overlaps, "{identity} took the Lease at #{revision}, while {} still leads", holder(&before));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_are_lost_and_the_lease_changes_hands() {
        let play = || {
            let disk = world::disk().unwrap();
            super::super::runtime().unwrap().block_on(async {
                let trace = Arc::new(Trace::start(true));
                for seed in 0..10 {
                    run(&disk, Random::new(seed), trace.clone()).await.context(seed).unwrap();
                }
                trace.lines()
            })
        };
        let lines =
            std::thread::Builder::new().stack_size(super::super::STACK).spawn(play).unwrap().join().unwrap();
        for event in ["is lost", "takes over"] {
            assert!(lines.iter().filter(|line| line.ends_with(event)).count() > 5, "{event}");
        }
    }
}
