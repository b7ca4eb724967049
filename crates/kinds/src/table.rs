//! Support for table-driven tests: patches to a valid object of a kind, and the errors that they cause.

use crate::strategy::WriteContext;
use api::feature_gates::Gates;
use apimachinery::field::ErrorList;
use apimachinery::patch::merge;
use tree::Value;

/// A valid object of a kind, which tests make invalid with patches.
pub struct Table {
    group: &'static str,
    version: &'static str,
    kind: &'static str,
    good: Value,
    gates: Gates,
}

impl Table {
    /// Checks that the object is valid on create and on an unchanged update.
    pub fn new(group: &'static str, version: &'static str, kind: &'static str, good: Value) -> Table {
        let table = Table { group, version, kind, good, gates: Gates::default() };
        table.create(&[(tree::json!({}), &[])]);
        table
    }

    /// The same table under other gates, given as for `--feature-gates`.
    pub fn with_gates(self, gates: &str) -> Table {
        Table { gates: Gates::parse(gates).expect("changeable gates"), ..self }
    }

    /// The valid object with a merge patch applied, normalized and defaulted like a request body.
    pub fn object(&self, patch: &Value) -> Value {
        let id = api::object_type(self.group, self.version, self.kind).expect("a built-in kind");
        let mut object = merge::apply(self.good.clone(), patch.clone()).expect("a merge patch");
        apimachinery::codec::normal_form::normalize(api::schema(), id, &mut object)
            .expect("an object that matches its type");
        crate::defaults::apply(id, &mut object);
        (self.strategy().default_gated)(&mut object, &self.gates);
        object
    }

    fn strategy(&self) -> &'static crate::strategy::Strategy {
        crate::strategy(self.group, self.kind)
    }

    /// Checks patches against their expected errors (`path: type`) on create.
    #[track_caller]
    pub fn create(&self, rows: &[(Value, &[&str])]) {
        for (patch, expect) in rows {
            let object = self.object(patch);
            let mut errors = ErrorList::new();
            self.strategy().check(&object, WriteContext::create(&self.gates), &mut errors);
            assert_eq!(shown(&errors), *expect, "{patch}: {errors:?}");
        }
    }

    /// Checks patches against their expected errors on an update of the valid object.
    #[track_caller]
    pub fn update(&self, rows: &[(Value, &[&str])]) {
        for (patch, expect) in rows {
            self.change(&tree::json!({}), patch, "", expect);
        }
    }

    /// One change through a subresource, from one patched object to another; `prepare_for_update` comes first.
    #[track_caller]
    pub fn change(&self, old: &Value, new: &Value, subresource: &str, expect: &[&str]) {
        let (old, mut prepared) = (self.object(old), self.object(new));
        let write = WriteContext::update(&old, subresource, &self.gates);
        self.strategy().prepare(&mut prepared, write);
        let mut errors = ErrorList::new();
        self.strategy().check(&prepared, write, &mut errors);
        assert_eq!(shown(&errors), *expect, "{new}: {errors:?}");
    }

    /// Checks the warnings on creating the patched object.
    #[track_caller]
    pub fn warnings(&self, patch: Value, expect: &[&str]) {
        assert_eq!((self.strategy().warnings)(&self.object(&patch), None, ""), *expect, "{patch}");
    }
}

fn shown(errors: &ErrorList) -> Vec<String> {
    errors.iter().map(|error| format!("{}: {:?}", error.field, error.kind)).collect()
}
