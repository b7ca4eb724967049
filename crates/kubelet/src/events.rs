//! Records Events about pods, containers and the node, with upstream's reasons.

use std::sync::{Arc, Mutex, PoisonError};

use api::core::v1::{ObjectReference, PersistentVolumeClaim, Pod};
use client::{EventType, Recorder};

use crate::pod::spec;

/// The kubelet's event recorder. Cheap to clone.
#[derive(Clone)]
pub struct Events {
    recorder: Recorder,
    node: Arc<Mutex<ObjectReference>>,
}

impl Events {
    pub fn new(recorder: Recorder, node_name: &str) -> Events {
        // Until the Node is known, its name stands in for its UID. `kubectl describe node` looks for both.
        let node = ObjectReference {
            kind: Some("Node".into()),
            name: Some(node_name.into()),
            uid: Some(node_name.into()),
            ..ObjectReference::default()
        };
        Events { recorder, node: Arc::new(Mutex::new(node)) }
    }

    pub fn set_node_uid(&self, uid: &str) {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).uid = Some(uid.to_owned());
    }

    fn record(&self, about: ObjectReference, warning: bool, reason: &str, message: &str) {
        let kind = if warning { EventType::Warning } else { EventType::Normal };
        self.recorder.record(about, kind, reason, message);
    }

    /// Records an event about a pod.
    pub fn pod(&self, pod: &Pod, warning: bool, reason: &str, message: &str) {
        self.record(client::reference(pod), warning, reason, message);
    }

    /// Records an event about a container of a pod.
    pub fn container(&self, pod: &Pod, container: &str, warning: bool, reason: &str, message: &str) {
        let mut about = client::reference(pod);
        about.field_path = Some(spec::field_path(pod, container));
        self.record(about, warning, reason, message);
    }

    /// Records an event about a PersistentVolumeClaim.
    pub fn claim(&self, claim: &PersistentVolumeClaim, warning: bool, reason: &str, message: &str) {
        self.record(client::reference(claim), warning, reason, message);
    }

    /// Records an event about the node.
    pub fn node(&self, warning: bool, reason: &str, message: &str) {
        let node = self.node.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.record(node, warning, reason, message);
    }
}
