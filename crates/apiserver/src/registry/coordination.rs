//! Leases: which updates are renewals, which the store may lose in a crash, and what follows from such a loss. See
//! `docs/decisions/0056-lease-renewals.md`.
//!
//! **Invariant.** A Lease that may have lost renewals has an earlier `renewTime` than its holder counts on. For one
//! duration from the loss, the only write that it accepts is the holder's next renewal. That holds off every kind of
//! candidate, whatever its clock says and whatever it has seen.

use std::time::Duration;

use apimachinery::{managed_fields, status::Status};
use etcd::KeyValue;
use tree::Value;

use crate::state::scope::Scope;
use crate::storage::MAX_DEFERRED_LEASE;

/// The holder and the duration of a Lease whose renewals need not be durable.
fn short_term(lease: &Value) -> Option<(&str, Duration)> {
    let spec = &lease["spec"];
    let holder = spec["holderIdentity"].as_str().filter(|holder| !holder.is_empty())?;
    let duration = Duration::from_secs(u64::try_from(spec["leaseDurationSeconds"].as_i64()?).ok()?);
    (duration <= MAX_DEFERRED_LEASE).then_some((holder, duration))
}

/// Whether the update has a new `renewTime` for the same holder.
fn renews(new: &Value, old: &Value) -> bool {
    let (new, old) = (&new["spec"], &old["spec"]);
    new["holderIdentity"] == old["holderIdentity"]
        && new["renewTime"].as_str().is_some()
        && new["renewTime"] != old["renewTime"]
}

/// Whether nothing changes but `renewTime`, and the times in the managed fields.
fn is_plain_renewal(new: &Value, old: &Value) -> bool {
    if short_term(old).is_none() || !renews(new, old) {
        return false;
    }
    let mut unrenewed = new.clone();
    unrenewed["spec"]["renewTime"] = old["spec"]["renewTime"].clone();
    managed_fields::equal_but_for_times(&unrenewed, old)
}

impl Scope<'_> {
    fn is_lease(&self) -> bool {
        self.resource.plural == "leases" && self.resource.group == "coordination.k8s.io"
    }

    /// Whether an update may be stored with [`crate::storage::Storage::renew`].
    pub(super) fn is_lease_renewal(&self, new: &Value, old: &Value) -> bool {
        self.is_lease() && self.server.storage.store().defers_renewals() && is_plain_renewal(new, old)
    }

    /// Enforces the module's invariant. `new` is `None` for a deletion.
    ///
    /// # Errors
    /// 409, after which clients of an election try again.
    pub(super) fn check_lost_renewals(
        &self,
        kv: &KeyValue,
        old: &Value,
        new: Option<&Value>,
    ) -> Result<(), Status> {
        let since_loss = self.is_lease().then(|| self.server.storage.time_since_loss(kv)).flatten();
        let Some((since_loss, (holder, duration))) = since_loss.zip(short_term(old)) else { return Ok(()) };
        if since_loss >= duration || new.is_some_and(|new| renews(new, old)) {
            return Ok(());
        }
        let seconds = duration.saturating_sub(since_loss).as_secs() + 1;
        Err(self.conflict(format_args!(
            "a crash of the server may have lost the latest renewals by {holder}, so only that holder can change the \
             Lease for now; try again in {seconds} s"
        )))
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn only_a_new_renew_time_of_a_short_lease_is_a_renewal() {
        let lease = |time: &str, change: fn(&mut Value)| {
            let mut lease = json!({
                "metadata": {"name": "a", "labels": {}, "managedFields": [{"manager": "m", "time": time}]},
                "spec": {"holderIdentity": "one", "leaseDurationSeconds": 15, "renewTime": time},
            });
            change(&mut lease);
            lease
        };
        let old = lease("1", |_| {});
        assert!(is_plain_renewal(&lease("2", |_| {}), &old));
        let others: [fn(&mut Value); 8] = [
            |lease| lease["spec"]["holderIdentity"] = "two".into(),
            |lease| lease["spec"]["leaseDurationSeconds"] = json!(16),
            |lease| lease["spec"]["leaseTransitions"] = json!(1),
            |lease| lease["spec"]["acquireTime"] = "2".into(),
            |lease| lease["spec"]["renewTime"] = "1".into(),
            |lease| lease["spec"]["renewTime"] = Value::default(),
            |lease| lease["metadata"]["labels"] = json!({"a": "b"}),
            |lease| lease["metadata"]["managedFields"] = json!([{"manager": "n", "time": "2"}]),
        ];
        for (index, change) in others.into_iter().enumerate() {
            assert!(!is_plain_renewal(&lease("2", change), &old), "{index}");
        }
        let durable: [fn(&mut Value); 3] = [
            |lease| lease["spec"]["holderIdentity"] = "".into(),
            |lease| lease["spec"]["leaseDurationSeconds"] = json!(301),
            |lease| lease["spec"]["leaseDurationSeconds"] = Value::default(),
        ];
        for (index, change) in durable.into_iter().enumerate() {
            assert!(!is_plain_renewal(&lease("2", change), &lease("1", change)), "{index}");
        }
    }
}
