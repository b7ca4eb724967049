//! Controllers for CertificateSigningRequests (CSRs), PodCertificateRequests and ClusterTrustBundles.
//!
//! [`approver`] approves the CSRs of authorized kubelets, [`signer`] signs approved CSRs, and [`cleaner`]
//! deletes finished or abandoned ones. [`kinds::certificates::signers`] parses a CSR and checks it against
//! its signer's rules, and [`authority`] issues the certificate.

pub(crate) mod approver;
mod authority;
pub(crate) mod cleaner;
pub(crate) mod pod_request_cleaner;
pub(crate) mod signer;
pub(crate) mod trust_bundle_publisher;

use api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};

/// Upstream's work queue name for the CSR controllers.
const QUEUE: &str = "certificate";
const WORKERS: usize = 5;

fn conditions(request: &CertificateSigningRequest) -> &[CertificateSigningRequestCondition] {
    request.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// Whether the CSR has a condition of this type. Its status is ignored, because a decision cannot be revoked.
fn has(request: &CertificateSigningRequest, kind: &str) -> bool {
    conditions(request).iter().any(|condition| condition.type_ == kind)
}

fn is_issued(request: &CertificateSigningRequest) -> bool {
    let certificate = request.status.as_ref().and_then(|status| status.certificate.as_ref());
    certificate.is_some_and(|certificate| !certificate.0.is_empty())
}
