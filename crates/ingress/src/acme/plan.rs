//! Decides which certificates to order, and when. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use api::ByteString;
use api::core::v1::{ObjectReference, Secret};
use client::{Key, Object as _};
use ring::digest::{SHA256, digest};
use x509_parser::extensions::GeneralName;

use super::order::Certificate;
use crate::AGENT;
use crate::translate::{Ingress, Warning};

/// Marks the Secrets that we have created. Its value is the server that issued our last certificate for one.
const SERVER: &str = "corten.dev/acme-server";
/// The SHA-256 fingerprint of that certificate. Annotations stay when a user applies another one.
const FINGERPRINT: &str = "corten.dev/acme-certificate";

#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    pub secret: Key,
    pub hosts: Vec<String>,
    pub ingress: ObjectReference,
}

/// The certificates that an Ingress asks for. `is_own` tells whether it has a host's requests: a certificate
/// for any other host would let its namespace pose as that host.
pub fn requests(ingress: &Ingress, is_own: impl Fn(&str) -> bool) -> (Vec<Request>, Vec<Warning>) {
    let (mut requests, mut warnings) = (Vec::new(), Vec::new());
    let annotations = || ingress.metadata.annotations.iter().flatten();
    let opts_out = annotations().any(|(key, value)| key == "kubernetes.io/tls-acme" && value == "false");
    if opts_out || annotations().any(|(key, _)| key.starts_with("cert-manager.io/")) {
        return (requests, warnings);
    }
    for entry in ingress.spec.tls.iter().flatten() {
        let all = entry.hosts.iter().flatten();
        let hosts = Vec::from_iter(all.filter(|host| !host.starts_with('*') && is_own(host)).cloned());
        match entry.secret_name.as_deref().filter(|name| !name.is_empty()) {
            Some(name) => {
                let (secret, ingress) = (Key::new(ingress.namespace(), name), client::reference(ingress));
                requests.extend((!hosts.is_empty()).then_some(Request { secret, hosts, ingress }));
            }
            None => warnings.push(Warning::new(
                "CertificateFailed",
                "a tls entry gets no certificate without a secretName",
            )),
        }
    }
    (requests, warnings)
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Order,
    Wait(Duration),
    LeaveAlone,
    /// A user's certificate has replaced ours, and is due.
    Remind,
}

/// A certificate is renewed after two thirds of its life. `now` is in seconds since the epoch.
pub fn decide(secret: Option<&Secret>, hosts: &BTreeSet<String>, server: &str, now: i64) -> Action {
    let Some(secret) = secret else { return Action::Order };
    let Some(issuer) = annotation(secret, SERVER) else { return Action::LeaveAlone };
    let file =
        |name: &str| secret.data.as_ref().and_then(|data| data.get(name)).map_or(&[][..], |it| &it.0[..]);
    let chain = file("tls.crt");
    if chain.is_empty() && file("tls.key").is_empty() {
        return Action::Order;
    }
    let Some(leaf) = Leaf::read(chain) else { return Action::LeaveAlone };
    if annotation(secret, FINGERPRINT) != Some(leaf.fingerprint.as_str()) && !is_written_by_us(secret) {
        return if leaf.due > now { Action::LeaveAlone } else { Action::Remind };
    }
    if issuer == server && leaf.due > now && hosts.is_subset(&leaf.hosts) {
        Action::Wait(Duration::from_secs(leaf.due.abs_diff(now)))
    } else {
        Action::Order
    }
}

fn annotation<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    secret.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Whether the API server has recorded us as the last writer of the certificate. This identifies those that
/// were stored without a fingerprint.
fn is_written_by_us(secret: &Secret) -> bool {
    let entries = secret.metadata.managed_fields.iter().flatten();
    let ours = entries.filter(|entry| entry.manager.as_deref() == Some(AGENT));
    ours.filter_map(|entry| entry.fields_v1.as_ref()).any(|it| !it.0["f:data"]["f:tls.crt"].is_null())
}

/// The first certificate of a chain.
struct Leaf {
    fingerprint: String,
    hosts: BTreeSet<String>,
    /// When to renew it, in seconds since the epoch.
    due: i64,
}

impl Leaf {
    fn read(chain: &[u8]) -> Option<Leaf> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(chain).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = certificate.subject_alternative_name().ok()?.map(|it| &it.value.general_names);
        let hosts = names.into_iter().flatten().filter_map(|name| match name {
            GeneralName::DNSName(host) => Some((*host).to_owned()),
            _ => None,
        });
        let (from, to) =
            (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp());
        let sum = digest(&SHA256, &pem.contents);
        let fingerprint = hex::encode(sum);
        Some(Leaf { fingerprint, hosts: hosts.collect(), due: from + (to - from) * 2 / 3 })
    }
}

/// The other keys of `old` stay.
pub fn secret(key: &Key, old: Option<&Secret>, certificate: &Certificate, server: &str) -> Secret {
    let mut secret =
        old.cloned().unwrap_or(Secret { type_: Some("kubernetes.io/tls".into()), ..Secret::default() });
    (secret.metadata.namespace, secret.metadata.name) = (Some(key.namespace.clone()), Some(key.name.clone()));
    let annotations = secret.metadata.annotations.get_or_insert_default();
    annotations.insert(SERVER.into(), server.into());
    annotations
        .extend(Leaf::read(certificate.chain.as_bytes()).map(|it| (FINGERPRINT.into(), it.fingerprint)));
    for (name, text) in [("tls.crt", &certificate.chain), ("tls.key", &certificate.key)] {
        secret.data.get_or_insert_default().insert(name.into(), ByteString(text.clone().into_bytes()));
    }
    secret
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    /// Valid for the first three days of 1970.
    fn certificate(host: &str) -> Certificate {
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        (params.not_before, params.not_after) =
            (rcgen::date_time_ymd(1970, 1, 1), rcgen::date_time_ymd(1970, 1, 4));
        let chain = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        Certificate { chain, key: "key".into() }
    }

    #[test]
    fn a_certificate_is_renewed_only_if_we_stored_it() {
        let ours = secret(&Key::new("n", "s"), None, &certificate("a.example"), "server");
        let with = |name: &str, text: &str| {
            let mut secret = ours.clone();
            secret.data.as_mut().unwrap().insert(name.into(), ByteString(text.into()));
            secret
        };
        let without_fingerprint = |writer: &str| {
            let mut secret = ours.clone();
            secret.metadata.annotations.as_mut().unwrap().remove(FINGERPRINT);
            let entries = json!([{"manager": AGENT, "fieldsV1": {"f:data": {}, "f:type": {}}},
                {"manager": writer, "fieldsV1": {"f:data": {"f:tls.crt": {}, "f:tls.key": {}}}}]);
            secret.metadata.managed_fields = tree::from_value(entries).unwrap();
            secret
        };
        let (hosts, due) = (BTreeSet::from(["a.example".to_owned()]), 2 * 24 * 3600);
        for (secret, now, expect) in [
            (with("tls.crt", &certificate("*.example").chain), 0, Action::LeaveAlone),
            (with("tls.crt", &certificate("a.example").chain), due, Action::Remind),
            (with("tls.crt", "not PEM"), due, Action::LeaveAlone),
            (with("tls.crt", ""), due, Action::LeaveAlone),
            (Secret { data: None, ..ours.clone() }, 0, Action::Order),
            (without_fingerprint(AGENT), due, Action::Order),
            (without_fingerprint("kubectl-client-side-apply"), due, Action::Remind),
        ] {
            assert_eq!(decide(Some(&secret), &hosts, "server", now), expect, "{secret:?}");
        }
        let renewed =
            secret(&Key::new("n", "s"), Some(&with("ca.crt", "own")), &certificate("a.example"), "server");
        assert_eq!(renewed.data.as_ref().unwrap()["ca.crt"].0, b"own");
        assert_eq!(decide(Some(&renewed), &hosts, "server", due), Action::Order);
    }

    #[test]
    fn only_our_secrets_are_renewed_when_due_or_outdated() {
        let ours = secret(&Key::new("n", "s"), None, &certificate("a.example"), "first");
        let (foreign, day) = (Secret::default(), 24 * 3600);
        for (secret, hosts, server, now, expect) in [
            (None, "a.example", "first", 0, Action::Order),
            (Some(&foreign), "a.example", "first", 0, Action::LeaveAlone),
            (Some(&ours), "a.example", "first", day, Action::Wait(Duration::from_secs(day as u64))),
            (Some(&ours), "a.example", "first", 2 * day, Action::Order),
            (Some(&ours), "a.example b.example", "first", 0, Action::Order),
            (Some(&ours), "a.example", "second", 0, Action::Order),
        ] {
            let hosts = hosts.split(' ').map(str::to_owned).collect();
            assert_eq!(decide(secret, &hosts, server, now), expect, "{hosts:?} {server} {now}");
        }
    }

    #[test]
    fn an_ingress_gets_certificates_only_for_its_own_hosts() {
        let hosts = |annotations: tree::Value| {
            let tls =
                json!([{"secretName": "s", "hosts": ["own.example", "*.own.example", "other.example"]}]);
            let ingress =
                json!({"metadata": {"namespace": "n", "annotations": annotations}, "spec": {"tls": tls}});
            let (requests, _) =
                requests(&tree::from_value(ingress).unwrap(), |host| host.ends_with("own.example"));
            Vec::from_iter(requests.into_iter().flat_map(|request| request.hosts))
        };
        assert_eq!(hosts(json!({})), ["own.example"]);
        assert!(hosts(json!({"cert-manager.io/cluster-issuer": "a"})).is_empty());
        assert!(hosts(json!({"kubernetes.io/tls-acme": "false"})).is_empty());
    }
}
