//! CertificateSigningRequests: [`approver`] says yes to kubelets that may ask, [`signer`] signs what was approved,
//! [`cleaner`] deletes what is settled or forgotten. [`kinds::certificates::signers`] is what is asked for and who may
//! ask for what, [`authority`] makes the certificate.

pub(crate) mod approver;
mod authority;
pub(crate) mod cleaner;
pub(crate) mod signer;

use api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};

/// Upstream's name for the queues of all of them.
const QUEUE: &str = "certificate";
const WORKERS: usize = 5;

fn conditions(request: &CertificateSigningRequest) -> &[CertificateSigningRequestCondition] {
    request.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// It has a condition of this type, whatever its status: a decision cannot be taken back.
fn has(request: &CertificateSigningRequest, kind: &str) -> bool {
    conditions(request).iter().any(|condition| condition.type_ == kind)
}

fn is_issued(request: &CertificateSigningRequest) -> bool {
    let certificate = request.status.as_ref().and_then(|status| status.certificate.as_ref());
    certificate.is_some_and(|certificate| !certificate.0.is_empty())
}
