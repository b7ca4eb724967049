//! DefaultBinder: binds a pod to its node through the API.

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Binding, ObjectReference, Pod};
use api::meta::v1::ObjectMeta;
use client::Client;

use crate::framework::{CycleState, Plugin, Point, Rejection, Step};
use crate::pod::PodInfo;

/// The delays before a binding is sent again (upstream's `retry.DefaultBackoff`).
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(10), Duration::from_millis(50), Duration::from_millis(250)];

pub struct DefaultBinder {
    pub client: Client,
}

impl Plugin for DefaultBinder {
    fn name(&self) -> &'static str {
        "DefaultBinder"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::Bind]
    }

    fn bind(&self, _state: &CycleState, pod: &Arc<PodInfo>, node: &str) -> Option<Step> {
        let binding = Binding {
            metadata: ObjectMeta {
                name: pod.meta.name.clone(),
                namespace: pod.meta.namespace.clone(),
                uid: pod.meta.uid.clone(),
                ..ObjectMeta::default()
            },
            target: ObjectReference {
                kind: Some("Node".to_owned()),
                name: Some(node.to_owned()),
                ..ObjectReference::default()
            },
        };
        let (client, pod, name) = (self.client.clone(), pod.clone(), self.name());
        Some(Box::pin(async move {
            let mut delays = RETRY_DELAYS.into_iter();
            loop {
                let bound = client.create_subresource::<Pod, _, serde::de::IgnoredAny>(
                    pod.namespace(),
                    pod.name(),
                    "binding",
                    &binding,
                );
                let Err(error) = bound.await else { return Ok(()) };
                match delays.next().filter(|_| matches!(error.code(), 500 | 503)) {
                    Some(delay) => tokio::time::sleep(delay).await,
                    None => return Err(Rejection::error(name, error.to_string())),
                }
            }
        }))
    }
}
