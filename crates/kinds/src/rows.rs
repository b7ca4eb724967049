//! Support for table-driven validation tests: an object, a change to it, and the expected errors as `path:
//! Type`.

use crate::strategy::WriteContext;
use api::feature_gates::Gates;
use apimachinery::field::{Error, ErrorList};
use apimachinery::patch::merge;
use tree::Value;

/// A kind and a valid object of it.
pub struct Subject {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub good: Value,
}

impl Subject {
    fn made(&self, patch: &Value) -> Value {
        let mut object = merge::apply(self.good.clone(), patch.clone()).expect("a merge patch");
        self.default(&mut object);
        object
    }

    fn default(&self, object: &mut Value) {
        let id = api::object_type(self.group, self.version, self.kind).expect("a built-in kind");
        apimachinery::codec::normal_form::normalize(api::schema(), id, object)
            .expect("an object that matches its type");
        crate::defaults::apply(id, object);
    }

    /// The object after defaulting and the strategy's create preparation.
    pub fn create(&self, patch: &Value) -> Value {
        let mut object = self.made(patch);
        crate::strategy(self.group, self.kind).prepare(&mut object, WriteContext::create(&Gates::default()));
        object
    }

    /// Checks the errors of a new object: the valid one with `patch` applied.
    pub fn created(&self, patch: Value, expect: &[&str]) {
        let mut errors = ErrorList::new();
        crate::strategy(self.group, self.kind).check(
            &self.create(&patch),
            WriteContext::create(&Gates::default()),
            &mut errors,
        );
        assert_eq!(short(&errors), expect, "{patch}\n{errors:#?}");
    }

    /// Checks the full message of a new object's only error.
    pub fn says(&self, patch: Value, expect: &str) {
        let mut errors = ErrorList::new();
        crate::strategy(self.group, self.kind).check(
            &self.create(&patch),
            WriteContext::create(&Gates::default()),
            &mut errors,
        );
        assert_eq!(apimachinery::field::aggregate(&errors).unwrap_or_default(), expect, "{patch}");
    }

    /// An old object and the new one after its strategy.
    pub fn update(&self, before: &Value, after: &Value, subresource: &str) -> (Value, Value) {
        let old = self.create(before);
        let mut new = merge::apply(old.clone(), after.clone()).expect("a merge patch");
        self.default(&mut new);
        crate::strategy(self.group, self.kind)
            .prepare(&mut new, WriteContext::update(&old, subresource, &Gates::default()));
        (old, new)
    }

    /// Checks the errors of an update. The old object is the valid one patched with `before`, and the new one
    /// is that patched with `after`.
    pub fn updated(&self, before: Value, after: Value, subresource: &str, expect: &[&str]) {
        let (old, new) = self.update(&before, &after, subresource);
        let mut errors = ErrorList::new();
        crate::strategy(self.group, self.kind).check(
            &new,
            WriteContext::update(&old, subresource, &Gates::default()),
            &mut errors,
        );
        assert_eq!(short(&errors), expect, "{before} -> {after}\n{errors:#?}");
    }

    /// Checks the warnings on creating this object.
    pub fn warns(&self, patch: Value, expect: &[&str]) {
        let got = (crate::strategy(self.group, self.kind).warnings)(&self.create(&patch), None, "");
        assert_eq!(got, expect, "{patch}");
    }
}

/// `path: Type` of each error, without duplicates.
fn short(errors: &[Error]) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    for error in errors {
        let text = format!("{}: {:?}", error.field, error.kind);
        if !all.contains(&text) {
            all.push(text);
        }
    }
    all
}
