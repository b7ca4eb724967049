//! No acknowledged write is lost, but for those after a restored snapshot.
//!
//! Clients increment a counter by compare-and-swap. So a read must see at least the highest value that was
//! acknowledged before it began, and no value is acknowledged twice. A later write cannot hide a loss.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Check, SAME_INCIDENT, Violation};
use crate::history::{CounterOperation, Rollback};

enum Event<'a> {
    Read(&'a CounterOperation),
    Write(&'a CounterOperation),
    Rollback(&'a Rollback),
}

pub fn lost(store: &str, operations: &[CounterOperation], rollbacks: &[Rollback]) -> Vec<Violation> {
    let events = operations.iter().map(|it| match it.is_write {
        true => (it.end, Event::Write(it)),
        false => (it.begin, Event::Read(it)),
    });
    let mut events =
        Vec::from_iter(events.chain(rollbacks.iter().map(|it| (it.restored, Event::Rollback(it)))));
    events.sort_by_key(|(time, _)| *time);

    let mut acknowledged: BTreeMap<u64, Duration> = BTreeMap::new();
    let mut violations: Vec<Violation> = Vec::new();
    let mut report = |begin, end, message| match violations.last_mut() {
        Some(last) if end < last.end + SAME_INCIDENT => last.end = last.end.max(end),
        _ => violations.push(Violation::new(Check::Writes, begin, end, message)),
    };
    for (_, event) in events {
        match event {
            Event::Rollback(rollback) => acknowledged.retain(|_, at| *at < rollback.snapshot),
            Event::Write(write) => {
                if let Some(at) = acknowledged.insert(write.value, write.end) {
                    report(at, write.end, format!("{store} acknowledged the value {} twice", write.value));
                }
            }
            Event::Read(read) => {
                if let Some((highest, at)) = acknowledged.last_key_value().filter(|(it, _)| **it > read.value)
                {
                    report(
                        *at,
                        read.end,
                        format!("{store} acknowledged {highest}, and then returned {}", read.value),
                    );
                }
            }
        }
    }
    violations
}
