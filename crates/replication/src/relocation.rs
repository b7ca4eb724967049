//! Keeps the members in touch when their addresses change.
//!
//! A member's messages carry its URL, so one that has moved is reached as soon as it reaches another. While it has
//! no leader, it asks every URL that it has heard of which member is there. With a leader, it records its own URL
//! in the member list. Any connection proves itself with the peer CA.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use etcd::raft::{ClientTls, Wire, probe};
use etcd::{Member, MemberChange, Store};

const INTERVAL: Duration = Duration::from_secs(1);

/// Never returns. `hints` are further URLs at which members may be.
pub async fn run(store: Store, wire: Wire, tls: ClientTls, own_url: String, hints: Vec<String>) {
    let mut reported = BTreeSet::new();
    let changes = || url_changes(&store.members(), store.status().member_id, &own_url);
    loop {
        tokio::time::sleep(tasks::until_tick(&linux::time::SystemClock, INTERVAL)).await;
        if store.status().leader == 0 {
            reported.extend(hints.iter().cloned().chain(urls(store.members())));
            reported.remove(&own_url);
            reported = locate(&store, &wire, &tls, &reported).await;
            continue;
        }
        // The list may be from before this member's last stop.
        if changes().is_empty() || store.linearizable().await.is_err() {
            continue;
        }
        match changes() {
            changes if changes.is_empty() => {}
            changes => match store.change_members(changes).await {
                Ok(_) => tracing::warn!("the other servers now know this one at {own_url}"),
                Err(error) => tracing::info!(%error, "recording this server's new address; trying again"),
            },
        }
    }
}

fn urls(members: Vec<Member>) -> impl Iterator<Item = String> {
    members.into_iter().flat_map(|member| member.peer_urls)
}

/// Tells the transport which member is at which URL. Returns the URLs that those members know.
async fn locate(
    store: &Store,
    wire: &Wire,
    tls: &ClientTls,
    candidates: &BTreeSet<String>,
) -> BTreeSet<String> {
    let reports = futures::future::join_all(candidates.iter().map(|url| probe(url, Some(tls)))).await;
    let (own, mut reported) = (store.status(), BTreeSet::new());
    for (url, report) in candidates.iter().zip(reports) {
        if let Some(report) = report.ok().filter(|report| report.cluster_id == own.cluster_id) {
            wire.meet(report.member_id, url);
            reported.extend(urls(report.members));
        }
    }
    reported
}

/// The changes that give the member `id` this URL. No two members may have the same, so one that is still listed
/// there gets the mover's old URL, until it corrects that itself.
fn url_changes(members: &[Member], id: u64, url: &str) -> Vec<MemberChange> {
    let has_url = |member: &&Member| member.peer_urls.iter().any(|listed| listed == url);
    let Some(own) = members.iter().find(|member| member.id == id).filter(|own| !has_url(own)) else {
        return Vec::new();
    };
    let update = |id, peer_urls| MemberChange::Update { id, peer_urls };
    let moved = update(id, vec![url.to_owned()]);
    match members.iter().find(has_url) {
        None => vec![moved],
        Some(other) => vec![update(other.id, Vec::new()), moved, update(other.id, own.peer_urls.clone())],
    }
}

/// Refuses to start a copy of a member that still runs, as in a cloned virtual machine. Two members with one ID
/// could vote twice, and lose acknowledged writes.
pub async fn refuse_copy(store: &Store, own_url: &str, tls: &ClientTls) -> Result<()> {
    let (own, mut members) = (store.status(), store.members());
    members.retain(|member| member.id == own.member_id);
    for url in urls(members).filter(|url| url != own_url) {
        let report = probe(&url, Some(tls)).await;
        if report.is_ok_and(|it| (it.cluster_id, it.member_id) == (own.cluster_id, own.member_id)) {
            bail!(
                "this machine is a copy of the server at {url}, which still runs: to add a server, run corten \
                 down --purge here, and join it under another name"
            );
        }
    }
    Ok(())
}

/// A member that has lost its data is known only by its URL. After a move, that may be another member's.
pub fn check_replacement(members: &[Member], name: &str, own_url: &str) -> Result<()> {
    let differs =
        |member: &Member| (member.name == name) != member.peer_urls.iter().any(|url| url == own_url);
    if members.iter().any(|member| member.is_started() && differs(member)) {
        bail!(
            "this server has lost its store, and its address has changed: run corten node remove {name} on \
             another server, and join this one again"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Vec<Member> {
        let member = |(id, url): (u64, &str)| Member {
            id,
            name: format!("s{id}"),
            peer_urls: vec![url.into()],
            ..Member::default()
        };
        (1..).zip(["a", "b", "c"]).map(member).collect()
    }

    #[test]
    fn a_member_takes_its_url_also_from_another() {
        for (id, url, expect) in [(1, "a", ""), (9, "x", ""), (1, "x", "1=x"), (1, "c", "3= 1=c 3=a")] {
            let describe = |change: MemberChange| match change {
                MemberChange::Update { id, peer_urls } => format!("{id}={}", peer_urls.concat()),
                other => panic!("{other:?}"),
            };
            let changes = Vec::from_iter(url_changes(&members(), id, url).into_iter().map(describe));
            assert_eq!(changes.join(" "), expect);
        }
    }

    #[test]
    fn a_member_without_data_never_replaces_another() {
        for (name, url, is_allowed) in [
            ("s1", "a", true),
            ("new", "x", true),
            ("s1", "b", false),
            ("s1", "x", false),
            ("new", "b", false),
        ] {
            assert_eq!(check_replacement(&members(), name, url).is_ok(), is_allowed, "{name} {url}");
        }
    }
}
