//! Whom a certificate request is for. Validation, admission and the signers all read it here: what one of them has judged
//! must be what the next one signs.

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::der_parser::der::Tag;
use x509_parser::prelude::FromDer;
use x509_parser::x509::AttributeTypeAndValue;

use super::pem;

/// Who has a certificate of this request is this user, in these groups.
#[derive(Debug, PartialEq, Eq)]
pub struct Subject {
    /// The last of them, as for Go; empty without any.
    pub common_name: String,
    pub organizations: Vec<String>,
}

/// The request in a text of PEM, in DER: its first block that can be read.
///
/// # Errors
/// When that is none, or something else.
pub fn request_der(text: &[u8]) -> Result<Vec<u8>, String> {
    let block = pem::blocks(text).into_iter().next().filter(|block| block.label == "CERTIFICATE REQUEST");
    block.map(|block| block.content).ok_or_else(|| "PEM block type must be CERTIFICATE REQUEST".to_owned())
}

/// The value of an attribute, in any of the types of text that Go reads.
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
    /// Of a PKCS #10 request in PEM.
    ///
    /// # Errors
    /// When there is none, or a name in it is no text: another signer might read it all the same.
    pub fn of_request(text: &[u8]) -> Result<Subject, String> {
        let der = request_der(text)?;
        let (_, request) = X509CertificationRequest::from_der(&der).map_err(|error| error.to_string())?;
        let subject = &request.certification_request_info.subject;
        let read = |attribute| attribute_text(attribute).ok_or("a name in its subject is no text");
        Ok(Subject {
            common_name: subject.iter_common_name().last().map(read).transpose()?.unwrap_or_default(),
            organizations: subject.iter_organization().map(read).collect::<Result<_, _>>()?,
        })
    }
}
