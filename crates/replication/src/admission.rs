//! The server's side of `corten join --control-plane`: checks the token, and hands over the CAs and the settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::Node;
use client::Client;
use etcd::{Put, Store};
use machine::certificates::succession::{CROSS_CERTIFICATES, RETIRED_CAS};
use machine::configs::membership::AdmissionConfig;
use machine::{encryption_keys, snapshots};
use node_link::address_conflicts;
use ordered::CollectOrdered;
use process::world::World;
use serde::{Deserialize, Serialize};
use settings::data_dir::learned::Learned;
use settings::join_token::JoinToken;
use settings::tokens::{NAMED_CAS, RETIRED_TOKENS};
use settings::{Directory, stored};
use tasks::Tasks;
use tokio::sync::Mutex;

use super::token::{self, TokenRecord};
use super::{Restart, peer_tls};
use crate::rotation_record::Rotation;

/// The files in `D/pki` that all members of the store share, a witness too.
pub const PEER_FILES: [&str; 2] = ["peer-ca.key", "peer-ca.crt"];
/// Those that only servers share.
pub const SERVER_FILES: [&str; 6] =
    ["ca.key", "ca.crt", "front-proxy-ca.key", "front-proxy-ca.crt", "sa.pub", "sa.key"];
/// Those that servers share once keys have been rotated or renewed.
pub const ROTATED_FILES: [&str; 5] =
    [CROSS_CERTIFICATES, RETIRED_CAS, encryption_keys::FILE, RETIRED_TOKENS, NAMED_CAS];
/// The response code that asks the client to repeat its request.
pub const TRY_AGAIN: u16 = 503;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    pub token_id: String,
    pub token_secret: String,
    /// Random, and the same in every attempt of one machine.
    pub claim: String,
    pub name: String,
    pub address: IpAddr,
    /// Those on the machine's other networks too.
    #[serde(default)]
    pub all_addresses: Vec<IpAddr>,
    pub witness: bool,
    /// The latest format of settings that the machine can read.
    #[serde(default)]
    pub settings_format: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    pub cluster_id: u64,
    /// The members' peer URLs, by ID.
    pub members: BTreeMap<u64, Vec<String>>,
    pub files: BTreeMap<String, String>,
    /// The responding server's, in their [`stored`] form. The new one takes those that concern the whole cluster.
    pub settings: serde_json::Value,
}

pub struct Admission {
    directory: Directory,
    config: AdmissionConfig,
    store: Store,
    /// An administrator's client, which exists only after the API server that needs this handler.
    pub admin: OnceLock<Client>,
    /// It contains the cluster's ID, which a first start learns as late. Set it before `admin`.
    pub snapshot_mark: OnceLock<String>,
    tasks: Tasks,
    /// Whether the restart as a member has been requested.
    is_converting: Mutex<bool>,
}

type Refusal = (u16, String);

impl Admission {
    /// `tasks` fail with a [`Restart`] when the store must become replicated.
    pub fn new(
        directory: &Directory,
        config: AdmissionConfig,
        store: &Store,
        tasks: Tasks,
    ) -> Arc<Admission> {
        Arc::new(Admission {
            directory: directory.clone(),
            config,
            store: store.clone(),
            admin: OnceLock::new(),
            snapshot_mark: OnceLock::new(),
            tasks,
            is_converting: Mutex::new(false),
        })
    }

    /// The response code and text for the body of a [`JoinRequest`].
    pub async fn respond(&self, body: &[u8]) -> (u16, String) {
        self.admit(body).await.map_or_else(|refusal| refusal, |text| (200, text))
    }

    pub fn check_store(&self) -> Result<(), Refusal> {
        if self.config.has_external_etcd {
            return Err((
                409,
                "this cluster uses --etcd-servers; only one with the built-in store can grow".to_owned(),
            ));
        }
        Ok(())
    }

    /// Makes a control-plane token valid.
    pub async fn add_token(&self, new: &JoinToken, ttl: Duration, description: &str) -> Result<()> {
        let record = TokenRecord::new(new, World::real().clock.now().checked_add(ttl)?, description);
        let lease = self.store.lease_grant(0, ttl.as_secs().try_into()?).await?.id;
        self.store
            .put(Put::new(format!("{}{}", token::PREFIX, new.id), serde_json::to_vec(&record)?).lease(lease))
            .await?;
        Ok(())
    }

    async fn admit(&self, body: &[u8]) -> Result<String, Refusal> {
        let request: JoinRequest =
            serde_json::from_slice(body).map_err(|_| (400, "not a join request".to_owned()))?;
        let unavailable = |error: etcd::Error| (TRY_AGAIN, error.to_string());
        self.store.linearizable().await.map_err(unavailable)?;
        let key = format!("{}{}", token::PREFIX, request.token_id);
        let unknown = || (401, token::TokenError::Unknown.to_string());
        let stored = self.store.get(key.as_bytes()).ok_or_else(unknown)?;
        let record: TokenRecord = serde_json::from_slice(&stored.value).map_err(|_| unknown())?;
        let redeemed = record.redeem(&request.token_secret, &request.claim, World::real().clock.now());
        let redeemed = redeemed.map_err(|why| (401, why.to_string()))?;
        // Before the token is used up, so that a mistake can be corrected.
        self.check_identity(&request).await?;
        let failed = |error: anyhow::Error| (500, format!("{error:#}"));
        if redeemed != record {
            let value = serde_json::to_vec(&redeemed).map_err(|error| failed(error.into()))?;
            let put = Put { lease: stored.lease, ..Put::new(key, value) };
            let written = self.store.put_if(put, stored.mod_revision).await.map_err(unavailable)?;
            written.map_err(|_| (TRY_AGAIN, "the token has changed meanwhile".to_owned()))?;
        }
        if !self.config.is_replicated {
            self.convert().await.map_err(failed)?;
            return Err((TRY_AGAIN, "the server is restarting to replicate its store".to_owned()));
        }
        self.response(request.witness).map_err(failed)
    }

    /// The token's holder gets the CA's key, so this guards only against mistakes.
    async fn check_identity(&self, request: &JoinRequest) -> Result<(), Refusal> {
        let JoinRequest { name, address, .. } = request;
        let conflict = |message: String| Err((409, message));
        if request.settings_format < stored::FORMAT {
            return conflict("this machine's Corten is older than the server's: upgrade it first".to_owned());
        }
        self.check_store()?;
        if let Some(rotation) = Rotation::in_progress(&self.store) {
            let command = rotation.scope.command();
            return conflict(format!(
                "the cluster's keys are being replaced: finish that first, with {command}"
            ));
        }
        if self.config.is_unreachable {
            return conflict(format!(
                "other machines cannot reach this server's node IP {}: restart it with --node-ip",
                self.config.peer_address.ip()
            ));
        }
        let is_ipv4 = self.config.ranges.is_primarily_ipv4();
        if self.config.ranges.has_ipv6() && address.is_ipv4() != is_ipv4 {
            let family = settings::ip::dual_stack::family_name(is_ipv4);
            return conflict(format!(
                "the servers reach each other over {family}: give --node-ip, with this machine's {family} address first"
            ));
        }
        let own = self.config.peer_address.ip();
        if *name != self.config.node_name && request.all_addresses.contains(&own) {
            return conflict(address_conflicts::refusal(&self.config.node_name, own));
        }
        let url = format!("https://{}", SocketAddr::new(*address, self.config.peer_address.port()));
        if *name == self.config.node_name || *address == self.config.peer_address.ip() {
            return conflict(format!(
                "{name} at {address} has the name or address of this server: give --node-name or --node-ip"
            ));
        }
        let members = self.store.members();
        let mut started = members.iter().filter(|member| member.is_started() && !member.peer_urls.is_empty());
        if let Some(other) = started.find(|member| (member.name == *name) != member.peer_urls.contains(&url))
        {
            return conflict(format!(
                "the server {0} has this name or address: give another, or run corten node remove {0}",
                other.name
            ));
        }
        let admin = self.admin.get().ok_or((TRY_AGAIN, "the server is starting".to_owned()))?;
        let node = match admin.get::<Node>("", name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            node => node.map_err(|error| (TRY_AGAIN, error.chain()))?,
        };
        let addresses = node.status.and_then(|status| status.addresses).unwrap_or_default();
        if !addresses.iter().any(|own| own.address == address.to_string()) {
            return conflict(format!(
                "another node is named {name}: give --node-name, or run corten node remove {name}"
            ));
        }
        Ok(())
    }

    /// Takes a snapshot, as the way back to a lone store, and restarts as the first member.
    async fn convert(&self) -> Result<()> {
        let mut is_converting = self.is_converting.lock().await;
        if *is_converting {
            return Ok(());
        }
        let address = self.config.peer_address;
        linux::tcp::bind(address)
            .await
            .with_context(|| format!("the server cannot listen on {address}; restart it with --peer-port"))?;
        let (directory, store, now) = (self.directory.clone(), self.store.clone(), World::real().clock.now());
        let mark = self.snapshot_mark.get().context("the server is starting")?;
        let folder = self.config.snapshot_dir.clone();
        let file = folder.join(snapshots::plan::name(now, mark));
        let prepare = move || {
            std::fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
            snapshots::save(&store, &file)?;
            pki::store::Store::open(&directory.pki())?.authority(peer_tls::CA, peer_tls::CA, now)?;
            directory.remember(Learned::Peers(Vec::new()))
        };
        tokio::task::spawn_blocking(prepare).await??;
        *is_converting = true;
        self.tasks.fail("join", Restart("as the first of several servers"));
        Ok(())
    }

    fn response(&self, is_witness: bool) -> Result<String> {
        let mut names = Vec::from(PEER_FILES);
        if !is_witness {
            names.extend(SERVER_FILES);
            names.extend(ROTATED_FILES.into_iter().filter(|name| self.directory.pki().join(name).exists()));
        }
        let read = |name: &&str| {
            anyhow::Ok(((*name).to_owned(), process::text::read(&self.directory.pki().join(name))?))
        };
        Ok(serde_json::to_string(&JoinResponse {
            cluster_id: self.store.status().cluster_id,
            members: self
                .store
                .members()
                .into_iter()
                .map(|member| (member.id, member.peer_urls))
                .collect_map(),
            files: names.iter().map(read).try_collect_map()?,
            settings: self.config.stored_settings.clone(),
        })?)
    }
}
