//! Ranks the open connections, and chooses the one that gives way.
//!
//! Requests do not update the table. So a connection that is listed as idle may be busy, or have been active since.
//! Its entry is corrected when it is about to be chosen, which happens at most once for each of its requests.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use tokio::time::Instant;

use crate::Usage;
use crate::activity::RESOLUTION;

/// A connection that has been idle for less may be about to send a request.
const GRACE: Duration = Duration::from_secs(1);

/// When a connection was last known to be active, and its ID.
type Rank = (Instant, u64);

#[derive(Default)]
pub struct Table {
    /// Without those that have been shed.
    connections: HashMap<u64, Connection>,
    clients: HashMap<IpAddr, Client>,
    /// The clients by their number of connections.
    by_size: BTreeSet<(usize, IpAddr)>,
    /// The same for those with idle connections, with the longest idle one of each.
    with_idle: BTreeSet<(usize, Reverse<Rank>)>,
    idle: BTreeSet<Rank>,
}

struct Connection {
    client: IpAddr,
    active: Instant,
    usage: Arc<Usage>,
}

#[derive(Default)]
struct Client {
    idle: BTreeSet<Rank>,
    busy: BTreeSet<Rank>,
    requests: Arc<AtomicUsize>,
}

/// How a new connection gets into a full table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// With the ID of the connection.
    ShedIdle(u64),
    ShedBusy(u64),
    Refuse,
    Wait,
}

impl Client {
    fn size(&self) -> usize {
        self.idle.len() + self.busy.len()
    }

    fn longest_idle(&self) -> Option<(usize, Reverse<Rank>)> {
        self.idle.first().map(|rank| (self.size(), Reverse(*rank)))
    }
}

impl Table {
    /// Returns the client's counter of requests.
    pub fn insert(&mut self, client: IpAddr, usage: Arc<Usage>) -> Arc<AtomicUsize> {
        let rank = (usage.activity.last(), usage.id);
        self.connections.insert(usage.id, Connection { client, active: rank.0, usage });
        self.idle.insert(rank);
        self.change_client(client, |client| {
            client.idle.insert(rank);
            client.requests.clone()
        })
    }

    pub fn remove(&mut self, id: u64) -> Option<Arc<Usage>> {
        let Connection { client, active, usage } = self.connections.remove(&id)?;
        let rank = (active, id);
        self.idle.remove(&rank);
        self.change_client(client, |client| client.idle.remove(&rank) || client.busy.remove(&rank));
        Some(usage)
    }

    pub fn list_as_idle(&mut self, id: u64) {
        self.list(id, false);
    }

    fn list(&mut self, id: u64, is_busy: bool) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let (old, new) = ((connection.active, id), (connection.usage.activity.last(), id));
        connection.active = new.0;
        let client = connection.client;
        self.idle.remove(&old);
        self.idle.extend((!is_busy).then_some(new));
        self.change_client(client, |client| {
            client.idle.remove(&old);
            client.busy.remove(&old);
            if is_busy { client.busy.insert(new) } else { client.idle.insert(new) }
        });
    }

    fn change_client<T>(&mut self, address: IpAddr, change: impl FnOnce(&mut Client) -> T) -> T {
        let client = self.clients.entry(address).or_default();
        self.by_size.remove(&(client.size(), address));
        if let Some(entry) = client.longest_idle() {
            self.with_idle.remove(&entry);
        }
        let result = change(client);
        self.with_idle.extend(client.longest_idle());
        if client.size() > 0 {
            self.by_size.insert((client.size(), address));
        } else {
            self.clients.remove(&address);
        }
        result
    }

    /// Sheds a connection for one of `newcomer`, if the rules allow it.
    pub fn make_space(&mut self, newcomer: IpAddr, now: Instant) -> Decision {
        let decision = loop {
            let decision = self.plan(newcomer, now);
            let Decision::ShedIdle(id) = decision else { break decision };
            let Connection { active, usage, .. } = &self.connections[&id];
            let is_busy = usage.watch_if_busy();
            // What happens during this loop is ignored, so that it ends.
            let is_outdated = *active + RESOLUTION < now && *active != usage.activity.last();
            if !is_busy && !is_outdated {
                break decision;
            }
            self.list(id, is_busy);
        };
        if let Decision::ShedIdle(id) | Decision::ShedBusy(id) = decision
            && let Some(usage) = self.remove(id)
        {
            usage.shed.cancel();
        }
        decision
    }

    /// The decision, if the entries are right. Pure.
    fn plan(&self, newcomer: IpAddr, now: Instant) -> Decision {
        let is_old = |(active, _): &Rank| *active + GRACE <= now;
        // A client that floods the listener has no old connections, and the others should not pay for it.
        let is_dominant = |size: usize| size > 2 && size > self.connections.len() / 2;
        let of_largest = self.with_idle.last().filter(|(size, rank)| is_old(&rank.0) || is_dominant(*size));
        if let Some((_, id)) =
            of_largest.map(|(_, rank)| &rank.0).or(self.idle.first().filter(|it| is_old(it)))
        {
            return Decision::ShedIdle(*id);
        }
        let own = self.clients.get(&newcomer).map_or(0, Client::size);
        if let Some((size @ 3.., address)) = self.by_size.last() {
            let largest = &self.clients[address];
            if let Some((_, id)) = largest.idle.first() {
                return Decision::ShedIdle(*id);
            }
            // With less of a margin, two clients would keep cutting each other's connections.
            if let Some((_, id)) = largest.busy.first().filter(|_| *size > 2 * (own + 1)) {
                return Decision::ShedBusy(*id);
            }
        }
        // All that are behind a waiting connection in the listen queue wait too.
        if own == 0 { Decision::Wait } else { Decision::Refuse }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::Decision::{Refuse, ShedBusy, ShedIdle, Wait};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_largest_client_loses_connections_and_idle_ones_go_first() {
        let address = |client: u8| IpAddr::from([192, 0, 2, client]);
        // A connection is its client, `-` if it is idle or `+` if it is in use, and its seconds of silence.
        for (connections, newcomer, expect) in [
            ("a-2 a-3 b-9 c+9", b'd', ShedIdle(1)),
            ("a-2 a-3 b-9 c+9", b'a', ShedIdle(1)),
            ("a+1 b-2 c-3", b'd', ShedIdle(2)),
            ("a+1 a+2 a+3 b-1", b'a', ShedIdle(3)),
            ("a+1 a+2 a-0 b-9", b'b', ShedIdle(2)),
            ("a+1 a+2 a+3 b-0 b-0 c-2", b'd', ShedIdle(5)),
            ("a+1 a-0 a+3 b-0 b-0 c-0", b'd', ShedIdle(1)),
            ("a+1 a+5 a+3 b-0", b'c', ShedBusy(1)),
            ("a+1 a+5 a+3 a+1 a+1 b-0", b'b', ShedBusy(1)),
            ("a+1 a+5 a+3 b-0", b'b', Refuse),
            ("a+1 a+5 a+3 b-0", b'a', Refuse),
            ("a+1 a+5 b+3 c-0", b'd', Wait),
        ] {
            let (mut table, mut all) = (Table::default(), Vec::new());
            for (word, id) in connections.split(' ').map(str::as_bytes).zip(0..) {
                let usage = Arc::new(Usage::new(id, Weak::new()));
                table.insert(address(word[0]), usage.clone());
                all.push((word[2] - b'0', (word[1] == b'+').then(|| usage.request()), usage));
            }
            for silence in (0..10).rev() {
                tokio::time::advance(Duration::from_secs(1)).await;
                all.iter().filter(|it| it.0 == silence).for_each(|(_, _, usage)| usage.activity.touch());
            }
            assert_eq!(table.make_space(address(newcomer), Instant::now()), expect, "{connections}");
            for (_, _, usage) in all {
                let is_chosen = [ShedIdle(usage.id), ShedBusy(usage.id)].contains(&expect);
                assert_eq!(
                    (usage.shed.is_cancelled(), table.remove(usage.id).is_none()),
                    (is_chosen, is_chosen)
                );
            }
            assert!(table.clients.is_empty() && table.by_size.is_empty());
            assert!(table.with_idle.is_empty() && table.idle.is_empty());
        }
    }
}
