//! `corten certificate`: lists the certificates, and replaces them and the cluster's keys.

mod rotate;

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Subcommand;
use jiff::Timestamp;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use membership::certificate_list::{self, CertificateList};
use process::world::World;
use settings::Role;

use super::local_server::Server;
use super::{Output, print_table};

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
    let now = World::real().clock.now();
    let CertificateList { certificates: mut listed, errors } =
        certificate_list::of_machine(&directory, &settings.node_name, now)?;
    errors.iter().for_each(|error| eprintln!("corten: {error}"));
    let code = if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    if !is_local && settings.role() == Role::Server {
        match of_other_nodes(which, now) {
            Ok(others) => {
                others.errors.iter().for_each(|error| eprintln!("{error}"));
                listed.extend(others.certificates);
            }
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

fn of_other_nodes(which: &DataDirFlag, now: Timestamp) -> Result<CertificateList> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let Server { settings, client, .. } = Server::connect(which, "certificate")?;
        certificate_list::of_other_nodes(&client, &settings.node_name, now).await
    })
}
