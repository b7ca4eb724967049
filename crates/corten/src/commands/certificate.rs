//! `corten certificate`: the certificates of this machine, whether Corten runs or not.

use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{Context, Result};
use apimachinery::time;
use clap::Subcommand;
use components::world::World;
use jiff::Timestamp;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use pki::inventory::{self, CertificateFile, CertificateSummary};
use serde::Serialize;

use super::{Output, print_table};

#[derive(Subcommand)]
pub enum Command {
    /// List this machine's CAs and certificates, and when they expire
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        which: DataDirFlag,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedCertificate {
    name: String,
    file: String,
    subject: String,
    issuer: String,
    is_ca: bool,
    dns_names: Vec<String>,
    addresses: Vec<IpAddr>,
    not_before: String,
    not_after: String,
    /// `valid`, `expired` or `not yet valid`.
    status: &'static str,
}

impl ListedCertificate {
    fn new(file: &CertificateFile, summary: CertificateSummary, now: Timestamp) -> ListedCertificate {
        let [not_before, not_after] = summary.validity();
        ListedCertificate {
            name: file.name.clone(),
            file: file.path.display().to_string(),
            subject: summary.subject,
            issuer: summary.issuer,
            is_ca: summary.is_ca,
            dns_names: summary.info.names,
            addresses: summary.info.addresses,
            not_before: time::format(not_before),
            not_after: time::format(not_after),
            status: match (now < not_before, now > not_after) {
                (true, _) => "not yet valid",
                (_, true) => "expired",
                _ => "valid",
            },
        }
    }
}

/// Fails if a file cannot be read, after listing the others.
pub fn run(Command::Ls { which, output }: Command) -> Result<ExitCode> {
    require_root("corten certificate")?;
    let directory = which.or_service()?.directory()?;
    directory.settings()?.with_context(|| format!("no cluster in {}", directory.root.display()))?;
    let (now, mut listed, mut code) = (World::real().clock.now(), Vec::new(), ExitCode::SUCCESS);
    for file in inventory::files(&directory.pki())? {
        match file.read() {
            Ok(all) => listed.extend(all.into_iter().map(|it| ListedCertificate::new(&file, it, now))),
            Err(error) => {
                eprintln!("corten: {error:#}");
                code = ExitCode::FAILURE;
            }
        }
    }
    if output.is_json() {
        println!("{}", serde_json::to_string_pretty(&listed)?);
    } else {
        let rows =
            listed.into_iter().map(|it| [it.name, it.status.into(), it.not_after, it.issuer, it.subject]);
        print_table(["NAME", "STATUS", "EXPIRES", "ISSUER", "SUBJECT"], rows);
    }
    Ok(code)
}
