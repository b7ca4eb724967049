//! `corten certificate`: lists the certificates, and replaces them and the cluster's keys.

mod other_nodes;
mod rotate;

use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{Context, Result};
use apimachinery::time;
use clap::Subcommand;
use components::world::World;
use jiff::Timestamp;
use machine::Role;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use pki::inventory::{self, CertificateFile, CertificateSummary};
use serde::Serialize;

use super::local_server::Server;
use super::{Output, print_table};
use other_nodes::NodeCertificate;

#[derive(Subcommand)]
pub enum Command {
    /// List the CAs and certificates, and when they expire; a running server lists those of all nodes
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        which: DataDirFlag,
        /// List only this machine's
        #[arg(long)]
        local: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Renew the certificates on all machines, or replace keys; run it on a server, and again to resume
    Rotate(rotate::Flags),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedCertificate {
    machine: String,
    name: String,
    subject: String,
    issuer: String,
    not_after: String,
    /// `valid`, `expired` or `not yet valid`.
    status: &'static str,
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

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Ls { which, local, output } => list(&which.or_service()?, local, output),
        Command::Rotate(flags) => rotate::run(&flags).map(|()| ExitCode::SUCCESS),
    }
}

/// Fails if a file cannot be read, after listing the others.
fn list(which: &DataDirFlag, is_local: bool, output: Output) -> Result<ExitCode> {
    require_root("corten certificate")?;
    let directory = which.directory()?;
    let settings =
        directory.settings()?.with_context(|| format!("no cluster in {}", directory.root.display()))?;
    let (now, mut listed, mut code) = (World::real().clock.now(), Vec::new(), ExitCode::SUCCESS);
    for file in inventory::files(&directory.pki())? {
        match file.read() {
            Ok(all) => listed.extend(
                all.into_iter().map(|it| ListedCertificate::of_file(&settings.node_name, &file, it, now)),
            ),
            Err(error) => {
                eprintln!("corten: {error:#}");
                code = ExitCode::FAILURE;
            }
        }
    }
    if !is_local && settings.role() == Role::Server {
        match of_other_nodes(which, now) {
            Ok(others) => listed.extend(others),
            Err(error) => eprintln!("other machines are not listed: {error:#}"),
        }
    }
    if output.is_json() {
        println!("{}", serde_json::to_string_pretty(&listed)?);
    } else {
        let rows = listed
            .into_iter()
            .map(|it| [it.machine, it.name, it.status.into(), it.not_after, it.issuer, it.subject]);
        print_table(["MACHINE", "NAME", "STATUS", "EXPIRES", "ISSUER", "SUBJECT"], rows);
    }
    Ok(code)
}

fn of_other_nodes(which: &DataDirFlag, now: Timestamp) -> Result<Vec<ListedCertificate>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut listed = Vec::new();
    for (node, found) in
        runtime.block_on(async { other_nodes::list(&Server::connect(which, "certificate")?).await })?
    {
        match found {
            Ok(all) => listed.extend(all.into_iter().map(|it| ListedCertificate::of_node(&node, it, now))),
            Err(error) => eprintln!("{node} is not listed: {error:#}"),
        }
    }
    Ok(listed)
}
