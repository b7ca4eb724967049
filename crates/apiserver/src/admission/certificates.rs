//! The certificate plugins: approving, signing and attesting each need permission for the specific signer,
//! and the client signer cannot be asked for a certificate of the administrators' group (upstream
//! `plugin/pkg/admission/certificates`).

use apimachinery::{field::quote, status::Status};
use base64::Engine as _;
use kinds::certificates::Subject;
use tree::{List, Value};

use super::{AdmissionAttributes, Operation, View, forbidden, is_about, text};
use crate::authorization::{self, PRIVILEGED_GROUP};

const GROUP: &str = "certificates.k8s.io";
const REQUESTS: &str = "certificatesigningrequests";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

pub fn approval(view: &View<'_>, a: &AdmissionAttributes<'_>, request: &Value) -> Result<(), Status> {
    let Some(old) = a.old.filter(|_| is_update(a, "approval")) else { return Ok(()) };
    may(view, a, request, ("approve", "approve requests with"), text(old, "/spec/signerName"))
}

pub fn signing(view: &View<'_>, a: &AdmissionAttributes<'_>, request: &Value) -> Result<(), Status> {
    let Some(old) = a.old.filter(|_| is_update(a, "status")) else { return Ok(()) };
    let same = |pointer: &str, empty: fn(&Value) -> bool| {
        let part = |object: &'_ Value| object.pointer(pointer).filter(|value| !empty(value)).cloned();
        part(old) == part(request)
    };
    let is_empty_list = |value: &Value| value.as_array().is_none_or(List::is_empty);
    if same("/status/certificate", Value::is_null) && same("/status/conditions", is_empty_list) {
        return Ok(());
    }
    may(view, a, request, ("sign", "sign requests with"), text(old, "/spec/signerName"))
}

pub fn attest(view: &View<'_>, a: &AdmissionAttributes<'_>, bundle: &Value) -> Result<(), Status> {
    let signer = text(bundle, "/spec/signerName");
    let writes = matches!(a.operation, Operation::Create | Operation::Update);
    // A bundle without a signer needs no permission. The garbage collector changes owners and finalizers.
    if !writes || !is_about(a, GROUP, "clustertrustbundles", a.subresource) || signer.is_empty() {
        return Ok(());
    }
    if a.old.is_some_and(|old| crate::meta::only_gc_fields_change(bundle, old)) {
        return Ok(());
    }
    may(view, a, bundle, ("attest", "attest for"), signer)
}

pub fn subject_restriction(_: &View<'_>, a: &AdmissionAttributes<'_>, request: &Value) -> Result<(), Status> {
    if a.operation != Operation::Create
        || !is_about(a, GROUP, REQUESTS, "")
        || text(request, "/spec/signerName") != CLIENT_SIGNER
    {
        return Ok(());
    }
    let subject =
        subject(request).map_err(|why| forbidden(a, request, format!("failed to parse CSR: {why}")))?;
    if subject.organizations.iter().any(|group| group == PRIVILEGED_GROUP) {
        let why = format!("use of {CLIENT_SIGNER} signer with {PRIVILEGED_GROUP} group is not allowed");
        return Err(forbidden(a, request, why));
    }
    Ok(())
}

/// The subject of a CertificateSigningRequest.
pub(super) fn subject(request: &Value) -> Result<Subject, String> {
    let pem = base64::engine::general_purpose::STANDARD.decode(text(request, "/spec/request"));
    Subject::of_request(&pem.unwrap_or_default())
}

fn is_update(a: &AdmissionAttributes<'_>, subresource: &str) -> bool {
    a.operation == Operation::Update && is_about(a, GROUP, REQUESTS, subresource)
}

fn may(
    view: &View<'_>,
    a: &AdmissionAttributes<'_>,
    object: &Value,
    (verb, words): (&str, &str),
    signer: &str,
) -> Result<(), Status> {
    if for_signer(verb, signer, view.may) {
        return Ok(());
    }
    Err(forbidden(a, object, format!("user not permitted to {words} signerName {}", quote(signer))))
}

/// Authorizes the verb on the signer `example.com/name`, then on all signers of its domain, `example.com/*`.
pub fn for_signer(verb: &str, signer: &str, may: impl Fn(&authorization::Attributes<'_>) -> bool) -> bool {
    let all = format!("{}/*", signer.split('/').next().unwrap_or_default());
    [signer, &all].into_iter().any(|name| {
        may(&authorization::Attributes {
            is_resource: true,
            verb,
            group: GROUP,
            version: "*",
            resource: "signers",
            name,
            ..Default::default()
        })
    })
}
