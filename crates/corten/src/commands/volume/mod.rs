//! `corten volume`: the volumes that are stored on the nodes' own disks.

mod move_claim;
pub mod stranded;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Args, Subcommand};
use cluster_backup::local_volumes::{self, LocalVolume, State};
use machine::resolve::data_dir_flag::DataDirFlag;

use super::local_server::{Server, block_on};
use super::{Output, print_table};

#[derive(Subcommand)]
pub enum Command {
    /// List the local volumes of all nodes, with their size and use
    #[command(alias = "list")]
    Ls(ListFlags),
    /// Move a claim's volume to another node, with its pods
    Move(Box<move_claim::Flags>),
}

#[derive(Args)]
pub struct ListFlags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    output: Output,
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Ls(flags) => list(flags)?,
        Command::Move(flags) => move_claim::run(*flags)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn list(ListFlags { which, output }: ListFlags) -> Result<()> {
    let which = which.or_service()?;
    let mut volumes =
        block_on(async { local_volumes::list(&Server::connect(&which, "volume")?.client).await })?;
    // Each measurement has a timeout of its own.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        local_volumes::measure(&Server::connect(&which, "volume")?.client, &mut volumes).await;
        anyhow::Ok(())
    })?;
    if output.is_json() {
        println!("{:#}", serde_json::json!({"volumes": volumes}));
        return Ok(());
    }
    let headings = ["CLAIM", "NODE", "SIZE", "USED", "FREE", "ENFORCED", "STATE", "VOLUME"];
    print_table(headings, volumes.iter().map(row));
    for volume in &volumes {
        let note = match (&volume.error, volume.state) {
            (Some(error), _) => Some(format!("{} has not measured {}: {error}", volume.node, volume.name)),
            (None, State::NodeDown | State::NodeRemoved) => move_command(volume)
                .map(|command| format!("if {} does not come back: {command} --from-backup", volume.node)),
            (None, _) => None,
        };
        note.iter().for_each(|note| eprintln!("{}", note.replace(char::is_control, " ")));
    }
    Ok(())
}

fn row(volume: &LocalVolume) -> [String; 8] {
    let [used, free, enforced] = volume.usage.map_or(["-"; 3].map(str::to_owned), |usage| {
        let used =
            format!("{}{}", if usage.is_lower_bound { ">" } else { "" }, binary_size(usage.used_bytes));
        [used, binary_size(usage.available_bytes), if usage.is_enforced { "yes" } else { "no" }.to_owned()]
    });
    let (claim, state) =
        (volume.claim.clone().unwrap_or_else(|| "-".to_owned()), format!("{:?}", volume.state));
    [
        claim,
        volume.node.clone(),
        binary_size(volume.size_bytes),
        used,
        free,
        enforced,
        state,
        volume.name.clone(),
    ]
}

/// In the units of claims, with at most one decimal: `1.5Gi`.
fn binary_size(bytes: u64) -> String {
    let power = bytes.checked_ilog(1024).unwrap_or(0);
    let number = format!("{:.1}", bytes as f64 / 1024_u64.pow(power) as f64);
    format!("{}{}", number.trim_end_matches(".0"), ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"][power as usize])
}

/// The command that takes a volume to another node, if there is one.
fn move_command(volume: &LocalVolume) -> Option<String> {
    let claim = volume.claim.as_ref().filter(|_| volume.is_local_path)?;
    Some(format!("corten volume move {} --to NODE", go_compat::shell_quote(claim)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_units_of_claims() {
        let sizes = [0, 1000, 4096, 3 << 29, 10 << 30, u64::MAX].map(binary_size);
        assert_eq!(sizes, ["0", "1000", "4Ki", "1.5Gi", "10Gi", "16Ei"]);
    }
}
