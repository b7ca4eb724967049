//! The fields of a configuration, written straight as the FieldsV1 that are recorded of them. Most applies need no more
//! than that text, and a [`FieldSet`] on the way there takes an allocation for each element.

use std::borrow::Cow;

use tree::{Map, Value};

use super::check::Fit;
use super::plan::{Plan, Walk};
use super::set::FieldSet;
use super::text::is_word;
use crate::codec::json::write_string;
use crate::schema::{List, ListType, Schema, Shape, TypeId};

/// `set_of(object).to_text()` without the trees of `reset` and the members of `unowned`. `None` unless the object
/// surely fits its type.
pub(super) fn fields_of(
    schema: &Schema,
    ty: TypeId,
    object: &Value,
    [reset, unowned]: [&FieldSet; 2],
) -> Option<String> {
    let fit = Fit { walk: Walk { schema }, duplicates: false };
    let mut text = Text { fit, out: Vec::with_capacity(4096) };
    let without = Without { reset: Some(reset), unowned: Some(unowned) };
    text.below(Plan::Struct(&schema[ty]), object, false, without)?;
    String::from_utf8(text.out).ok()
}

/// What is not to be recorded below some place.
#[derive(Clone, Copy)]
struct Without<'s> {
    reset: Option<&'s FieldSet>,
    unowned: Option<&'s FieldSet>,
}

impl<'s> Without<'s> {
    const NOTHING: Without<'static> = Without { reset: None, unowned: None };

    /// What is left out below a field; whether the field is left out as a whole; whether it is no member.
    fn at(self, name: &str) -> (Without<'s>, bool, bool) {
        let child = |set: Option<&'s FieldSet>| set.and_then(|set| set.field(name));
        let (reset, unowned) = (child(self.reset), child(self.unowned));
        let inside = Without { reset: reset.map(|c| c.children), unowned: unowned.map(|c| c.children) };
        (inside, reset.is_some_and(|c| c.member), unowned.is_some_and(|c| c.member))
    }
}

struct Text<'a> {
    fit: Fit<'a>,
    out: Vec<u8>,
}

impl<'a> Text<'a> {
    /// Writes the object that stands for what is inside a value; whether there is anything to record.
    fn below(&mut self, plan: Plan<'a>, value: &Value, member: bool, without: Without<'_>) -> Option<bool> {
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

    fn field(&mut self, of: Plan<'a>, name: &str, value: &Value, without: Without<'_>) -> Option<()> {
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

    /// In the order of their texts.
    fn elements(&mut self, list: &'a List, values: &[Value]) -> Option<()> {
        let words = by_word(list, values);
        let key = words.as_ref().and(list.keys.first());
        let text = |value| Some((Cow::Owned(self.fit.walk.element(list, value)?.text()), value));
        let mut named = match words {
            Some(words) => words,
            // Numbers may be the same and be written in two ways.
            None if self.fit.distinct(list, values) => values.iter().map(text).collect::<Option<_>>()?,
            None => return None,
        };
        named.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        if named.windows(2).any(|pair| tree::same_name(&pair[0].0, &pair[1].0)) {
            return None;
        }
        let plan = self.fit.walk.plan(&list.element);
        named.iter().try_for_each(|(name, value)| {
            self.comma();
            match key {
                Some(key) => {
                    self.out.extend_from_slice(br#""k:{\""#);
                    self.out.extend_from_slice(key.as_bytes());
                    self.out.extend_from_slice(br#"\":\""#);
                    self.out.extend_from_slice(name.as_bytes());
                    self.out.extend_from_slice(br#"\"}""#);
                }
                None => write_string(name, &mut self.out),
            }
            self.out.push(b':');
            self.element(plan, &list.element, value)
        })
    }

    fn element(&mut self, plan: Plan<'a>, shape: &'a Shape, value: &Value) -> Option<()> {
        if !is_whole(plan, value) {
            return self.below(plan, value, true, Without::NOTHING).map(drop);
        }
        self.out.extend_from_slice(b"{}");
        self.fit.shape(shape, value).then_some(())
    }

    /// Before all but an object's first element. Gives the length without it.
    fn comma(&mut self) -> usize {
        let before = self.out.len();
        if self.out.last() != Some(&b'{') {
            self.out.push(b',');
        }
        before
    }
}

/// Whether a value counts as one, whatever is in it.
fn is_whole(plan: Plan<'_>, value: &Value) -> bool {
    matches!(plan, Plan::Leaf | Plan::Scalar(_)) || matches!(plan, Plan::Free) && !value.is_object()
}

/// The elements with their names, if each is known by one plain word, as most are. These need no escapes, and sort as
/// their texts do.
fn by_word<'v>(list: &List, values: &'v [Value]) -> Option<Vec<(Cow<'v, str>, &'v Value)>> {
    let ([key], ListType::Map) = (&list.keys[..], list.kind) else { return None };
    let mut named = Vec::with_capacity(values.len());
    for value in values {
        named.push((Cow::Borrowed(value.get(&**key)?.as_str().filter(|name| is_word(name))?), value));
    }
    is_word(key).then_some(named)
}
