//! What the cluster remembers about one set of hosts at one ACME server, in a Secret of `kube-system`. Times are
//! in seconds since the epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::ByteString;
use api::core::v1::Secret;
use api::meta::v1::{DeleteOptions, Preconditions};
use apimachinery::clock::Backoff;
use client::{Client, Key, ListParams, key_of};
use ordered::StableSort;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::NAMESPACE;
use super::certificate::{Certificate, Leaf};

const VERSION: u32 = 1;
const NAME_PREFIX: &str = "corten-acme-record-";
const SECRET_TYPE: &str = "corten.dev/acme-record";
const DATA_KEY: &str = "record.json";

/// The period of Let's Encrypt's longest limit, and so the longest pause that is kept.
const WEEK: i64 = 7 * 24 * 3600;
/// The pauses after failures, which stay within Let's Encrypt's five failures an hour.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(150), Duration::from_secs(6 * 3600));
const SECONDS_BETWEEN_CERTIFICATES: i64 = 10;

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    version: u32,
    server: String,
    pub hosts: BTreeSet<String>,
    /// The attempts since the last certificate.
    failures: u32,
    /// Until then the server gets no request about an order.
    pub not_before: i64,
    /// For each recent certificate, when it stops counting against the rate limit.
    counted_until: Vec<i64>,
    pub order: Option<PendingOrder>,
    /// By `NAMESPACE/NAME` of the Secret. No key is given to a second Secret.
    pub copies: BTreeMap<String, CertificateCopy>,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct PendingOrder {
    /// As in [`Record::copies`].
    pub secret: String,
    pub url: String,
    /// When it was last placed or resumed.
    pub attempted: i64,
    /// The certificate's, in PEM.
    pub key: String,
    /// The responses to its HTTP-01 challenges, by token.
    pub challenges: BTreeMap<String, String>,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct CertificateCopy {
    pub certificate: Certificate,
    pub delivery: Delivery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Delivery {
    /// It has not been seen in its Secret yet.
    Pending,
    Delivered,
    /// It was in its Secret, which was then deleted or emptied.
    Deleted,
}

impl Record {
    /// The time from which fewer than `limit` certificates count.
    pub fn time_with_fewer_than(&self, limit: usize) -> i64 {
        let mut times = self.counted_until.clone();
        times.stable_sort();
        times.into_iter().nth_back(limit - 1).unwrap_or(0)
    }

    /// An attempt counts as a failure until it succeeds, so that a server that keeps crashing backs off too.
    pub fn count_attempt(&mut self, now: i64) {
        self.failures = self.failures.saturating_add(1);
        self.back_off(now, 0);
    }

    /// `retry_after` is in seconds.
    pub fn back_off(&mut self, now: i64, retry_after: i64) {
        let pause = BACKOFF.delay(self.failures.saturating_sub(1)).as_secs().cast_signed();
        self.not_before = now + pause.max(retry_after).min(WEEK);
    }

    /// If we stop from here on, the next leader goes on at once.
    pub fn begin(&mut self, order: PendingOrder) {
        (self.order, self.not_before) = (Some(order), 0);
    }

    /// A certificate that lives less than a week counts only that long, or it could not be renewed in time.
    pub fn add_certificate(&mut self, secret: &str, certificate: Certificate, leaf: &Leaf, now: i64) {
        (self.order, self.failures, self.not_before) = (None, 0, now + SECONDS_BETWEEN_CERTIFICATES);
        self.counted_until.retain(|time| *time > now);
        self.counted_until.push(now + leaf.lifetime().min(WEEK));
        self.copies.retain(|_, copy| copy.certificate.leaf().is_some_and(|leaf| leaf.not_after > now));
        self.copies.insert(secret.to_owned(), CertificateCopy { certificate, delivery: Delivery::Pending });
    }

    /// Drops the times that only a clock far ahead of ours can have written.
    fn forget_distant_times(&mut self, now: i64) {
        let is_plausible = |time: &i64| *time <= now + 2 * WEEK;
        self.counted_until.retain(is_plausible);
        self.not_before = Some(self.not_before).filter(is_plausible).unwrap_or(0);
    }

    fn is_obsolete(&self, now: i64) -> bool {
        let expiries = self.copies.values().filter_map(|copy| Some(copy.certificate.leaf()?.not_after));
        // An order that was cut off has expired at the server by then.
        let attempted = self.order.as_ref().map(|order| order.attempted);
        expiries.chain([self.not_before]).chain(attempted).all(|time| time < now - WEEK)
    }

    fn parse(secret: &Secret) -> Result<Record, String> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        let (key, data) = (key_of(secret), secret.data.as_ref().and_then(|data| data.get(DATA_KEY)));
        let text = data.map_or(&[][..], |text| &text.0[..]);
        // The parser's message could quote a key.
        let damaged = |_| format!("the Secret {key} is damaged; delete it");
        match serde_json::from_slice::<Header>(text).map_err(damaged)?.version {
            VERSION => serde_json::from_slice(text).map_err(damaged),
            other => Err(format!("the Secret {key} has the format {other}; upgrade this server")),
        }
    }
}

/// The name begins with a host, for those who list the Secrets.
pub fn key(server: &str, hosts: &BTreeSet<String>) -> Key {
    let text = hosts.iter().fold(server.to_owned(), |text, host| text + " " + host);
    let hash = hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..10]);
    let host = String::from_iter(hosts.first().into_iter().flat_map(|host| host.chars().take(100)));
    Key::new(NAMESPACE, &format!("{NAME_PREFIX}{host}{}{hash}", if host.ends_with('.') { "" } else { "-" }))
}

pub fn is_record(secret: &Key) -> bool {
    secret.namespace == NAMESPACE && secret.name.starts_with(NAME_PREFIX)
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another writer was faster.
    #[error("the Secret {0} has changed meanwhile")]
    Conflict(Key),
    #[error("{0}")]
    Other(String),
}

pub async fn read_secret(client: &Client, key: &Key) -> Result<Option<Secret>, StoreError> {
    match client.get(&key.namespace, &key.name).await {
        Ok(secret) => Ok(Some(secret)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(StoreError::Other(format!("reading the Secret {key}: {}", error.chain()))),
    }
}

/// Creates a Secret without a resourceVersion, and replaces one that has not changed since it was read.
pub async fn write_secret(client: &Client, secret: &Secret) -> Result<Secret, StoreError> {
    let result = match secret.metadata.resource_version {
        Some(_) => client.update(secret).await,
        None => client.create(secret).await,
    };
    result.map_err(|error| match error.is_conflict() || error.is_already_exists() {
        true => StoreError::Conflict(key_of(secret)),
        false => StoreError::Other(format!("writing the Secret {}: {}", key_of(secret), error.chain())),
    })
}

/// A record, and the Secret that it was read from.
pub struct StoredRecord {
    pub record: Record,
    secret: Secret,
}

impl StoredRecord {
    pub async fn read(client: &Client, key: &Key) -> Result<Option<StoredRecord>, StoreError> {
        let Some(secret) = read_secret(client, key).await? else { return Ok(None) };
        Ok(Some(StoredRecord { record: Record::parse(&secret).map_err(StoreError::Other)?, secret }))
    }

    pub async fn read_or_new(
        client: &Client,
        server: &str,
        hosts: &BTreeSet<String>,
        now: i64,
    ) -> Result<StoredRecord, StoreError> {
        let key = key(server, hosts);
        if let Some(mut stored) = StoredRecord::read(client, &key).await? {
            stored.record.forget_distant_times(now);
            return Ok(stored);
        }
        let record =
            Record { version: VERSION, server: server.into(), hosts: hosts.clone(), ..Record::default() };
        let mut secret = Secret { type_: Some(SECRET_TYPE.into()), ..Secret::default() };
        (secret.metadata.namespace, secret.metadata.name) = (Some(key.namespace), Some(key.name));
        Ok(StoredRecord { record, secret })
    }

    pub fn key(&self) -> Key {
        key_of(&self.secret)
    }

    /// Of two servers that both take themselves for the leader, one fails here.
    pub async fn save(&mut self, client: &Client) -> Result<(), StoreError> {
        let text = serde_json::to_vec(&self.record).map_err(|error| StoreError::Other(error.to_string()))?;
        self.secret.data.get_or_insert_default().insert(DATA_KEY.into(), ByteString(text));
        self.secret = write_secret(client, &self.secret).await?;
        Ok(())
    }
}

/// Deletes the records whose certificates have expired, and whose last attempt is long past.
pub async fn delete_obsolete(client: &Client, now: i64) -> client::Result<()> {
    for secret in
        client.list::<Secret>(NAMESPACE, &ListParams::fields(format!("type={SECRET_TYPE}"))).await?.items
    {
        if Record::parse(&secret).is_ok_and(|record| record.is_obsolete(now)) {
            // The leader may have begun an order meanwhile, and every server cleans up.
            let resource_version = secret.metadata.resource_version.clone();
            let preconditions = Some(Preconditions { resource_version, uid: None });
            let options = DeleteOptions { preconditions, ..client::background() };
            match client.delete::<Secret>(NAMESPACE, &key_of(&secret).name, &options).await {
                Err(error) if error.is_conflict() || error.is_not_found() => {}
                deleted => deleted?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../../tests/golden/acme-record-1.json");

    fn parse(text: &str) -> Result<Record, String> {
        let data = BTreeMap::from([(DATA_KEY.to_owned(), ByteString(text.into()))]);
        Record::parse(&Secret { data: Some(data), ..Secret::default() })
    }

    #[test]
    fn format_1_opens_whole_under_the_same_name() {
        let record = parse(GOLDEN).unwrap();
        let golden: serde_json::Value = serde_json::from_str(GOLDEN).unwrap();
        assert_eq!(serde_json::to_value(&record).unwrap(), golden);
        assert_eq!(
            key(&record.server, &record.hosts).name,
            "corten-acme-record-a.example-2ccd11e9e4568ca33bf4"
        );
    }

    #[test]
    fn a_newer_or_damaged_record_is_refused_without_quoting_it() {
        let error = |text: &str| parse(text).err().unwrap();
        assert!(error(r#"{"version": 2}"#).ends_with("has the format 2; upgrade this server"));
        assert!(error(r#"{"version": 1, "failures": "key"}"#).ends_with("is damaged; delete it"));
        (0..GOLDEN.trim_end().len()).for_each(|end| assert!(error(&GOLDEN[..end]).contains("damaged")));
    }

    #[test]
    fn any_host_gives_a_valid_name() {
        for length in 1..=63 {
            let host = ["a".repeat(length), "b".repeat(63), "c".repeat(63), "d".repeat(61)].join(".");
            let name = key("server", &BTreeSet::from([host])).name;
            assert!(apimachinery::names::is_dns1123_subdomain(&name).is_empty(), "{name}");
        }
    }
}
