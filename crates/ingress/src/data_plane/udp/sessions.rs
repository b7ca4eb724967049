//! The bounded table of UDP sessions. A full one drops the least recently used session of its largest client.
//!
//! A sender can forge its address, so every datagram may cause that. Each operation takes logarithmic time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use super::socket::Flow;
use crate::data_plane::clients::client_key;

pub struct SessionTable<S> {
    limit: usize,
    /// Each with the number of its last use.
    sessions: HashMap<Flow, (u64, S)>,
    /// Each client's flows, by their last use.
    clients: HashMap<IpAddr, BTreeMap<u64, Flow>>,
    /// Each client's count of sessions and its oldest use. The last one loses a session first.
    ranking: BTreeSet<(usize, Reverse<u64>, IpAddr)>,
    uses: u64,
}

impl<S> SessionTable<S> {
    pub fn new(limit: usize) -> SessionTable<S> {
        let (sessions, clients, ranking) = Default::default();
        SessionTable { limit, sessions, clients, ranking, uses: 0 }
    }

    pub fn get(&self, flow: &Flow) -> Option<&S> {
        self.sessions.get(flow).map(|(_, session)| session)
    }

    pub fn flows(&self) -> impl Iterator<Item = Flow> {
        self.sessions.keys().copied()
    }

    /// Adds a flow that is not in the table, as the most recently used. Returns the session that it displaces.
    pub fn insert(&mut self, flow: Flow, session: S) -> Option<S> {
        self.uses += 1;
        let number = self.uses;
        self.sessions.insert(flow, (number, session));
        self.change_client(flow, |flows| flows.insert(number, flow));
        let (.., largest) = self.ranking.last().filter(|_| self.sessions.len() > self.limit)?;
        let oldest = *self.clients.get(largest)?.values().next()?;
        self.remove(&oldest)
    }

    /// Makes a session the most recently used.
    pub fn touch(&mut self, flow: Flow) {
        if let Some(session) = self.remove(&flow) {
            self.insert(flow, session);
        }
    }

    pub fn remove(&mut self, flow: &Flow) -> Option<S> {
        let (number, session) = self.sessions.remove(flow)?;
        self.change_client(*flow, |flows| flows.remove(&number));
        Some(session)
    }

    fn change_client(&mut self, flow: Flow, change: impl FnOnce(&mut BTreeMap<u64, Flow>) -> Option<Flow>) {
        let client = client_key(flow.client.ip());
        let rank = |flows: &BTreeMap<u64, Flow>| Some((flows.len(), Reverse(*flows.keys().next()?), client));
        let flows = self.clients.entry(client).or_default();
        if let Some(old) = rank(flows) {
            self.ranking.remove(&old);
        }
        change(flows);
        match rank(flows) {
            Some(new) => _ = self.ranking.insert(new),
            None => _ = self.clients.remove(&client),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_client_loses_its_least_recently_used_session() {
        // A datagram is its client and its port.
        for (datagrams, expect) in [
            ("b1 a1 a2 c1", "a1"),
            ("b1 a1 a2 a1 c1", "a2"),
            ("b1 c1 a1 a2 a3", "a1 a2"),
            ("a1 b1 c1 a1 d1 e1", "b1 c1"),
        ] {
            let (mut table, mut dropped) = (SessionTable::new(3), Vec::new());
            for name in datagrams.split(' ') {
                let client = ([192, 0, 2, name.as_bytes()[0]], name.as_bytes()[1].into()).into();
                let flow = Flow { client, local: ([192, 0, 2, 1], 53).into() };
                match table.get(&flow) {
                    Some(_) => table.touch(flow),
                    None => dropped.extend(table.insert(flow, name)),
                }
            }
            assert_eq!(dropped.join(" "), expect, "{datagrams}");
            for flow in Vec::from_iter(table.flows()) {
                table.remove(&flow);
            }
            assert!(table.clients.is_empty() && table.ranking.is_empty());
        }
    }
}
