//! Tracks in-flight owner lookups. An owner behind an unresponsive conversion webhook should block one
//! worker, not one per dependent.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{OwnerKey, lock};
use crate::{Error, Result};

/// The base time for which other workers wait for an in-flight lookup.
const BASE_WAIT: Duration = Duration::from_secs(1);
/// They also wait this multiple of the usual request latency. Otherwise every lookup on a slow server would
/// be overdue, and the dependents of a waiting owner would be deleted one by one.
const LATENCY_FACTOR: u32 = 4;

#[derive(Default)]
pub(super) struct OwnerLookups {
    /// The start time of each lookup, and a token that signals its end.
    open: Mutex<HashMap<OwnerKey, (Instant, CancellationToken)>>,
}

/// A lookup, which is in flight until this is dropped.
pub(super) struct OwnerLookup<'a> {
    all: &'a OwnerLookups,
    place: &'a OwnerKey,
}

impl OwnerLookups {
    /// Starts a lookup, or waits for the one in flight and returns `None`. A caller that has waited may send
    /// its request without waiting again. Otherwise the dependents of an existing owner would be processed
    /// one by one. `usual` is the latency of a recent request.
    ///
    /// # Errors
    /// The lookup in flight is overdue.
    pub(super) async fn open<'a>(
        &'a self,
        place: &'a OwnerKey,
        usual: Duration,
    ) -> Result<Option<OwnerLookup<'a>>> {
        let (put, ended) = {
            let mut open = lock(&self.open);
            let Some(other) = open.get(place).cloned() else {
                open.insert(place.clone(), (Instant::now(), CancellationToken::new()));
                return Ok(Some(OwnerLookup { all: self, place }));
            };
            other
        };
        match timeout_at(put + BASE_WAIT + usual * LATENCY_FACTOR, ended.cancelled()).await {
            Ok(()) => Ok(None),
            Err(_) => Err(Error::Expected(format!("the lookup of owner {} is still in flight", place.3))),
        }
    }
}

impl Drop for OwnerLookup<'_> {
    fn drop(&mut self) {
        if let Some((_, ended)) = lock(&self.all.open).remove(self.place) {
            ended.cancel();
        }
    }
}
