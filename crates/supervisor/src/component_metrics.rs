//! The metrics of a server's scheduler, controller manager and store, each as its own program would serve them.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use client::Client;
use components::client_metrics;
use exposition::Samples;
use futures::future::BoxFuture;

#[derive(Default)]
pub struct ControlPlaneMetrics {
    pub scheduler: ElectedComponent,
    pub controllers: ElectedComponent,
    /// Whether a Service lists the scheduler's port. The kubelet's `/metrics` then leaves its series to that.
    pub is_scheduler_listed: AtomicBool,
    /// Empty until the store is open, and with an external etcd.
    pub store: OnceLock<StoreMetrics>,
}

type Render = Box<dyn Fn() -> String + Send + Sync>;

/// A component that runs only while this server holds its Lease.
#[derive(Default)]
pub struct ElectedComponent {
    pub client: client::Metrics,
    term: Arc<ArcSwapOption<Render>>,
}

impl ElectedComponent {
    /// Counts the client's requests as this component's.
    pub fn measure(&self, client: Client) -> Client {
        client.with_metrics(&self.client, client_metrics::IN_PROCESS)
    }

    /// Runs one term as leader, during which `render` has the component's own metrics.
    pub fn lead(
        &self,
        render: Render,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        struct Term(Arc<ArcSwapOption<Render>>);
        // The elector drops the work when the Lease is lost.
        impl Drop for Term {
            fn drop(&mut self) {
                self.0.store(None);
            }
        }
        let term = Term(self.term.clone());
        term.0.store(Some(Arc::new(render)));
        Box::pin(async move {
            work.await;
            drop(term);
        })
    }

    /// `None` while another server leads.
    pub fn of_term(&self) -> Option<String> {
        self.term.load_full().map(|render| render())
    }

    pub fn page(&self, lease: &str) -> String {
        let (own, mut page) = (self.of_term(), client_metrics::requests(&self.client));
        let help = "1 while this process holds the named Lease, else 0.";
        Samples::gauge(&mut page, "leader_election_master_status", help)
            .sample(&[("name", lease)], u8::from(own.is_some()));
        exposition::process::write(&mut page);
        page + &own.unwrap_or_default()
    }
}

pub struct StoreMetrics {
    pub server: etcd::server::Server,
    pub store: etcd::Store,
    pub directory: PathBuf,
}

impl StoreMetrics {
    /// The disk is the store's only limit, so the quota is the size at which that would be full.
    pub fn page(&self) -> String {
        let disk = linux::mount::usage(&self.directory).ok();
        self.server.embedded_metrics_page(disk.map(|disk| self.store.size() + disk.available))
    }
}

impl ControlPlaneMetrics {
    /// What the kubelet's `/metrics` has of the scheduler.
    pub fn of_scheduler_for_kubelet(&self) -> String {
        let is_served_elsewhere = self.is_scheduler_listed.load(Ordering::Relaxed);
        if is_served_elsewhere { String::new() } else { self.scheduler.of_term().unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_that_is_dropped_leaves_no_series() {
        let component = ElectedComponent::default();
        let term = component.lead(Box::new(|| "own 1\n".to_owned()), std::future::pending());
        let page = component.page("lease");
        assert!(page.contains("status{name=\"lease\"} 1\n") && page.ends_with("own 1\n"), "{page}");
        drop(term);
        let page = component.page("lease");
        assert!(page.contains("status{name=\"lease\"} 0\n") && !page.contains("own 1"), "{page}");
    }
}
