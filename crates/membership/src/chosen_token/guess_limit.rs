//! Limits the guesses at a token. Every exchange counts as one, until the client proves that it was right.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// `burst` guesses at once, and then one in each `interval`.
struct Rate {
    burst: u32,
    interval: Duration,
}

/// Far below the next, so that one machine with a wrong token locks out no other.
const PER_ADDRESS: Rate = Rate { burst: 10, interval: Duration::from_secs(30) };
const IN_ALL: Rate = Rate { burst: 100, interval: Duration::from_secs(1) };

impl Rate {
    /// `paid` is when the earlier guesses no longer count. Returns that time with one more.
    fn take(&self, paid: Option<Instant>, now: Instant) -> Option<Instant> {
        let paid = paid.map_or(now, |paid| paid.max(now)) + self.interval;
        (paid <= now + self.interval * self.burst).then_some(paid)
    }

    fn give_back(&self, paid: &mut Instant) {
        *paid = paid.checked_sub(self.interval).unwrap_or(*paid);
    }
}

/// [`IN_ALL`] also bounds the number of addresses.
#[derive(Default)]
pub struct GuessLimit {
    in_all: Option<Instant>,
    by_address: HashMap<Option<IpAddr>, Instant>,
}

impl GuessLimit {
    /// Whether this client may guess now.
    pub fn take(&mut self, client: Option<IpAddr>, now: Instant) -> bool {
        let own = PER_ADDRESS.take(self.by_address.get(&client).copied(), now);
        let Some((own, in_all)) = own.zip(IN_ALL.take(self.in_all, now)) else { return false };
        self.by_address.retain(|_, paid| *paid > now);
        self.by_address.insert(client, own);
        self.in_all = Some(in_all);
        true
    }

    /// The client's guess was right.
    pub fn give_back(&mut self, client: Option<IpAddr>) {
        self.by_address.get_mut(&client).into_iter().for_each(|paid| PER_ADDRESS.give_back(paid));
        self.in_all.iter_mut().for_each(|paid| IN_ALL.give_back(paid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wrong_guesses_are_limited_for_each_address_and_in_all() {
        let (mut limit, now) = (GuessLimit::default(), Instant::now());
        let address = |last: u8| Some(IpAddr::from([192, 0, 2, last]));
        for _ in 0..1000 {
            assert!(limit.take(address(0), now));
            limit.give_back(address(0));
        }
        assert_eq!((0..1000).filter(|_| limit.take(address(0), now)).count(), 10);
        assert_eq!((1..=255).filter(|last| limit.take(address(*last), now)).count(), 90);
        let later = now + PER_ADDRESS.interval;
        assert_eq!((0..1000).filter(|_| limit.take(address(0), later)).count(), 1);
        assert_eq!(limit.by_address.len(), 1);
    }
}
