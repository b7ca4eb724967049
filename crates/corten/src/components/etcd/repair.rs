//! A member whose files are damaged gets everything anew from the others.
//!
//! The cluster puts a new member in its place ([`Store::member_replace`]). Only when a majority has agreed to that, and so
//! has all that was ever acknowledged, the files are put aside, and the member joins as any new one does.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use etcd::Store;
use etcd::raft::{ClientTls, introduce, replace};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::certificates::store::write_file;

/// The others may be starting, too, and change their members only when they have been together for five seconds.
const PATIENCE: Duration = Duration::from_secs(20);
const AGAIN: Duration = Duration::from_millis(500);
/// Between two tries of a member that serves meanwhile.
const LATER: Duration = Duration::from_secs(5);

const NOTE: &str = "damage.json";

/// What was found. A member that runs notes it in its directory before it asks to be replaced: it may end before it
/// hears the answer, and a start does not read all that a reader does.
#[derive(Serialize, Deserialize)]
pub struct Damage {
    pub what: String,
    /// Peer URLs of the other members.
    pub others: Vec<String>,
}

impl Damage {
    pub fn noted(data: &Path) -> Option<Damage> {
        serde_json::from_slice(&std::fs::read(data.join(NOTE)).ok()?).ok()
    }

    pub fn note(&self, data: &Path) -> Result<()> {
        write_file(&data.join(NOTE), &serde_json::to_vec(self)?, 0o600)
    }
}

/// Waits until a reader finds damage and the cluster has let this member go.
pub async fn leave_if_damaged(store: &Store, data: &Path) {
    let what = store.damage().await;
    tracing::error!("{what}. The newest state is whole; other members repair this one, if there are any");
    let id = store.status().member_id;
    loop {
        let mut others = store.members();
        others.retain(|other| other.id != id);
        // With fewer, nothing could be decided until this one is back.
        if others.iter().filter(|other| !other.is_learner).count() >= 2 {
            let others = others.into_iter().flat_map(|other| other.peer_urls).collect();
            let leave = async {
                Damage { what: what.clone(), others }.note(data)?;
                anyhow::Ok(store.member_replace(id).await?)
            };
            match leave.await {
                Ok(_) => return,
                Err(error) => tracing::warn!("this member cannot be replaced now: {error:#}"),
            }
        }
        sleep(LATER).await;
    }
}

/// Has the member with the peer URLs `own` replaced; gives the ids of the cluster and of the new member. `cluster` is what
/// the directory says, if that can be read. One that was replaced already is replaced again: nobody can tell whether
/// its successor has ever run.
pub async fn ask_others(
    others: &[String],
    own: &[String],
    cluster: Option<u64>,
    tls: Option<&ClientTls>,
) -> Result<(u64, u64)> {
    if others.is_empty() {
        bail!("--initial-cluster names no other member");
    }
    let until = Instant::now() + PATIENCE;
    loop {
        let mut told = Vec::new();
        for url in others {
            let asked = async {
                let (theirs, member) = introduce(url, tls, own).await?;
                replace(url, tls, cluster.unwrap_or(theirs), member).await.map(|new| (theirs, new))
            };
            match asked.await {
                Ok(ids) => return Ok(ids),
                Err(error) => told.push(format!("{url}: {error}")),
            }
        }
        if Instant::now() >= until {
            bail!("{}", told.join("; "));
        }
        sleep(AGAIN).await;
    }
}

/// Moves the store's files out of the way, and then the note of what is wrong with them.
pub fn put_aside(data: &Path) -> Result<()> {
    let (note, aside) = (data.join(NOTE), data.join(etcd::DAMAGED));
    etcd::put_aside(data)
        .and_then(|()| if note.exists() { std::fs::rename(note, aside.join(NOTE)) } else { Ok(()) })
        .with_context(|| format!("moving damaged files to {}", aside.display()))
}

/// What is left to do when the others cannot help.
pub fn advice(what: &str, why: &anyhow::Error, data: &Path) -> anyhow::Error {
    anyhow::anyhow!(
        "{what}, and no other member could repair it ({why:#}). No file was changed. If the other members make a \
         majority, start them, name them in --initial-cluster, and start this one again. Else restore a backup:\n  corten \
         etcdutl snapshot restore FILE --data-dir {data}.restored\nwith the --name and --initial-… flags of this member, \
         and start with --data-dir {data}.restored",
        data = data.display()
    )
}
