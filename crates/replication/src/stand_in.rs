//! Chooses the server that serves this one's API requests while its own store member cannot: the member's disk is
//! full or stalled, or it is far behind the others.
//!
//! Raft and the leader Leases need no help. Such a member sends no heartbeats, and Leases are never renewed
//! through a stand-in.

use std::sync::Arc;
use std::time::Duration;

use apiserver::connection::Address;
use apiserver::server::ApiServer;
use etcd::Store;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// As for `/readyz`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Never returns.
pub async fn run(server: Arc<ApiServer>, store: Store) {
    let (server, store) = (&server, &store);
    let check_store = || async move {
        match timeout(CHECK_TIMEOUT, store.linearizable()).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no response within {} s", CHECK_TIMEOUT.as_secs())),
        }
    };
    let is_ready = |address: Address| async move { server.is_peer_ready(&address).await };
    loop {
        sleep(tasks::until_tick(&linux::time::SystemClock, CHECK_INTERVAL)).await;
        let chosen = choose(server.stand_in(), || other_servers(store), check_store, is_ready).await;
        server.set_stand_in(chosen);
    }
}

/// A witness has no API server, and so no client URL.
fn other_servers(store: &Store) -> Vec<Address> {
    let (own, members) = (store.status().member_id, store.members());
    let urls = members.iter().filter(|member| member.id != own).flat_map(|member| &member.client_urls);
    let address = |url: &String| {
        let socket: std::net::SocketAddr = url.strip_prefix("https://")?.parse().ok()?;
        Some(Address { host: socket.ip().to_string(), port: socket.port() })
    };
    urls.filter_map(address).collect()
}

/// `None` stands for this server itself.
async fn choose<Checked: Future<Output = Result<(), String>>, Probed: Future<Output = bool>>(
    current: Option<Address>,
    others: impl Fn() -> Vec<Address>,
    check_store: impl Fn() -> Checked,
    is_ready: impl Fn(Address) -> Probed,
) -> Option<Address> {
    if check_store().await.is_ok() {
        current.inspect(|_| tracing::info!("this server's store works again, and serves its API requests"));
        return None;
    }
    if let Some(address) = &current
        && is_ready(address.clone()).await
    {
        return current;
    }
    let mut probes = FuturesUnordered::new();
    for address in others() {
        let probe = is_ready(address.clone());
        probes.push(async move { probe.await.then_some(address) });
    }
    while let Some(probed) = probes.next().await {
        let Some(ready) = probed else { continue };
        // An election holds up all members alike, and is over by now.
        let why = check_store().await.err()?;
        tracing::warn!("this server's store fails ({why}); {} serves its API requests", ready.authority());
        return Some(ready);
    }
    // The own store is older than what clients have seen through the stand-in.
    current
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn a_ready_server_stands_in_only_while_the_own_store_fails() {
        let address = |host: char| Address { host: host.into(), port: 6443 };
        // The results of the checks of the own store, the servers that are ready, and the stand-in before and after.
        for (checks, ready_servers, current, expect) in [
            (&[true][..], "ab", None, None),
            (&[false, false], "b", None, Some('b')),
            (&[false, true], "ab", None, None),
            (&[false], "", None, None),
            (&[false], "ab", Some('b'), Some('b')),
            (&[false, false], "a", Some('b'), Some('a')),
            (&[false], "", Some('b'), Some('b')),
            (&[true], "ab", Some('b'), None),
        ] {
            let results = RefCell::new(checks.iter());
            let check = || ready(results.borrow_mut().next().unwrap().then_some(()).ok_or("full".to_owned()));
            let is_ready = |to: Address| ready(ready_servers.contains(&to.host));
            let chosen =
                choose(current.map(address), || ['a', 'b'].map(address).into(), check, is_ready).await;
            assert_eq!(chosen, expect.map(address), "{checks:?} {ready_servers} {current:?}");
        }
    }
}
