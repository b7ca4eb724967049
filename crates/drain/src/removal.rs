//! Evicts or deletes pods, and waits until they are gone.

use std::time::{Duration, Instant};

use apimachinery::status::{Status, reason};
use go_compat::{format_std_duration, quote};
use http::Method;
use tree::{Value, json};

use super::filter::PodFilter;
use super::{name, namespace};

const EVICTION_RETRY_DELAY: Duration = Duration::from_secs(5);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The caller's own type of error, which a failed request keeps.
pub trait DriverError: std::fmt::Display {
    fn from_message(message: String) -> Self;

    /// The server's response, if the request got one.
    fn status(&self) -> Option<&Status>;
}

/// Sends the requests of a [`PodRemover`], and shows its progress.
pub trait Driver {
    type Error: DriverError;

    /// A request for the pod, or for its subresource if that is not empty. Only the response to a GET is read.
    fn send(
        &self,
        method: Method,
        pod: &Value,
        subresource: &str,
        body: &Value,
    ) -> impl Future<Output = Result<Value, Self::Error>>;

    fn report(&self, pod: &Value, step: Step<'_, Self::Error>);
}

/// What has happened to one pod.
pub enum Step<'a, E> {
    /// An eviction is about to be requested, for the first time or again.
    Evicting,
    /// Usually by a PodDisruptionBudget.
    Refused {
        error: &'a E,
        is_namespace_terminating: bool,
        retry_after: Duration,
    },
    /// The server has accepted the eviction.
    Stopping,
    /// The server has accepted the deletion.
    Deleting,
    Gone {
        was_evicted: bool,
    },
    WaitFailed {
        was_evicted: bool,
    },
    /// It has been terminating for too long.
    Skipped {
        after_seconds: i64,
    },
}

pub struct PodRemover<D> {
    pub driver: D,
    pub filter: PodFilter,
    /// A dry run on the server.
    pub is_dry_run: bool,
    pub grace_period: Option<i64>,
    /// Zero for no limit.
    pub timeout: Duration,
    /// Whether to leave a newer pod that has taken the name, as a StatefulSet's does. Upstream's kubectl evicts it.
    pub spares_successors: bool,
}

fn has_reason(error: &impl DriverError, reason: &str) -> bool {
    error.status().is_some_and(|status| status.reason == reason)
}

fn is_from_terminating_namespace(error: &impl DriverError) -> bool {
    let mut causes =
        error.status().and_then(|status| status.details.as_ref()).into_iter().flat_map(|it| &it.causes);
    has_reason(error, reason::FORBIDDEN) && causes.any(|cause| cause.kind == "NamespaceTerminating")
}

impl<D: Driver> PodRemover<D> {
    /// Evicts all pods at once, so that one that its budget protects does not hold up the others. Returns
    /// the errors.
    pub async fn evict(&self, pods: &[Value], api_version: &str) -> Vec<D::Error> {
        let evictions = pods.iter().map(|pod| self.evict_one(pod, api_version));
        futures::future::join_all(evictions).await.into_iter().filter_map(Result::err).collect()
    }

    /// Returns when the pod is gone. `api_version` is that of an Eviction.
    pub async fn evict_one(&self, pod: &Value, api_version: &str) -> Result<(), D::Error> {
        let start = Instant::now();
        if !self.request_eviction(pod, api_version, start).await? || self.is_dry_run {
            return Ok(());
        }
        self.driver.report(pod, Step::Stopping);
        self.wait_until_gone(vec![pod], true, start).await.map_err(|error| {
            let (name, namespace) = (quote(name(pod)), quote(namespace(pod)));
            D::Error::from_message(format!(
                "error when waiting for pod {name} in namespace {namespace} to terminate: {error}"
            ))
        })
    }

    pub async fn delete(&self, pods: &[Value]) -> Result<(), D::Error> {
        for pod in pods {
            match self.driver.send(Method::DELETE, pod, "", &self.delete_options(pod)).await {
                Err(error) if !has_reason(&error, reason::NOT_FOUND) => return Err(error),
                _ => self.driver.report(pod, Step::Deleting),
            }
        }
        if self.is_dry_run {
            // Nothing was deleted, so a wait would never end.
            return Ok(());
        }
        self.wait_until_gone(pods.iter().collect(), false, Instant::now()).await
    }

    /// Tries until the server accepts. Returns whether there is a pod to wait for.
    async fn request_eviction(
        &self,
        pod: &Value,
        api_version: &str,
        start: Instant,
    ) -> Result<bool, D::Error> {
        let eviction = json!({
            "apiVersion": api_version,
            "kind": "Eviction",
            "metadata": {"name": name(pod), "namespace": namespace(pod)},
            "deleteOptions": self.delete_options(pod),
        });
        let failure = format!("error when evicting pods/{} -n {}", quote(name(pod)), quote(namespace(pod)));
        loop {
            self.driver.report(pod, Step::Evicting);
            if self.time_left(start).is_zero() {
                return Err(D::Error::from_message(format!(
                    "{failure}: global timeout reached: {}",
                    format_std_duration(self.timeout)
                )));
            }
            // The server checks the budget before the uid, so a successor's budget would refuse for ever.
            if self.spares_successors && self.current(pod).await?.is_none() {
                return Ok(false);
            }
            let Err(error) = self.driver.send(Method::POST, pod, "eviction", &eviction).await else {
                return Ok(true);
            };
            if has_reason(&error, reason::NOT_FOUND) {
                return Ok(false);
            }
            let is_namespace_terminating = is_from_terminating_namespace(&error);
            if is_namespace_terminating {
                let now = self.current(pod).await?;
                if now.is_none_or(|now| !now["metadata"]["deletionTimestamp"].is_null()) {
                    return Ok(true);
                }
            } else if !error
                .status()
                .is_some_and(|it| it.code == 429 || it.code == 409 && self.spares_successors)
            {
                return Err(D::Error::from_message(format!("{failure}: {error}")));
            }
            let retry_after = EVICTION_RETRY_DELAY;
            self.driver.report(pod, Step::Refused { error: &error, is_namespace_terminating, retry_after });
            tokio::time::sleep(retry_after.min(self.time_left(start))).await;
        }
    }

    /// Polls, because the permissions that are documented for draining do not include watching pods.
    async fn wait_until_gone(
        &self,
        mut pods: Vec<&Value>,
        was_evicted: bool,
        start: Instant,
    ) -> Result<(), D::Error> {
        let mut interval = FIRST_POLL_INTERVAL;
        loop {
            for pod in std::mem::take(&mut pods) {
                let report = |step| self.driver.report(pod, step);
                match self.current(pod).await.inspect_err(|_| report(Step::WaitFailed { was_evicted }))? {
                    None => report(Step::Gone { was_evicted }),
                    Some(now)
                        if self
                            .filter
                            .has_been_terminating_too_long(&now, jiff::Timestamp::now().as_second()) =>
                    {
                        report(Step::Skipped { after_seconds: self.filter.skip_after_seconds });
                    }
                    Some(_) => pods.push(pod),
                }
            }
            if pods.is_empty() {
                return Ok(());
            }
            if self.time_left(start).is_zero() {
                return Err(D::Error::from_message("context deadline exceeded".to_owned()));
            }
            tokio::time::sleep(interval.min(self.time_left(start))).await;
            interval = MAX_POLL_INTERVAL.min(interval * 2);
        }
    }

    /// `None` if the pod is gone, even if another one has its name.
    async fn current(&self, pod: &Value) -> Result<Option<Value>, D::Error> {
        match self.driver.send(Method::GET, pod, "", &Value::Null).await {
            Err(error) if has_reason(&error, reason::NOT_FOUND) => Ok(None),
            now => Ok(Some(now?).filter(|now| now["metadata"]["uid"] == pod["metadata"]["uid"])),
        }
    }

    fn time_left(&self, start: Instant) -> Duration {
        if self.timeout.is_zero() { Duration::MAX } else { self.timeout.saturating_sub(start.elapsed()) }
    }

    fn delete_options(&self, pod: &Value) -> Value {
        let mut options = json!({});
        if self.spares_successors {
            options["preconditions"] = json!({"uid": pod["metadata"]["uid"]});
        }
        if let Some(seconds) = self.grace_period {
            options["gracePeriodSeconds"] = json!(seconds);
        }
        if self.is_dry_run {
            options["dryRun"] = json!(["All"]);
        }
        options
    }
}
