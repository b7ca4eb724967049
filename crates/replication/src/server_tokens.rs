//! The control-plane tokens of `corten token`, which it reaches through the store's socket.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use etcd::proto::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest};
use machine::cluster_store::{call_error, local_client};
use process::world::World;
use settings::join_token::JoinToken;
use settings::{Directory, Settings};

use crate::token::{DEFAULT_TTL, MAX_TTL, PREFIX, TokenRecord};

/// Stores the token, which the store deletes when it expires.
pub async fn create(
    directory: &Directory,
    settings: &Settings,
    token: &JoinToken,
    ttl: Option<Duration>,
    description: &str,
) -> Result<TokenRecord> {
    if settings.etcd.is_some() {
        bail!(
            "this cluster uses --etcd-servers; only one with the built-in store can get more servers this way"
        );
    }
    let ttl = ttl.unwrap_or(DEFAULT_TTL);
    if ttl.as_secs() == 0 || ttl > MAX_TTL {
        bail!("--ttl: a control-plane token yields the CA's key, so it is valid for 1s to 24h");
    }
    let expires = World::real().clock.now().checked_add(ttl)?;
    let record = TokenRecord::new(token, expires, description);
    let store = local_client(directory)?;
    let grant = LeaseGrantRequest { ttl: ttl.as_secs().try_into()?, id: 0 };
    let lease = store
        .lease()
        .lease_grant(grant)
        .await
        .map_err(|status| call_error(status.message()))?
        .into_inner()
        .id;
    let put = PutRequest {
        key: format!("{PREFIX}{}", token.id).into(),
        value: serde_json::to_vec(&record)?.into(),
        lease,
        ..Default::default()
    };
    store.kv().put(put).await.map_err(|status| call_error(status.message()))?;
    Ok(record)
}

/// The tokens, with their IDs.
pub async fn list(directory: &Directory, settings: &Settings) -> Result<Vec<(String, TokenRecord)>> {
    if settings.etcd.is_some() {
        return Ok(Vec::new());
    }
    // A learner serves only such reads.
    let range = RangeRequest {
        key: PREFIX.into(),
        range_end: format!("{PREFIX}~").into(),
        serializable: true,
        ..Default::default()
    };
    let found =
        local_client(directory)?.kv().range(range).await.map_err(|status| call_error(status.message()))?;
    let read = |key: &[u8], value: &[u8]| {
        let id = String::from_utf8_lossy(&key[PREFIX.len()..]).into_owned();
        Ok((id, serde_json::from_slice(value).context("reading a control-plane token")?))
    };
    found.into_inner().kvs.iter().map(|kv| read(&kv.key, &kv.value)).collect()
}

/// Returns whether there was such a token.
pub async fn delete(directory: &Directory, settings: &Settings, id: &str) -> Result<bool> {
    if !list(directory, settings).await?.iter().any(|(listed, _)| listed == id) {
        return Ok(false);
    }
    let request = DeleteRangeRequest { key: format!("{PREFIX}{id}").into(), ..Default::default() };
    local_client(directory)?
        .kv()
        .delete_range(request)
        .await
        .map_err(|status| call_error(status.message()))?;
    Ok(true)
}
