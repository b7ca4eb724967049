//! Calls from the kubelet into the built-in pod network. Upstream's kubelet needs none, because a
//! CNI plugin can delay the sandbox itself, and has metrics of its own.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use api::core::v1::Pod;
use api::meta::v1::ObjectMeta;
use futures::future::BoxFuture;

use crate::context::Context;
use crate::pod::spec;

/// Called with a pod and its sandbox's IPs before any of its containers starts or restarts. After an error
/// none starts, and the pod is synced again later. Pods with `hostNetwork` are exempt.
pub type NetworkGate =
    Box<dyn Fn(ObjectMeta, Vec<IpAddr>) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

type MetricsSource = Box<dyn Fn() -> BoxFuture<'static, String> + Send>;

/// Other parts of the node that add text to the kubelet's `/metrics`. Cheap to clone.
#[derive(Clone, Default)]
pub struct MetricsSources {
    all: Arc<Mutex<Vec<MetricsSource>>>,
    ingress: Arc<Mutex<Vec<MetricsSource>>>,
}

async fn read_sources(sources: &Mutex<Vec<MetricsSource>>) -> String {
    let reads =
        Vec::from_iter(sources.lock().unwrap_or_else(PoisonError::into_inner).iter().map(|read| read()));
    futures::future::join_all(reads).await.concat()
}

impl MetricsSources {
    pub fn add(&self, source: impl Fn() -> BoxFuture<'static, String> + Send + 'static) {
        self.all.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(source));
    }

    /// Adds the source that has the Ingress's metrics, which the servers also record.
    pub fn add_ingress(&self, source: impl Fn() -> BoxFuture<'static, String> + Clone + Send + 'static) {
        self.ingress.lock().unwrap_or_else(PoisonError::into_inner).push(Box::new(source.clone()));
        self.add(source);
    }

    pub(crate) async fn read(&self) -> String {
        read_sources(&self.all).await
    }

    pub(crate) async fn read_ingress(&self) -> String {
        exposition::filter_families(&read_sources(&self.ingress).await, |name| {
            name.starts_with("corten_ingress_")
        })
    }
}

impl Context {
    /// Waits until the network allows the pod's containers to start.
    pub async fn wait_for_network(&self, pod: &Pod, ips: &[String]) -> Result<(), String> {
        if spec::host_network(pod) {
            return Ok(());
        }
        let gates = self.network_gates.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let ips: Vec<IpAddr> = ips.iter().filter_map(|ip| ip.parse().ok()).collect();
        for gate in gates {
            let admitted = gate(pod.metadata.clone(), ips.clone()).await;
            admitted.inspect_err(|reason| self.events.pod(pod, true, "NetworkNotReady", reason))?;
        }
        Ok(())
    }
}
