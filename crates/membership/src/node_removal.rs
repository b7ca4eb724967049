//! Deletes a node's Node, and revokes every client certificate that it has got so far.
//!
//! The record ([`REMOVED_NODE`]) has a time, and not a list of certificates. So it covers those that any signer has
//! issued under any CA, and none that a machine gets when it joins later under this name.

use std::time::Duration;

use anyhow::{Context, Result};
use api::certificates::v1::CertificateSigningRequest;
use api::core::v1::Node;
use api::rbac::v1::ClusterRole;
use apimachinery::clock::Clock;
use apiserver::authentication::records::REMOVED_NODE;
use client::{Client, ListParams, Patch, optional};
use jiff::Timestamp;
use kinds::certificates::signers::ParsedCsr;
use pki::issue::BACKDATE_SECONDS;
use pki::plan::parse_certificate;

use crate::node_approver;

/// Whether a machine may have a certificate for this name, also if its Node is deleted or has never existed.
pub async fn is_known(client: &Client, name: &str) -> Result<bool> {
    Ok(optional(client.get::<Node>("", name).await)?.is_some()
        || optional(client.get::<ClusterRole>("", &REMOVED_NODE.role_name(name)).await)?.is_some()
        || node_approver::has_claim(client, name).await?)
}

/// It can be repeated after a failure. The client is an administrator's.
pub async fn remove(client: &Client, clock: &dyn Clock, name: &str) -> Result<()> {
    // At first without a time: the node could get a certificate just after it, or register again.
    write_record(client, name, "all").await?;
    optional(client.delete::<Node>("", name, &Default::default()).await).context("deleting the Node")?;
    let newest = delete_requests(client, name).await.context("deleting the node's CSRs")?;
    let through = (clock.now().as_second() - BACKDATE_SECONDS).max(newest);
    // Certificates have whole seconds, and the next one must not have this one.
    tokio::time::sleep(Duration::from_secs(1)).await;
    write_record(client, name, &apimachinery::time::format(Timestamp::from_second(through)?)).await
}

async fn write_record(client: &Client, name: &str, value: &str) -> Result<()> {
    let object = REMOVED_NODE.role(name, value);
    let patch = Patch::Apply { object, field_manager: "corten".to_owned(), force: true };
    let written = client.patch::<ClusterRole>("", &REMOVED_NODE.role_name(name), &patch).await;
    written.map(drop).context("revoking the node's certificates")
}

/// Returns the latest `notBefore` that they have been issued with, since the signer's clock may be ahead.
async fn delete_requests(client: &Client, name: &str) -> Result<i64> {
    let (user, mut newest) = (format!("system:node:{name}"), 0_i64);
    for csr in client.list::<CertificateSigningRequest>("", &ListParams::default()).await?.items {
        if !ParsedCsr::parse(&csr.spec.request.0).is_ok_and(|parsed| parsed.common_name() == user) {
            continue;
        }
        let issued = csr.status.and_then(|status| status.certificate);
        let issued = issued.and_then(|pem| parse_certificate(&String::from_utf8_lossy(&pem.0)));
        newest = newest.max(issued.map_or(0, |certificate| certificate.not_before));
        let name = csr.metadata.name.unwrap_or_default();
        optional(client.delete::<CertificateSigningRequest>("", &name, &Default::default()).await)?;
    }
    Ok(newest)
}
