//! Lease holders, and the one exemption that the checker makes for them.
//!
//! **Rules.** Only renewals are ever lost, and only from the end of the history. Their keys are then put again with
//! their surviving values, at a higher revision. After that no read returns a state at a lost renewal's revision. The
//! checker's other rules cover the rest: no revision has two meanings, none goes back, a write that is conditional on
//! a revision from before the loss fails, and a watcher that has seen a lost renewal does not go on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use etcd::*;

use crate::checker::EventLog;
use crate::clients::{ClientRequest, ClientResponse, Operation, Watcher};
use crate::model::{Reply, Request};
use crate::random::Random;

pub const KEYS: [&str; 3] = ["/lease/1", "/lease/2", "/lease/3"];
/// How the value of a renewal begins.
const RENEWAL: &str = "renewal ";

/// The next request of a client that last saw its key at `known`. `serial` makes its value unique.
pub fn think(key: &'static str, known: i64, serial: u64, random: &mut Random) -> ClientRequest {
    let kind = match random.below(60) {
        0..=7 => return ClientRequest::Read { range: Range::key(key), serializable: false },
        8..=11 => {
            return ClientRequest::Read {
                range: Range::prefix("/lease/").revision(known),
                serializable: false,
            };
        }
        choice if choice == 12 || known == 0 => "takeover ",
        _ => RENEWAL,
    };
    ClientRequest::Write(Request::Txn(Txn {
        compare: vec![Compare::mod_revision(key, known)],
        success: vec![Op::put(key, format!("{kind}{serial}"))],
        failure: vec![Op::get(key)],
    }))
}

fn is_renewal(value: &Bytes) -> bool {
    value.starts_with(RENEWAL.as_bytes())
}

/// The put of a renewal, and the revision that it expects.
pub fn of(txn: &Txn) -> Option<(Put, i64)> {
    match (&txn.success[..], &txn.compare[..]) {
        ([Op::Put(put)], [Compare { target: Target::ModRevision(known), .. }]) if is_renewal(&put.value) => {
            Some((put.clone(), *known))
        }
        _ => None,
    }
}

pub async fn renew(store: &Store, put: Put, known: i64) -> Result<ClientResponse, Error> {
    Ok(match store.renew(put.key, put.value, known).await? {
        Ok(put) => {
            let (revision, responses) = (put.revision, vec![OpResponse::Put(put)]);
            ClientResponse::Reply(Reply::Txn(TxnResponse { revision, succeeded: true, responses }))
        }
        Err(current) => ClientResponse::Conflict(current.map_or(0, |kv| kv.mod_revision)),
    })
}

pub fn has_lease(keys: &KeyRange) -> bool {
    KEYS.iter().any(|key| keys.contains(key.as_bytes()))
}

/// What crashes have taken from the history.
#[derive(Default)]
pub struct Losses {
    /// The revision of each rewrite, and the last surviving one before it.
    pub rewrites: BTreeMap<i64, i64>,
    /// The revisions of the lost renewals.
    pub renewals: BTreeSet<i64>,
}

impl Losses {
    /// Takes the lost renewals out of the events. Their revisions, and those skipped with them, are left empty.
    pub fn extract(truth: &mut EventLog) -> Result<Losses, String> {
        let mut losses = Losses::default();
        let mut versions: BTreeMap<Bytes, Vec<&KeyValue>> = BTreeMap::new();
        let mut surviving = BTreeSet::from([1]);
        for (revision, (events, _)) in &truth.revisions {
            let mut is_rewrite = false;
            for kv in events.iter().map(|event| &*event.kv).filter(|kv| kv.key.starts_with(b"/lease/")) {
                let earlier = versions.entry(kv.key.clone()).or_default();
                // No request repeats a value.
                if earlier.iter().any(|old| old.value == kv.value) {
                    is_rewrite = true;
                    for lost in earlier.extract_if(.., |old| old.version >= kv.version) {
                        if !is_renewal(&lost.value) {
                            return Err(format!("{lost:?} is lost, and is no renewal"));
                        }
                        surviving.remove(&lost.mod_revision);
                        losses.renewals.insert(lost.mod_revision);
                    }
                    if earlier.last().is_none_or(|old| old.value != kv.value) {
                        return Err(format!("{kv:?} is not the value that has survived"));
                    }
                }
                earlier.push(kv);
            }
            if is_rewrite {
                losses.rewrites.insert(*revision, 0);
            }
            surviving.insert(*revision);
        }
        // Only the last rewrite of a write-off shows all that is lost.
        for (rewrite, last) in &mut losses.rewrites {
            *last = surviving.range(..*rewrite).next_back().copied().unwrap_or_default();
        }
        if let Some(lost) = losses.renewals.iter().find(|lost| losses.rewrite_after(**lost).is_none()) {
            return Err(format!("revision {lost} is lost, but a later one has survived"));
        }
        for (rewrite, last) in &losses.rewrites {
            truth
                .revisions
                .extend((last + 1..*rewrite).map(|revision| (revision, (Vec::new(), Duration::ZERO))));
        }
        Ok(losses)
    }

    /// The rewrite that follows a revision that was lost or skipped.
    pub fn rewrite_after(&self, revision: i64) -> Option<i64> {
        let (rewrite, last) = self.rewrites.range(revision + 1..).next()?;
        (*last < revision).then_some(*rewrite)
    }

    /// Whether a completed operation shows a lost renewal, and so cannot be compared with the surviving events. If so,
    /// returns its revision, and whether it has created that.
    pub fn exempts(&self, operation: &Operation) -> Result<Option<(i64, bool)>, String> {
        let Some((_, Ok(response))) = &operation.outcome else { return Ok(None) };
        let point = match (&operation.asked, response) {
            (ClientRequest::Read { range, .. }, ClientResponse::Range(read)) if has_lease(&range.keys) => {
                let rewrite =
                    self.rewrite_after(range.revision).filter(|_| self.renewals.contains(&range.revision));
                if rewrite.is_some_and(|rewrite| read.revision >= rewrite) {
                    return Err(format!("{range:?} was served after its revision was lost"));
                }
                (read.revision, false)
            }
            (ClientRequest::Write(Request::Txn(txn)), ClientResponse::Reply(Reply::Txn(reply)))
                if txn.compare.iter().any(|compare| has_lease(&compare.keys))
                    && (of(txn).is_some() || !reply.succeeded) =>
            {
                (reply.revision, reply.succeeded)
            }
            _ => return Ok(None),
        };
        Ok(self.rewrite_after(point.0).map(|_| point))
    }

    /// Forgets the lost renewals that a watcher has seen last, if it has not heard of anything later.
    pub fn excuse(&self, watcher: &mut Watcher) {
        let through = watcher.through;
        watcher
            .seen
            .retain(|batch| self.rewrite_after(batch.revision).is_none_or(|rewrite| rewrite <= through));
    }
}
