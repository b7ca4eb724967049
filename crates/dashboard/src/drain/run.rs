//! Runs kubectl's eviction loop with a session's credentials, and notes its progress.

use std::time::Duration;

use apimachinery::status::Status;
use client::Gvr;
use drain::{Driver, DriverError, PodRemover, Step};
use futures::future::join_all;
use http::Method;
use tokio::time::sleep;
use tree::Value;

use super::plan::{self, metadata, name_of};
use super::{Drain, lock, nodes};
use crate::forward::{Api, collect, escape};
use crate::response::to_json;

/// Between looks at the node, and between attempts while the cluster does not respond.
const INTERVAL: Duration = Duration::from_secs(2);
/// Looks at the node that get a 401 in a row. Valid credentials get one too: from an API server that has just started
/// and lacks its identity provider's keys, or when a plugin's token expires on the way.
const MAX_REJECTIONS: usize = 15;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{}", .0.message)]
    Status(Box<Status>),
    #[error("{0}")]
    Message(String),
}

impl DriverError for Error {
    fn from_message(message: String) -> Error {
        Error::Message(message)
    }

    fn status(&self) -> Option<&Status> {
        match self {
            Error::Status(status) => Some(status),
            Error::Message(_) => None,
        }
    }
}

struct Evictor<'a> {
    api: &'a Api,
    drain: &'a Drain,
}

/// Returns when the drain has an ending.
pub async fn until_ended(api: &Api, drain: &Drain, pods: &[Value]) {
    let evictor = Evictor { api, drain };
    let follow_node = async {
        let mut rejections = 0;
        while rejections < MAX_REJECTIONS {
            sleep(INTERVAL).await;
            // The evictions report what else fails.
            let is_rejected = evictor.check_node().await.is_err_and(|error| error.code() == 401);
            rejections = if is_rejected { rejections + 1 } else { 0 };
        }
    };
    tokio::select! {
        biased;
        () = drain.ended.cancelled() => {}
        () = follow_node => drain.end("stopped, because the cluster rejects that user's credentials"),
        ending = evict_all(Evictor { api, drain }, pods) => drain.end(ending),
    }
}

async fn evict_all(driver: Evictor<'_>, pods: &[Value]) -> String {
    let Evictor { api, drain } = driver;
    let remover = PodRemover {
        driver,
        filter: plan::FILTER,
        is_dry_run: false,
        grace_period: None,
        timeout: Duration::ZERO,
        spares_successors: true,
    };
    let evictions = Vec::from_iter(pods.iter().map(|pod| evict(&remover, pod)));
    if let Some(error) = join_all(evictions).await.into_iter().find_map(Result::err) {
        return format!("failed: {error}");
    }
    match plan::pods_to_evict(api, &drain.node).await {
        Ok(left) if left.is_empty() => "finished".into(),
        Ok(left) => {
            format!(
                "left the pods that arrived later: {}",
                Vec::from_iter(left.iter().map(name_of)).join(", ")
            )
        }
        Err(error) => format!("evicted its pods, but could not look for others: {}", error.message),
    }
}

async fn evict(remover: &PodRemover<Evictor<'_>>, pod: &Value) -> Result<(), Error> {
    let result = remover.evict_one(pod, "policy/v1").await;
    result.inspect_err(|error| remover.driver.note(pod, error.to_string()))?;
    let mut progress = lock(&remover.driver.drain.progress);
    progress.waiting.remove(&name_of(pod));
    progress.evicted += 1;
    Ok(())
}

impl Evictor<'_> {
    fn note(&self, pod: &Value, state: impl Into<String>) {
        lock(&self.drain.progress).waiting.insert(name_of(pod), state.into());
    }

    /// Ends the drain, and never returns, unless the node is still the same, and cordoned.
    async fn check_node(&self) -> Result<(), client::Error> {
        self.drain.end(match nodes(self.api).get("", &self.drain.node).await {
            Err(error) if !error.is_not_found() => return Err(error),
            Ok(node) if metadata(&node, "uid") == self.drain.uid => {
                match node["spec"]["unschedulable"] == true {
                    true => return Ok(()),
                    false => "stopped, because the node was uncordoned",
                }
            }
            _ => "stopped, because the node was deleted",
        });
        std::future::pending().await
    }

    async fn send_once(
        &self,
        method: Method,
        pod: &Value,
        subresource: &str,
        body: &Value,
    ) -> Result<Value, client::Error> {
        let (namespace, name) = (metadata(pod, "namespace"), metadata(pod, "name"));
        if method == Method::GET {
            return self.api.client.dynamic(&Gvr::new("", "v1", "pods")).get(namespace, name).await;
        }
        self.check_node().await?;
        // The client's own methods would follow a budget's Retry-After, and so hide the refusal.
        let path = format!("/api/v1/namespaces/{}/pods/{}/{subresource}", escape(namespace), escape(name));
        let request = http::Request::builder().method(method).uri(path);
        let request =
            request.header(http::header::CONTENT_TYPE, "application/json").body(to_json(body).into());
        let (head, body) = self.api.client.raw(request.map_err(client::Error::request)?).await?.into_parts();
        if head.status.is_success() {
            return Ok(Value::Null);
        }
        let status = serde_json::from_slice(&collect(body).await.unwrap_or_default()).ok();
        let unexplained = || Status::failure(head.status.as_u16(), "", head.status.to_string());
        Err(client::Error::Status(Box::new(status.unwrap_or_else(unexplained))))
    }
}

/// A 500 comes from a change of etcd's leader, or from a pod with two budgets, which the user can repair meanwhile.
/// An eviction's 429 is its budget's refusal.
fn is_transient(error: &client::Error, method: &Method) -> bool {
    match error.code() {
        401 | 500 | 502..=504 => true,
        429 => method == Method::GET,
        _ => matches!(error, client::Error::Transport(_)),
    }
}

impl Driver for Evictor<'_> {
    type Error = Error;

    /// Outlasts an outage: no user is there to start the drain again, and it may have evicted the API's own proxy.
    async fn send(
        &self,
        method: Method,
        pod: &Value,
        subresource: &str,
        body: &Value,
    ) -> Result<Value, Error> {
        let before = lock(&self.drain.progress).waiting.get(&name_of(pod)).cloned().unwrap_or_default();
        loop {
            match self.send_once(method.clone(), pod, subresource, body).await {
                Err(error) if is_transient(&error, &method) => {
                    self.note(pod, format!("Trying again after an error: {}", error.chain()));
                }
                Err(client::Error::Status(status)) => return Err(Error::Status(status)),
                result => {
                    self.note(pod, before);
                    return result.map_err(|error| Error::Message(error.chain()));
                }
            }
            sleep(INTERVAL).await;
        }
    }

    fn report(&self, pod: &Value, step: Step<'_, Error>) {
        match step {
            Step::Refused { error, .. } => {
                // A cause names the budget.
                let causes = error.status().and_then(|status| status.details.as_ref()).map(|it| &it.causes);
                let cause = causes.and_then(|causes| causes.first()).map_or("", |cause| &cause.message);
                self.note(pod, format!("{error} {cause}").trim_end());
            }
            Step::Stopping => self.note(pod, "Stopping"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use client::{Access, Client, Transport, TransportError, full_body};
    use futures::future::BoxFuture;
    use tokio::time::Instant;
    use tokio_util::sync::CancellationToken;
    use tree::json;

    use super::*;
    use crate::response::Response;
    use crate::sessions::Sessions;

    /// A cordoned node with one pod, in a cluster that fails with `code` until it recovers.
    struct Cluster {
        code: u16,
        recovers: Instant,
        is_evicted: AtomicBool,
    }

    fn pod() -> Value {
        json!({"metadata": {"namespace": "shop", "name": "web", "uid": "pod"}})
    }

    impl Transport for Cluster {
        fn send(
            &self,
            request: http::Request<Bytes>,
        ) -> BoxFuture<'static, Result<Response, TransportError>> {
            let failure = |code: u16| {
                let reason = if code == 404 { "NotFound" } else { "" };
                (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason}))
            };
            let (code, body) = match request.uri().path() {
                _ if Instant::now() < self.recovers => failure(self.code),
                "/api/v1/nodes/a" => {
                    (200, json!({"metadata": {"uid": "node"}, "spec": {"unschedulable": true}}))
                }
                "/api/v1/pods" => (200, json!({"metadata": {}, "items": []})),
                _ if self.is_evicted.load(Ordering::Relaxed) => failure(404),
                path => {
                    self.is_evicted.store(path.ends_with("/eviction"), Ordering::Relaxed);
                    (200, pod())
                }
            };
            let response = http::Response::builder().status(code).body(full_body(body.to_string()));
            Box::pin(async { Ok(response.unwrap()) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_outlasts_errors_that_pass() {
        let access = Access { server: "http://127.0.0.1:1".into(), ..Access::default() };
        let session = Sessions::new(access, Arc::new(linux::time::SystemEntropy::default()))
            .candidate(Access::default());
        for (code, seconds, expected) in [
            (401, 11, "finished"),
            (429, 600, "finished"),
            (500, 600, "finished"),
            (503, 600, "finished"),
            (401, 600, "stopped, because the cluster rejects"),
            (403, 1, "failed"),
        ] {
            let recovers = Instant::now() + Duration::from_secs(seconds);
            let mut api = Api::of(&session).unwrap();
            api.client = Client::new(Arc::new(Cluster { code, recovers, is_evicted: false.into() }), "test");
            let (node, uid) = ("a".into(), "node".into());
            let drain = Drain { node, uid, progress: Mutex::default(), ended: CancellationToken::new() };
            until_ended(&api, &drain, &[pod()]).await;
            let ending = lock(&drain.progress).ending.clone().unwrap();
            assert!(ending.starts_with(expected), "{code} for {seconds} s: {ending}");
        }
    }
}
