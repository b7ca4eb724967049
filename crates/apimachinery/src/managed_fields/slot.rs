//! One `managedFields` entry during a write. An entry that loses no fields is not parsed, because parsing is
//! most of the work.

use jiff::Timestamp;
use tree::{Text, Value};

use super::entries::{Entry, Operation, time};
use super::plan::{Plan, Walk};
use super::recorded_fields;
use super::set::{ElementKind, FieldSet, PathElement};
use crate::schema::{Schema, TypeId};

pub(super) struct Slot {
    value: Value,
    /// The fields that it owns now, if they have been computed.
    fields: Option<FieldSet>,
    /// Whether `fields` differs from what `value` records.
    changed: bool,
}

impl Slot {
    pub fn new(mut value: Value) -> Slot {
        // Check first, so that a shared entry is not copied.
        if value["fieldsV1"].is_object() {
            super::fold_entry(&mut value);
        }
        Slot { value, fields: None, changed: false }
    }

    pub fn of(entry: &Entry) -> Slot {
        Slot::new(entry.to_value())
    }

    /// The same entry with other FieldsV1.
    pub fn recording(mut self, fields: Text) -> Slot {
        self.value["fieldsV1"] = Value::String(fields);
        Slot::new(self.value)
    }

    pub fn text(&self, key: &str) -> &str {
        self.value[key].as_str().unwrap_or_default()
    }

    pub fn is_update(&self) -> bool {
        self.text("operation") == Operation::Update.text()
    }

    /// Whether the entry belongs to this writer. An applier's identity does not depend on the API version.
    pub fn is_of(&self, manager: &str, operation: Operation, api_version: &str, subresource: &str) -> bool {
        self.text("manager") == manager
            && self.text("operation") == operation.text()
            && self.text("subresource") == subresource
            && (operation == Operation::Apply || self.text("apiVersion") == api_version)
    }

    /// FieldsV1 as it was recorded.
    pub fn recorded(&self) -> &str {
        self.text("fieldsV1")
    }

    /// The recorded FieldsV1 without a copy, if they equal `text`.
    pub fn shared(&self, text: &str) -> Option<Text> {
        match &self.value["fieldsV1"] {
            Value::String(recorded) if recorded == text => Some(recorded.clone()),
            _ => None,
        }
    }

    /// The fields that it owns, adjusted for schema changes since they were recorded. `ty` is the type in the
    /// entry's version.
    pub fn fields(&mut self, schema: &Schema, ty: TypeId) -> &mut FieldSet {
        let text = self.value["fieldsV1"].as_str().unwrap_or_default();
        self.fields.get_or_insert_with(|| {
            let mut fields = FieldSet::from_json(text).unwrap_or_default();
            reconcile(schema, ty, &mut fields);
            fields
        })
    }

    /// Whether it may own one of these.
    pub fn may_own(&self, set: &FieldSet) -> bool {
        match &self.fields {
            Some(fields) => fields.intersects(set),
            None => recorded_fields::intersects(self.recorded(), set),
        }
    }

    /// Removes the members of the sets.
    pub fn subtract(&mut self, schema: &Schema, ty: TypeId, sets: [&FieldSet; 2]) {
        for set in sets {
            if !self.may_own(set) {
                continue;
            }
            if self.fields.is_none()
                && let Some(rest) = recorded_fields::subtract(self.recorded(), set)
            {
                self.value["fieldsV1"] = Value::String(rest.into());
                continue;
            }
            self.changed = true;
            self.fields(schema, ty).subtract(set);
        }
    }

    /// Records the time of the write.
    pub fn set_time(&mut self, now: Timestamp) {
        let now = time(now);
        // Within the same second, a shared entry is not copied.
        if self.text("time") != now
            && let Value::Object(map) = &mut self.value
        {
            map.insert(Text::new_static("time"), now.into());
        }
    }

    pub fn is_empty(&self) -> bool {
        match &self.fields {
            Some(fields) => fields.is_empty(),
            None => matches!(self.recorded(), "" | "{}"),
        }
    }

    pub fn into_value(mut self) -> Value {
        if let (Some(fields), true, Value::Object(map)) = (self.fields, self.changed, &mut self.value) {
            map.insert("fieldsV1".into(), Value::String(fields.to_text().into()));
        }
        self.value
    }
}

/// Replaces the paths under a field that has become atomic with the field itself. A field that changed the
/// other way is treated as if it had always been granular.
fn reconcile(schema: &Schema, ty: TypeId, fields: &mut FieldSet) {
    let walk = Walk { schema };
    fields.make_whole(Plan::Struct(&schema[ty]), &|plan, element: &PathElement| match walk
        .inside(plan, element)
    {
        Some((Plan::Leaf, _)) => ElementKind::Whole,
        Some((plan @ (Plan::Struct(_) | Plan::Map(_) | Plan::List(_)), _)) => ElementKind::More(plan),
        _ => ElementKind::Unknown,
    });
}

/// The entries as they are stored: appliers first, older ones first.
pub(super) fn into_values(slots: Vec<Slot>) -> tree::List {
    let mut values: tree::List = slots.into_iter().map(Slot::into_value).collect();
    values.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
    values
}

/// Times are RFC 3339 in UTC and of one length, so that their text sorts as they do.
fn sort_key(entry: &Value) -> [&str; 5] {
    ["operation", "time", "manager", "apiVersion", "subresource"]
        .map(|key| entry[key].as_str().unwrap_or_default())
}
