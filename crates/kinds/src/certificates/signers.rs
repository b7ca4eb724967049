//! Parses a CSR, and checks it against the rules of the `kubernetes.io` signers (upstream's
//! `pkg/apis/certificates/helpers.go`).

use std::collections::BTreeSet;

use ordered::CollectOrdered;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Name;

use super::{attribute_text, is_self_signed, request_der};

pub const SERVING: &str = "kubernetes.io/kubelet-serving";
pub const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub const LEGACY: &str = "kubernetes.io/legacy-unknown";

/// The attributes of a subject that certificates carry, by the last number of `2.5.4.N`, in the order in which they
/// are written: country, province, locality, street, postal code, organization, unit, common name, serial number.
pub const ATTRIBUTES: [u8; 9] = [6, 8, 7, 9, 17, ORGANIZATION, 11, COMMON_NAME, SERIAL_NUMBER];
const ORGANIZATION: u8 = 10;
const COMMON_NAME: u8 = 3;
const SERIAL_NUMBER: u8 = 5;

/// The parts of a PKCS #10 request that are copied into a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ParsedCsr {
    /// By attribute. There is at most one common name and one serial number.
    pub subject: Vec<(u8, String)>,
    pub dns_names: Vec<String>,
    pub emails: Vec<String>,
    pub addresses: Vec<Vec<u8>>,
    pub uris: Vec<String>,
    /// `SubjectPublicKeyInfo` in DER.
    pub public_key: Vec<u8>,
}

impl ParsedCsr {
    /// Parses the first PEM block, and verifies its signature.
    ///
    /// # Errors
    /// It is not a valid PKCS #10 request.
    pub fn parse(text: &[u8]) -> Result<ParsedCsr, String> {
        let der = request_der(text)?;
        let (_, request) = X509CertificationRequest::from_der(&der).map_err(|error| error.to_string())?;
        if !is_self_signed(&request) {
            return Err("unable to verify certificate request signature".into());
        }
        let info = &request.certification_request_info;
        let mut csr = ParsedCsr {
            subject: subject(&info.subject),
            public_key: info.subject_pki.raw.to_vec(),
            ..ParsedCsr::default()
        };
        for extension in request.requested_extensions().into_iter().flatten() {
            let ParsedExtension::SubjectAlternativeName(names) = extension else { continue };
            for name in &names.general_names {
                match name {
                    GeneralName::DNSName(name) => csr.dns_names.push((*name).to_owned()),
                    GeneralName::RFC822Name(name) => csr.emails.push((*name).to_owned()),
                    GeneralName::URI(name) => csr.uris.push((*name).to_owned()),
                    GeneralName::IPAddress(bytes) if [4, 16].contains(&bytes.len()) => {
                        csr.addresses.push(bytes.to_vec());
                    }
                    GeneralName::IPAddress(_) => return Err("x509: cannot parse IP address".into()),
                    _ => {}
                }
            }
        }
        Ok(csr)
    }

    fn texts(&self, attribute: u8) -> impl Iterator<Item = &str> {
        self.subject.iter().filter(move |(kind, _)| *kind == attribute).map(|(_, text)| text.as_str())
    }

    pub fn common_name(&self) -> &str {
        self.texts(COMMON_NAME).next().unwrap_or_default()
    }
}

/// Attributes that certificates do not carry are left out: one of them could be a user's uid.
fn subject(name: &X509Name<'_>) -> Vec<(u8, String)> {
    let mut found: Vec<(u8, String)> = Vec::new();
    for attribute in name.iter_attributes() {
        // Compare by bytes, as admission does: the same OID also has longer encodings.
        let (&[0x55, 0x04, kind], Some(text)) = (attribute.attr_type().as_bytes(), attribute_text(attribute))
        else {
            continue;
        };
        if !ATTRIBUTES.contains(&kind) {
            continue;
        }
        if [COMMON_NAME, SERIAL_NUMBER].contains(&kind) {
            found.retain(|(other, _)| *other != kind);
        }
        found.push((kind, text));
    }
    found
}

fn are(usages: &[String], required: &[&str]) -> bool {
    let usages: BTreeSet<&str> = usages.iter().map(String::as_str).collect_set();
    usages == required.iter().copied().collect_set()
}

/// Whether the usages are `all`, sorted, or all but the one that only RSA keys need.
fn usages_fault(usages: &[String], all: [&str; 3]) -> Option<String> {
    let without: Vec<&str> = all.into_iter().filter(|usage| *usage != "key encipherment").collect();
    let fine = are(usages, &all) || are(usages, &without);
    (!fine).then(|| format!("usages did not match [{}]", all.join(" ")))
}

/// Why a signer rejects this request; `None` if it signs it.
pub fn rejection_reason(signer: &str, csr: &ParsedCsr, usages: &[String]) -> Option<String> {
    match signer {
        SERVING => serving_fault(csr, usages),
        KUBELET_CLIENT => kubelet_client_fault(csr, usages),
        CLIENT => client_fault(usages),
        // The approver is responsible for it.
        LEGACY => None,
        _ => Some(format!("unrecognized signerName: {signer:?}")),
    }
}

fn organization_fault(csr: &ParsedCsr) -> Option<String> {
    let wrong = !csr.texts(ORGANIZATION).eq(["system:nodes"]);
    wrong.then(|| "subject organization is not system:nodes".to_owned())
}

fn name_fault(csr: &ParsedCsr) -> Option<String> {
    let wrong = !csr.common_name().starts_with("system:node:");
    wrong.then(|| "subject common name does not begin with system:node:".to_owned())
}

fn no(names: bool, kind: &str) -> Option<String> {
    names.then(|| format!("{kind} subjectAltNames are not allowed"))
}

fn serving_fault(csr: &ParsedCsr, usages: &[String]) -> Option<String> {
    let nameless = csr.dns_names.is_empty() && csr.addresses.is_empty();
    organization_fault(csr)
        .or_else(|| nameless.then(|| "DNS or IP subjectAltName is required".to_owned()))
        .or_else(|| no(!csr.emails.is_empty(), "Email"))
        .or_else(|| no(!csr.uris.is_empty(), "URI"))
        .or_else(|| usages_fault(usages, ["digital signature", "key encipherment", "server auth"]))
        .or_else(|| name_fault(csr))
}

fn kubelet_client_fault(csr: &ParsedCsr, usages: &[String]) -> Option<String> {
    organization_fault(csr)
        .or_else(|| no(!csr.dns_names.is_empty(), "DNS"))
        .or_else(|| no(!csr.emails.is_empty(), "Email"))
        .or_else(|| no(!csr.addresses.is_empty(), "IP"))
        .or_else(|| no(!csr.uris.is_empty(), "URI"))
        .or_else(|| name_fault(csr))
        .or_else(|| usages_fault(usages, ["client auth", "digital signature", "key encipherment"]))
}

fn client_fault(usages: &[String]) -> Option<String> {
    const ALLOWED: [&str; 3] = ["digital signature", "key encipherment", "client auth"];
    if let Some(other) = usages.iter().find(|usage| !ALLOWED.contains(&usage.as_str())) {
        return Some(format!("invalid usage for client certificate: {other}"));
    }
    let missing = !usages.iter().any(|usage| usage == "client auth");
    missing.then(|| "missing required usage for client certificate: client auth".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use go_compat::pem;

    #[test]
    fn an_attribute_that_admission_does_not_know_is_not_signed() {
        let name = |id: &[u8]| {
            // SEQUENCE { SET { SEQUENCE { id, "g" } } }
            let n = id.len() as u8;
            let der = [&[0x30, n + 9, 0x31, n + 7, 0x30, n + 5, 0x06, n], id, b"\x0c\x01g"].concat();
            subject(&X509Name::from_der(&der).unwrap().1)
        };
        assert_eq!(name(&[0x55, 0x04, 0x0a]), [(ORGANIZATION, "g".to_owned())]);
        assert_eq!(name(&[0x55, 0x04, 0x80, 0x0a]), []);
    }

    /// `O=system:nodes,CN=system:node:a,dns=a,ip,email=x,uri=x`.
    fn parse_csr(text: &str) -> ParsedCsr {
        let mut csr = ParsedCsr::default();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (kind, value) = part.split_once('=').unwrap_or((part, ""));
            match kind {
                "O" => csr.subject.push((ORGANIZATION, value.into())),
                "CN" => csr.subject.push((COMMON_NAME, value.into())),
                "dns" => csr.dns_names.push(value.into()),
                "ip" => csr.addresses.push(vec![10, 0, 0, 1]),
                "email" => csr.emails.push(value.into()),
                "uri" => csr.uris.push(value.into()),
                other => panic!("{other}"),
            }
        }
        csr
    }

    #[test]
    fn who_gets_what() {
        const NODE: &str = "O=system:nodes,CN=system:node:a";
        let check = |signer: &str, text: &str, usages: &str, expect: &str| {
            let usages: Vec<String> =
                usages.split('+').filter(|u| !u.is_empty()).map(str::to_owned).collect();
            let got = rejection_reason(signer, &parse_csr(text), &usages).unwrap_or_default();
            assert_eq!(got, expect, "{signer} {text} {usages:?}");
        };
        let with = |more: &str| format!("{NODE},{more}");
        let (serve, client) =
            ("digital signature+key encipherment+server auth", "digital signature+client auth");
        let organization = "subject organization is not system:nodes";
        let name = "subject common name does not begin with system:node:";

        check(SERVING, &with("dns=a"), serve, "");
        check(SERVING, &with("ip"), "server auth+digital signature", "");
        check(SERVING, NODE, serve, "DNS or IP subjectAltName is required");
        check(SERVING, &with("dns=a,email=a@b"), serve, "Email subjectAltNames are not allowed");
        check(SERVING, &with("dns=a,uri=a:b"), serve, "URI subjectAltNames are not allowed");
        check(SERVING, "CN=system:node:a,dns=a", serve, organization);
        check(SERVING, &with("O=more,dns=a"), serve, organization);
        check(SERVING, "O=system:nodes,CN=a,dns=a", serve, name);
        let wrong = "usages did not match [digital signature key encipherment server auth]";
        check(SERVING, &with("dns=a"), client, wrong);
        check(SERVING, &with("dns=a"), "server auth", wrong);

        check(KUBELET_CLIENT, NODE, client, "");
        check(KUBELET_CLIENT, NODE, "digital signature+key encipherment+client auth", "");
        let wrong = "usages did not match [client auth digital signature key encipherment]";
        check(KUBELET_CLIENT, NODE, serve, wrong);
        check(KUBELET_CLIENT, "O=system:nodes,CN=jane", client, name);
        check(KUBELET_CLIENT, "O=system:masters,CN=system:node:a", client, organization);
        check(KUBELET_CLIENT, &with("dns=a"), client, "DNS subjectAltNames are not allowed");
        check(KUBELET_CLIENT, &with("ip"), client, "IP subjectAltNames are not allowed");
        check(KUBELET_CLIENT, &with("email=a"), client, "Email subjectAltNames are not allowed");
        check(KUBELET_CLIENT, &with("uri=a:b"), client, "URI subjectAltNames are not allowed");

        check(CLIENT, "O=any,CN=jane", "client auth", "");
        check(CLIENT, "CN=jane", client, "");
        check(CLIENT, "CN=jane", serve, "invalid usage for client certificate: server auth");
        let missing = "missing required usage for client certificate: client auth";
        check(CLIENT, "CN=jane", "digital signature", missing);
        check(CLIENT, "CN=jane", "", missing);
        check(LEGACY, "", "any", "");
        check("kubernetes.io/other", "", "", "unrecognized signerName: \"kubernetes.io/other\"");
    }

    #[test]
    fn what_a_request_says() {
        let jane = ParsedCsr::parse(include_bytes!("testdata/jane.csr")).unwrap();
        let text = |kind, text: &str| (kind, text.to_owned());
        // The email address and uid in the subject are not copied.
        assert_eq!(
            jane.subject,
            [text(ORGANIZATION, "dev"), text(ORGANIZATION, "ops"), text(COMMON_NAME, "jane")]
        );
        assert_eq!(
            (jane.dns_names, jane.emails),
            (vec!["jane.example".into()], vec!["jane@example.com".into()])
        );
        assert_eq!((jane.addresses, jane.uris), (vec![vec![192, 0, 2, 7]], vec!["spiffe://x/jane".into()]));
        let error = |text: &[u8]| ParsedCsr::parse(text).unwrap_err();
        assert_eq!(error(b"nothing"), "PEM block type must be CERTIFICATE REQUEST");
        let mut broken = pem::blocks(include_bytes!("testdata/jane.csr")).remove(0).content;
        *broken.last_mut().unwrap() ^= 1;
        let broken = pem::encode("CERTIFICATE REQUEST", &broken);
        assert_eq!(error(broken.as_bytes()), "unable to verify certificate request signature");
    }

    #[test]
    fn a_request_on_p521_is_read_as_the_api_server_has_taken_it() {
        let keys = include_str!("testdata/keys.txt");
        let request = keys.lines().find_map(|line| line.strip_prefix("p521 ")?.rsplit(' ').next()).unwrap();
        let pem =
            format!("-----BEGIN CERTIFICATE REQUEST-----\n{request}\n-----END CERTIFICATE REQUEST-----\n");
        assert_eq!(ParsedCsr::parse(pem.as_bytes()).err(), None);
    }
}
