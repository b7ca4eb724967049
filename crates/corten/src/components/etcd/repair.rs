//! A member whose files are damaged gets everything anew from the others.
//!
//! The cluster puts a new member in its place ([`Store::member_replace`]). Only when a majority has agreed to that, and so
//! has all that was ever acknowledged, the files are put aside, and the member joins as any new one does.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use etcd::Store;
use etcd::raft::{ClientTls, DAMAGED, introduce, replace};
use tokio::time::{Instant, sleep};

/// The others may be starting, too, and change their members only when they have been together for five seconds.
const PATIENCE: Duration = Duration::from_secs(20);
const AGAIN: Duration = Duration::from_millis(500);
/// Between two tries of a member that serves meanwhile.
const LATER: Duration = Duration::from_secs(5);

/// What was found while the member ran.
#[derive(Clone)]
pub struct Damage {
    pub what: String,
    /// Peer URLs of the other members.
    pub others: Vec<String>,
}

/// Waits until a reader finds damage and the cluster has let this member go. `found` is told before the cluster is
/// asked, since the member may end before it hears the answer.
pub async fn leave_if_damaged(store: &Store, found: &mut Option<Damage>) {
    let what = store.damage().await;
    tracing::error!("{what}. The newest state is whole; other members repair this one, if there are any");
    let id = store.status().member_id;
    loop {
        let mut others = store.members();
        others.retain(|other| other.id != id);
        // With fewer, nothing could be decided until this one is back.
        if others.iter().filter(|other| !other.is_learner).count() >= 2 {
            let others = others.into_iter().flat_map(|other| other.peer_urls).collect();
            *found = Some(Damage { what: what.clone(), others });
            match store.member_replace(id).await {
                Ok(_) => return,
                Err(error) => tracing::warn!(%error, "the cluster cannot do without this member now"),
            }
        }
        sleep(LATER).await;
    }
}

/// Has the member with the peer URLs `own` replaced; gives the ids of the cluster and of the new member. `cluster` is what
/// the directory says, if that can be read.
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

/// Moves the store's files into a folder of the directory, where they stay until somebody removes them.
pub fn put_aside(data: &Path) -> Result<()> {
    let aside = data.join(DAMAGED);
    let put = || {
        std::fs::create_dir_all(&aside)?;
        let names = std::fs::read_dir(data)?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<std::io::Result<Vec<_>>>()?;
        // The oldest segment first: what a crash leaves in between is damaged, too.
        names.sort();
        for name in names.iter().filter(|name| *name != "LOCK" && data.join(name).is_file()) {
            std::fs::rename(data.join(name), aside.join(name))?;
        }
        std::fs::File::open(data)?.sync_all()
    };
    put().with_context(|| format!("moving damaged files to {}", aside.display()))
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
