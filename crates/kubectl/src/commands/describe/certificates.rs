//! Describes CertificateSigningRequests.

use std::net::IpAddr;

use tree::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::der_parser::der::Tag;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;
use x509_parser::x509::AttributeTypeAndValue;

use super::description::{CREATED, Description, INLINE_ANNOTATIONS, NAME};
use super::values::{bytes, find, join};
use crate::object::ValueExt as _;
use crate::{Result, error};

const SINGLE_ATTRIBUTES: [(&str, &str); 2] = [("Common Name", "2.5.4.3"), ("Serial Number", "2.5.4.5")];
const REPEATED_ATTRIBUTES: [(&str, &str); 7] = [
    ("Organization", "2.5.4.10"),
    ("Organizational Unit", "2.5.4.11"),
    ("Country", "2.5.4.6"),
    ("Locality", "2.5.4.7"),
    ("Province", "2.5.4.8"),
    ("StreetAddress", "2.5.4.9"),
    ("PostalCode", "2.5.4.17"),
];

pub fn describe(out: &mut Description, object: &Value) -> Result<()> {
    let pem = x509_parser::pem::parse_x509_pem(&bytes(&object["spec"]["request"])).ok().map(|(_, pem)| pem);
    let pem = pem
        .filter(|pem| pem.label.starts_with("CERTIFICATE"))
        .ok_or_else(|| error!("Error parsing CSR: PEM block type must be CERTIFICATE REQUEST"))?;
    let (_, request) =
        X509CertificationRequest::from_der(&pem.contents).map_err(|e| error!("Error parsing CSR: {e}"))?;
    out.lines(
        object,
        &[
            NAME,
            "Labels:\t{metadata.labels:pairs}",
            INLINE_ANNOTATIONS,
            CREATED,
            "Requesting User:\t{spec.username}",
            "Signer:\t{spec.signerName?}",
        ],
    );
    if let Some(seconds) = object["spec"]["expirationSeconds"].as_i64() {
        out.push(format_args!("Requested Duration:\t{}", apimachinery::time::human_duration(seconds)));
    }
    out.push(format_args!("Status:\t{}\nSubject:", status(&object["status"])));
    let attributes = |oid: &str| -> Vec<String> {
        let all = request.certification_request_info.subject.iter_attributes();
        all.filter(|attribute| attribute.attr_type().to_id_string() == oid).map(attribute_text).collect()
    };
    for (title, oid) in SINGLE_ATTRIBUTES {
        out.push(format_args!("\t{title}:\t{}", attributes(oid).pop().unwrap_or_default()));
    }
    for (title, oid) in REPEATED_ATTRIBUTES {
        list(out, title, &attributes(oid));
    }
    alternative_names(out, &request);
    Ok(())
}

fn status(status: &Value) -> String {
    let has = |condition| find(&status["conditions"], "type", condition).is_some();
    let decision = ["Denied", "Approved"].into_iter().find(|condition| has(condition)).unwrap_or("Pending");
    let is_issued = !status["certificate"].text().is_empty();
    join(
        [Some(decision), has("Failed").then_some("Failed"), is_issued.then_some("Issued")]
            .into_iter()
            .flatten(),
        ",",
    )
}

/// Decodes every string type that the signer accepts, so that an approver sees all that would be signed.
fn attribute_text(attribute: &AttributeTypeAndValue) -> String {
    let value = attribute.attr_value();
    match value.tag() {
        Tag::T61String => value.data.iter().copied().map(char::from).collect(),
        Tag::BmpString => {
            let units: Vec<_> = value.data.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16_lossy(units.strip_suffix(&[0]).unwrap_or(&units))
        }
        _ => String::from_utf8_lossy(value.data).into_owned(),
    }
}

fn alternative_names(out: &mut Description, request: &X509CertificationRequest) {
    let (mut hosts, mut emails, mut uris, mut addresses) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for extension in request.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
        for name in &names.general_names {
            match *name {
                GeneralName::DNSName(host) => hosts.push(host.to_owned()),
                GeneralName::RFC822Name(email) => emails.push(email.to_owned()),
                GeneralName::URI(uri) => uris.push(uri.to_owned()),
                GeneralName::IPAddress(octets) => {
                    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
                    let address = v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from));
                    addresses.extend(address.map(|address| address.to_canonical().to_string()));
                }
                _ => {}
            }
        }
    }
    let lists =
        [("DNS Names", hosts), ("Email Addresses", emails), ("URIs", uris), ("IP Addresses", addresses)];
    if lists.iter().any(|(_, names)| !names.is_empty()) {
        out.push("Subject Alternative Names:");
    }
    for (title, names) in lists {
        list(out, title, &names);
    }
}

fn list(out: &mut Description, title: &str, values: &[String]) {
    if !values.is_empty() {
        out.push(format_args!("\t{title}:\t{}", values.join("\n\t\t")));
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn a_denial_outweighs_an_approval() {
        for (conditions, certificate, expected) in [
            (vec![], "", "Pending"),
            (vec!["Approved"], "eA==", "Approved,Issued"),
            (vec!["Approved", "Failed"], "", "Approved,Failed"),
            (vec!["Approved", "Denied"], "", "Denied"),
        ] {
            let conditions: Value = conditions.iter().map(|name| json!({"type": name})).collect();
            assert_eq!(status(&json!({"conditions": conditions, "certificate": certificate})), expected);
        }
    }
}
