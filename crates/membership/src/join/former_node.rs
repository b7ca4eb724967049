//! A machine whose Node is from before the cluster was imported. It joins with its old kubelet's certificate.

use anyhow::{Context, Result, anyhow};
use api::core::v1::ConfigMap;
use client::Client;
use machine::node_settings::{NODE_SETTINGS, NodeSettings};
use machine::resolve::up_flags::Flags;
use node_link::discovery::{self, VerifiedServer};
use pki::issue::CertKeyPair;
use settings::Directory;
use settings::ip::ranges::Ranges;
use settings::join_token::{NAMESPACE, ca_hash};

use super::{Membership, enrollment};

pub struct FormerNode {
    server: VerifiedServer,
    credentials: CertKeyPair,
    shared: NodeSettings,
}

impl FormerNode {
    /// Verifies the server with the first certificate of `ca`, and reads the cluster's settings. Changes nothing.
    pub fn connect(url: &str, ca: &str, credentials: CertKeyPair) -> Result<FormerNode> {
        let hash = pki::identity::certificates(ca)?
            .first()
            .and_then(|der| ca_hash(der))
            .context("there is no CA")?;
        enrollment::block_on(async {
            let server = discovery::verify_server(url, &hash).await?;
            let published = enrollment::connect_as(&server, &credentials)?
                .get::<ConfigMap>(NAMESPACE, NODE_SETTINGS)
                .await;
            let shared = NodeSettings::read(&published.map_err(|error| match error.code() {
                401 => anyhow!("{url} refuses this node's certificate, which has expired or was revoked"),
                403 | 404 => anyhow!("{url} is not a server of Corten"),
                _ => anyhow::Error::new(error).context("reading the cluster's settings"),
            })?)?;
            Ok(FormerNode { server, credentials, shared })
        })
    }

    pub fn ranges(&self) -> Ranges {
        self.shared.ranges
    }

    /// Sends requests as the node.
    pub fn ask<T>(&self, requests: impl AsyncFnOnce(Client) -> Result<T>) -> Result<T> {
        enrollment::block_on(async {
            requests(enrollment::connect_as(&self.server, &self.credentials)?).await
        })
    }

    /// Gets new certificates with new keys, as a worker.
    pub fn join(self, directory: &Directory, flags: &Flags) -> Result<Membership> {
        let FormerNode { server, credentials, shared } = self;
        let connect = |server: &VerifiedServer| enrollment::connect_as(server, &credentials);
        super::enroll(flags, directory, None, (server, shared), connect).map(Box::new).map(Membership::Worker)
    }
}
