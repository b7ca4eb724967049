//! How the nodes on one network settle which of them replies for a pool address. Pure.
//!
//! The address's Lease names a holder and some standbys, but a node's copy of it may be old, and no server may be
//! running. So one node is *active*, and announces the address with its [`Claim`]. The others probe the address as
//! any neighbour would, and take over in their order when it stays silent. While only the active node's process is
//! away, they give clients its MAC address in its place.
//!
//! **Invariant:** of two active nodes that hear each other, exactly the one with the weaker claim gives way.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use linux::arp::Mac;
use tokio::time::Instant;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A node takes over after this many probes without a reply, plus its rank.
const MAX_MISSED: u32 = 2;
/// Likewise while the active node's kernel still replies. Its rules go on forwarding while Corten restarts, and a
/// move would break their connections.
const MAX_MISSED_DURING_RESTART: u32 = 15;
/// This many announcements after a takeover follow each other as probes do.
const FIRST_ANNOUNCEMENTS: u32 = 3;
/// Two active nodes meet within this time once their networks are joined.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(3);
/// For a node that has the address to itself, or has never heard of it on its network.
const QUIET_INTERVAL: Duration = Duration::from_secs(30);
/// The first byte of an encoded claim. As a MAC address it is a locally administered one.
const CLAIM_MARK: u8 = 0xce;

/// A node's right to an address. The later term is stronger, and within a term the lower rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// It grows with each new holder of the Lease.
    pub term: u32,
    /// 0 for the holder, and from 1 for the standbys.
    pub rank: u8,
}

impl Claim {
    /// Nodes of different releases read this.
    pub fn encode(self) -> [u8; 6] {
        let [a, b, c, d] = self.term.to_be_bytes();
        [CLAIM_MARK, self.rank, a, b, c, d]
    }

    pub fn decode(bytes: [u8; 6]) -> Option<Claim> {
        let [CLAIM_MARK, rank, term @ ..] = bytes else { return None };
        Some(Claim { term: u32::from_be_bytes(term), rank })
    }

    fn strength(self, mac: Mac) -> impl Ord {
        (self.term, Reverse(self.rank), mac)
    }
}

/// What a Lease says to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    pub claim: Claim,
    /// Whether another node has, or has had, a role for the address.
    pub has_rivals: bool,
    /// The holder's node IP, for which its kernel replies.
    pub holder_ip: Option<IpAddr>,
    /// The node has booted without a server, and the Lease is its saved one. So nothing will name another holder.
    pub is_saved: bool,
}

impl Role {
    pub fn is_holder(&self) -> bool {
        self.claim.rank == 0
    }
}

/// Another machine's statement that an address is at its MAC address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advertisement {
    pub address: IpAddr,
    pub mac: Mac,
    pub kind: AdvertisementKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdvertisementKind {
    Reply,
    /// Without a claim if another program has sent it.
    Announcement(Option<Claim>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Announce(Claim),
    /// Ask one machine, or all, who has `address`.
    Probe {
        address: IpAddr,
        to: Option<Mac>,
    },
}

/// One node's part for one address.
pub struct Participant {
    address: IpAddr,
    role: Role,
    state: State,
    due: Instant,
}

enum State {
    Active {
        announcements: u32,
    },
    Watching {
        /// `None` until one is heard: this node may be on another network, and then leaves it to the Lease.
        active: Option<Mac>,
        /// The probes since the address has last replied, and since it or the holder's kernel has.
        missed: u32,
        missed_by_kernel: u32,
    },
}

impl Participant {
    pub fn new(address: IpAddr, role: Role, now: Instant) -> Participant {
        let state = match role.is_holder() {
            true => State::Active { announcements: 0 },
            false => State::Watching { active: None, missed: 0, missed_by_kernel: 0 },
        };
        Participant { address, role, state, due: now }
    }

    pub fn role(&self) -> Role {
        self.role
    }

    /// A holder that becomes a standby stays active until it hears its successor.
    pub fn set_role(&mut self, role: Role, now: Instant) {
        if role.is_holder() && role.claim != self.role.claim {
            self.activate(now);
        }
        self.role = role;
    }

    /// Its claim, while it is the one that replies.
    pub fn active_claim(&self) -> Option<Claim> {
        matches!(self.state, State::Active { .. }).then_some(self.role.claim)
    }

    /// The MAC address with which to reply to a request. A standby gives that of the active node, while that node's
    /// kernel replies and its process does not. A probe does not get it: other standbys would never take over.
    pub fn reply(&self, own_mac: Mac, is_probe: bool) -> Option<Mac> {
        match self.state {
            State::Active { .. } => Some(own_mac),
            State::Watching { active, missed: 2.., missed_by_kernel: 0 } if !is_probe => active,
            State::Watching { .. } => None,
        }
    }

    /// When to call [`Participant::tick`].
    pub fn due(&self) -> Instant {
        self.due
    }

    /// Starts, or starts again, to announce the address.
    pub fn activate(&mut self, now: Instant) {
        (self.state, self.due) = (State::Active { announcements: 0 }, now);
    }

    /// It counts probes and not time, so a node that was stalled does not take over for that.
    pub fn tick(&mut self, now: Instant) -> Vec<Action> {
        let Role { claim, has_rivals, holder_ip, is_saved } = self.role;
        match &mut self.state {
            State::Active { announcements } => {
                *announcements = announcements.saturating_add(1);
                self.due = now
                    + match *announcements {
                        ..FIRST_ANNOUNCEMENTS => PROBE_INTERVAL,
                        _ if has_rivals => ANNOUNCE_INTERVAL,
                        _ => QUIET_INTERVAL,
                    };
                vec![Action::Announce(claim)]
            }
            State::Watching { active: None, missed, .. } => {
                if is_saved && *missed >= MAX_MISSED_DURING_RESTART + u32::from(claim.rank) {
                    self.activate(now);
                    return self.tick(now);
                }
                *missed = missed.saturating_add(1);
                self.due =
                    now + if is_saved || *missed <= MAX_MISSED { PROBE_INTERVAL } else { QUIET_INTERVAL };
                vec![Action::Probe { address: self.address, to: None }]
            }
            State::Watching { active: Some(mac), missed, missed_by_kernel } => {
                let rank = u32::from(claim.rank);
                if *missed_by_kernel >= MAX_MISSED + rank || *missed >= MAX_MISSED_DURING_RESTART + rank {
                    self.activate(now);
                    return self.tick(now);
                }
                let is_silent = *missed > 0;
                (*missed, *missed_by_kernel, self.due) =
                    (*missed + 1, *missed_by_kernel + 1, now + PROBE_INTERVAL);
                let of_address = Action::Probe { address: self.address, to: (!is_silent).then_some(*mac) };
                let of_kernel =
                    holder_ip.filter(|_| is_silent).map(|address| Action::Probe { address, to: Some(*mac) });
                [of_address].into_iter().chain(of_kernel).collect()
            }
        }
    }

    /// Takes any advertisement on the address's network. `own_mac` is this node's there.
    pub fn hear(&mut self, advertisement: Advertisement, own_mac: Mac, now: Instant) {
        let Advertisement { address, mac, kind } = advertisement;
        if let State::Watching { active, missed_by_kernel, .. } = &mut self.state
            && (Some(address), Some(mac)) == (self.role.holder_ip, *active)
        {
            *missed_by_kernel = 0;
        }
        if address != self.address || mac == own_mac {
            return;
        }
        let (own, is_active, is_holder) =
            (self.role.claim, self.active_claim().is_some(), self.role.is_holder());
        match kind {
            // A standby leaves the address to another of its term, since a move breaks connections.
            AdvertisementKind::Announcement(Some(other))
                if own.strength(own_mac) > other.strength(mac)
                    && (is_active || is_holder || own.term > other.term) =>
            {
                self.activate(now)
            }
            AdvertisementKind::Announcement(None) if is_active && is_holder => {}
            AdvertisementKind::Reply if is_active => {}
            _ => {
                self.state = State::Watching { active: Some(mac), missed: 0, missed_by_kernel: 0 };
                self.due = self.due.min(now + PROBE_INTERVAL);
            }
        }
    }
}
