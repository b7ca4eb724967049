//! Conversion of objects to the version that a policy matched, where that needs a conversion webhook.
//!
//! Policies are synchronous. A missing conversion is recorded, the caller performs it, and the policies run
//! again. With the earlier results cached, they repeat the same steps and get further.

use std::sync::{Mutex, MutexGuard, PoisonError};

use apimachinery::{gvk::GroupVersionKind, status::Status};
use tree::Value;

use super::{mutating, validating};
use crate::admission::{AdmissionAttributes, reinvocation::Rounds, version};
use crate::crd;
use crate::state::scope::Scope;

/// The direction of a conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// From the request's version to a policy's.
    Policy,
    /// From the version of a policy that mutated the object, back to the request's.
    Request,
}

struct Conversion {
    object: Value,
    /// The kind that the policy matched.
    kind: GroupVersionKind,
    to: Direction,
    /// `None` while the conversion is pending.
    made: Option<Result<Value, String>>,
}

/// Why a converted object is not available.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConversionError {
    /// The conversion is pending, so the result of this run is discarded.
    #[error("failed to convert object version: the conversion is pending")]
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

    pub(super) fn get(
        &self,
        object: &Value,
        kind: &GroupVersionKind,
        to: Direction,
    ) -> Result<Value, ConversionError> {
        let mut all = self.all();
        let known = all.iter().find(|one| one.to == to && one.kind == *kind && one.object == *object);
        match known {
            Some(Conversion { made: Some(made), .. }) => made.clone().map_err(ConversionError::Failed),
            Some(_) => Err(ConversionError::NotYet),
            None => {
                all.push(Conversion { object: object.clone(), kind: kind.clone(), to, made: None });
                Err(ConversionError::NotYet)
            }
        }
    }

    /// Performs the pending conversions, and returns whether there were any. This is rare, so callers box the
    /// future.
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
                Direction::Policy => version::to_matched_version(scope, &one.object, &one.kind)
                    .await
                    .map(|made| made.into_owned()),
                Direction::Request => {
                    version::from_matched_version(scope, &Value::Null, one.object.clone(), &one.kind).await
                }
            };
            self.all().push(Conversion { made: Some(made.map_err(|status| status.message)), ..one });
        }
        some
    }
}

/// Runs mutating policies on an object: see [`mutating::mutate`].
///
/// # Errors
/// The errors of failing policies.
pub async fn mutate(
    scope: &Scope<'_>,
    a: &AdmissionAttributes<'_>,
    object: &mut Value,
    rounds: &mut Rounds,
) -> Result<(), Status> {
    let conversions = Conversions::default();
    if !crd::needs_webhook(scope.resource) {
        return scope.view(&conversions, |view| mutating::mutate(view, a, object, rounds));
    }
    loop {
        let (mut next, mut after) = (object.clone(), rounds.clone());
        let outcome = scope.view(&conversions, |view| mutating::mutate(view, a, &mut next, &mut after));
        if !crate::boxed_future(|| conversions.make(scope)).await {
            (*object, *rounds) = (next, after);
            return outcome;
        }
    }
}

/// Converts in advance the objects that validating policies will need.
pub async fn prefetch(scope: &Scope<'_>, a: &AdmissionAttributes<'_>, object: &Value) -> Conversions {
    let conversions = Conversions::default();
    if crd::needs_webhook(scope.resource) {
        scope.view(&conversions, |view| validating::foresee(view, a, object));
        crate::boxed_future(|| conversions.make(scope)).await;
    }
    conversions
}
