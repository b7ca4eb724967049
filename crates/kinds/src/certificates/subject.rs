//! Parses the subject of a CSR. Validation, admission and the signers all use this code, so that the subject
//! that is checked is the one that is signed.

use go_compat::pem;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::der_parser::der::Tag;
use x509_parser::prelude::FromDer;
use x509_parser::x509::AttributeTypeAndValue;

/// The user and groups that a certificate for this request authenticates as.
#[derive(Debug, PartialEq, Eq)]
pub struct Subject {
    /// The last common name, as in Go; empty if there is none.
    pub common_name: String,
    pub organizations: Vec<String>,
}

/// The DER of the request in PEM text, taken from the first valid block.
///
/// # Errors
/// There is no valid block, or it has another type.
pub fn request_der(text: &[u8]) -> Result<Vec<u8>, String> {
    let block = pem::blocks(text).into_iter().next().filter(|block| block.label == "CERTIFICATE REQUEST");
    block.map(|block| block.content).ok_or_else(|| "PEM block type must be CERTIFICATE REQUEST".to_owned())
}

/// The value of an attribute, in any of the string types that Go accepts.
pub fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (pairs, []) = value.data.as_chunks() else { return None };
            let units: Vec<u16> = pairs.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(units.strip_suffix(&[0]).unwrap_or(&units)).ok()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

impl Subject {
    /// The subject of a PKCS #10 request in PEM.
    ///
    /// # Errors
    /// There is no valid request, or one of its names is not a string. Another signer might still interpret
    /// such a name.
    pub fn of_request(text: &[u8]) -> Result<Subject, String> {
        let der = request_der(text)?;
        let (_, request) = X509CertificationRequest::from_der(&der).map_err(|error| error.to_string())?;
        let subject = &request.certification_request_info.subject;
        let read = |attribute| attribute_text(attribute).ok_or("a name in its subject is not a string");
        Ok(Subject {
            common_name: subject.iter_common_name().last().map(read).transpose()?.unwrap_or_default(),
            organizations: subject.iter_organization().map(read).collect::<Result<_, _>>()?,
        })
    }
}
