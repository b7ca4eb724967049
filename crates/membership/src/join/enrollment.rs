//! The part of `corten join` that trades a token for a node's certificates.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use api::core::v1::ConfigMap;
use client::{Access, Client, HttpTransport, Secret};
use components::certificates::csr::{NodeCertificate, Purpose};
use machine::certificates::API_SERVER_NAME;
use machine::node_settings::{NODE_SETTINGS, NodeSettings};
use node_link::address_conflicts;
use node_link::discovery::{Unavailable, VerifiedServer};
use pki::file::write_file;
use pki::issue::{CertKeyPair, new_key};
use process::world::World;
use rcgen::KeyPair;
use settings::Directory;
use settings::data_dir::node_conf::JoinedNode;
use settings::join_token::{JoinToken, NAMESPACE};
use tokio_util::sync::CancellationToken;

const TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the requests of a join, with a timeout.
pub fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await.ok() });
    done.with_context(|| {
        Unavailable(format!(
            "the cluster did not admit this machine within {} s: see kubectl get csr and corten logs on \
             the server, then run this command again",
            TIMEOUT.as_secs()
        ))
    })?
}

fn connect(server: &VerifiedServer, credentials: Access) -> Result<Client> {
    let access = Access {
        server: server.url.clone(),
        certificate_authority: Some(Secret::Inline(server.ca.clone().into_bytes())),
        tls_server_name: API_SERVER_NAME.to_owned(),
        ..credentials
    };
    Ok(Client::new(Arc::new(HttpTransport::new(access)?), "corten-join"))
}

pub fn connect_as(server: &VerifiedServer, node: &CertKeyPair) -> Result<Client> {
    let inline = |pem: &str| Some(Secret::Inline(pem.into()));
    let (client_certificate, client_key) = (inline(&node.certificate), inline(&node.key));
    connect(server, Access { client_certificate, client_key, ..Access::default() })
}

pub fn connect_with_token(server: &VerifiedServer, token: &JoinToken) -> Result<Client> {
    connect(server, Access { token: Some(Secret::Inline(token.bearer().into_bytes())), ..Access::default() })
}

/// Whether a server refuses a node's credentials. One that does not respond refuses nothing.
pub async fn is_refused(access: Access) -> Result<bool> {
    let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-join");
    let request = http::Request::get("/readyz").body(Default::default())?;
    let response = tokio::time::timeout(PROBE_TIMEOUT, client.raw(request)).await;
    Ok(matches!(response, Ok(Ok(response)) if response.status() == http::StatusCode::UNAUTHORIZED))
}

/// Reads the settings that all nodes of the cluster share.
pub async fn node_settings(server: &VerifiedServer, token: &JoinToken) -> Result<NodeSettings> {
    const ADVICE: &str = "corten token create on the server prints a new one";
    let published = connect_with_token(server, token)?.get::<ConfigMap>(NAMESPACE, NODE_SETTINGS).await;
    NodeSettings::read(&published.map_err(|error| match error.code() {
        401 => anyhow!("token {} has expired, was deleted or is mistyped; {ADVICE}", token.id),
        403 => anyhow!("token {} is not one for joining nodes; {ADVICE}", token.id),
        _ => anyhow::Error::new(error).context("reading the cluster's settings"),
    })?)
}

/// Requests the node's client certificate with `first_client`, and then its serving certificate as the node.
pub async fn certificates(
    server: &VerifiedServer,
    first_client: impl FnOnce(&VerifiedServer) -> Result<Client>,
    directory: &Directory,
    node: &JoinedNode,
) -> Result<[CertKeyPair; 2]> {
    let request = async |purpose, client: Client, key: KeyPair| {
        let certificate = NodeCertificate::new(directory.pki(), &node.name, purpose, World::real());
        let pair = certificate.request(&client, &key, &CancellationToken::new()).await;
        pair.with_context(|| format!("joining as node {} at {}", node.name, node.address))
    };
    let own = request(Purpose::Client, first_client(server)?, node_key(directory)?).await?;
    let client = connect_as(server, &own)?;
    address_conflicts::check_join(&client, node).await?;
    let purpose = Purpose::Serving(node.name.clone(), node.address.iter().collect());
    let serving = request(purpose, client, new_key()?).await?;
    Ok([own, serving])
}

/// The key to which the cluster ties the node's name. It is on disk before the cluster sees it, so that an
/// interrupted join can be repeated.
fn node_key(directory: &Directory) -> Result<KeyPair> {
    let file = directory.node_key();
    if file.exists() {
        return KeyPair::from_pem(&process::text::read(&file)?).with_context(|| {
            format!("{} is damaged: remove it, and delete this node's Node if it has one", file.display())
        });
    }
    let key = new_key()?;
    directory.create()?;
    write_file(&file, key.serialize_pem().as_bytes(), 0o600)?;
    Ok(key)
}
