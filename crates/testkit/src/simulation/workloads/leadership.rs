//! The leader election invariant: no Lease changes its holder before the previous one must have stepped down.

use std::collections::BTreeMap;
use std::time::Duration;

use api::coordination::v1::Lease;
use client::Key;
use tokio::time::Instant;

use super::{CheckContext, Workload};
use crate::simulation::state::Change;

/// When each lease was last written.
#[derive(Default)]
pub struct Leadership(BTreeMap<Key, Instant>);

/// The Lease's holder and duration.
fn held(lease: &Lease) -> Option<(&str, Duration)> {
    let spec = lease.spec.as_ref()?;
    let seconds = spec.lease_duration_seconds.and_then(|seconds| u64::try_from(seconds).ok())?;
    let holder = spec.holder_identity.as_deref().filter(|holder| !holder.is_empty())?;
    Some((holder, Duration::from_secs(seconds)))
}

impl Workload for Leadership {
    fn check(&mut self, change: &Change, _seen: &CheckContext<'_>) -> Result<(), String> {
        let Some((old, new)) = change.of::<Lease>() else { return Ok(()) };
        let written = self.0.insert(change.key.clone(), Instant::now());
        let (Some(old), Some(new), Some(written)) = (old.and_then(held), new.and_then(held), written) else {
            return Ok(());
        };
        let (since, (holder, whole)) = (written.elapsed(), old);
        if holder != new.0 && since < whole {
            let (since, whole, taker) = (since.as_secs(), whole.as_secs(), new.0);
            return Err(format!(
                "{taker} took lease {} from {holder} after {since} s of {whole}",
                change.key
            ));
        }
        Ok(())
    }
}
