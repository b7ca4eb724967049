//! Objects in the versions in which policies want to see them, where a webhook has to make those.
//!
//! Policies do not wait. What they miss is noted, made by whoever let them run, and they run again: with what was made
//! before at hand they do the same as the last time, and come further.

use std::sync::{Mutex, MutexGuard, PoisonError};

use apimachinery::gvk::GroupVersionKind;
use apimachinery::status::Status;
use tree::Value;

use super::super::version;
use super::super::{AdmissionAttributes, reinvocation::Rounds};
use super::{mutating, validating};
use crate::custom;
use crate::registry::generic::Scope;

/// Which way an object goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum To {
    /// From the request's version to a policy's.
    Policy,
    /// From a policy's, which has changed it, to the request's.
    Request,
}

struct Conversion {
    object: Value,
    /// The policy's.
    kind: GroupVersionKind,
    to: To,
    /// `None`: not yet.
    made: Option<Result<Value, String>>,
}

/// Why an object is not there.
#[derive(Debug, thiserror::Error)]
pub(super) enum Missing {
    /// It is being asked for: what comes of this run does not count.
    #[error("failed to convert object version: not yet")]
    NotYet,
    #[error("failed to convert object version: {0}")]
    Failed(String),
}

/// The conversions of one request.
#[derive(Default)]
pub struct Conversions(Mutex<Vec<Conversion>>);

impl Conversions {
    fn all(&self) -> MutexGuard<'_, Vec<Conversion>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, object: &Value, kind: &GroupVersionKind, to: To) -> Result<Value, Missing> {
        let mut all = self.all();
        let known = all.iter().find(|one| one.to == to && one.kind == *kind && one.object == *object);
        match known {
            Some(Conversion { made: Some(made), .. }) => made.clone().map_err(Missing::Failed),
            Some(_) => Err(Missing::NotYet),
            None => {
                all.push(Conversion { object: object.clone(), kind: kind.clone(), to, made: None });
                Err(Missing::NotYet)
            }
        }
    }

    /// Has made what was missing. Whether there was something. Rare: whoever waits for it keeps it in a box.
    async fn make(&self, scope: &Scope<'_>) -> bool {
        let missing: Vec<_> = {
            let mut all = self.all();
            let (made, missing) = std::mem::take(&mut *all).into_iter().partition(|one| one.made.is_some());
            *all = made;
            missing
        };
        let some = !missing.is_empty();
        for one in missing {
            let made = match one.to {
                To::Policy => {
                    version::shown(scope, &one.object, &one.kind).await.map(|made| made.into_owned())
                }
                To::Request => version::taken(scope, &Value::Null, one.object.clone(), &one.kind).await,
            };
            self.all().push(Conversion { made: Some(made.map_err(|status| status.message)), ..one });
        }
        some
    }
}

/// Lets mutating policies at an object: [`mutating::mutate`].
///
/// # Errors
/// What policies that fail say.
pub async fn mutate(
    scope: &Scope<'_>,
    a: &AdmissionAttributes<'_>,
    object: &mut Value,
    rounds: &mut Rounds,
) -> Result<(), Status> {
    let conversions = Conversions::default();
    if !custom::needs_webhook(scope.resource) {
        return scope.view(&conversions, |view| mutating::mutate(view, a, object, rounds));
    }
    loop {
        let (mut next, mut after) = (object.clone(), rounds.clone());
        let outcome = scope.view(&conversions, |view| mutating::mutate(view, a, &mut next, &mut after));
        if !crate::apart(|| conversions.make(scope)).await {
            (*object, *rounds) = (next, after);
            return outcome;
        }
    }
}

/// The objects that validating policies will want to see.
pub async fn foreseen(scope: &Scope<'_>, a: &AdmissionAttributes<'_>, object: &Value) -> Conversions {
    let conversions = Conversions::default();
    if custom::needs_webhook(scope.resource) {
        scope.view(&conversions, |view| validating::foresee(view, a, object));
        crate::apart(|| conversions.make(scope)).await;
    }
    conversions
}
