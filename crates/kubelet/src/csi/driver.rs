//! Calls a driver's node service. Replies are untrusted: they are limited in size and in time.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ordered::CollectOrdered;
use plugin_api::csi::node_client::NodeClient;
pub use plugin_api::csi::node_service_capability::rpc::Type as Capability;
use plugin_api::csi::{NodeGetCapabilitiesRequest, NodeGetInfoRequest, NodeGetInfoResponse};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};
use unix_grpc::Channel;

use crate::context::Context;
use crate::plugins::Plugin;

/// Upstream's timeout for every call.
pub const TIMEOUT: Duration = Duration::from_secs(120);
const MAX_REPLY_BYTES: usize = 1 << 20;
/// The most characters of a driver's error that reach an event.
const MAX_ERROR_LENGTH: usize = 1024;

pub struct Driver {
    pub name: String,
    /// The registration socket.
    pub socket: PathBuf,
    client: NodeClient<Channel>,
    capabilities: BTreeSet<i32>,
    /// For the metrics.
    context: Weak<Context>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallError {
    pub code: Code,
    pub message: String,
    /// Whether the driver has said that the operation is over and had no effect.
    pub is_final: bool,
}

impl From<Status> for CallError {
    fn from(status: Status) -> CallError {
        // tonic reports its own failures as a status too, and those say nothing about the operation.
        let is_local = status.source().is_some()
            || ["Error, decoded message length", "failed to decode Protobuf"]
                .iter()
                .any(|start| status.message().starts_with(start));
        let may_continue = matches!(
            status.code(),
            Code::Cancelled
                | Code::DeadlineExceeded
                | Code::Unavailable
                | Code::ResourceExhausted
                | Code::Aborted
        );
        let message = status.message().chars().take(MAX_ERROR_LENGTH).collect();
        CallError { code: status.code(), message, is_final: !is_local && !may_continue }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {} desc = {}", code_name(self.code), self.message)
    }
}

/// The name that Go gives a code.
fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".into(),
        Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}

impl Driver {
    pub async fn connect(context: &Arc<Context>, plugin: &Plugin) -> Result<Driver, CallError> {
        let channel = unix_grpc::connect_lazy(&plugin.endpoint);
        let mut driver = Driver {
            name: plugin.name.clone(),
            socket: plugin.socket.clone(),
            client: NodeClient::new(channel).max_decoding_message_size(MAX_REPLY_BYTES),
            capabilities: BTreeSet::new(),
            context: Arc::downgrade(context),
        };
        let send = |mut client: NodeClient<Channel>, request| async move {
            client.node_get_capabilities(request).await
        };
        let reply = driver.call("NodeGetCapabilities", NodeGetCapabilitiesRequest {}, send).await?;
        driver.capabilities = reply.capabilities.iter().filter_map(|it| Some(it.rpc?.r#type)).collect_set();
        Ok(driver)
    }

    pub fn can(&self, capability: Capability) -> bool {
        self.capabilities.contains(&(capability as i32))
    }

    pub async fn info(&self) -> Result<NodeGetInfoResponse, CallError> {
        let send =
            |mut client: NodeClient<Channel>, request| async move { client.node_get_info(request).await };
        self.call("NodeGetInfo", NodeGetInfoRequest {}, send).await
    }

    /// Makes one call with `send`. `method` is its name for the metrics.
    pub async fn call<M, R, F>(
        &self,
        method: &str,
        message: M,
        send: impl FnOnce(NodeClient<Channel>, Request<M>) -> F,
    ) -> Result<R, CallError>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let mut request = Request::new(message);
        // This tells the driver when to give up. It is later than our own timeout, whose error is clearer.
        request.set_timeout(TIMEOUT + Duration::from_secs(1));
        let started = Instant::now();
        let reply = match tokio::time::timeout(TIMEOUT, send(self.client.clone(), request)).await {
            Ok(reply) => reply.map(Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
        };
        let code = reply.as_ref().map_or_else(Status::code, |_| Code::Ok);
        if let Some(context) = self.context.upgrade() {
            let labels = [&self.name, &format!("/csi.v1.Node/{method}"), &code_name(code), "false"];
            context.metrics.csi_operations.observe(labels, started.elapsed());
        }
        reply.map_err(CallError::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_drivers_own_refusal_is_final() {
        let broken = std::io::Error::other("connection reset");
        for (status, is_final) in [
            (Status::invalid_argument("no"), true),
            (Status::internal("no"), true),
            (Status::out_of_range("too large a volume"), true),
            (Status::deadline_exceeded(""), false),
            (Status::aborted(""), false),
            (Status::unavailable(""), false),
            (Status::resource_exhausted(""), false),
            (Status::cancelled(""), false),
            (Status::from_error(Box::new(broken)), false),
        ] {
            assert_eq!(CallError::from(status.clone()).is_final, is_final, "{status}");
        }
        let long = CallError::from(Status::cancelled("é".repeat(1 << 20))).to_string();
        assert!(long.starts_with("rpc error: code = Canceled desc = é") && long.len() < 4096);
    }

    #[tokio::test(start_paused = true)]
    async fn silence_ends_in_an_uncertain_result() {
        let driver = Driver {
            name: "d".into(),
            socket: PathBuf::new(),
            client: NodeClient::new(unix_grpc::connect_lazy("")),
            capabilities: BTreeSet::new(),
            context: Weak::new(),
        };
        let silence = |_, _| std::future::pending::<Result<Response<()>, Status>>();
        let error = driver.call("NodeStageVolume", (), silence).await.expect_err("no reply");
        assert_eq!((error.code, error.is_final), (Code::DeadlineExceeded, false));
    }
}
