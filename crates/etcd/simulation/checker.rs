//! The linearizability checker. The order of writes, given by their revisions, must agree with every response
//! and with the real-time order of requests and responses. Watchers must see each event exactly once, in
//! order. [`Losses`] has the only exemption.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use etcd::*;

use crate::clients::{ClientRequest, ClientResponse, Operation, Watcher};
use crate::model::{Model, Reply, Request, State};
use crate::renewals::Losses;

macro_rules! ensure {
    ($holds:expr, $($text:tt)*) => {
        if !$holds {
            return Err(format!($($text)*));
        }
    };
}

/// The events of each revision, on which all members must agree.
#[derive(Default)]
pub struct EventLog {
    pub revisions: BTreeMap<i64, (Vec<Event>, Duration)>,
    /// The last revision compared, for each watcher of all keys.
    compared: BTreeMap<usize, i64>,
}

impl EventLog {
    /// Adds what the watchers of all keys have seen since the last call.
    pub fn learn(&mut self, watchers: &[Watcher], now: Duration) -> Result<(), String> {
        let all = watchers.iter().enumerate().filter(|(_, watcher)| watcher.follows.is_some());
        for (number, watcher) in all {
            let mut compared = self.compared.get(&number).copied().unwrap_or_default();
            self.compare(watcher, &mut compared, now)?;
            self.compared.insert(number, compared);
        }
        Ok(())
    }

    fn compare(&mut self, watcher: &Watcher, compared: &mut i64, now: Duration) -> Result<(), String> {
        let new = watcher.seen.partition_point(|batch| batch.revision <= *compared);
        for batch in &watcher.seen[new..] {
            *compared = batch.revision;
            match self.revisions.get(&batch.revision) {
                Some((known, _)) => ensure!(
                    same(known, &batch.events),
                    "members differ in revision {}:\n  {known:?}\n  {:?}",
                    batch.revision,
                    batch.events
                ),
                None => {
                    self.revisions.insert(batch.revision, (batch.events.clone(), now));
                }
            }
        }
        Ok(())
    }
}

/// Events do not always carry the previous version.
fn same(one: &[Event], other: &[Event]) -> bool {
    one.len() == other.len()
        && one.iter().zip(other).all(|(one, other)| one.kind == other.kind && one.kv == other.kv)
}

struct Checker<'a> {
    truth: &'a EventLog,
    /// The state at each revision from 1 on.
    states: Vec<Rc<State>>,
    /// The revisions that have been attributed to an operation.
    claimed: BTreeMap<i64, usize>,
}

pub fn check(
    history: &[Operation],
    watchers: &[Watcher],
    truth: &EventLog,
    losses: &Losses,
) -> Result<(), String> {
    let mut checker = Checker { truth, states: states(truth)?, claimed: BTreeMap::new() };
    let mut points = Vec::new();
    for (number, operation) in history.iter().enumerate() {
        let point = match losses.exempts(operation)? {
            Some((revision, true)) => Some(checker.claim(revision, number)?),
            Some(point) => Some(point),
            None => checker.place(number, operation)?,
        };
        if let Some((revision, writes)) = point {
            points.push((number, revision, writes));
        }
    }
    let floors = in_time(history, &points)?;
    checker.the_rest(history, &floors, losses)?;
    watchers.iter().try_for_each(|watcher| checker.watcher(watcher))
}

/// Replays all events, and checks the versions and revisions that the store assigned to keys.
fn states(truth: &EventLog) -> Result<Vec<Rc<State>>, String> {
    let mut states: Vec<Rc<State>> = vec![Rc::default()];
    for (revision, (events, _)) in &truth.revisions {
        ensure!(*revision == states.len() as i64 + 1, "nothing is known of revision {}", states.len() + 1);
        let mut state = State::clone(states.last().ok_or("no state")?);
        for Event { kind, kv, .. } in events {
            ensure!(kv.mod_revision == *revision, "revision {revision} has an event of {}", kv.mod_revision);
            let old = match kind {
                EventKind::Put => state.insert(kv.key.clone(), kv.clone()),
                EventKind::Delete => state.remove(&kv.key),
            };
            let version = old.as_ref().map_or(0, |old| old.version);
            let created = old.as_ref().map_or(*revision, |old| old.create_revision);
            let right = match kind {
                EventKind::Put => kv.version == version + 1 && kv.create_revision == created,
                EventKind::Delete => old.is_some(),
            };
            ensure!(right, "at revision {revision}, {kv:?} follows {old:?}");
        }
        states.push(Rc::new(state));
    }
    Ok(states)
}

fn text<T: std::fmt::Debug>(result: &T) -> String {
    format!("{result:?}")
}

impl Checker<'_> {
    /// The store as it was at a revision. The leases that the request needs are assumed to exist: leases are
    /// checked separately.
    fn model(&self, revision: i64, request: &Request) -> Model {
        let mut model = Model::new();
        model.states = self.states[..revision as usize].to_vec();
        if let Request::Txn(txn) = request {
            for op in txn.success.iter().chain(&txn.failure) {
                if let Op::Put(put) = op {
                    model.leases.insert(put.lease, (1, Duration::ZERO));
                }
            }
        }
        if let Request::Revoke(id) = request {
            model.leases.insert(*id, (1, Duration::ZERO));
        }
        model
    }

    /// The response, and the events if any, that a request would produce if it ran right after this revision.
    fn would(&self, request: &Request, after: i64) -> (String, Option<Vec<Event>>) {
        let mut model = self.model(after, request);
        let reply = model.apply(request, Duration::ZERO);
        (
            reply.map_or_else(|error| text(&error), |reply| text(&reply)),
            model.events.pop().map(|batch| batch.events.clone()),
        )
    }

    fn wrote(&self, revision: i64, events: Option<&Vec<Event>>) -> bool {
        let truth = self.truth.revisions.get(&revision);
        events.zip(truth).is_some_and(|(events, (truth, _))| same(events, truth))
    }

    fn claim(&mut self, revision: i64, number: usize) -> Result<(i64, bool), String> {
        match self.claimed.insert(revision, number) {
            Some(other) => {
                Err(format!("revision {revision} was given to two requests, {other} and {number}"))
            }
            None => Ok((revision, true)),
        }
    }

    /// The linearization point of a completed operation: its revision, and whether the operation created it.
    fn place(&mut self, number: usize, operation: &Operation) -> Result<Option<(i64, bool)>, String> {
        let Some((_, Ok(reply))) = &operation.outcome else { return Ok(None) };
        let last = self.states.len() as i64;
        let (revision, reply) = match (reply, &operation.asked) {
            (ClientResponse::Range(response), ClientRequest::Read { range, .. }) => {
                ensure!(
                    response.revision <= last,
                    "a read returned revision {}, but the last is {last}",
                    response.revision
                );
                let at = if range.revision > 0 { range.revision } else { response.revision };
                let model = self.model(last, &Request::KeepAlive(0));
                let plain = Range { revision: 0, ..range.clone() };
                let expected = model.range(model.state(at), &plain, response.revision);
                ensure!(
                    text(&expected) == text(&Ok::<_, Error>(response)),
                    "{range:?} returned\n  {response:?}, not\n  {expected:?}"
                );
                return Ok(Some((response.revision, false)));
            }
            (ClientResponse::Reply(result), ClientRequest::Write(request)) => match result {
                Reply::Txn(response) => (response.revision, (request, text(result))),
                // The response does not show whether a revoked lease still had keys. The revision that ends
                // it is checked below.
                Reply::Done(revision) => return Ok(Some((*revision, false))),
                Reply::Grant(_) | Reply::KeepAlive(_) => return Ok(None),
            },
            (ClientResponse::Conflict(_), _) => return Ok(None),
            other => return Err(format!("a response of the wrong kind: {other:?}")),
        };
        let (request, reply) = reply;
        ensure!(revision <= last, "revision {revision} was acknowledged, and is lost: the last is {last}");
        if revision > 1 {
            let (result, events) = self.would(request, revision - 1);
            if result == reply && self.wrote(revision, events.as_ref()) {
                return self.claim(revision, number).map(Some);
            }
        }
        let (result, events) = self.would(request, revision);
        ensure!(
            result == reply && events.is_none(),
            "{request:?} returned\n  {reply}\nwhich is right neither as revision {revision}, which is\n  {:?}\nnor after it",
            self.truth.revisions.get(&revision)
        );
        Ok(Some((revision, false)))
    }

    /// Each revision that no response reported must belong to an operation with an unknown outcome, or to a
    /// lease.
    fn the_rest(&mut self, history: &[Operation], floors: &[i64], losses: &Losses) -> Result<(), String> {
        let mut open: Vec<(usize, &Request)> = Vec::new();
        for (number, operation) in history.iter().enumerate() {
            if let ClientRequest::Write(request) = &operation.asked
                && operation.is_open()
            {
                open.push((number, request));
            }
        }
        for (revision, (events, at)) in &self.truth.revisions {
            if self.claimed.contains_key(revision)
                || events.is_empty()
                || losses.rewrites.contains_key(revision)
            {
                continue;
            }
            let fits = |(number, request): &(usize, &Request)| {
                floors[*number] < *revision
                    && self.wrote(*revision, self.would(request, revision - 1).1.as_ref())
            };
            if let Some(found) = open.iter().position(fits) {
                open.remove(found);
                continue;
            }
            self.lease(*revision, events, *at, history)?;
        }
        Ok(())
    }

    /// Checks that the revision is the end of a lease, and that the lease did not expire early.
    fn lease(
        &self,
        revision: i64,
        events: &[Event],
        at: Duration,
        history: &[Operation],
    ) -> Result<(), String> {
        let before = &self.states[revision as usize - 2];
        let lease = events.first().and_then(|event| before.get(&event.kv.key)).map_or(0, |kv| kv.lease);
        let attached = before.values().filter(|kv| kv.lease == lease).map(|kv| &kv.key);
        ensure!(
            lease != 0
                && events.iter().all(|event| event.kind == EventKind::Delete)
                && attached.eq(events.iter().map(|event| &event.kv.key)),
            "no request explains revision {revision}: {events:?}"
        );
        if history.iter().any(
            |operation| matches!(operation.asked, ClientRequest::Write(Request::Revoke(id)) if id == lease),
        ) {
            return Ok(());
        }
        let mut ttl = 0;
        for operation in history {
            let Some((_, Ok(ClientResponse::Reply(reply)))) = &operation.outcome else { continue };
            let refreshed = match (&operation.asked, reply) {
                (ClientRequest::Write(Request::Grant(id, _)), Reply::Grant(granted)) if *id == lease => {
                    ttl = granted.ttl;
                    true
                }
                (ClientRequest::Write(Request::KeepAlive(id)), Reply::KeepAlive(_)) => *id == lease,
                _ => false,
            };
            ensure!(
                !refreshed || at >= operation.called_at + Duration::from_secs(ttl.unsigned_abs()),
                "lease {lease} of {ttl} s ended at {at:?}, but was kept alive at {:?}",
                operation.called_at
            );
        }
        Ok(())
    }

    fn watcher(&self, watcher: &Watcher) -> Result<(), String> {
        let within = self.truth.revisions.range(watcher.from..(watcher.through + 1).max(watcher.from));
        let expected = within.filter_map(|(revision, (events, _))| {
            let inside = events.iter().filter(|event| watcher.keys.contains(&event.kv.key)).cloned();
            let inside: Vec<Event> = inside.collect();
            (!inside.is_empty()).then_some((*revision, inside))
        });
        let mut seen = watcher.seen.iter();
        for (revision, events) in expected {
            let next = seen.next();
            ensure!(
                next.is_some_and(|batch| batch.revision == revision && same(&batch.events, &events)),
                "a watcher of {:?} saw {next:?}, not revision {revision}: {events:?}",
                watcher.keys
            );
        }
        match seen.next() {
            Some(more) => Err(format!("a watcher of {:?} saw {more:?}, which never happened", watcher.keys)),
            None => Ok(()),
        }
    }
}

/// Checks real-time order: an operation that completed before another started must precede it. Returns, for
/// each operation, the newest revision that any client had seen when it started.
fn in_time(history: &[Operation], points: &[(usize, i64, bool)]) -> Result<Vec<i64>, String> {
    let mut observed: Vec<(u64, i64)> = points
        .iter()
        .filter_map(|(number, revision, _)| Some((history[*number].outcome.as_ref()?.0, *revision)))
        .collect();
    observed.sort_unstable();
    let mut newest = 0;
    for (_, revision) in &mut observed {
        newest = newest.max(*revision);
        *revision = newest;
    }
    let floor = |called: u64| {
        let before = observed.partition_point(|(at, _)| *at < called);
        before.checked_sub(1).map_or(0, |last| observed[last].1)
    };
    for (number, revision, writes) in points {
        let operation = &history[*number];
        let floor = floor(operation.called);
        let stale_is_fine = matches!(operation.asked, ClientRequest::Read { serializable: true, .. });
        ensure!(
            stale_is_fine || *revision > floor || (*revision == floor && !writes),
            "{:?} returned revision {revision}, but {floor} had been seen before it was sent",
            operation.asked
        );
    }
    Ok(history.iter().map(|operation| floor(operation.called)).collect())
}
