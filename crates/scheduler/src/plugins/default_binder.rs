//! DefaultBinder: binds a pod to its node through the API.

use std::sync::Arc;

use api::core::v1::{Binding, ObjectReference, Pod};
use api::meta::v1::ObjectMeta;
use client::Client;

use crate::framework::{CycleState, Plugin, Point, Rejection, Step};
use crate::pod::PodInfo;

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
            let bound = client.create_subresource::<Pod, _, serde::de::IgnoredAny>(
                pod.namespace(),
                pod.name(),
                "binding",
                &binding,
            );
            bound.await.map(|_| ()).map_err(|error| Rejection::error(name, error.to_string()))
        }))
    }
}
