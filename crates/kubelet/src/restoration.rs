//! Runs the pods that the node has saved, after a boot without an API server. Upstream's kubelet has no such source.
//!
//! **Invariant.** The saved pods are only some of the node's pods. So nothing is cleaned up, collected or evicted
//! until the API server has listed them all.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use api::core::v1::Pod;
use futures::future::{self, BoxFuture};

use crate::pod::spec;
use crate::pods::Pods;

/// Makes the pod network give these IPs to the next sandbox, until the result is dropped.
pub type AddressRequest = Box<dyn Fn(&[IpAddr]) -> Box<dyn Send> + Send + Sync>;

#[derive(Default)]
pub struct Restoration {
    source: Mutex<Option<BoxFuture<'static, Vec<Pod>>>>,
    request_addresses: OnceLock<AddressRequest>,
    is_active: AtomicBool,
    /// Held while a sandbox is created, so that no other takes the IPs that it has requested.
    sandbox_turn: tokio::sync::Mutex<()>,
}

impl Restoration {
    pub fn configure(&self, pods: BoxFuture<'static, Vec<Pod>>, request_addresses: AddressRequest) {
        *self.source.lock().unwrap_or_else(PoisonError::into_inner) = Some(pods);
        self.request_addresses.get_or_init(|| request_addresses);
    }

    /// Resolves if the node is to run its saved pods.
    pub fn take_source(&self) -> BoxFuture<'static, Vec<Pod>> {
        let source = self.source.lock().unwrap_or_else(PoisonError::into_inner).take();
        source.unwrap_or_else(|| Box::pin(future::pending()))
    }

    /// Whether saved pods run, and the API server has not listed the node's pods yet.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    pub fn begin(&self, saved: Vec<Pod>, pods: &Pods) {
        self.is_active.store(true, Ordering::SeqCst);
        saved.into_iter().for_each(|pod| pods.put(spec::from_api(Arc::new(pod))));
    }

    pub fn end(&self) {
        self.is_active.store(false, Ordering::SeqCst);
    }

    /// Awaits `create`, which creates the pod's sandbox. A saved pod gets its former IPs: without an API server, no
    /// node's policies and Service rules would learn of new ones.
    pub async fn with_former_ips<T>(&self, pod: &Pod, create: impl Future<Output = T>) -> T {
        let Some(request) = self.request_addresses.get().filter(|_| self.is_active()) else {
            return create.await;
        };
        let former = spec::status(pod).pod_ips.iter().flatten().filter_map(|it| it.ip.parse().ok());
        let former: Vec<IpAddr> = former.collect();
        let _turn = self.sandbox_turn.lock().await;
        let _request = request(&former);
        create.await
    }
}
