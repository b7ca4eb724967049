//! Leader election over a Lease, like client-go's `leaderelection` package.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use api::coordination::v1::{Lease, LeaseSpec};
use api::meta::v1::{MicroTime, ObjectMeta};
use apimachinery::clock::{Clock, Entropy};
use tasks::Tasks;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::{Client, Error, EventType, ListParams, Recorder, Result, WatchEvent};

/// client-go's jitter factor of the retry period.
const JITTER: f64 = 1.2;

/// The lease, this candidate's identity, and the timing.
#[derive(Clone, Debug)]
pub struct LeaderConfig {
    /// The lease's namespace: `kube-system` for upstream's components.
    pub namespace: String,
    /// The lease's name: `kube-scheduler`.
    pub name: String,
    /// This candidate's unique identity, such as `host_uuid`.
    pub identity: String,
    /// Other candidates wait this long after the last renewal that they saw (15 s).
    pub lease_duration: Duration,
    /// The leader gives up when it could not renew for this long (10 s).
    pub renew_deadline: Duration,
    /// The interval between attempts (2 s).
    pub retry_period: Duration,
}

impl LeaderConfig {
    /// Uses upstream's default durations.
    pub fn new(namespace: &str, name: &str, identity: &str) -> LeaderConfig {
        LeaderConfig {
            namespace: namespace.into(),
            name: name.into(),
            identity: identity.into(),
            lease_duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }

    /// Validates the durations, and returns the error if any. A leader must give up before another candidate
    /// takes over.
    pub fn validation_error(&self) -> Option<&'static str> {
        if self.lease_duration <= self.renew_deadline {
            return Some("leaseDuration must be greater than renewDeadline");
        }
        if self.renew_deadline <= self.retry_period.mul_f64(JITTER) {
            return Some("renewDeadline must be greater than retryPeriod*JitterFactor");
        }
        if self.lease_duration.as_secs() == 0 {
            return Some("leaseDuration must be at least a second");
        }
        self.retry_period.is_zero().then_some("retryPeriod must be greater than zero")
    }
}

/// Competes for a lease.
///
/// **Invariant:** at most one candidate leads at a time, as long as their clocks run at about the same rate;
/// clock offsets do not matter. The leader measures from before it sent its last successful renewal, the
/// others from when they saw it.
#[derive(Clone)]
pub struct LeaderElector {
    config: LeaderConfig,
    client: Client,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    recorder: Option<Recorder>,
    tasks: Tasks,
    has_few_wake_ups: bool,
    /// The lease as last seen, and the local time at which it was seen to change. Other clocks are not
    /// trusted.
    seen: Option<(Lease, Instant)>,
}

impl LeaderElector {
    /// Nothing happens before [`LeaderElector::run`].
    pub fn new(
        config: LeaderConfig,
        client: Client,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> LeaderElector {
        let (recorder, tasks, seen) = (None, Tasks::default(), None);
        LeaderElector { config, client, clock, entropy, recorder, tasks, has_few_wake_ups: false, seen }
    }

    /// Records an Event on the lease when leadership changes.
    pub fn with_recorder(self, recorder: Recorder) -> LeaderElector {
        LeaderElector { recorder: Some(recorder), ..self }
    }

    /// Acquires and renews the lease on the urgent runtime of `tasks`, so that the process's own load cannot make it
    /// lose the lease. A client on the network should have a connection of its own, which then runs there too.
    pub fn with_urgent_runtime(self, tasks: &Tasks) -> LeaderElector {
        LeaderElector { tasks: tasks.clone(), ..self }
    }

    /// Watches the lease while another candidate holds it, which needs the permission to. Renews it at whole multiples
    /// of the retry period, so that the store commits the renewals of several leases together.
    pub fn with_few_wake_ups(self) -> LeaderElector {
        LeaderElector { has_few_wake_ups: true, ..self }
    }

    /// Acquires the lease, then runs `lead` while renewing it. Returns when `lead` is done; when the lease is
    /// lost (`lead`'s token is cancelled, and `lead` is no longer awaited); or after `shutdown`, once `lead`
    /// has ended and the lease is released.
    pub async fn run<F>(self, shutdown: CancellationToken, lead: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = ()>,
    {
        let tasks = self.tasks.clone();
        if let Some((leader, begun)) = tasks.run_urgently(self.acquire(shutdown.clone())).await {
            leader.lead(begun, shutdown, lead).await;
        }
    }

    /// Returns the time before the successful attempt, or `None` after `shutdown`.
    async fn acquire(mut self, shutdown: CancellationToken) -> Option<(LeaderElector, Instant)> {
        loop {
            let begun = Instant::now();
            // A request in flight at shutdown may acquire the lease, so wait for it and release the lease
            // afterwards.
            if self.attempt(self.request_timeout()).await {
                return Some((self, begun));
            }
            let pause = apimachinery::clock::jitter(self.config.retry_period, JITTER, self.entropy.as_ref());
            let wait = async {
                if !self.has_few_wake_ups || self.watch_until_free().await.is_none() {
                    tokio::time::sleep(pause).await;
                }
            };
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return None,
                () = wait => {}
            }
        }
    }

    /// Returns when the lease has expired or was released. `None` if it was free already, or the watch has ended.
    async fn watch_until_free(&mut self) -> Option<()> {
        let params = ListParams::fields(format!("metadata.name={}", self.config.name));
        let opening = self.client.watch::<Lease>(&self.config.namespace, &params);
        let mut events = timeout_at(self.held_until()?, opening).await.ok()?.ok()?;
        while let Some(expiry) = self.held_until() {
            let Ok(event) = timeout_at(expiry, events.next()).await else { break };
            match event?.ok()? {
                WatchEvent::Added(lease) | WatchEvent::Modified(lease) => self.observe(&lease),
                WatchEvent::Deleted(_) => return None,
                WatchEvent::Bookmark { .. } => {}
            }
        }
        Some(())
    }

    fn observe(&mut self, lease: &Lease) {
        if self.seen.as_ref().is_none_or(|(before, _)| before.spec != lease.spec) {
            self.seen = Some((lease.clone(), Instant::now()));
        }
    }

    /// When the lease expires, if another candidate holds it.
    fn held_until(&self) -> Option<Instant> {
        let (lease, seen_at) = self.seen.as_ref().filter(|(lease, _)| !self.is_ours(lease))?;
        let spec =
            lease.spec.as_ref().filter(|it| it.holder_identity.as_ref().is_some_and(|id| !id.is_empty()))?;
        let seconds = u64::try_from(spec.lease_duration_seconds?).ok()?;
        Some(*seen_at + Duration::from_secs(seconds)).filter(|expiry| *expiry > Instant::now())
    }

    fn time_to_renewal(&self) -> Duration {
        let period = self.config.retry_period;
        // That is less than `JITTER` periods.
        if self.has_few_wake_ups { tasks::until_tick(&*self.clock, period) } else { period }
    }

    async fn lead<F>(
        self,
        begun: Instant,
        shutdown: CancellationToken,
        lead: impl FnOnce(CancellationToken) -> F,
    ) where
        F: Future<Output = ()>,
    {
        tracing::info!(lease = %self.config.name, "became leader");
        self.report("became leader");
        let leading = shutdown.child_token();
        let work = lead(leading.clone());
        tokio::pin!(work);
        let stopped = tokio::select! {
            biased;
            () = &mut work => true,
            () = self.tasks.run_urgently(self.clone().renew(begun)) => false,
        };
        leading.cancel();
        self.report("stopped leading");
        if stopped {
            self.release().await;
        } else {
            tracing::error!(lease = %self.config.name, "leader election lost");
        }
    }

    /// The timeout of one request: short enough for a second attempt before the renew deadline.
    fn request_timeout(&self) -> Duration {
        self.config.renew_deadline / 2
    }

    /// Renews until the renew deadline has passed without success, measured from before the last successful
    /// renewal was sent.
    async fn renew(mut self, mut renewed: Instant) {
        loop {
            let end = renewed + self.config.renew_deadline;
            let next = Instant::now() + self.time_to_renewal();
            tokio::time::sleep_until(next.min(end)).await;
            let begun = Instant::now();
            let left = end.saturating_duration_since(begun);
            if left.is_zero() {
                return;
            }
            if self.attempt(left.min(self.request_timeout())).await {
                renewed = begun;
            }
        }
    }

    async fn attempt(&mut self, request_timeout: Duration) -> bool {
        match tokio::time::timeout(request_timeout, self.acquire_or_renew()).await {
            Ok(Ok(held)) => held,
            Ok(Err(error)) => {
                tracing::warn!(lease = %self.config.name, error = %error.chain(), "failed to acquire or renew the lease");
                false
            }
            Err(_) => {
                tracing::warn!(lease = %self.config.name, "timed out acquiring or renewing the lease");
                false
            }
        }
    }

    async fn acquire_or_renew(&mut self) -> Result<bool> {
        // Fast path: while we hold the lease, the cached copy is most likely current.
        if let Some((lease, at)) = &self.seen
            && self.is_ours(lease)
            && at.elapsed() < self.config.lease_duration
        {
            match self.claim(lease.clone()).await {
                Ok(()) => return Ok(true),
                Err(error) if error.status().is_none() => return Err(error),
                Err(_) => {}
            }
        }
        if let Some(metrics) = self.client.metrics() {
            metrics.slow_path(&self.config.name);
        }
        let found = self.client.get::<Lease>(&self.config.namespace, &self.config.name).await;
        let lease = match found {
            Ok(lease) => lease,
            Err(error) if error.is_not_found() => {
                let fresh = Lease {
                    metadata: ObjectMeta {
                        name: Some(self.config.name.clone()),
                        namespace: Some(self.config.namespace.clone()),
                        ..ObjectMeta::default()
                    },
                    spec: Some(self.spec(None)),
                };
                let made = self.client.create(&fresh).await?;
                self.seen = Some((made, Instant::now()));
                return Ok(true);
            }
            Err(error) => return Err(error),
        };
        self.observe(&lease);
        if self.held_until().is_some() {
            return Ok(false);
        }
        self.claim(lease).await.map(|()| true)
    }

    fn is_ours(&self, lease: &Lease) -> bool {
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref());
        holder == Some(&self.config.identity)
    }

    /// Makes us the holder, unless the lease has changed since it was read.
    async fn claim(&mut self, lease: Lease) -> Result<(), Error> {
        let taken = Lease { spec: Some(self.spec(lease.spec.as_ref())), ..lease };
        let taken = self.client.update(&taken).await?;
        self.seen = Some((taken, Instant::now()));
        Ok(())
    }

    /// The lease's spec with us as the holder.
    fn spec(&self, before: Option<&LeaseSpec>) -> LeaseSpec {
        let now = MicroTime(self.clock.now());
        let ours = before.is_some_and(|b| b.holder_identity.as_deref() == Some(&self.config.identity));
        let transitions =
            before.map_or(0, |b| b.lease_transitions.unwrap_or_default().saturating_add(i32::from(!ours)));
        LeaseSpec {
            holder_identity: Some(self.config.identity.clone()),
            lease_duration_seconds: i32::try_from(self.config.lease_duration.as_secs()).ok(),
            acquire_time: before
                .filter(|_| ours)
                .and_then(|b| b.acquire_time.clone())
                .or_else(|| Some(now.clone())),
            renew_time: Some(now),
            lease_transitions: Some(transitions),
            ..before.cloned().unwrap_or_default()
        }
    }

    /// Releases the lease, so that another candidate can acquire it at once.
    async fn release(&self) {
        match tokio::time::timeout(self.config.renew_deadline, self.give_up()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(lease = %self.config.name, error = %error.chain(), "failed to release the lease");
            }
            Err(_) => tracing::warn!(lease = %self.config.name, "timed out releasing the lease"),
        }
    }

    async fn give_up(&self) -> Result<()> {
        let lease: Lease = self.client.get(&self.config.namespace, &self.config.name).await?;
        if !self.is_ours(&lease) {
            return Ok(());
        }
        let now = MicroTime(self.clock.now());
        let spec = LeaseSpec {
            holder_identity: Some(String::new()),
            lease_duration_seconds: Some(1),
            acquire_time: Some(now.clone()),
            renew_time: Some(now),
            ..lease.spec.clone().unwrap_or_default()
        };
        self.client.update(&Lease { spec: Some(spec), ..lease }).await.map(|_| ())
    }

    fn report(&self, what: &str) {
        if let (Some(recorder), Some((lease, _))) = (&self.recorder, &self.seen) {
            let message = format!("{} {what}", self.config.identity);
            recorder.event(lease, EventType::Normal, "LeaderElection", message);
        }
    }
}
