//! Strategies for CertificateSigningRequest, ClusterTrustBundle and PodCertificateRequest.

mod bundle;
mod key;
pub mod pod_request;
mod request;
pub mod signers;
mod subject;

use apimachinery::field::Path;

pub use self::key::is_self_signed;
pub use self::subject::{Subject, attribute_text, request_der};
use crate::meta::{keep_for_status_update, unchanged};
use crate::strategy::{GENERIC, Strategy};

/// The API server fills in the requester's identity, which only it knows.
pub fn strategy(kind: &str) -> Option<&'static Strategy> {
    const REQUEST: Strategy = Strategy {
        name: crate::strategy::path_segment,
        prepare_for_update: request::prepare_for_update,
        stamp: request::stamp,
        validate: request::request,
        validate_update: request::request_update,
        selectable: &[("spec.signerName", "/spec/signerName", "")],
        ..GENERIC
    };
    const BUNDLE: Strategy = Strategy {
        name: |_, _| Vec::new(),
        allow_unconditional_update: false,
        validate: |object, errors| bundle::bundle(object, true, errors),
        validate_update: bundle::bundle_update,
        selectable: &[("spec.signerName", "/spec/signerName", "")],
        ..GENERIC
    };
    const POD_REQUEST: Strategy = Strategy {
        allow_unconditional_update: false,
        prepare_for_update: keep_for_status_update,
        validate: pod_request::request,
        // Status validation also needs the time, so the API server calls `pod_request::status_update`.
        validate_update: |new, old, subresource, errors| {
            if subresource.is_empty() {
                unchanged(&new["spec"], &old["spec"], &Path::new("spec"), errors);
            }
        },
        selectable: &[
            ("spec.nodeName", "/spec/nodeName", ""),
            ("spec.podName", "/spec/podName", ""),
            ("spec.signerName", "/spec/signerName", ""),
        ],
        ..GENERIC
    };
    Some(match kind {
        "CertificateSigningRequest" => &REQUEST,
        "ClusterTrustBundle" => &BUNDLE,
        "PodCertificateRequest" => &POD_REQUEST,
        _ => return None,
    })
}
