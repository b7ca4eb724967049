//! Turns a [`TableUpdate`] into keyed JSON values and back. Those can be stored and passed on by a process that
//! does not understand them.
//!
//! A field of a foreign type is serialized with `#[serde(with = "As::<Vec<Text>>")]` or the like.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::Key;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use ipnet::IpNet;
use regex::bytes::Regex;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_with::{DeserializeAs, SerializeAs};

use super::{Match, Route, ServicePort, Source, TableUpdate, compile_regex};

/// `None` removes a key.
pub type EncodedChanges = Vec<(String, Option<Box<RawValue>>)>;

#[derive(Serialize, Deserialize)]
enum EntryKey {
    Host(String),
    Gateways,
    DefaultCertificate,
    Endpoints(ServicePort),
    Source(Source),
    Challenge(String),
}

#[derive(Debug, thiserror::Error)]
#[error("the routing entry {key} cannot be read: {cause}")]
pub struct DecodeError {
    key: String,
    cause: serde_json::Error,
}

fn encode(key: EntryKey, value: Option<impl Serialize>) -> (String, Option<Box<RawValue>>) {
    const REASON: &str = "the model's maps have strings or numbers as keys";
    let value = value.map(|value| serde_json::value::to_raw_value(&value).expect(REASON));
    (serde_json::to_string(&key).expect(REASON), value)
}

/// Reads values, and collects the errors.
#[derive(Default)]
struct Decoder(Vec<DecodeError>);

impl Decoder {
    fn read<T: DeserializeOwned>(&mut self, key: &str, text: Option<&str>) -> Option<T> {
        serde_json::from_str(text?)
            .map_err(|cause| self.0.push(DecodeError { key: key.to_owned(), cause }))
            .ok()
    }
}

impl TableUpdate {
    pub fn encode(self) -> EncodedChanges {
        let TableUpdate { hosts, gateways, default_certificate, endpoints, sources, challenges } = self;
        let gateways = gateways.map(|ports| Some(ports).filter(|ports| !ports.is_empty()));
        let mut all = Vec::new();
        all.extend(hosts.into_iter().map(|(name, host)| encode(EntryKey::Host(name), host)));
        all.extend(gateways.map(|ports| encode(EntryKey::Gateways, ports)));
        all.extend(default_certificate.map(|it| encode(EntryKey::DefaultCertificate, it)));
        all.extend(endpoints.into_iter().map(|(target, set)| encode(EntryKey::Endpoints(target), set)));
        all.extend(
            sources.into_iter().map(|(it, exists)| encode(EntryKey::Source(it), exists.then_some(true))),
        );
        all.extend(challenges.into_iter().map(|(token, text)| encode(EntryKey::Challenge(token), text)));
        all
    }

    /// An entry that cannot be read is removed. A host then stays without routes, so that its requests do not
    /// go to another.
    pub fn decode<'a>(
        changes: impl IntoIterator<Item = (&'a str, Option<&'a RawValue>)>,
    ) -> (TableUpdate, Vec<DecodeError>) {
        let (mut update, mut decoder) = (TableUpdate::default(), Decoder::default());
        for (key, value) in changes {
            let value = value.map(RawValue::get);
            match decoder.read(key, Some(key)) {
                Some(EntryKey::Host(name)) => {
                    update.hosts.push((name, value.map(|_| decoder.read(key, value).unwrap_or_default())));
                }
                Some(EntryKey::Gateways) => {
                    update.gateways = Some(decoder.read(key, value).unwrap_or_default())
                }
                Some(EntryKey::DefaultCertificate) => {
                    update.default_certificate = Some(decoder.read(key, value))
                }
                Some(EntryKey::Endpoints(target)) => {
                    update.endpoints.push((target, decoder.read(key, value)))
                }
                Some(EntryKey::Source(source)) => update.sources.push((source, value.is_some())),
                Some(EntryKey::Challenge(token)) => update.challenges.push((token, decoder.read(key, value))),
                None => {}
            }
        }
        (update, decoder.0)
    }
}

/// Serializes a foreign type as a string.
pub struct Text;

/// Each type with its functions to and from a string.
macro_rules! as_text {
    ($($type:ty: $write:expr, $read:expr;)*) => {$(
        impl SerializeAs<$type> for Text {
            fn serialize_as<S: Serializer>(value: &$type, serializer: S) -> Result<S::Ok, S::Error> {
                let write: fn(&$type) -> String = $write;
                serializer.serialize_str(&write(value))
            }
        }

        impl<'de> DeserializeAs<'de, $type> for Text {
            fn deserialize_as<D: Deserializer<'de>>(deserializer: D) -> Result<$type, D::Error> {
                let read: fn(&str) -> Option<$type> = $read;
                let text = String::deserialize(deserializer)?;
                read(&text).ok_or_else(|| D::Error::custom(concat!("not a ", stringify!($type))))
            }
        }
    )*};
}

as_text! {
    Authority: ToString::to_string, |text| text.parse().ok();
    HeaderName: ToString::to_string, |text| text.parse().ok();
    // Each comes from a string of the API.
    HeaderValue: |it| String::from_utf8_lossy(it.as_bytes()).into(), |text| HeaderValue::from_bytes(text.as_bytes()).ok();
    IpNet: ToString::to_string, |text| text.parse().ok();
    Method: ToString::to_string, |text| text.parse().ok();
    StatusCode: |it| it.as_str().into(), |text| text.parse().ok();
    Regex: ToString::to_string, |text| compile_regex(text).ok();
    Key: |it| format!("{}/{}", it.namespace, it.name), |text| text.split_once('/').map(|(a, b)| Key::new(a, b));
    ServerName<'static>: |it| it.to_str().into(), |text| text.to_owned().try_into().ok();
    CertificateDer<'static>: |it| STANDARD.encode(it), |text| STANDARD.decode(text).ok().map(Into::into);
    CertificateRevocationListDer<'static>: |it| STANDARD.encode(it), |text| STANDARD.decode(text).ok().map(Into::into);
    PrivateKeyDer<'static>: |it| STANDARD.encode(it.secret_der()), |text| STANDARD.decode(text).ok()?.try_into().ok();
}

/// Serializes a [`HeaderMap`] as a list of pairs.
pub struct Headers;

impl SerializeAs<HeaderMap> for Headers {
    fn serialize_as<S: Serializer>(headers: &HeaderMap, serializer: S) -> Result<S::Ok, S::Error> {
        <Vec<(&Text, &Text)>>::serialize_as(&Vec::from_iter(headers), serializer)
    }
}

impl<'de> DeserializeAs<'de, HeaderMap> for Headers {
    fn deserialize_as<D: Deserializer<'de>>(deserializer: D) -> Result<HeaderMap, D::Error> {
        let pairs: Vec<(HeaderName, HeaderValue)> = <Vec<(Text, Text)>>::deserialize_as(deserializer)?;
        Ok(HeaderMap::from_iter(pairs))
    }
}

/// Serializes a host's routes, each once however many matches it has.
pub struct SharedRoutes;

impl SerializeAs<Vec<(Match, Arc<Route>)>> for SharedRoutes {
    fn serialize_as<S: Serializer>(all: &Vec<(Match, Arc<Route>)>, serializer: S) -> Result<S::Ok, S::Error> {
        let (mut indexes, mut routes, mut matches) = (HashMap::new(), Vec::new(), Vec::new());
        for (condition, route) in all {
            let index = indexes.entry(Arc::as_ptr(route)).or_insert_with(|| {
                routes.push(route);
                routes.len() - 1
            });
            matches.push((condition, *index));
        }
        (routes, matches).serialize(serializer)
    }
}

impl<'de> DeserializeAs<'de, Vec<(Match, Arc<Route>)>> for SharedRoutes {
    fn deserialize_as<D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(Match, Arc<Route>)>, D::Error> {
        let (routes, matches) = <(Vec<Arc<Route>>, Vec<(Match, usize)>)>::deserialize(deserializer)?;
        let pair = |(condition, index): (Match, usize)| Some((condition, routes.get(index)?.clone()));
        matches.into_iter().map(pair).collect::<Option<_>>().ok_or_else(|| D::Error::custom("no such route"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::VirtualHost;

    #[test]
    fn a_host_of_a_later_release_serves_nothing() {
        let host = Arc::new(VirtualHost { has_tls: true, ..VirtualHost::default() });
        let update = TableUpdate { hosts: vec![("a.test".into(), Some(host))], ..TableUpdate::default() };
        let (key, value) = update.encode().remove(0);
        let decode = |text: String| {
            let (update, errors) =
                TableUpdate::decode([(&*key, Some(&*RawValue::from_string(text).unwrap()))]);
            (update.hosts[0].1.as_ref().unwrap().has_tls, errors.len())
        };
        let text = value.unwrap().get().to_owned();
        assert_eq!(decode(text.clone()), (true, 0));
        assert_eq!(decode(text.replacen('{', r#"{"protection":1,"#, 1)), (false, 1));
    }
}
