//! Evicts or deletes pods, and waits until they are gone.

use std::time::{Duration, Instant};

use apimachinery::status::reason;
use go_compat::{format_std_duration, quote};
use http::Method;
use tree::{Value, json};

use super::filter::PodFilter;
use crate::flags::DryRun;
use crate::object::ValueExt as _;
use crate::rest::{Api, Request, decode};
use crate::{Error, Result, errln, error, fail, log, outln, output, pods};

const EVICTION_RETRY_DELAY: Duration = Duration::from_secs(5);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct PodRemover<'a> {
    pub api: &'a Api,
    pub filter: PodFilter,
    /// Never [`DryRun::Client`] when a method is called.
    pub dry_run: DryRun,
    pub grace_period: Option<i64>,
    /// Zero for no limit.
    pub timeout: Duration,
}

fn pod_request(method: Method, pod: &Value, subresource: &str) -> Result<Request> {
    Request::object(method, &pods::resource(), pod.namespace(), pod.name(), subresource)
}

fn is_from_terminating_namespace(error: &Error) -> bool {
    let mut causes =
        error.status().and_then(|status| status.details.as_ref()).into_iter().flat_map(|it| &it.causes);
    error.has_reason(reason::FORBIDDEN) && causes.any(|cause| cause.kind == "NamespaceTerminating")
}

impl PodRemover<'_> {
    /// Evicts all pods at once, so that one that its budget protects does not hold up the others.
    pub async fn evict(&self, pods: &[Value], api_version: &str) -> Result<()> {
        let start = Instant::now();
        let evictions = pods.iter().map(|pod| async move {
            if self.request_eviction(pod, api_version, start).await? && self.dry_run == DryRun::None {
                self.wait_until_gone(vec![pod], ("evicted", "eviction failed"), start).await.map_err(
                    |error| {
                        let (name, namespace) = (quote(pod.name()), quote(pod.namespace()));
                        error!(
                            "error when waiting for pod {name} in namespace {namespace} to terminate: {error}"
                        )
                    },
                )?;
            }
            Ok(())
        });
        Error::aggregate(futures::future::join_all(evictions).await.into_iter().filter_map(Result::err))
    }

    pub async fn delete(&self, pods: &[Value]) -> Result<()> {
        for pod in pods {
            match self.api.fetch(pod_request(Method::DELETE, pod, "")?.json(&self.delete_options())).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ if log::enabled(2) && self.dry_run == DryRun::None => self.report(pod, "deletion started"),
                _ => {}
            }
        }
        if self.dry_run == DryRun::Server {
            // Nothing was deleted, so a wait would never end.
            return Ok(());
        }
        self.wait_until_gone(pods.iter().collect(), ("deleted", "deletion failed"), Instant::now()).await
    }

    /// Tries until the server accepts. Returns whether there is a pod to wait for.
    async fn request_eviction(&self, pod: &Value, api_version: &str, start: Instant) -> Result<bool> {
        let eviction = json!({
            "apiVersion": api_version,
            "kind": "Eviction",
            "metadata": {"name": pod.name(), "namespace": pod.namespace()},
            "deleteOptions": self.delete_options(),
        });
        let request = pod_request(Method::POST, pod, "eviction")?.json(&eviction).without_retries();
        let (name, namespace, delay) =
            (quote(pod.name()), quote(pod.namespace()), format_std_duration(EVICTION_RETRY_DELAY));
        let failure = format!("error when evicting pods/{name} -n {namespace}");
        loop {
            if log::enabled(2) && self.dry_run == DryRun::None {
                self.report(pod, "eviction started");
            }
            outln!("evicting pod {}/{}{}", pod.namespace(), pod.name(), self.dry_run.suffix());
            output::flush();
            if self.time_left(start).is_zero() {
                fail!("{failure}: global timeout reached: {}", format_std_duration(self.timeout));
            }
            let Err(error) = self.api.fetch(request.clone()).await else { return Ok(true) };
            if error.is_not_found() {
                return Ok(false);
            } else if error.status().is_some_and(|status| status.code == 429) {
                errln!("{failure} (will retry after {delay}): {error}");
            } else if !is_from_terminating_namespace(&error) {
                fail!("{failure}: {error}");
            } else if self
                .current(pod)
                .await?
                .is_none_or(|now| !now["metadata"]["deletionTimestamp"].is_null())
            {
                return Ok(true);
            } else {
                errln!(
                    "error when evicting pod {name} from terminating namespace {namespace} (will retry after {delay}): {error}"
                );
            }
            tokio::time::sleep(EVICTION_RETRY_DELAY.min(self.time_left(start))).await;
        }
    }

    /// Polls, because the permissions that are documented for draining do not include watching pods.
    async fn wait_until_gone(
        &self,
        mut pods: Vec<&Value>,
        (done, failed): (&str, &str),
        start: Instant,
    ) -> Result<()> {
        let mut interval = FIRST_POLL_INTERVAL;
        loop {
            for pod in std::mem::take(&mut pods) {
                match self.current(pod).await.inspect_err(|_| self.report(pod, failed))? {
                    None => self.report(pod, done),
                    Some(now)
                        if self
                            .filter
                            .has_been_terminating_too_long(&now, jiff::Timestamp::now().as_second()) =>
                    {
                        let seconds = self.filter.skip_after_seconds;
                        outln!(
                            "pod {} has DeletionTimestamp older than {seconds} seconds, skipping",
                            quote(pod.name())
                        );
                        output::flush();
                    }
                    Some(_) => pods.push(pod),
                }
            }
            if pods.is_empty() {
                return Ok(());
            }
            if self.time_left(start).is_zero() {
                fail!("context deadline exceeded");
            }
            tokio::time::sleep(interval.min(self.time_left(start))).await;
            interval = MAX_POLL_INTERVAL.min(interval * 2);
        }
    }

    /// `None` if the pod is gone, even if another one has its name.
    async fn current(&self, pod: &Value) -> Result<Option<Value>> {
        match self.api.fetch(pod_request(Method::GET, pod, "")?).await {
            Err(error) if error.is_not_found() => Ok(None),
            body => Ok(Some(decode(&body?)?).filter(|now| now["metadata"]["uid"] == pod["metadata"]["uid"])),
        }
    }

    fn time_left(&self, start: Instant) -> Duration {
        if self.timeout.is_zero() { Duration::MAX } else { self.timeout.saturating_sub(start.elapsed()) }
    }

    fn delete_options(&self) -> Value {
        let mut options = json!({});
        if let Some(seconds) = self.grace_period {
            options["gracePeriodSeconds"] = json!(seconds);
        }
        if self.dry_run != DryRun::None {
            options["dryRun"] = json!(["All"]);
        }
        options
    }

    fn report(&self, pod: &Value, operation: &str) {
        outln!("pod/{} {operation}{}", pod.name(), self.dry_run.suffix());
        output::flush();
    }
}
