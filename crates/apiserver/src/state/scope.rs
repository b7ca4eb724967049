//! The context of one write, which admission and the registry share. The write path itself is in `registry`.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use apimachinery::{schema::Resource, status::Status};
use tokio::time::Instant;

use super::{ApiServer, manager_conversions::Versions};
use crate::audit;
use crate::request::UserInfo;

/// The warnings that a request collects for its response.
#[derive(Default)]
pub struct Warnings {
    texts: Mutex<Vec<String>>,
    /// Whether the result depends on more than the request, the object and its namespace: see
    /// [`crate::registry::noop_apply`].
    depends: AtomicBool,
}

impl Warnings {
    fn texts(&self) -> MutexGuard<'_, Vec<String>> {
        self.texts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, text: impl Into<String>) {
        let text = text.into();
        let mut all = self.texts();
        if all.len() < kinds::strategy::MAX_WARNINGS && !all.contains(&text) {
            all.push(text);
        }
    }

    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.texts())
    }

    /// The warnings, unless they or the result depend on other objects.
    pub(crate) fn lasting(&self) -> Option<Vec<String>> {
        (!self.depends.load(Ordering::Relaxed)).then(|| self.texts().clone())
    }

    /// Records that the result depends on other objects or on permissions, or that the request had side
    /// effects.
    pub(crate) fn depend(&self) {
        self.depends.store(true, Ordering::Relaxed);
    }
}

/// The context of one write: the user, the resource and the object's name.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub server: &'a Arc<ApiServer>,
    pub user: &'a UserInfo,
    pub user_agent: &'a str,
    /// The verb that the request was authorized for: `create`, `update`, `patch`.
    pub verb: &'a str,
    pub resource: &'a Resource,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// The kind in the request: the subresource's where it has one of its own (`Scale`).
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub warnings: &'a Warnings,
    /// Webhook conversions of the object into the versions of its field managers.
    pub versions: &'a Versions,
    /// The request's audit context, if it is audited.
    pub trail: Option<&'a audit::Trail>,
    /// The request's deadline, if it has one.
    pub deadline: Option<Instant>,
}

impl Scope<'_> {
    pub fn not_found(&self) -> Status {
        Status::not_found(&self.resource.group, &self.resource.plural, self.name)
    }

    pub fn conflict(&self, why: impl std::fmt::Display) -> Status {
        Status::conflict(&self.resource.group, &self.resource.plural, self.name, why)
    }
}
