//! Stores the claims of all nodes in ConfigMaps, so that a join reads and writes only a few of them.
//!
//! Every change goes into one ConfigMap, the head, whose resourceVersion keeps two servers from giving away the
//! same thing. When the head is full, its claims move into a segment. Segments never change, so a server reads each
//! once. A claim in the head or in a later segment replaces an earlier one with that name.
//!
//! **Invariant.** A segment counts only while the head names it. It is created before, and deleted after.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use api::core::v1::ConfigMap;
use api::meta::v1::ObjectMeta;
use client::{Client, Kind as _, ListParams, optional};
use ordered::CollectOrdered;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use settings::join_token::NAMESPACE;
use sha2::{Digest as _, Sha256};

use super::plan::{Claim, Claims, Origin};

pub const HEAD: &str = "corten-node-claims";
/// The keys' suffixes are the versions of the format. This one has [`Claims`]: in a segment, and in a head that has
/// never had segments.
pub const CLAIMS_KEY: &str = "claims.v1";
/// It has a [`Head`].
const HEAD_KEY: &str = "claims.v2";
/// Its value is the [`Head::generation`] for which the segment was created.
const SEGMENT_LABEL: &str = "corten.dev/node-claims-generation";
pub const MAX_RECENT_CLAIMS: usize = 200;
/// A ConfigMap holds 1 MiB, and a worker's claim has less than 800 bytes.
const MAX_SEGMENT_CLAIMS: usize = 1000;
/// Up to this number of claims, those that have lapsed stay, so that a node whose Node was deleted can register
/// again and renew its certificates.
const MAX_LAPSED_CLAIMS: usize = 1000;

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    /// Counts the changes of `segments`.
    generation: u64,
    /// Oldest first.
    segments: Vec<String>,
    /// How many claims the last compaction has kept.
    compacted_claims: usize,
    recent: Claims,
}

/// The claims of the segments that have been read.
#[derive(Default)]
struct Archive {
    segments: Vec<String>,
    claims: Claims,
    /// Including those that a later one has replaced.
    stored_claims: usize,
    /// These two may have names whose current claim no longer fits.
    by_address: BTreeSet<(IpAddr, String)>,
    servers: BTreeSet<String>,
}

impl Archive {
    fn add(&mut self, segment: String, claims: Claims) {
        self.segments.push(segment);
        self.stored_claims += claims.0.len();
        for (name, claim) in claims.0 {
            self.by_address.extend(claim.addresses.iter().map(|address| (*address, name.clone())));
            self.servers.extend((claim.origin == Origin::Server).then(|| name.clone()));
            self.claims.0.insert(name, claim);
        }
    }

    fn holders(&self, address: IpAddr) -> impl Iterator<Item = &String> {
        let from_address = self.by_address.range((address, String::new())..);
        from_address.take_while(move |(own, _)| *own == address).map(|(_, name)| name)
    }
}

/// The claims as of the last [`Ledger::refresh`]. A write fails with a conflict if they have changed since.
#[derive(Default)]
pub struct Ledger {
    /// The head's. It has no resourceVersion if there is no head yet.
    metadata: ObjectMeta,
    head: Head,
    archive: Archive,
}

impl Ledger {
    pub async fn read(client: &Client) -> Result<Ledger> {
        let mut ledger = Ledger::default();
        ledger.refresh(client).await.map(|()| ledger)
    }

    pub async fn refresh(&mut self, client: &Client) -> Result<()> {
        self.read_head(client).await?;
        while let Some(name) = self.head.segments.get(self.archive.segments.len()).cloned() {
            let map = optional(client.get::<ConfigMap>(NAMESPACE, &name).await);
            match map.with_context(|| format!("reading the ConfigMap {name}"))? {
                Some(map) => self.archive.add(name, decode(&map, CLAIMS_KEY)?),
                None => {
                    // Another server may have just replaced the segments.
                    self.read_head(client).await?;
                    ensure!(
                        !self.head.segments.contains(&name),
                        "the ConfigMap {NAMESPACE}/{name} is lost: restore it, or delete {HEAD} to start anew"
                    );
                }
            }
        }
        Ok(())
    }

    async fn read_head(&mut self, client: &Client) -> Result<()> {
        let map = optional(client.get::<ConfigMap>(NAMESPACE, HEAD).await);
        (self.head, self.metadata) = match map.with_context(|| format!("reading the ConfigMap {HEAD}"))? {
            Some(map) if map.data.as_ref().is_some_and(|data| data.contains_key(HEAD_KEY)) => {
                (decode(&map, HEAD_KEY)?, map.metadata)
            }
            Some(map) => (Head { recent: decode(&map, CLAIMS_KEY)?, ..Head::default() }, map.metadata),
            None => (Head::default(), metadata(HEAD)),
        };
        if !self.head.segments.starts_with(&self.archive.segments) {
            self.archive = Archive::default();
        }
        Ok(())
    }

    pub fn get(&self, name: &str) -> Option<&Claim> {
        self.head.recent.0.get(name).or_else(|| self.archive.claims.0.get(name))
    }

    pub fn all(&self) -> impl Iterator<Item = (&String, &Claim)> {
        let recent = &self.head.recent.0;
        recent.iter().chain(self.archive.claims.0.iter().filter(|(name, _)| !recent.contains_key(*name)))
    }

    /// The claims that can affect a decision on these names and addresses: their own, and the servers'.
    pub fn relevant(&self, names: &BTreeSet<String>, addresses: &BTreeSet<IpAddr>) -> Claims {
        let recent = self.head.recent.0.iter().filter(|(_, claim)| {
            claim.origin == Origin::Server || claim.addresses.iter().any(|own| addresses.contains(own))
        });
        let archived = addresses.iter().flat_map(|address| self.archive.holders(*address));
        let all = recent.map(|(name, _)| name).chain(archived).chain(&self.archive.servers).chain(names);
        Claims(all.filter_map(|name| Some((name.clone(), self.get(name)?.clone()))).collect_map())
    }

    /// Writes those of the claims that are new or have changed.
    pub async fn record(&mut self, client: &Client, claims: &Claims) -> Result<()> {
        let changed = claims.0.iter().filter(|(name, claim)| self.get(name) != Some(claim));
        let changed = Vec::from_iter(changed.map(|(name, claim)| (name.clone(), claim.clone())));
        if changed.is_empty() {
            return Ok(());
        }
        self.head.recent.0.extend(changed);
        self.write_head(client).await
    }

    pub fn is_full(&self) -> bool {
        self.head.recent.0.len() >= MAX_RECENT_CLAIMS
    }

    /// Whether the claims have doubled since the last compaction, which therefore costs a join little on average.
    pub fn needs_compaction(&self) -> bool {
        let stored = self.archive.stored_claims + self.head.recent.0.len();
        stored > MAX_LAPSED_CLAIMS.max(2 * self.head.compacted_claims)
    }

    /// Moves the head's claims into a segment.
    pub async fn archive(&mut self, client: &Client) -> Result<()> {
        let recent = std::mem::take(&mut self.head.recent);
        self.append_segments(client, Vec::from_iter(recent.0)).await
    }

    /// Replaces all segments, and empties the head.
    pub async fn compact(
        &mut self,
        client: &Client,
        is_in_force: impl Fn(&str, &Claim) -> bool,
    ) -> Result<()> {
        let mut claims = Vec::from_iter(self.all().map(|(name, claim)| (name.clone(), claim.clone())));
        if claims.len() > MAX_LAPSED_CLAIMS {
            claims.retain(|(name, claim)| claim.origin != Origin::Token || is_in_force(name, claim));
        }
        self.head =
            Head { generation: self.head.generation, compacted_claims: claims.len(), ..Head::default() };
        self.append_segments(client, claims).await?;
        self.delete_unused_segments(client).await.context("deleting old segments of the nodes' claims")
    }

    async fn append_segments(&mut self, client: &Client, claims: Vec<(String, Claim)>) -> Result<()> {
        self.head.generation += 1;
        for chunk in claims.chunks(MAX_SEGMENT_CLAIMS) {
            let text = serde_json::to_string(&Claims(chunk.iter().cloned().collect_map()))?;
            // Two servers that race use one name only for the same content.
            let name =
                format!("{HEAD}-{}-{}", self.head.generation, hex::encode(&Sha256::digest(&text)[..8]));
            let labels =
                Some(ordered::btree_map([(SEGMENT_LABEL.to_owned(), self.head.generation.to_string())]));
            let metadata = ObjectMeta { labels, ..metadata(&name) };
            let segment = ConfigMap { immutable: Some(true), ..config_map(metadata, CLAIMS_KEY, text) };
            match client.create_without_response(&segment).await {
                Err(error) if error.is_already_exists() => {}
                created => created.with_context(|| format!("creating the ConfigMap {name}"))?,
            }
            self.head.segments.push(name);
        }
        self.write_head(client).await?;
        self.refresh(client).await
    }

    /// A segment of a later generation may be about to be named.
    async fn delete_unused_segments(&self, client: &Client) -> Result<()> {
        let maps = client.dynamic(&ConfigMap::gvr());
        for map in maps.list_metadata(NAMESPACE, &ListParams::labels(SEGMENT_LABEL)).await?.items {
            let ObjectMeta { name, labels, .. } = map.metadata;
            let generation = labels.and_then(|all| all.get(SEGMENT_LABEL)?.parse::<u64>().ok());
            if let Some(name) = name.filter(|name| !self.head.segments.contains(name))
                && generation.is_some_and(|own| own <= self.head.generation)
            {
                optional(maps.delete(NAMESPACE, &name, &Default::default()).await)?;
            }
        }
        Ok(())
    }

    async fn write_head(&mut self, client: &Client) -> Result<()> {
        let (key, text) = match self.head.generation {
            0 => (CLAIMS_KEY, serde_json::to_string(&self.head.recent)?),
            _ => (HEAD_KEY, serde_json::to_string(&self.head)?),
        };
        let map = config_map(self.metadata.clone(), key, text);
        let written = match map.metadata.resource_version {
            Some(_) => client.update_brief(&map).await,
            None => client.create_brief(&map).await,
        };
        let written = written.with_context(|| format!("writing the ConfigMap {HEAD}"))?.metadata;
        (self.metadata.uid, self.metadata.resource_version) = (written.uid, written.resource_version);
        Ok(())
    }
}

fn metadata(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some(NAMESPACE.to_owned()), ..ObjectMeta::default() }
}

fn config_map(metadata: ObjectMeta, key: &str, text: String) -> ConfigMap {
    ConfigMap { metadata, data: Some(ordered::btree_map([(key.to_owned(), text)])), ..ConfigMap::default() }
}

fn decode<T: DeserializeOwned>(map: &ConfigMap, key: &str) -> Result<T> {
    let (name, text) = (map.metadata.name.as_deref(), map.data.as_ref().and_then(|data| data.get(key)));
    text.and_then(|text| serde_json::from_str(text).ok()).with_context(|| {
        let name = name.unwrap_or_default();
        format!("the ConfigMap {NAMESPACE}/{name} is damaged, or from a newer version of Corten")
    })
}
