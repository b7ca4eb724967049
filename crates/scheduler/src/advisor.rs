//! Advice from objects that the caller has read, for a client that can run no informers.

use std::sync::Arc;

use api::Read as _;
use api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use api::storage::v1::StorageClass;
use client::Kind;
use tree::Value;

use crate::advice::{Explanation, explain};
use crate::cluster::Cluster;
use crate::framework::{Handle, Profile};
use crate::plugins::default_plugins;
use crate::pod::{Interner, PodInfo};
use crate::trial;

/// The default profile over a fixed set of objects. It does no I/O and starts no task.
pub struct Advisor {
    handle: Handle,
    cluster: Cluster,
    profile: Profile,
    interner: Interner,
}

impl Advisor {
    /// Takes nodes, pods, namespaces, claims, volumes and storage classes, each with its `kind`.
    ///
    /// # Errors
    /// An object cannot be decoded.
    pub fn new<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Result<Advisor, serde_json::Error> {
        let handle = trial::handle();
        let profile = Profile::new("default-scheduler", default_plugins(&handle)?);
        let mut advisor =
            Advisor { handle, cluster: Cluster::default(), profile, interner: Interner::default() };
        objects.into_iter().try_for_each(|object| advisor.add(object))?;
        Ok(advisor)
    }

    /// # Errors
    /// The pod cannot be decoded.
    pub fn explain(&mut self, pod: &Value) -> Result<Explanation, serde_json::Error> {
        let pod = self.pod(pod)?;
        Ok(explain(&pod, &mut self.cluster, &self.profile))
    }

    fn add(&mut self, object: &Value) -> Result<(), serde_json::Error> {
        match object["kind"].as_str().unwrap_or_default() {
            "Node" => {
                self.cluster.set_node(Arc::new(crate::node::Node::from_tree(object)?));
            }
            "Pod" => {
                let has_ended = matches!(object["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
                if let Some(node) = object["spec"]["nodeName"].as_str().filter(|_| !has_ended) {
                    let pod = self.pod(object)?;
                    self.cluster.place(Arc::new(pod), node, false);
                }
            }
            "Namespace" => {
                let labels: Option<_> = tree::from_value(&object["metadata"]["labels"])?;
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                self.cluster.set_namespace(name, Some(labels.unwrap_or_default()));
            }
            "PersistentVolumeClaim" => self.put::<PersistentVolumeClaim>(object)?,
            "PersistentVolume" => self.put::<PersistentVolume>(object)?,
            "StorageClass" => self.put::<StorageClass>(object)?,
            _ => {}
        }
        Ok(())
    }

    fn put<K: Kind>(&self, object: &Value) -> Result<(), serde_json::Error> {
        self.handle.informers.get::<K>().store().put(Arc::new(K::read(&object.to_string())?));
        Ok(())
    }

    fn pod(&self, object: &Value) -> Result<PodInfo, serde_json::Error> {
        let mut pod = PodInfo::from_tree(object)?;
        self.interner.share(&mut pod);
        Ok(pod)
    }
}
