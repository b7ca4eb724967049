//! Structural schemas of CRDs, and the pruning, defaulting and validation that they drive.
//!
//! A schema starts as JSON (`JSONSchemaProps`). [`rules::check`] checks that it is structural, and
//! [`compile`] turns it into a compact tree of [`Structural`] nodes. The tree is used to prune ([`prune`]),
//! default ([`defaults`]) and validate ([`validate`], with the messages of upstream's kube-openapi), and to
//! check lists ([`lists`]) and embedded metadata ([`metadata`]). CEL rules are kept as source text and
//! compiled elsewhere.
//!
//! Source: upstream's `apiextensions-apiserver/pkg/apiserver/schema`, KEP-1693 (structural schemas), KEP-4008
//! (ratcheting).
//!
//! Recursion follows a schema or an object, and the decoder limits both to
//! [`apimachinery::codec::MAX_DEPTH`].

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use ordered::StableSort;
use tree::Value;

use apimachinery::schema::ListType;

mod compile;
pub mod defaults;
pub mod formats;
pub(crate) mod items;
pub mod lists;
pub mod metadata;
pub mod prune;
pub mod rules;
pub mod validate;

pub(crate) use compile::list;
pub use compile::{Compiler, UnsupportedFeature, compile};

/// One node of a schema. Identical nodes are shared, because schemas are repetitive.
///
/// Under `allOf`, `anyOf`, `oneOf` and `not`, only value validations count; [`rules::check`] enforces that.
#[derive(Clone, Debug, Default)]
pub struct Structural {
    /// `None`: any type (with `x-kubernetes-preserve-unknown-fields`), or an integer or a string.
    pub kind: Option<Kind>,
    pub items: Option<Arc<Structural>>,
    pub properties: Properties,
    pub additional: AdditionalProperties,
    pub default: Option<Value>,
    pub nullable: bool,
    /// `x-kubernetes-int-or-string`
    pub int_or_string: bool,
    /// `x-kubernetes-embedded-resource`: an object with kind, apiVersion and metadata.
    pub embedded: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    pub preserve_unknown: bool,
    /// `x-kubernetes-list-type`; `None` if unset, which means atomic.
    pub list_type: Option<ListType>,
    /// `x-kubernetes-list-map-keys`
    pub list_keys: Box<[Box<str>]>,
    /// `x-kubernetes-map-type: atomic`
    pub atomic_map: bool,
    /// `x-kubernetes-validations`
    pub rules: Box<[Rule]>,
    /// The value validations. Most nodes have none.
    pub limits: Option<Box<Limits>>,
}

/// `type`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

impl Kind {
    const ALL: [Kind; 6] =
        [Kind::Array, Kind::Boolean, Kind::Integer, Kind::Number, Kind::Object, Kind::String];

    /// The name used in schemas: `array`, `boolean`, …
    pub const fn name(self) -> &'static str {
        match self {
            Kind::Array => "array",
            Kind::Boolean => "boolean",
            Kind::Integer => "integer",
            Kind::Number => "number",
            Kind::Object => "object",
            Kind::String => "string",
        }
    }

    pub fn parse(name: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// `properties`, by name.
#[derive(Clone, Debug, Default)]
pub struct Properties(Box<[(Arc<str>, Arc<Structural>)]>);

type Property<'a> = (&'a Arc<str>, &'a Structural);

impl Properties {
    pub fn get(&self, name: &str) -> Option<&Structural> {
        let at = self.0.binary_search_by(|(known, _)| (**known).cmp(name)).ok()?;
        self.0.get(at).map(|(_, property)| &**property)
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All properties, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = Property<'_>> {
        self.into_iter()
    }

    /// Like [`Properties::iter`], but with `Arc`s that the caller can keep.
    pub(crate) fn shared(&self) -> &[(Arc<str>, Arc<Structural>)] {
        &self.0
    }

    pub fn values(&self) -> impl Iterator<Item = &Structural> {
        self.iter().map(|(_, property)| property)
    }
}

impl<'a> IntoIterator for &'a Properties {
    type Item = Property<'a>;
    type IntoIter = std::iter::Map<
        std::slice::Iter<'a, (Arc<str>, Arc<Structural>)>,
        fn(&'a (Arc<str>, Arc<Structural>)) -> Property<'a>,
    >;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().map(|(name, property)| (name, property))
    }
}

impl FromIterator<(Arc<str>, Arc<Structural>)> for Properties {
    fn from_iter<T: IntoIterator<Item = (Arc<str>, Arc<Structural>)>>(all: T) -> Properties {
        let mut all: Box<[_]> = all.into_iter().collect();
        all.stable_sort_by(|(one, _), (other, _)| one.cmp(other));
        Properties(all)
    }
}

/// `additionalProperties`
#[derive(Clone, Debug, Default)]
pub enum AdditionalProperties {
    /// Unset: other fields are unknown fields.
    #[default]
    Absent,
    /// `true`: other fields are allowed, and have no schema.
    Any,
    /// `false`
    Never,
    Schema(Arc<Structural>),
}

impl AdditionalProperties {
    pub fn schema(&self) -> Option<&Structural> {
        match self {
            AdditionalProperties::Schema(schema) => Some(schema),
            _ => None,
        }
    }
}

/// One of `x-kubernetes-validations`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Rule {
    pub rule: Box<str>,
    pub message: Box<str>,
    pub message_expression: Box<str>,
    /// `FieldValueInvalid` or another reason. Empty means `FieldValueInvalid`.
    pub reason: Box<str>,
    pub field_path: Box<str>,
    pub optional_old_self: Option<bool>,
}

/// The value validations of a node (upstream's `ValueValidation`).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Limits {
    pub format: Box<str>,
    pub maximum: Option<f64>,
    pub exclusive_maximum: bool,
    pub minimum: Option<f64>,
    pub exclusive_minimum: bool,
    pub max_length: Option<i64>,
    pub min_length: Option<i64>,
    pub pattern: Option<Box<str>>,
    pub max_items: Option<i64>,
    pub min_items: Option<i64>,
    pub unique_items: bool,
    pub multiple_of: Option<f64>,
    pub one_of_values: Box<[Value]>,
    pub max_properties: Option<i64>,
    pub min_properties: Option<i64>,
    pub required: Box<[Box<str>]>,
    pub all_of: Box<[Structural]>,
    pub any_of: Box<[Structural]>,
    pub one_of: Box<[Structural]>,
    pub not: Option<Box<Structural>>,
}

impl PartialEq for Structural {
    fn eq(&self, other: &Structural) -> bool {
        std::ptr::eq(self, other)
            || self.scalars() == other.scalars()
                && self.parts().eq(other.parts())
                && self.default == other.default
                && self.list_keys == other.list_keys
                && self.rules == other.rules
                && self.limits == other.limits
    }
}

impl Eq for Structural {}

/// Hashes the node's own properties and the identity of its children, which suits nodes built bottom-up.
impl Hash for Structural {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.scalars().hash(state);
        for (name, part) in self.parts() {
            (name, std::ptr::from_ref(part)).hash(state);
        }
        (&self.default, &self.list_keys, &self.rules).hash(state);
        let Some(limits) = &self.limits else { return };
        let numbers = [limits.maximum, limits.minimum, limits.multiple_of];
        numbers.map(|number| number.map(f64::to_bits)).hash(state);
        let sizes = [limits.max_length, limits.min_length, limits.max_items, limits.min_items];
        (sizes, limits.max_properties, limits.min_properties).hash(state);
        (limits.exclusive_maximum, limits.exclusive_minimum, limits.unique_items).hash(state);
        (&limits.format, limits.pattern.as_deref()).hash(state);
        (&limits.one_of_values, &limits.required).hash(state);
        (&limits.all_of, &limits.any_of, &limits.one_of, &limits.not).hash(state);
    }
}

impl Structural {
    /// Whether the node specifies a type.
    pub(crate) fn is_typed(&self) -> bool {
        self.kind.is_some() || self.int_or_string
    }

    fn scalars(&self) -> impl Hash + PartialEq {
        let flags =
            [self.nullable, self.int_or_string, self.embedded, self.preserve_unknown, self.atomic_map];
        let list_type = self.list_type.map(|list_type| match list_type {
            ListType::Atomic => 0,
            ListType::Set => 1,
            ListType::Map => 2,
        });
        let additional = match self.additional {
            AdditionalProperties::Absent => 0,
            AdditionalProperties::Any => 1,
            AdditionalProperties::Never => 2,
            AdditionalProperties::Schema(_) => 3,
        };
        (self.kind, flags, list_type, additional, self.items.is_some())
    }

    /// The direct children, with names for properties.
    fn parts(&self) -> impl Iterator<Item = (Option<&Arc<str>>, &Structural)> {
        let others = self.items.as_deref().into_iter().chain(self.additional.schema());
        others.map(|part| (None, part)).chain(self.properties.iter().map(|(name, part)| (Some(name), part)))
    }

    /// The schema of a field: its property, or else `additionalProperties`.
    pub fn field(&self, name: &str) -> Option<&Structural> {
        self.properties.get(name).or_else(|| self.additional.schema())
    }

    /// This schema as the root of a resource, where kind, apiVersion and metadata are implicit.
    #[must_use]
    pub fn as_root(mut self) -> Structural {
        self.embedded = true;
        self
    }

    /// Whether this node or any descendant has a default.
    pub fn has_defaults(&self) -> bool {
        self.any(&|node| node.default.is_some())
    }

    /// Whether this node or any descendant satisfies the predicate. Nodes under `allOf` and the like are
    /// skipped.
    pub fn any(&self, is_so: &dyn Fn(&Structural) -> bool) -> bool {
        is_so(self)
            || self.items.as_ref().is_some_and(|items| items.any(is_so))
            || self.additional.schema().is_some_and(|schema| schema.any(is_so))
            || self.properties.values().any(|property| property.any(is_so))
    }
}

/// The maximum number of errors reported for one schema or object. The client sees the rest after fixing
/// these.
pub(crate) const MAX_ERRORS: usize = 1000;

/// Fields that every resource has.
pub(crate) const META_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

#[cfg(test)]
mod tests;
