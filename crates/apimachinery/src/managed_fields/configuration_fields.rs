//! Writes the fields of a configuration directly as FieldsV1 text. Most applies need only that text, and
//! building a [`FieldSet`] first would allocate for each element.

use std::cmp::Ordering;
use std::ops::Range;

use tree::{Map, Value};

use super::Writer;
use super::check::FastCheck;
use super::merge::ContainedPart;
use super::plan::{Plan, Walk};
use super::set::FieldSet;
use super::text::is_word;
use crate::codec::json::write_string;
use crate::schema::{List, ListType, Schema, Shape, TypeId};

/// A valid configuration and its FieldsV1. The manager's next configuration usually has the same fields with
/// different values.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigurationFields {
    ty: TypeId,
    subresource: tree::Text,
    config: Value,
    pub(super) fields: tree::Text,
    pub(super) contained: Vec<ContainedPart>,
}

impl ConfigurationFields {
    pub(super) fn new(
        writer: &Writer<'_>,
        config: &Value,
        fields: tree::Text,
        contained: Vec<ContainedPart>,
    ) -> ConfigurationFields {
        ConfigurationFields {
            ty: writer.ty,
            subresource: writer.subresource.into(),
            config: config.clone(),
            fields,
            contained,
        }
    }

    /// Whether another configuration is certain to be valid too, with the same FieldsV1. The writer must have
    /// the schema of the first.
    pub(super) fn is_like(&self, writer: &Writer<'_>, config: &Value) -> bool {
        let (walk, plan) = (Walk { schema: writer.schema }, Plan::Struct(&writer.schema[writer.ty]));
        self.ty == writer.ty
            && self.subresource == writer.subresource
            && alike(&walk, plan, &self.config, config)
    }
}

/// Whether two values differ only in scalars of the same type that are not list keys.
fn alike<'a>(walk: &Walk<'a>, plan: Plan<'a>, one: &Value, other: &Value) -> bool {
    match (plan, one, other) {
        (Plan::Struct(_) | Plan::Map(_) | Plan::Free, Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one.iter().zip(other).all(|((name, one), (same, other))| {
                    name == same && (one.is(other) || alike(walk, walk.plan_at(plan, name).0, one, other))
                })
        }
        (Plan::List(list), Value::Array(one), Value::Array(other)) => {
            let plan = walk.plan(&list.element);
            one.len() == other.len()
                && one.iter().zip(other).all(|(one, other)| {
                    walk.compare_elements(list, one, other) == Some(Ordering::Equal)
                        && (one.is(other) || alike(walk, plan, one, other))
                })
        }
        (Plan::Scalar(_), Value::String(_), Value::String(_))
        | (Plan::Scalar(_), Value::Bool(_), Value::Bool(_)) => true,
        _ => one == other || matches!(plan, Plan::Scalar(_)) && one.is_i64() && other.is_i64(),
    }
}

/// `set_of(object).to_text()` without the subtrees of `reset` and the members of `unowned`. `None` unless the
/// object is certain to match its type. `room` is the expected size in bytes.
pub(super) fn fields_of(
    schema: &Schema,
    ty: TypeId,
    object: &Value,
    [reset, unowned]: [&FieldSet; 2],
    room: usize,
) -> Option<String> {
    let fit = FastCheck { walk: Walk { schema }, duplicates: false };
    let mut text = Text { fit, out: Vec::with_capacity(room) };
    let without = Exclusions { reset: Some(reset), unowned: Some(unowned) };
    text.below(Plan::Struct(&schema[ty]), object, false, without)?;
    String::from_utf8(text.out).ok()
}

/// The fields to exclude under some path.
#[derive(Clone, Copy)]
struct Exclusions<'s> {
    reset: Option<&'s FieldSet>,
    unowned: Option<&'s FieldSet>,
}

impl<'s> Exclusions<'s> {
    const NOTHING: Exclusions<'static> = Exclusions { reset: None, unowned: None };

    /// Returns the exclusions under a field, whether its whole subtree is excluded, and whether it is
    /// excluded as a member.
    fn at(self, name: &str) -> (Exclusions<'s>, bool, bool) {
        let child = |set: Option<&'s FieldSet>| set.and_then(|set| set.field(name));
        let (reset, unowned) = (child(self.reset), child(self.unowned));
        let inside = Exclusions { reset: reset.map(|c| c.children), unowned: unowned.map(|c| c.children) };
        (inside, reset.is_some_and(|c| c.member), unowned.is_some_and(|c| c.member))
    }
}

struct Text<'a> {
    fit: FastCheck<'a>,
    out: Vec<u8>,
}

impl<'a> Text<'a> {
    /// Writes the FieldsV1 object for a value's contents. Returns whether there is anything to record.
    fn below(
        &mut self,
        plan: Plan<'a>,
        value: &Value,
        member: bool,
        without: Exclusions<'_>,
    ) -> Option<bool> {
        let begin = self.out.len();
        self.out.push(b'{');
        if member {
            self.out.extend_from_slice(b"\".\":{}");
        }
        let bare = self.out.len();
        match (plan, value) {
            (Plan::Struct(_) | Plan::Map(_) | Plan::Free, Value::Object(fields)) => {
                fields.iter().try_for_each(|(name, value)| self.field(plan, name, value, without))?;
            }
            (Plan::List(list), Value::Array(values)) => self.elements(list, values)?,
            (_, Value::Null) => {}
            _ => return None,
        }
        let any = self.out.len() > bare;
        if !any {
            self.out.truncate(begin + 1);
        }
        self.out.push(b'}');
        Some(any || member)
    }

    fn field(&mut self, of: Plan<'a>, name: &str, value: &Value, without: Exclusions<'_>) -> Option<()> {
        let walk = &self.fit.walk;
        let (plan, shape, declared) = match of {
            Plan::Struct(ty) => match ty.field(name) {
                Some(field) => (walk.plan_of_field(field), Some(&field.shape), true),
                None => (ty.preserve_unknown || ty.fields.is_empty()).then_some((Plan::Free, None, false))?,
            },
            Plan::Map(shape) => (walk.plan(shape), Some(shape), false),
            _ => (Plan::Free, None, false),
        };
        let (inside, reset, unowned) = without.at(name);
        let whole = is_whole(plan, value);
        if (reset || whole) && shape.is_some_and(|shape| !self.fit.shape(shape, value)) {
            return None;
        }
        if reset || whole && unowned {
            return Some(());
        }
        let before = self.comma();
        if is_word(name) {
            self.out.extend_from_slice(b"\"f:");
            self.out.extend_from_slice(name.as_bytes());
            self.out.push(b'"');
        } else {
            write_string(&["f:", name].concat(), &mut self.out);
        }
        if whole {
            self.out.extend_from_slice(b":{}");
            return Some(());
        }
        self.out.push(b':');
        let member = !declared || value.is_null() || value.as_object().is_some_and(Map::is_empty);
        if !self.below(plan, value, member && !unowned, inside)? {
            self.out.truncate(before);
        }
        Some(())
    }

    /// Writes a list's elements, sorted by their text.
    fn elements(&mut self, list: &'a List, values: &[Value]) -> Option<()> {
        let plan = self.fit.walk.plan(&list.element);
        if let Some((key, named)) = by_word(list, values) {
            return self.by_words(plan, &list.element, key, named);
        }
        // Equal doubles can be written in different ways.
        let is_exact = |value: &Value| value.is_string() || value.is_i64();
        let has_exact_keys = |value: &Value| match list.kind {
            ListType::Set => is_exact(value),
            _ => list.keys.iter().filter_map(|key| value.get(key)).all(is_exact),
        };
        (values.iter().all(has_exact_keys) || self.fit.distinct(list, values)).then_some(())?;
        let text = |value| Some((self.fit.walk.element(list, value)?.text(), value));
        let mut named = values.iter().map(text).collect::<Option<Vec<_>>>()?;
        named.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        if named.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return None;
        }
        named.iter().try_for_each(|(name, value)| {
            self.comma();
            write_string(name, &mut self.out);
            self.out.push(b':');
            self.element(plan, &list.element, value)
        })
    }

    /// [`Text::elements`] for the result of [`by_word`].
    fn by_words(
        &mut self,
        plan: Plan<'a>,
        shape: &'a Shape,
        key: &str,
        mut named: Vec<(Word<'_>, &Value)>,
    ) -> Option<()> {
        named.sort_unstable_by_key(|(word, _)| *word);
        if named.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return None;
        }
        let mut last: Option<(&Value, Range<usize>)> = None;
        for (Word(_, name), value) in named {
            self.comma();
            self.out.extend_from_slice(br#""k:{\""#);
            self.out.extend_from_slice(key.as_bytes());
            self.out.extend_from_slice(br#"\":\""#);
            self.out.extend_from_slice(name.as_bytes());
            self.out.extend_from_slice(br#"\"}":"#);
            match &last {
                Some((other, text)) if same_texts(value, other) => self.out.extend_from_within(text.clone()),
                _ => {
                    let begin = self.out.len();
                    self.element(plan, shape, value)?;
                    last = Some((value, begin..self.out.len()));
                }
            }
        }
        Some(())
    }

    fn element(&mut self, plan: Plan<'a>, shape: &'a Shape, value: &Value) -> Option<()> {
        if !is_whole(plan, value) {
            return self.below(plan, value, true, Exclusions::NOTHING).map(drop);
        }
        self.out.extend_from_slice(b"{}");
        self.fit.shape(shape, value).then_some(())
    }

    /// Writes a comma unless this is the object's first element. Returns the length before the comma.
    fn comma(&mut self) -> usize {
        let before = self.out.len();
        if self.out.last() != Some(&b'{') {
            self.out.push(b',');
        }
        before
    }
}

/// Whether a value is a leaf, whatever it contains.
fn is_whole(plan: Plan<'_>, value: &Value) -> bool {
    matches!(plan, Plan::Leaf | Plan::Scalar(_)) || matches!(plan, Plan::Free) && !value.is_object()
}

/// The elements with their keys, if each key is one plain word, as most are. Such keys need no escapes, and
/// sort like their FieldsV1 text.
fn by_word<'l, 'v>(list: &'l List, values: &'v [Value]) -> Option<(&'l str, Vec<(Word<'v>, &'v Value)>)> {
    let ([key], ListType::Map) = (&list.keys[..], list.kind) else { return None };
    let mut named = Vec::with_capacity(values.len());
    for value in values {
        named.push((Word::of(value.get(&**key)?.as_str()?)?, value));
    }
    is_word(key).then_some((key, named))
}

/// A plain word, preceded by its first bytes as an integer, which is enough to sort most words.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Word<'v>(u128, &'v str);

impl Word<'_> {
    fn of(text: &str) -> Option<Word<'_>> {
        let (mut first, length) = ([0; 16], text.len().min(16));
        first[..length].copy_from_slice(&text.as_bytes()[..length]);
        is_word(text).then_some(Word(u128::from_be_bytes(first), text))
    }
}

/// Whether two objects have the same fields, all of them strings. If so, their FieldsV1 are the same.
fn same_texts(one: &Value, other: &Value) -> bool {
    let fields = |value| Value::as_object(value).and_then(Map::few);
    let (Some(one), Some(other)) = (fields(one), fields(other)) else { return false };
    one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .all(|(a, b)| a.1.is_string() && b.1.is_string() && tree::same_name(&a.0, &b.0))
}
