//! Creates a token for a new machine, and the command with which it joins.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use client::Client;
use jiff::Timestamp;
use machine::configs::membership::JoinedNodesConfig;
use process::world::World;
use replication::server_tokens;
use serde::{Deserialize, Serialize};
use settings::join_token::{JoinToken, KUBEADM_GROUP, NODE_GROUP};
use settings::{Directory, Settings};

use crate::cluster_info;

const DEFAULT_WORKER_TTL: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Joiner {
    Worker,
    /// A worker with upstream's kubeadm.
    Kubeadm,
    Server,
    Witness,
}

impl Joiner {
    /// Whether it becomes a member of the store. Its token admits one machine, and yields the CA's key.
    pub fn is_member(self) -> bool {
        matches!(self, Joiner::Server | Joiner::Witness)
    }
}

#[derive(Serialize)]
pub struct JoinCommand {
    /// The token's.
    pub id: String,
    pub expires: Option<Timestamp>,
    /// It has the token's secret.
    pub command: String,
}

/// A worker's token with a `ttl` of zero does not expire. The client is an administrator's.
pub async fn create(
    directory: &Directory,
    settings: &Settings,
    client: &Client,
    joiner: Joiner,
    ttl: Option<Duration>,
    description: &str,
) -> Result<JoinCommand> {
    let is_kubeadm = joiner == Joiner::Kubeadm;
    if is_kubeadm && !settings.anonymous_auth {
        bail!(
            "kubeadm reads cluster-info anonymously, which --anonymous-auth=false forbids; use corten join"
        );
    }
    let World { clock, entropy } = World::real();
    let token = JoinToken::generate(&process::text::read(&directory.authority())?, &*entropy)?;
    if joiner.is_member() {
        let expires = server_tokens::create(directory, settings, &token, ttl, description).await?.expires;
        // Not the virtual IP, which is gone while the first server restarts.
        let address = SocketAddr::new(settings.advertise_address, settings.secure_port);
        let role = if joiner == Joiner::Witness { "--witness" } else { "--control-plane" };
        let command = format!("corten join https://{address} --token {} {role}", token.reveal());
        return Ok(JoinCommand { id: token.id.clone(), expires: Some(expires), command });
    }
    let ttl = ttl.unwrap_or(DEFAULT_WORKER_TTL);
    let expires = (!ttl.is_zero()).then(|| clock.now().checked_add(ttl)).transpose()?;
    // The server may have started only just now, or long enough ago for the CA to have been renewed.
    cluster_info::publish(directory, &JoinedNodesConfig::of(settings), client).await?;
    // The group tells the server that the node needs a kube-proxy pod.
    let secret = token.to_secret(if is_kubeadm { KUBEADM_GROUP } else { NODE_GROUP }, expires, description);
    client.create(&secret).await.context("creating the token's Secret")?;
    let address = settings.public_endpoint();
    let command = if is_kubeadm {
        let (bearer, hash) = (token.bearer(), &token.ca_hash);
        format!("kubeadm join {address} --token {bearer} --discovery-token-ca-cert-hash {hash}")
    } else {
        format!("corten join https://{address} --token {}", token.reveal())
    };
    Ok(JoinCommand { id: token.id.clone(), expires, command })
}
