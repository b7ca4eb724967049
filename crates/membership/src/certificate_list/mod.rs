//! The certificates of this machine and of the other nodes, with their expiry.

mod other_nodes;

use std::net::IpAddr;

use anyhow::Result;
use apimachinery::time;
use client::Client;
use jiff::Timestamp;
use pki::inventory::{self, CertificateFile, CertificateSummary};
use serde::Serialize;
use settings::Directory;

use other_nodes::NodeCertificate;

#[derive(Default)]
pub struct CertificateList {
    pub certificates: Vec<ListedCertificate>,
    /// One for each file or node that is left out.
    pub errors: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedCertificate {
    pub machine: String,
    pub name: String,
    pub subject: String,
    pub issuer: String,
    pub not_after: String,
    /// `valid`, `expired` or `not yet valid`.
    pub status: &'static str,
    /// Only for this machine.
    #[serde(flatten)]
    details: Option<Details>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Details {
    file: String,
    is_ca: bool,
    dns_names: Vec<String>,
    addresses: Vec<IpAddr>,
    not_before: String,
}

impl ListedCertificate {
    fn of_node(machine: &str, certificate: NodeCertificate, now: Timestamp) -> ListedCertificate {
        let NodeCertificate { name, subject, issuer, not_after } = certificate;
        let (status, not_after) =
            (if now > not_after { "expired" } else { "valid" }, time::format(not_after));
        ListedCertificate {
            machine: machine.to_owned(),
            name,
            subject,
            issuer,
            not_after,
            status,
            details: None,
        }
    }

    fn of_file(
        machine: &str,
        file: &CertificateFile,
        summary: CertificateSummary,
        now: Timestamp,
    ) -> ListedCertificate {
        let [not_before, not_after] = summary.validity();
        let CertificateSummary { subject, issuer, is_ca, info } = summary;
        let listed = Self::of_node(
            machine,
            NodeCertificate { name: file.name.clone(), subject, issuer, not_after },
            now,
        );
        let details = Details {
            file: file.path.display().to_string(),
            is_ca,
            dns_names: info.names,
            addresses: info.addresses,
            not_before: time::format(not_before),
        };
        let status = if now < not_before { "not yet valid" } else { listed.status };
        ListedCertificate { status, details: Some(details), ..listed }
    }
}

pub fn of_machine(directory: &Directory, name: &str, now: Timestamp) -> Result<CertificateList> {
    let mut list = CertificateList::default();
    for file in inventory::files(&directory.pki())? {
        match file.read() {
            Ok(all) => list
                .certificates
                .extend(all.into_iter().map(|it| ListedCertificate::of_file(name, &file, it, now))),
            Err(error) => list.errors.push(format!("{error:#}")),
        }
    }
    Ok(list)
}

/// The client is an administrator's.
pub async fn of_other_nodes(client: &Client, own_name: &str, now: Timestamp) -> Result<CertificateList> {
    let mut list = CertificateList::default();
    for (node, found) in other_nodes::list(client, own_name).await? {
        match found {
            Ok(all) => {
                list.certificates.extend(all.into_iter().map(|it| ListedCertificate::of_node(&node, it, now)))
            }
            Err(error) => list.errors.push(format!("{node} is not listed: {error:#}")),
        }
    }
    Ok(list)
}
