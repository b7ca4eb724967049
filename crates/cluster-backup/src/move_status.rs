//! The moves of volumes that have not ended, for `corten status`, `corten volume ls` and `corten node remove`. Nothing
//! in the cluster shows whether their command still runs.

use anyhow::Result;
use api::core::v1::PersistentVolume;
use client::Client;
use settings::Directory;
use settings::problems::Problem;

use super::relocation::{Phase, Relocation};

const SUBJECT: &str = "volume move";

/// The PersistentVolumes that moves have deleted, as they were. Some may have been created again.
pub async fn detached_volumes(client: &Client) -> Result<Vec<PersistentVolume>> {
    Ok(Relocation::read_all(client).await?.into_iter().flat_map(|relocation| relocation.objects).collect())
}

pub async fn move_problems(client: &Client, directory: &Directory) -> Vec<Problem> {
    match Relocation::read_all(client).await {
        Ok(all) => all.iter().filter_map(|relocation| problem(relocation, &directory.as_flag())).collect(),
        Err(error) => {
            vec![Problem::warning(SUBJECT, format!("{error:#}"), "run corten status on a newer server")]
        }
    }
}

fn problem(relocation: &Relocation, data_dir_flag: &str) -> Option<Problem> {
    let printable = |text: &String| text.replace(char::is_control, " ");
    let claim = printable(relocation.volumes.iter().find_map(|volume| volume.claim.as_ref())?);
    let [from, to] = [&relocation.from, &relocation.to].map(printable);
    let command = |node: &str| {
        let [claim, node] = [&claim, node].map(go_compat::shell_quote);
        format!("corten volume move {claim} --to {node}{data_dir_flag}")
    };
    let flag = if relocation.is_from_backup { " --from-backup" } else { "" };
    let finish = format!("if the move is no longer running, finish it: {}{flag}", command(&to));
    Some(match relocation.phase {
        Phase::Copying => Problem::warning(
            SUBJECT,
            format!("the copy of {claim} from {from} to {to} is not finished"),
            format!("{finish}; or give it up: {}", command(&from)),
        ),
        Phase::Stopping | Phase::Switching => Problem::error(
            SUBJECT,
            format!("the pods of {claim} are stopped until its move from {from} to {to} is finished"),
            finish,
        ),
    })
}
