//! `corten recover`: makes the one surviving server a cluster of its own.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;
use machine::configs::membership::MemberConfig;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::snapshots;
use process::world::World;
use replication::peer_tls::PeerTls;
use replication::{member, restore, survey};
use settings::Role;
use settings::data_dir::pid_file;

pub const HELP: &str = "Use it only when most servers are lost for good. Stop Corten on this machine first. Writes that \
    had not reached this server are lost, so choose the survivor with the least lag. Afterwards, start Corten, remove \
    the lost servers with `corten node remove`, and join new ones.";

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    require_root("corten recover")?;
    let directory = flags.which.or_service()?.directory()?;
    let settings =
        directory.settings()?.with_context(|| format!("no cluster in {}", directory.root.display()))?;
    let Some(config) = MemberConfig::of(&settings) else {
        bail!("this machine is not one of several servers, so there is nothing to recover from");
    };
    let Ok(claim) = pid_file::claim(&directory.pid_file())? else {
        bail!("Corten is running: stop it with corten stop{} first", directory.as_flag());
    };
    let folder = directory.snapshots(Some(&settings));
    let file = folder.join(snapshots::plan::name(World::real().clock.now(), &snapshots::mark(&settings)));
    member::read_stopped(&directory, |store| {
        let tls = PeerTls::load(&directory, &config)?.client();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut servers = runtime.block_on(survey::survey(&store.members(), &tls));
        let running: Vec<String> =
            servers.iter().filter(|server| server.lag.is_some()).map(|server| server.name.clone()).collect();
        servers
            .iter_mut()
            .filter(|server| server.id == store.status().member_id)
            .for_each(|own| own.lag = Some(0));
        // A server votes again as soon as its disk works.
        servers.iter_mut().for_each(|server| server.disk_fault = None);
        if !running.is_empty() && survey::spare_voters(&servers) >= 0 {
            bail!(
                "with {}, which is running, the cluster has a majority: start this server instead. Recovering would \
                 make two clusters of one; nothing was changed",
                running.join(" and ")
            );
        }
        Ok(())
    })?;
    std::fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
    member::save_stopped(&directory, &file)?;
    println!("saved this member's state in {}", file.display());
    if settings.role() == Role::Witness {
        println!(
            "a witness cannot serve it: copy the file to a server, and run corten snapshot restore FILE there"
        );
        return Ok(ExitCode::SUCCESS);
    }
    drop(claim);
    restore::restore(&directory, &file, &Default::default())?;
    Ok(ExitCode::SUCCESS)
}
