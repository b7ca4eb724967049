//! Decides which certificates to order, and when. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::ByteString;
use api::core::v1::{ObjectReference, Secret};
use client::{Key, Object as _};
use x509_parser::extensions::GeneralName;

use super::order::Certificate;
use crate::translate::{Ingress, Warning};

/// Marks our Secrets. Its value is the server that has issued the certificate.
const ANNOTATION: &str = "corten.dev/acme-server";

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
}

/// A certificate is renewed after two thirds of its life. `now` is in seconds since the epoch.
pub fn decide(secret: Option<&Secret>, hosts: &BTreeSet<String>, server: &str, now: i64) -> Action {
    let Some(secret) = secret else { return Action::Order };
    let Some(issuer) = secret.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION)) else {
        return Action::LeaveAlone;
    };
    let due = || {
        let (_, pem) = x509_parser::pem::parse_x509_pem(&secret.data.as_ref()?.get("tls.crt")?.0).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = &certificate.subject_alternative_name().ok()??.value.general_names;
        let (from, to) =
            (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp());
        hosts
            .iter()
            .all(|host| names.contains(&GeneralName::DNSName(host)))
            .then_some(from + (to - from) * 2 / 3)
    };
    match due().filter(|due| issuer == server && *due > now) {
        Some(due) => Action::Wait(Duration::from_secs(due.abs_diff(now))),
        None => Action::Order,
    }
}

pub fn secret(key: &Key, old: Option<&Secret>, certificate: &Certificate, server: &str) -> Secret {
    let mut secret =
        old.cloned().unwrap_or(Secret { type_: Some("kubernetes.io/tls".into()), ..Secret::default() });
    (secret.metadata.namespace, secret.metadata.name) = (Some(key.namespace.clone()), Some(key.name.clone()));
    secret.metadata.annotations.get_or_insert_default().insert(ANNOTATION.into(), server.into());
    let files = [("tls.crt", &certificate.chain), ("tls.key", &certificate.key)];
    secret.data =
        Some(BTreeMap::from(files.map(|(name, text)| (name.into(), ByteString(text.clone().into_bytes())))));
    secret
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn only_our_secrets_are_renewed_when_due_or_outdated() {
        let mut params = rcgen::CertificateParams::new(["a.example".to_owned()]).unwrap();
        (params.not_before, params.not_after) =
            (rcgen::date_time_ymd(1970, 1, 1), rcgen::date_time_ymd(1970, 1, 4));
        let chain = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        let ours = secret(&Key::new("n", "s"), None, &Certificate { chain, key: String::new() }, "first");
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
