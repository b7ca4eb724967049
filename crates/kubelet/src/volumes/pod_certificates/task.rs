//! The task of one `podCertificate` source. It has a watch only while its request is pending.

use std::sync::Arc;
use std::time::Duration;

use api::certificates::v1::{PodCertificateRequest, PodCertificateRequestSpec, PodCertificateRequestStatus};
use api::core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount};
use api::meta::v1::{ObjectMeta, OwnerReference};
use apimachinery::clock::{Backoff, jitter};
use client::{Event, Informer, Kind as _, ListParams};
use go_compat::pem;
use jiff::Timestamp;
use ordered::StableSort;
use tasks::{Finished, Tasks};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use super::key::{self, PodKey};
use super::{Credential, Issuer, Lifetime, State};
use crate::pod::spec;

/// A refresh begins up to this long after `beginRefreshAt`, so that pods do not refresh together. This and the
/// next two are upstream's.
const REFRESH_JITTER: Duration = Duration::from_mins(5);
const OVERDUE_AFTER: Duration = Duration::from_mins(10);
/// A request that the watch has not shown after this time was deleted before it began.
const ASSUME_DELETED_AFTER: Duration = Duration::from_mins(10);
/// How often the wall clock is read. It may be set, and timers stop while the machine is suspended.
const CLOCK_INTERVAL: Duration = Duration::from_mins(1);

pub(super) struct Task {
    pub issuer: Arc<Issuer>,
    pub pod: Arc<Pod>,
    pub projection: PodCertificateProjection,
    pub state: watch::Sender<State>,
    pub wake: Arc<Notify>,
}

/// A PodCertificateRequest without its spec.
#[derive(Clone, serde::Deserialize)]
struct RequestOutcome {
    metadata: ObjectMeta,
    status: Option<PodCertificateRequestStatus>,
}

api::stands_for!(RequestOutcome, PodCertificateRequest);

/// The state that follows from the signer's response; `None` while there is none. `delay` postpones the
/// refresh.
fn decision(request: &RequestOutcome, key: &PodKey, delay: Duration) -> Option<State> {
    let status = request.status.as_ref()?;
    let mut conditions = status.conditions.iter().flatten();
    let condition = conditions.find(|it| ["Issued", "Denied", "Failed"].contains(&it.type_.as_str()))?;
    if condition.type_ != "Issued" {
        let is_denied = condition.type_ == "Denied";
        let message = format!(
            "PodCertificateRequest {}/{} {}, reason={:?}, message={:?}",
            request.metadata.namespace.as_deref().unwrap_or_default(),
            request.metadata.name.as_deref().unwrap_or_default(),
            if is_denied { "was denied" } else { "failed" },
            condition.reason,
            condition.message
        );
        return Some(State::Rejected { is_denied, message });
    }
    let after = |time: Timestamp, delay: Duration| time.checked_add(delay).unwrap_or(time);
    let refresh_at = after(status.begin_refresh_at.as_ref()?.0, delay);
    let not_after = status.not_after.as_ref()?.0;
    let lifetime = Lifetime { refresh_at, overdue_at: after(refresh_at, OVERDUE_AFTER), not_after };
    // Headers and the text between blocks are dropped.
    let blocks = pem::blocks(status.certificate_chain.as_ref()?.as_bytes());
    let chain = blocks.iter().map(|block| pem::encode("CERTIFICATE", &block.content)).collect();
    Some(State::Issued(Arc::new(Credential { key: key.pem.clone(), chain, lifetime })))
}

impl Task {
    /// Runs until the signer rejects a request.
    pub async fn run(self: Arc<Self>, tasks: Tasks) -> Finished {
        let mut current = None;
        loop {
            let state = tokio::select! {
                biased;
                state = self.obtain(&tasks) => state,
                state = self.warn_of_delay(current) => state,
            };
            current = match &state {
                State::Issued(credential) => Some(credential.lifetime),
                State::Rejected { is_denied, message } => {
                    self.warn(if *is_denied { "Denied" } else { "Failed" }, message);
                    None
                }
                State::Pending(_) => None,
            };
            self.state.send_replace(state);
            self.wake.notify_one();
            let Some(lifetime) = current else { return Finished };
            // Otherwise a node whose clock is far ahead would send requests without a pause.
            tokio::time::sleep(CLOCK_INTERVAL).await;
            self.sleep_until(lifetime.refresh_at).await;
        }
    }

    /// Requests a certificate for a new key, until the signer responds.
    async fn obtain(&self, tasks: &Tasks) -> State {
        let mut backoff = Backoff::reflector();
        let key = match self.generate_key().await {
            Ok(key) => key,
            Err(message) => return State::Rejected { is_denied: false, message },
        };
        loop {
            let attempt = async { self.await_decision(&self.create_request(&key).await?, &key, tasks).await };
            match attempt.await {
                Ok(state) => return state,
                Err(error) => {
                    tracing::warn!(pod = spec::full_name(&self.pod), "requesting a pod certificate: {error}");
                    self.report_pending(error);
                }
            }
            tokio::time::sleep(backoff.next(&*self.issuer.entropy)).await;
        }
    }

    /// Records the events about a certificate whose successor is late. Never returns.
    async fn warn_of_delay(&self, current: Option<Lifetime>) -> State {
        if let Some(Lifetime { overdue_at, not_after, .. }) = current {
            let mut warnings = [
                (overdue_at, "CertificateOverdueForRefresh", "is overdue for refresh"),
                (not_after, "CertificateExpired", "has expired"),
            ];
            warnings.stable_sort();
            for (at, reason, what) in warnings {
                self.sleep_until(at).await;
                self.warn(reason, &format!("The pod certificate of {} {what}", self.projection.signer_name));
            }
        }
        std::future::pending().await
    }

    async fn generate_key(&self) -> Result<PodKey, String> {
        let (key_type, entropy) = (self.projection.key_type.clone(), self.issuer.entropy.clone());
        let turn = match key_type.starts_with("RSA") {
            true => Some(self.issuer.rsa_turn.clone().lock_owned().await),
            false => None,
        };
        linux::run_blocking(move || (key::generate(&key_type, &*entropy), turn).0).await
    }

    /// Returns the name of the new PodCertificateRequest.
    async fn create_request(&self, key: &PodKey) -> Result<String, String> {
        let (Issuer { client, node_name, .. }, pod) = (&*self.issuer, &*self.pod);
        let account_name = spec::service_account(pod);
        let account = client.get::<ServiceAccount>(spec::namespace(pod), account_name).await;
        let account = account.map_err(|error| format!("reading the ServiceAccount: {}", error.chain()))?;
        let node = client.get::<Node>("", node_name).await;
        let node = node.map_err(|error| format!("reading the Node: {}", error.chain()))?;
        let owner = OwnerReference {
            api_version: "v1".into(),
            kind: "Pod".into(),
            name: spec::name(pod).into(),
            uid: spec::uid(pod).into(),
            ..OwnerReference::default()
        };
        let request = PodCertificateRequest {
            metadata: ObjectMeta {
                namespace: Some(spec::namespace(pod).into()),
                generate_name: Some("req-".into()),
                owner_references: Some(vec![owner]),
                ..ObjectMeta::default()
            },
            spec: PodCertificateRequestSpec {
                signer_name: self.projection.signer_name.clone(),
                pod_name: spec::name(pod).into(),
                pod_uid: spec::uid(pod).into(),
                service_account_name: account_name.into(),
                service_account_uid: account.metadata.uid.unwrap_or_default(),
                node_name: node_name.clone(),
                node_uid: node.metadata.uid.unwrap_or_default(),
                max_expiration_seconds: self.projection.max_expiration_seconds,
                stub_pkc_s10_request: api::ByteString(key.stub_request.clone()),
                unverified_user_annotations: self.projection.user_annotations.clone(),
            },
            status: None,
        };
        let request = tree::to_value(request).map_err(|error| error.to_string())?;
        let created = client.dynamic(&RequestOutcome::gvr()).create(spec::namespace(pod), &request).await;
        let created =
            created.map_err(|error| format!("creating a PodCertificateRequest: {}", error.chain()))?;
        Ok(created["metadata"]["name"].as_str().unwrap_or_default().to_owned())
    }

    /// Fails if the request is deleted, as the controller manager does with old ones.
    async fn await_decision(&self, name: &str, key: &PodKey, tasks: &Tasks) -> Result<State, String> {
        let Issuer { client, entropy, node_name, .. } = &*self.issuer;
        let signer = &self.projection.signer_name;
        self.report_pending(format!("the signer {signer} has not responded to PodCertificateRequest {name}"));
        // A node may watch only with a selector for its name.
        let only = ListParams::fields(format!("spec.nodeName={node_name},metadata.name={name}"));
        let namespace = spec::namespace(&self.pod);
        let informer = Informer::<RequestOutcome>::new(client.clone(), namespace, only, entropy.clone());
        let (sender, mut changes) = mpsc::unbounded_channel();
        informer.add_handler(move |event| {
            let _ = sender.send((event.object().clone(), matches!(event, Event::Deleted(_))));
        });
        let (tasks, _stop) = tasks.scoped();
        informer.start(&tasks);
        let delay = jitter(REFRESH_JITTER, 1.0, &**entropy) - REFRESH_JITTER;
        let first = tokio::time::timeout_at(Instant::now() + ASSUME_DELETED_AFTER, changes.recv()).await;
        let mut change = first.ok().flatten();
        while let Some((request, is_deleted)) = change {
            if let Some(state) = decision(&request, key, delay) {
                return Ok(state);
            }
            change = if is_deleted { None } else { changes.recv().await };
        }
        Err(format!("PodCertificateRequest {name} was deleted before the signer {signer} responded"))
    }

    /// A certificate that was issued earlier stays in use.
    fn report_pending(&self, why: String) {
        self.state.send_modify(|state| {
            if let State::Pending(reported) = state {
                *reported = why;
            }
        });
    }

    fn warn(&self, reason: &str, message: &str) {
        self.issuer.events.pod(&self.pod, true, reason, message);
    }

    async fn sleep_until(&self, time: Timestamp) {
        let left = || Duration::try_from(time.duration_since(self.issuer.clock.now())).ok();
        while let Some(left) = left().filter(|left| !left.is_zero()) {
            tokio::time::sleep(left.min(CLOCK_INTERVAL)).await;
        }
    }
}
