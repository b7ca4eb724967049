//! Renews the node's Lease, which is its cheap heartbeat.

use std::sync::Arc;
use std::time::Duration;

use api::coordination::v1::{Lease, LeaseSpec};
use api::core::v1::Node;
use api::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use client::Client;

use super::heartbeat;
use crate::context::Context;

const NAMESPACE: &str = "kube-node-lease";

/// The renewal interval: a quarter of the lease duration.
pub fn period(duration: Duration) -> Duration {
    duration / 4
}

/// Renews the lease until `shutdown`.
pub async fn run(context: Arc<Context>) {
    let period = period(context.config.node_lease_duration);
    let mut held: Option<Lease> = None;
    loop {
        let pause = match renew(&context.client, &context.config.node_name, held.take(), spec(&context)).await
        {
            Ok(lease) => {
                held = Some(lease);
                context.node.renewed(context.clock.now());
                period
            }
            Err(error) => {
                tracing::debug!("renewing the node's lease: {}", error.chain());
                context.node.record_failure();
                Duration::from_secs(1)
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn renew(client: &Client, name: &str, held: Option<Lease>, spec: LeaseSpec) -> client::Result<Lease> {
    let found = match held {
        Some(lease) => Some(lease),
        None => match heartbeat(client.get::<Lease>(NAMESPACE, name)).await {
            Ok(lease) => Some(lease),
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(error),
        },
    };
    let is_new = found.is_none();
    let mut lease = found.unwrap_or_else(|| Lease {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(NAMESPACE.into()),
            ..ObjectMeta::default()
        },
        spec: None,
    });
    // The Node may be created after its Lease, which must be garbage-collected with it.
    if lease.metadata.owner_references.as_ref().is_none_or(Vec::is_empty)
        && let Ok(node) = heartbeat(client.get::<Node>("", name)).await
    {
        lease.metadata.owner_references = Some(vec![OwnerReference {
            api_version: "v1".into(),
            kind: "Node".into(),
            name: name.to_owned(),
            uid: node.metadata.uid.unwrap_or_default(),
            ..OwnerReference::default()
        }]);
    }
    lease.spec = Some(spec);
    if is_new { heartbeat(client.create(&lease)).await } else { heartbeat(client.update(&lease)).await }
}

fn spec(context: &Context) -> LeaseSpec {
    LeaseSpec {
        holder_identity: Some(context.config.node_name.clone()),
        lease_duration_seconds: i32::try_from(context.config.node_lease_duration.as_secs()).ok(),
        renew_time: Some(MicroTime(context.clock.now())),
        ..LeaseSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use client::{Body, Transport, TransportError};
    use futures::future::BoxFuture;
    use http::{Request, Response};

    use super::*;

    fn held() -> Option<Lease> {
        let mut lease = Lease::default();
        lease.metadata.name = Some("n".into());
        lease.metadata.namespace = Some(NAMESPACE.into());
        Some(lease)
    }

    struct UnresponsiveServer;

    impl Transport for UnresponsiveServer {
        fn send(&self, _: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_hangs_is_given_up_while_the_lease_holds() {
        let client = Client::new(Arc::new(UnresponsiveServer), "test");
        for lease in [None, held()] {
            let renewing = renew(&client, "n", lease, LeaseSpec::default());
            let outcome = tokio::time::timeout(Duration::from_secs(30), renewing).await;
            assert!(outcome.expect("given up").is_err());
        }
    }

    /// A server that has a Node, and echoes every write.
    struct Echo;

    impl Transport for Echo {
        fn send(
            &self,
            request: Request<Bytes>,
        ) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
            let node = r#"{"apiVersion":"v1","kind":"Node","metadata":{"name":"n","uid":"7"}}"#;
            let body = if request.body().is_empty() { Bytes::from(node) } else { request.into_body() };
            Box::pin(std::future::ready(Ok(Response::new(client::full_body(body)))))
        }
    }

    #[tokio::test]
    async fn a_lease_that_came_before_its_node_gets_its_owner() {
        let client = Client::new(Arc::new(Echo), "test");
        let lease = renew(&client, "n", held(), LeaseSpec::default()).await.expect("renewed");
        assert_eq!(lease.metadata.owner_references.expect("an owner")[0].uid, "7");
    }
}
