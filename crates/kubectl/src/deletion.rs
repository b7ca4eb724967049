//! Deletes objects and waits until they are gone, for `delete`, `replace --force` and `apply`.

use std::time::{Duration, Instant};

use go_compat::parse_bool;
use tree::{Value, json};

use crate::cli::{Args, Flag};
use crate::flags::DryRun;
use crate::object::ValueExt as _;
use crate::query::Item;
use crate::rest::Api;
use crate::{Result, errln, fail};

/// Read by [`Deletion::from_flags`].
pub const FLAGS: &[Flag] = &[
    Flag::string("cascade", "What happens to dependents: background or foreground deletion, or orphan")
        .default("background")
        .implicit("background"),
    Flag::int("grace-period", "The seconds that an object gets to stop; negative for its own default")
        .default("-1"),
    Flag::duration("timeout", "How long to wait for deleted objects to be gone; 0 for the default"),
];

#[derive(Clone, Copy)]
pub struct Deletion {
    /// `propagationPolicy`.
    pub policy: &'static str,
    /// Negative for the object's default.
    pub grace_period: i64,
    pub timeout: Option<Duration>,
    pub dry_run: DryRun,
}

/// An object that may outlive the request that deleted it, because of finalizers or a grace period.
pub struct PendingDeletion {
    item: Item,
    uid: Value,
}

impl Deletion {
    pub fn from_flags(args: &Args, dry_run: DryRun) -> Result<Deletion> {
        let cascade = args.string("cascade");
        let policy = match (cascade, parse_bool(cascade)) {
            ("background", _) | (_, Some(true)) => "Background",
            ("orphan", _) | (_, Some(false)) => "Orphan",
            ("foreground", _) => "Foreground",
            _ => {
                fail!(r#"invalid cascade value ({cascade}). Must be "background", "foreground", or "orphan""#)
            }
        };
        if parse_bool(cascade).is_some() {
            errln!(
                "warning: --cascade={cascade} is deprecated (boolean value) and can be replaced with --cascade={}.",
                policy.to_lowercase()
            );
        }
        let timeout = (args.nanoseconds("timeout") != 0).then(|| args.duration("timeout"));
        Ok(Deletion { policy, grace_period: args.int("grace-period"), timeout, dry_run })
    }

    /// Sends the request, except in a client dry run. Returns `None` if there is nothing to wait for.
    pub fn delete(&self, api: &Api, item: &Item) -> Result<Option<PendingDeletion>> {
        let mut options = json!({"propagationPolicy": self.policy});
        if self.grace_period >= 0 {
            options["gracePeriodSeconds"] = self.grace_period.into();
        }
        match self.dry_run {
            DryRun::Client => return Ok(None),
            DryRun::Server => options["dryRun"] = json!(["All"]),
            DryRun::None => {}
        }
        let response = api.delete(&item.resource, &item.namespace, &item.name, &options)?;
        // The server responds with a Status that has the UID only after it has removed the object.
        let is_gone = response.kind() == "Status" && !response["details"]["uid"].text().is_empty();
        Ok((!is_gone && self.dry_run == DryRun::None).then(|| PendingDeletion {
            item: Item { object: Value::Null, ..item.clone() },
            uid: response["metadata"]["uid"].clone(),
        }))
    }

    /// Waits until each object is gone, or another one has its name. The timeout is for all of them together.
    pub fn wait(&self, api: &Api, pending: &[PendingDeletion]) -> Result<()> {
        let deadline = self.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        for deletion in pending {
            if !deletion.wait(api, deadline)? {
                fail!("timed out waiting for the condition on {}", deletion.item.plural_and_name());
            }
        }
        Ok(())
    }
}

impl PendingDeletion {
    /// Returns false at the deadline.
    fn wait(&self, api: &Api, deadline: Option<Instant>) -> Result<bool> {
        const POLL_INTERVAL: Duration = Duration::from_millis(500);
        let Item { resource, namespace, name, .. } = &self.item;
        let is_successor = |object: &Value| !self.uid.is_null() && object["metadata"]["uid"] != self.uid;
        let watched = api.wait_until(resource, namespace, name, deadline, |object| {
            Ok(object.is_none_or(is_successor).then_some(()))
        });
        match watched {
            Err(error) if is_refusal(&error) => {}
            watched => return watched.map(|gone| gone.is_some()).or_else(not_found_is_gone),
        }
        // The user may read the object, but not list or watch it.
        loop {
            match api.get(resource, namespace, name) {
                Ok(object) if is_successor(&object) => return Ok(true),
                Ok(_) if deadline.is_some_and(|deadline| deadline <= Instant::now()) => return Ok(false),
                Ok(_) => std::thread::sleep(POLL_INTERVAL),
                Err(error) => return not_found_is_gone(error),
            }
        }
    }
}

/// A list is not found when its CRD is gone, and with that its objects.
fn not_found_is_gone(error: crate::Error) -> Result<bool> {
    if error.is_not_found() { Ok(true) } else { Err(error) }
}

/// Whether the server does not let this user, or any, look at the object.
pub fn is_refusal(error: &crate::Error) -> bool {
    error.has_reason("Forbidden") || error.has_reason("MethodNotAllowed")
}
