//! An object in the versions that its owners speak, where a webhook has to make those: a field may have another name there.
//!
//! Managed fields do not wait. The first conversion that they miss is noted and made, and they run again: with what was
//! made before at hand they do the same as the last time, and come further.

use std::sync::{Mutex, MutexGuard, PoisonError};

use apimachinery::status::Status;
use tree::Value;

use super::{
    generic::{Change, Scope},
    meta,
};
use crate::handlers::options::WriteOptions;

/// A write asks for up to four conversions for each version that has owners, and keeps them all. A definition may have
/// thousands of versions, and its webhook chooses how long an answer is: no more is asked for after so many, or so many bytes.
const MOST: usize = 64;
const MOST_BYTES: usize = 32 << 20;

/// What has been converted for a write. Something is in it only during a run of `Scope::converting`.
#[derive(Default)]
pub struct Versions(Mutex<Option<Run>>);

#[derive(Default)]
struct Run {
    made: Vec<(Asked, Value)>,
    /// Of what was made, as JSON.
    bytes: usize,
    missing: Option<Asked>,
}

#[derive(PartialEq)]
struct Asked {
    object: Value,
    to: String,
}

impl Run {
    fn keep(&mut self, asked: Asked, made: Value) {
        self.bytes += made.to_string().len();
        self.made.push((asked, made));
    }

    fn is_full(&self) -> bool {
        self.made.len() >= MOST || self.bytes >= MOST_BYTES
    }
}

impl Versions {
    fn run(&self) -> MutexGuard<'_, Option<Run>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The object in another version; as it is, if no webhook is being asked. `None`: not yet, and what comes of this
    /// run does not count.
    pub(super) fn get(&self, object: &Value, to: &str) -> Option<Value> {
        let mut run = self.run();
        let Some(run) = run.as_mut() else { return Some(object.clone()) };
        if run.missing.is_some() {
            return None;
        }
        let asked = Asked { object: object.clone(), to: to.to_owned() };
        let made = run.made.iter().find(|(earlier, _)| *earlier == asked).map(|(_, made)| made.clone());
        if made.is_none() {
            run.missing = Some(asked);
        }
        made
    }
}

impl Scope<'_> {
    /// What an apply makes of `live`.
    ///
    /// # Errors
    /// Those of `change`, and 500 for a webhook that fails or would be asked too much.
    pub(super) async fn apply_converting(&self, live: &Value, change: Change<'_>) -> Result<Value, Status> {
        let work = || change(Some(live));
        self.converting(&work).await?
    }

    /// The object after [`Scope::manage_fields`]. A webhook that fails keeps nobody from writing, a finalizer's removal least
    /// of all: fields are then taken to have the same names in all versions.
    pub(super) async fn manage_converting(
        &self,
        live: &Value,
        object: Value,
        options: &WriteOptions,
    ) -> Value {
        let work = || {
            let mut object = object.clone();
            self.manage_fields(Some(live), &mut object, options);
            object
        };
        self.converting(&work).await.unwrap_or_else(|_| work())
    }

    /// What comes of `work` once it has all the conversions that it asks for.
    async fn converting<T: Send>(&self, work: &(dyn Fn() -> T + Sync)) -> Result<T, Status> {
        let versions = self.versions;
        let mut run = Run::default();
        loop {
            *versions.run() = Some(run);
            let done = work();
            run = versions.run().take().unwrap_or_default();
            let Some(asked) = run.missing.take() else { return Ok(done) };
            if run.is_full() {
                return Err(Status::internal("too much to convert for the versions in managedFields"));
            }
            let mut object = asked.object.clone();
            meta::set(&mut object, "managedFields", None);
            // While an apply finds out what to take away, all the metadata may be gone.
            if meta::name(&object).is_empty() {
                meta::set(&mut object, "name", Some(self.name.into()));
            }
            if self.resource.namespaced && meta::namespace(&object).is_empty() {
                meta::set(&mut object, "namespace", Some(self.namespace.into()));
            }
            let made = self.server.shown_in(self.resource, object, &asked.to).await?;
            run.keep(asked, made);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_answers_fill_a_run() {
        let mut run = Run { bytes: MOST_BYTES - 5, ..Run::default() };
        assert!(!run.is_full());
        run.keep(Asked { object: Value::Null, to: String::new() }, "long".into());
        assert!(run.is_full());
    }
}
