//! Projected `podCertificate` sources, like upstream's `podcertificate` manager. Each has a task ([`task`])
//! that generates a key ([`key`]), has it signed through a PodCertificateRequest, and does so again when the
//! signer asks for it. The pod's worker writes the result to the volume.
//!
//! **Invariant.** A key is only in memory and in the volume's tmpfs. So a new kubelet requests new
//! certificates, and the pod keeps its files until they are issued.

mod key;
mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::core::v1::{Pod, PodCertificateProjection, Volume};
use apimachinery::clock::{Clock, Entropy};
use client::Client;
use exposition::Samples;
use jiff::Timestamp;
use tasks::Tasks;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::events::Events;
use crate::pod::spec;

/// How long a pod sync waits for a first certificate, so that a prompt signer causes no `FailedMount` event.
const FIRST_CERTIFICATE_WAIT: Duration = Duration::from_secs(5);

/// A key with its certificate chain, both in PEM.
pub struct Credential {
    pub key: String,
    pub chain: String,
    pub lifetime: Lifetime,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Lifetime {
    refresh_at: Timestamp,
    /// When a refresh should have been completed.
    overdue_at: Timestamp,
    not_after: Timestamp,
}

enum State {
    /// With what the first certificate is waiting for.
    Pending(String),
    Issued(Arc<Credential>),
    /// The signer has denied or failed a request. As upstream, that is final for the pod.
    Rejected {
        is_denied: bool,
        message: String,
    },
}

/// What the tasks share.
struct Issuer {
    client: Client,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    events: Events,
    node_name: String,
    /// Held while an RSA key is generated, so that pods cannot make the kubelet use all CPUs.
    rsa_turn: Arc<tokio::sync::Mutex<()>>,
}

struct Source {
    signer: String,
    state: watch::Receiver<State>,
    due: Instant,
    _stop: DropGuard,
}

/// A pod's sources, by the volume's name and the index in it.
type PodSources = BTreeMap<(String, usize), Source>;

pub struct PodCertificates {
    issuer: Arc<Issuer>,
    tasks: Tasks,
    /// By pod UID.
    pods: Mutex<BTreeMap<String, PodSources>>,
}

/// With their indexes among the volume's sources.
pub fn projections(volume: &Volume) -> impl Iterator<Item = (usize, &PodCertificateProjection)> {
    let sources = super::projected_sources(volume).iter().enumerate();
    sources.filter_map(|(index, source)| Some((index, source.pod_certificate.as_ref()?)))
}

impl State {
    /// Upstream's label in `kubelet_podcertificate_states`.
    fn name(&self, now: Timestamp) -> &'static str {
        match self {
            State::Pending(_) => "not_yet_issued",
            State::Issued(credential) if now > credential.lifetime.not_after => "expired",
            State::Issued(credential) if now > credential.lifetime.overdue_at => "overdue_for_refresh",
            State::Issued(_) => "fresh",
            State::Rejected { is_denied: true, .. } => "denied",
            State::Rejected { .. } => "failed",
        }
    }
}

impl PodCertificates {
    pub fn new(
        client: Client,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        events: Events,
        node_name: &str,
        tasks: &Tasks,
    ) -> PodCertificates {
        let (node_name, rsa_turn) = (node_name.to_owned(), Arc::default());
        let issuer = Arc::new(Issuer { client, clock, entropy, events, node_name, rsa_turn });
        PodCertificates { issuer, tasks: tasks.clone(), pods: Mutex::default() }
    }

    fn pods(&self) -> MutexGuard<'_, BTreeMap<String, PodSources>> {
        self.pods.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to maintain a volume's certificates, until [`PodCertificates::forget`]. `wake` is notified when
    /// one is issued or rejected.
    pub fn track(&self, pod: &Arc<Pod>, volume: &Volume, wake: &Arc<Notify>) {
        for (index, projection) in projections(volume) {
            let start = || {
                let (sender, state) = watch::channel(State::Pending("it is being requested".into()));
                let task = task::Task {
                    issuer: self.issuer.clone(),
                    pod: pod.clone(),
                    projection: projection.clone(),
                    state: sender,
                    wake: wake.clone(),
                };
                let (tasks, stop) = self.tasks.scoped();
                let (task, due) = (Arc::new(task), Instant::now() + FIRST_CERTIFICATE_WAIT);
                tasks.restarting("pod-certificate", move |tasks| task.clone().run(tasks));
                Source { signer: projection.signer_name.clone(), state, due, _stop: stop }
            };
            let mut pods = self.pods();
            let sources = pods.entry(spec::uid(pod).to_owned()).or_default();
            sources.entry((volume.name.clone(), index)).or_insert_with(start);
        }
    }

    /// The credentials of a tracked volume, by the index of their source.
    pub async fn credentials(
        &self,
        pod: &Pod,
        volume: &Volume,
    ) -> Result<BTreeMap<usize, Arc<Credential>>, String> {
        let mut all = BTreeMap::new();
        for (index, _) in projections(volume) {
            let source = self.pods().get(spec::uid(pod)).and_then(|sources| {
                sources.get(&(volume.name.clone(), index)).map(|source| (source.state.clone(), source.due))
            });
            let (mut state, due) = source.ok_or("the pod certificate has not been requested")?;
            let decided = state.wait_for(|state| !matches!(state, State::Pending(_)));
            drop(tokio::time::timeout_at(due, decided).await);
            let credential = match &*state.borrow() {
                State::Issued(credential) => credential.clone(),
                State::Pending(why) => return Err(format!("the pod certificate is not issued yet: {why}")),
                State::Rejected { message, .. } => return Err(message.clone()),
            };
            all.insert(index, credential);
        }
        Ok(all)
    }

    /// Stops a pod's tasks, and drops its keys.
    pub fn forget(&self, pod_uid: &str) {
        self.pods().remove(pod_uid);
    }

    pub fn write_metrics(&self, page: &mut String) {
        let (pods, now, mut counts) = (self.pods(), self.issuer.clock.now(), BTreeMap::<_, u64>::new());
        for source in pods.values().flat_map(BTreeMap::values) {
            *counts.entry((source.signer.as_str(), source.state.borrow().name(now))).or_default() += 1;
        }
        if counts.is_empty() {
            return;
        }
        let help = "Number of projected pod certificates, by signer and state.";
        let mut samples = Samples::gauge(page, "kubelet_podcertificate_states", help);
        for ((signer, state), count) in counts {
            samples.sample(&[("signer_name", signer), ("state", state)], count);
        }
    }
}
