//! Which of several processes does the work: a Lease that one of them holds and renews.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use api::coordination::v1::{Lease, LeaseSpec};
use api::meta::v1::{MicroTime, ObjectMeta};
use apimachinery::clock::{Clock, Entropy};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::backoff::jitter;
use crate::{Client, Error, EventType, Recorder, Result};

/// client-go's jitter factor of the retry period.
const JITTER: f64 = 1.2;

/// Which lease, under which name, and how long things take.
#[derive(Clone, Debug)]
pub struct LeaderConfig {
    /// The lease's namespace: `kube-system` for upstream's components.
    pub namespace: String,
    /// The lease's name: `kube-scheduler`.
    pub name: String,
    /// Who this process is: unique among all, such as `host_uuid`.
    pub identity: String,
    /// Others wait this long after the last renewal that they saw (15 s).
    pub lease_duration: Duration,
    /// The leader gives up when it could not renew for this long (10 s).
    pub renew_deadline: Duration,
    /// Between tries (2 s).
    pub retry_period: Duration,
}

impl LeaderConfig {
    /// With upstream's times.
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

    /// What is wrong with the times: a leader must have given up before others take over.
    pub fn fault(&self) -> Option<&'static str> {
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
/// **Invariant:** no two hold it at a time, as long as their clocks run at about the same speed; what time they show does
/// not matter. The leader counts from before its last good renewal was sent, others from when they saw it.
pub struct LeaderElector {
    config: LeaderConfig,
    client: Client,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    recorder: Option<Recorder>,
    /// The lease as last seen, and when it was seen to change: other clocks are not trusted.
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
        LeaderElector { config, client, clock, entropy, recorder: None, seen: None }
    }

    /// Tells of the lease's changes of hands in events about it.
    pub fn with_recorder(self, recorder: Recorder) -> LeaderElector {
        LeaderElector { recorder: Some(recorder), ..self }
    }

    /// Waits for the lease, then runs `lead` and renews meanwhile. Returns when `lead` is done, when the
    /// lease is lost (the token that `lead` got is cancelled then and `lead` is waited for no longer), or
    /// after `shutdown`, having given the lease up once `lead` has ended.
    pub async fn run<F>(mut self, shutdown: CancellationToken, lead: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = ()>,
    {
        let begun = loop {
            let begun = Instant::now();
            // What is asked for when the end comes may have been granted: it is waited for, and given back.
            if self.attempt(self.patience()).await {
                break begun;
            }
            let pause = jitter(self.config.retry_period, JITTER, self.entropy.as_ref());
            tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        };
        tracing::info!(lease = %self.config.name, "became leader");
        self.tell("became leader");
        let leading = shutdown.child_token();
        let work = lead(leading.clone());
        tokio::pin!(work);
        let stopped = tokio::select! {
            biased;
            () = &mut work => true,
            () = self.renew(begun) => false,
        };
        leading.cancel();
        self.tell("stopped leading");
        if stopped {
            self.release().await;
        } else {
            tracing::error!(lease = %self.config.name, "leader election lost");
        }
    }

    /// How long one request is waited for: so short that another one fits in before the deadline.
    fn patience(&self) -> Duration {
        self.config.renew_deadline / 2
    }

    /// Renews until that has failed for the renew deadline, counted from before the last good renewal was sent.
    async fn renew(&mut self, mut renewed: Instant) {
        loop {
            let end = renewed + self.config.renew_deadline;
            let next = Instant::now() + self.config.retry_period;
            tokio::time::sleep_until(next.min(end)).await;
            let begun = Instant::now();
            let left = end.saturating_duration_since(begun);
            if left.is_zero() {
                return;
            }
            if self.attempt(left.min(self.patience())).await {
                renewed = begun;
            }
        }
    }

    async fn attempt(&mut self, patience: Duration) -> bool {
        match tokio::time::timeout(patience, self.acquire_or_renew()).await {
            Ok(Ok(held)) => held,
            Ok(Err(error)) => {
                tracing::warn!(lease = %self.config.name, error = %error.chain(), "lease could not be taken");
                false
            }
            Err(_) => {
                tracing::warn!(lease = %self.config.name, "no answer about the lease");
                false
            }
        }
    }

    async fn acquire_or_renew(&mut self) -> Result<bool> {
        // While it is ours, what was seen last is most likely still true.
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
        let same = self.seen.as_ref().is_some_and(|(before, _)| before.spec == lease.spec);
        if !same {
            self.seen = Some((lease.clone(), Instant::now()));
        }
        let spec = lease.spec.clone().unwrap_or_default();
        if !spec.holder_identity.as_deref().unwrap_or_default().is_empty() && !self.is_ours(&lease) {
            let seconds = u64::try_from(spec.lease_duration_seconds.unwrap_or_default()).unwrap_or_default();
            let since = self.seen.as_ref().map(|(_, at)| at.elapsed()).unwrap_or_default();
            if since < Duration::from_secs(seconds) {
                return Ok(false);
            }
        }
        self.claim(lease).await.map(|()| true)
    }

    fn is_ours(&self, lease: &Lease) -> bool {
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref());
        holder == Some(&self.config.identity)
    }

    /// Writes us into the lease, if it is still as given.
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

    /// Gives the lease up so that another can take it at once.
    async fn release(&self) {
        match tokio::time::timeout(self.config.renew_deadline, self.give_up()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(lease = %self.config.name, error = %error.chain(), "lease could not be released");
            }
            Err(_) => tracing::warn!(lease = %self.config.name, "no answer when releasing the lease"),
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

    fn tell(&self, what: &str) {
        if let (Some(recorder), Some((lease, _))) = (&self.recorder, &self.seen) {
            let message = format!("{} {what}", self.config.identity);
            recorder.event(lease, EventType::Normal, "LeaderElection", message);
        }
    }
}
