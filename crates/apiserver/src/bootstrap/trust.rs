//! The `extension-apiserver-authentication` ConfigMap, which tells extension servers which CAs and proxies to
//! trust. It is the union of what all API servers have published. Otherwise two that differ, as during a CA
//! rotation, would overwrite each other. Expired CAs are removed.

use go_compat::pem;
use jiff::Timestamp;
use tree::{Map, Value, json};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authentication::Authenticator;

pub const NAME: &str = "extension-apiserver-authentication";

/// The desired `data` of the ConfigMap, merged with `stored`.
pub fn data(own: &Authenticator, stored: &Value, now: Timestamp) -> Map {
    let before = |key: &str| stored[key].as_str().unwrap_or_default();
    let mut data = Map::new();
    let proxy = own.request_header();
    let files =
        [("client-ca-file", own.client_ca()), ("requestheader-client-ca-file", proxy.map(|it| it.ca_pem()))];
    for (key, own) in files {
        let all = own.map(|own| authorities(&format!("{}\n{own}", before(key)), now));
        if let Some(all) = all.filter(|all| !all.is_empty()) {
            data.insert(key.into(), all.into());
        }
    }
    let Some(proxy) = proxy else { return data };
    let names = proxy.names();
    for (key, own) in [
        ("requestheader-allowed-names", proxy.allowed()),
        ("requestheader-extra-headers-prefix", &names.extra_prefix),
        ("requestheader-group-headers", &names.group),
        ("requestheader-uid-headers", &names.uid),
        ("requestheader-username-headers", &names.username),
    ] {
        let known: Vec<String> = serde_json::from_str(before(key)).unwrap_or_default();
        let all = each_once(known.iter().chain(own));
        if !all.is_empty() || key != "requestheader-uid-headers" {
            data.insert(key.into(), json!(all).to_string().into());
        }
    }
    data
}

/// The unexpired certificates of a PEM bundle.
fn authorities(text: &str, now: Timestamp) -> String {
    let lasts = |der: &Vec<u8>| {
        X509Certificate::from_der(der)
            .is_ok_and(|(_, it)| it.validity().not_after.timestamp() >= now.as_second())
    };
    let all = pem::blocks(text.as_bytes()).into_iter().map(|block| block.content).filter(lasts);
    each_once(all).iter().map(|der| pem::encode("CERTIFICATE", der)).collect()
}

fn each_once<T: PartialEq>(all: impl Iterator<Item = T>) -> Vec<T> {
    all.fold(Vec::new(), |mut found, one| {
        if !found.contains(&one) {
            found.push(one);
        }
        found
    })
}
