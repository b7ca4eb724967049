//! `corten volume move`: moves a claim's volume to another node.

use std::io::IsTerminal as _;

use anyhow::{Result, ensure};
use clap::Args;
use cluster_backup::{Cluster, VolumeMove};
use machine::preflight::require_root;

use crate::commands::ask;
use crate::commands::backup::{RepositoryFlags, guard_command};

#[derive(Args)]
pub struct Flags {
    /// The claim
    #[arg(value_name = "NAMESPACE/CLAIM")]
    claim: String,
    /// The node that gets the volume
    #[arg(long, value_name = "NODE")]
    to: String,
    /// Take the data from a backup, since its node is lost
    #[arg(long)]
    from_backup: bool,
    /// The backup, as `corten backup ls` shows it [default: the newest that has the volume whole]
    #[arg(long, value_name = "ID", requires = "from_backup")]
    backup: Option<String>,
    /// Use the copy that the node already has, and keep the present one unused
    #[arg(long, conflicts_with = "from_backup")]
    existing: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    repository: RepositoryFlags,
}

pub fn run(Flags { claim, to, from_backup, backup, existing, yes, mut repository }: Flags) -> Result<()> {
    ensure!(claim.contains('/'), "give the claim with its namespace, as in default/{claim}");
    require_root("corten volume move")?;
    repository.which = repository.which.or_service()?;
    let cluster = Cluster::connect(&repository.which.directory()?, guard_command)?;
    let Some(planned) = VolumeMove::prepare(&cluster, &claim, &to, from_backup || existing)? else {
        println!("{claim} is on {to}");
        return Ok(());
    };
    if existing && planned.source() == to {
        println!("{claim} is on {to}");
        return Ok(());
    }
    let volumes = Vec::from_iter(planned.volumes().iter().map(ToString::to_string)).join(", ");
    println!("moving {volumes} from {} to {to}", planned.source());
    let mut data = None;
    if !planned.has_begun() {
        if from_backup {
            let (backup, found) = planned.find_backup(&repository.open(false)?, backup.as_deref())?;
            planned.check_source_is_lost()?;
            println!(
                "the data is that of backup {} of {:.0}, without later writes",
                backup.short_id(),
                backup.time
            );
            data = Some(found);
        }
        if !planned.pods.is_empty() {
            println!("this restarts {}", planned.pods.join(", "));
        }
        ensure!(yes || !std::io::stdin().is_terminal() || ask("Continue?")?, "nothing was moved");
    }
    match (from_backup, existing) {
        (true, _) => planned.run_from_backup(data.as_ref())?,
        (_, true) => planned.run_with_existing()?,
        _ => planned.run()?,
    }
    println!("{claim} is on {to}");
    Ok(())
}
