//! Follows the field plan down an object, to find how each field is patched.

use apimachinery::schema::{Shape, TypeId};

/// What is known about the fields of an object, or of a list's elements.
#[derive(Clone, Copy)]
pub(super) enum Plan {
    Type(TypeId),
    /// A map whose values have this shape.
    Map(&'static Shape),
    /// Free-form JSON, or a field of a newer server: objects merge and lists are replaced.
    Unknown,
}

/// How one field is patched.
#[derive(Clone, Copy)]
pub(super) struct FieldPlan {
    /// The plan of the field's value, or of its elements if it is a list.
    pub inner: Plan,
    pub merges_list: bool,
    pub replaces_object: bool,
    pub retains_keys: bool,
    pub merge_key: Option<&'static str>,
}

impl Plan {
    pub fn field(self, name: &str) -> FieldPlan {
        let plain = |inner| FieldPlan {
            inner,
            merges_list: false,
            replaces_object: false,
            retains_keys: false,
            merge_key: None,
        };
        match self {
            Plan::Type(id) => api::schema()[id].field(name).map_or(plain(Plan::Unknown), |field| FieldPlan {
                inner: Plan::of(&field.shape),
                merges_list: field.patch.merge,
                replaces_object: field.patch.replace,
                retains_keys: field.patch.retain_keys,
                merge_key: field.patch.key.as_deref(),
            }),
            Plan::Map(shape) => plain(Plan::of(shape)),
            Plan::Unknown => plain(Plan::Unknown),
        }
    }

    fn of(shape: &'static Shape) -> Plan {
        match shape {
            Shape::Message(id) => Plan::Type(*id),
            Shape::List(list) => Plan::of(&list.element),
            Shape::Map(map) => Plan::Map(&map.value),
            _ => Plan::Unknown,
        }
    }
}
