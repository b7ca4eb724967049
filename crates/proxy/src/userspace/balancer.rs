//! Chooses the endpoint of each connection: in turn, or the client's last one. Pure.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::Instant;

/// Further clients get no affinity until others expire.
const MAX_CLIENTS: usize = 65_536;

#[derive(Default)]
pub struct Balancer {
    pub targets: Vec<SocketAddr>,
    /// The endpoints that keep their UDP flows.
    pub serving: Vec<SocketAddr>,
    pub affinity: Option<Duration>,
    turn: usize,
    clients: HashMap<IpAddr, (SocketAddr, Instant)>,
}

impl Balancer {
    /// `failed` has the targets that this connection has tried.
    pub fn pick(&mut self, client: IpAddr, failed: &[SocketAddr], now: Instant) -> Option<SocketAddr> {
        let timeout = self.affinity.unwrap_or_default();
        let known =
            self.clients.remove(&client).filter(|(_, used)| now - *used < timeout).map(|known| known.0);
        let target = match known.filter(|target| self.targets.contains(target) && !failed.contains(target)) {
            Some(target) => target,
            None => {
                self.turn = (self.turn + 1).checked_rem(self.targets.len())?;
                let (earlier, later) = self.targets.split_at(self.turn);
                *later.iter().chain(earlier).find(|target| !failed.contains(target))?
            }
        };
        if self.affinity.is_some() && self.clients.len() < MAX_CLIENTS {
            self.clients.insert(client, (target, now));
        }
        Some(target)
    }

    pub fn forget_expired(&mut self, now: Instant) {
        let timeout = self.affinity.unwrap_or_default();
        self.clients.retain(|_, (_, used)| now - *used < timeout);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_take_turns_unless_the_client_has_one() {
        let (start, target) = (Instant::now(), |port: u16| SocketAddr::from(([10, 0, 0, 1], port)));
        let mut balancer = Balancer { targets: [0, 1, 2].map(target).to_vec(), ..Balancer::default() };
        for (affinity, client, failed, second, expect) in [
            (false, 1, &[][..], 0, Some(1)),
            (false, 1, &[], 0, Some(2)),
            (false, 1, &[0], 0, Some(1)),
            (false, 1, &[0, 1, 2], 0, None),
            (true, 1, &[], 0, Some(2)),
            (true, 2, &[], 0, Some(0)),
            (true, 1, &[], 9, Some(2)),
            (true, 1, &[], 18, Some(2)),
            (true, 1, &[], 28, Some(1)),
            (true, 1, &[1], 28, Some(2)),
        ] {
            balancer.affinity = affinity.then_some(Duration::from_secs(10));
            let failed = Vec::from_iter(failed.iter().copied().map(target));
            let picked =
                balancer.pick([10, 0, 1, client].into(), &failed, start + Duration::from_secs(second));
            assert_eq!(picked, expect.map(target), "{affinity} {client} {failed:?} {second}");
        }
        assert_eq!(Balancer::default().pick([10, 0, 1, 1].into(), &[], start), None);
    }
}
