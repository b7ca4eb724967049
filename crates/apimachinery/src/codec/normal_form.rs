//! The normal form of objects: what Go writes after reading a value. These are its rules.
//!
//! * A non-pointer field with `omitempty` and Go's zero value is absent. Without `omitempty` the zero is
//!   written.
//! * A pointer is present if it was set, even to zero.
//! * A nil list, map or byte slice without `omitempty` is `null`. Protobuf cannot distinguish an empty list
//!   or map from nil, so in fields that have a tag an empty one is nil too. Byte slices, and lists that are
//!   messages, stay empty.
//! * With `omitempty` both nil and empty are absent, and so is a pointer to a zero time or to `null`:
//!   protobuf could distinguish these, but JSON cannot.
//! * A Go struct is written even with `omitempty` (`"status": {}`, `"lastProbeTime": null`), but not with
//!   `omitzero`.
//! * Times are RFC 3339 in UTC, quantities and durations are canonical, and unknown fields are dropped.
//! * Whole numbers are integers: `1.0` in a double, or in untyped JSON, is `1`.
//! * FieldsV1 are a string that holds their wire JSON, because a field set is large as a tree of values, and
//!   few writes read it. Call [unfold](crate::managed_fields::unfold) before showing an object without its
//!   type.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tree::{Map, Value};

use super::budget::Budget;
use super::{DecodedObject, Error, MAX_DEPTH, MAX_STRICT_ERROR_BYTES, whole_numbers};
use crate::quantity::Quantity;
use crate::schema::{Field, Omit, Schema, Shape, Type, TypeId, next_of};
use crate::time;

/// Converts a value of this type to normal form, in place.
///
/// Unknown fields are dropped. After an error (a value of the wrong type, with Go's message) the value is
/// only partly converted.
pub fn normalize(schema: &Schema, ty: TypeId, value: &mut Value) -> Result<(), Error> {
    conform(schema, ty, std::mem::take(value)).map(|decoded| *value = decoded.value)
}

/// Like [`normalize`], but also reports the unknown fields.
pub fn conform(schema: &Schema, ty: TypeId, value: Value) -> Result<DecodedObject, Error> {
    conform_changed(schema, ty, value, &Value::Null)
}

/// [`conform`] for a value derived from `before`, which is in normal form. Parts still shared with `before`
/// are skipped.
pub fn conform_changed(
    schema: &Schema,
    ty: TypeId,
    value: Value,
    before: &Value,
) -> Result<DecodedObject, Error> {
    let mut walk = Walk {
        schema,
        trail: Trail::default(),
        quiet: 0,
        problem: None,
        unknown: Vec::new(),
        budget: Budget::new(0),
    };
    let value = match value {
        Value::Object(object) => walk.message(&schema[ty], object, before)?,
        Value::Null => zero(schema, &Shape::Message(ty)),
        other => {
            walk.mismatch(kind_of(&other), &Shape::Message(ty));
            Value::Null
        }
    };
    match walk.problem {
        Some(problem) => Err(problem),
        None => Ok(DecodedObject {
            value,
            strict: walk.unknown.clone(),
            unknown: walk.unknown,
            duplicates: vec![],
        }),
    }
}

/// The path from the root to the current position, for error messages.
#[derive(Default)]
pub(super) struct Trail<'s> {
    steps: Vec<Step<'s>>,
}

pub(super) enum Step<'s> {
    /// A field of a struct.
    Field(&'s Type, &'s Field),
    Key(String),
    Index(usize),
}

impl<'s> Trail<'s> {
    pub(super) fn push(&mut self, step: Step<'s>) {
        self.steps.push(step);
    }

    pub(super) fn pop(&mut self) {
        self.steps.pop();
    }

    pub(super) fn set_index(&mut self, index: usize) {
        if let Some(Step::Index(last)) = self.steps.last_mut() {
            *last = index;
        }
    }

    pub(super) fn set_key(&mut self, key: &str) {
        if let Some(Step::Key(last)) = self.steps.last_mut() {
            last.clear();
            last.push_str(key);
        }
    }

    /// The path of field `last` under the current position, as strict errors print it:
    /// `spec.containers[0].name`.
    pub(super) fn strict(&self, last: &str) -> String {
        let mut path = String::new();
        for step in &self.steps {
            let name = match step {
                Step::Field(_, field) => &*field.name,
                Step::Key(key) => key,
                Step::Index(index) => {
                    path.push_str(&format!("[{index}]"));
                    continue;
                }
            };
            if !path.is_empty() {
                path.push('.');
            }
            path.push_str(name);
        }
        if !path.is_empty() {
            path.push('.');
        }
        path + last
    }

    /// The path as Go prints it (`DeploymentSpec.spec.replicas`): the innermost struct, then every field from
    /// the root. List indices and map keys are omitted; embedded structs are included.
    pub(super) fn go(&self) -> Option<String> {
        let mut path = String::new();
        let mut owner = None;
        for step in &self.steps {
            if let Step::Field(ty, field) = step {
                owner = Some(ty);
                for part in [&*field.via, &*field.name] {
                    if !part.is_empty() {
                        path.push('.');
                        path.push_str(part);
                    }
                }
            }
        }
        owner.map(|ty| format!("{}{path}", ty.short_name()))
    }

    /// The field that the trail is at or inside of.
    fn field(&self) -> Option<&'s Field> {
        self.steps.iter().rev().find_map(|step| match step {
            Step::Field(_, field) => Some(*field),
            _ => None,
        })
    }

    /// Go's `UnmarshalTypeError`.
    pub(super) fn mismatch(&self, schema: &Schema, found: &str, shape: &Shape) -> Error {
        let target = go_type(schema, shape, self.field());
        Error::Mismatch { found: found.into(), field: self.go().map(Into::into), target: target.into() }
    }

    /// Converts one element of a list of bytes, which Go accepts in place of base64. `kind` is Go's name for
    /// the element's type, and `number` its text if it is a number.
    pub(super) fn byte(&self, kind: &str, number: Option<&str>) -> Result<u8, Error> {
        let wrong = |found: &str| Error::Mismatch {
            found: found.into(),
            field: self.go().map(Into::into),
            target: "uint8".into(),
        };
        match number {
            Some(text) => text.parse().map_err(|_| wrong(&format!("number {text}"))),
            None if kind == "null" => Ok(0),
            None => Err(wrong(kind)),
        }
    }
}

fn go_type(schema: &Schema, shape: &Shape, field: Option<&Field>) -> String {
    match shape {
        Shape::String => field
            .and_then(|f| f.named)
            .and_then(|id| schema.named(id))
            .map_or_else(|| "string".into(), |named| named.go_name().to_owned()),
        Shape::Bool => "bool".into(),
        Shape::Int32 | Shape::IntOrString => "int32".into(),
        Shape::Int64 => "int64".into(),
        Shape::Double => "float64".into(),
        Shape::Bytes => "[]uint8".into(),
        Shape::Message(id) => schema[*id].go_name().to_owned(),
        Shape::List(list) => format!("[]{}", go_type(schema, &list.element, field)),
        Shape::Map(map) => format!("map[string]{}", go_type(schema, &map.value, field)),
        Shape::SchemaOrBool(_) | Shape::SchemaOrArray(_) | Shape::SchemaOrStrings(_) => {
            "v1.JSONSchemaProps".into()
        }
        _ => "string".into(),
    }
}

/// A JSON scalar that is not null.
pub(super) enum Scalar<'a> {
    Bool(bool),
    /// A number that is an int64.
    Int(i64),
    /// Any other number, as it was written.
    Number(&'a str),
    String(Cow<'a, str>),
}

/// Why a scalar does not match its type.
pub(super) enum ScalarError {
    /// Go's error names what it found (`string`, `number 1.5`) and the field.
    Kind(String),
    /// The error of the type's own unmarshaller.
    Text(String),
}

/// Converts a scalar to normal form as the Go type of this shape would. Not for lists, maps, messages or
/// untyped JSON.
pub(super) fn scalar(shape: &Shape, found: Scalar) -> Result<Value, ScalarError> {
    let kind = |found: &Scalar| match found {
        Scalar::Bool(_) => "bool".to_owned(),
        Scalar::Int(_) | Scalar::Number(_) => "number".to_owned(),
        Scalar::String(_) => "string".to_owned(),
    };
    let literal = |text: &str| ScalarError::Kind(format!("number {text}"));
    match (shape, found) {
        (Shape::String, Scalar::String(text)) => Ok(Value::String(text.into())),
        (Shape::Bool, Scalar::Bool(flag)) => Ok(Value::Bool(flag)),
        (Shape::Int32, Scalar::Int(n)) if i32::try_from(n).is_ok() => Ok(n.into()),
        (Shape::Int64, Scalar::Int(n)) => Ok(n.into()),
        (Shape::Int32, Scalar::Int(n)) => Err(literal(&n.to_string())),
        (Shape::Int32 | Shape::Int64, Scalar::Number(text)) => Err(literal(text)),
        (Shape::Double, Scalar::Int(n)) => Ok(whole_numbers::number(n as f64)),
        (Shape::Double, Scalar::Number(text)) => match text.parse::<f64>() {
            Ok(n) if n.is_finite() => Ok(whole_numbers::number(n)),
            _ => Err(literal(text)),
        },
        (Shape::Bytes, Scalar::String(text)) => base64_text(&text).map(Value::from),
        (Shape::Quantity, Scalar::String(text)) => quantity(&text).map(Value::from),
        (Shape::Quantity, Scalar::Int(n)) => quantity(&n.to_string()).map(Value::from),
        (Shape::Quantity, Scalar::Number(text)) => quantity(text).map(Value::from),
        (Shape::Quantity, Scalar::Bool(flag)) => quantity(&flag.to_string()).map(Value::from),
        (Shape::IntOrString, Scalar::String(text)) => Ok(Value::String(text.into())),
        (Shape::IntOrString, Scalar::Int(n)) if i32::try_from(n).is_ok() => Ok(n.into()),
        (Shape::IntOrString, Scalar::Int(n)) => Err(literal(&n.to_string())),
        (Shape::IntOrString, Scalar::Number(text)) => Err(literal(text)),
        (Shape::Time, Scalar::String(text)) => {
            let at = time::parse(&text).map_err(|e| ScalarError::Text(e.to_string()))?;
            Ok(time_value(writable(at)?.seconds))
        }
        (Shape::MicroTime, Scalar::String(text)) => {
            let at = time::parse_micro(&text).map_err(|e| ScalarError::Text(e.to_string()))?;
            Ok(micro_time_value(writable(at)?))
        }
        (Shape::Duration, Scalar::String(text)) => {
            let nanos = time::parse_duration(&text).map_err(|e| ScalarError::Text(e.to_string()))?;
            Ok(Value::String(time::format_duration(nanos).into()))
        }
        (Shape::SchemaOrBool(_), Scalar::Bool(flag)) => Ok(Value::Bool(flag)),
        (Shape::SchemaOrBool(_), _) => Err(ScalarError::Text("boolean or JSON schema expected".into())),
        // Go leaves these two empty for any scalar.
        (Shape::SchemaOrArray(_) | Shape::SchemaOrStrings(_), _) => Ok(Value::Null),
        (_, found) => Err(ScalarError::Kind(kind(&found))),
    }
}

/// An offset can move a time outside the four-digit years. Once written in UTC, such a time could not be
/// parsed again.
fn writable(at: time::Moment) -> Result<time::Moment, ScalarError> {
    if !(time::EARLIEST..=time::LATEST).contains(&at.seconds) {
        return Err(ScalarError::Text("the time is outside of the years 0 to 9999 in UTC".into()));
    }
    Ok(at)
}

pub(super) fn time_value(seconds: i64) -> Value {
    if seconds == time::GO_ZERO {
        return Value::Null;
    }
    let mut out = Vec::with_capacity(20);
    time::write(seconds, &mut out);
    Value::from(String::from_utf8(out).unwrap_or_default())
}

pub(super) fn micro_time_value(at: time::Moment) -> Value {
    if at.is_zero() {
        return Value::Null;
    }
    let mut out = Vec::with_capacity(27);
    time::write_micro(at, &mut out);
    Value::from(String::from_utf8(out).unwrap_or_default())
}

fn quantity(text: &str) -> Result<String, ScalarError> {
    let parsed = Quantity::parse(text.trim()).map_err(|e| ScalarError::Text(e.to_string()))?;
    // As in Go, a string that is canonical apart from its spelling (`+1k`, `1.500`) is kept.
    Ok(parsed.to_string())
}

pub(super) fn bytes_value(bytes: &[u8]) -> Value {
    Value::from(STANDARD.encode(bytes))
}

/// Canonical base64. Newlines are ignored, as in Go.
fn base64_text(text: &str) -> Result<String, ScalarError> {
    let clean: Cow<str> = match text.contains(['\r', '\n']) {
        true => text.replace(['\r', '\n'], "").into(),
        false => text.into(),
    };
    let bytes = STANDARD.decode(&*clean).map_err(|error| {
        let at = match error {
            base64::DecodeError::InvalidByte(at, _)
            | base64::DecodeError::InvalidLastSymbol { offset: at, .. } => at,
            base64::DecodeError::InvalidLength(_) | base64::DecodeError::InvalidPadding => clean.len(),
        };
        ScalarError::Text(format!("illegal base64 data at input byte {at}"))
    })?;
    Ok(STANDARD.encode(bytes))
}

/// Go's zero value for a field of this shape.
pub(super) fn zero(schema: &Schema, shape: &Shape) -> Value {
    match shape {
        Shape::String => Value::from(""),
        Shape::Bool | Shape::SchemaOrBool(_) => Value::Bool(false),
        Shape::Int32 | Shape::Int64 | Shape::Double | Shape::IntOrString => Value::from(0),
        Shape::Quantity => Value::from("0"),
        Shape::Duration => Value::from("0s"),
        Shape::Message(id) => zero_message(schema, &schema[*id]),
        _ => Value::Null,
    }
}

fn zero_message(schema: &Schema, ty: &Type) -> Value {
    let mut object = Map::new();
    for field in &ty.fields {
        if let Some(value) = settle(schema, field, None) {
            object.insert(field.name.clone(), value);
        }
    }
    Value::Object(object)
}

/// The value of a list element or map value that was `null`.
pub(super) fn zero_element(schema: &Schema, shape: &Shape) -> Value {
    match shape {
        // A nil slice comes back from protobuf as an empty one.
        Shape::Bytes => Value::from(""),
        Shape::List(_) => Value::Array(tree::List::new()),
        _ => zero(schema, shape),
    }
}

/// The normal form of a field, or `None` if it is omitted. `found` is `None` if the input was absent or null.
pub(super) fn settle(schema: &Schema, field: &Field, found: Option<Value>) -> Option<Value> {
    if field.pointer {
        return match found {
            Some(value) => Some(value),
            None if field.omit == Omit::Never => Some(Value::Null),
            None => None,
        };
    }
    if field.shape.is_nilable() {
        let empty = found.as_ref().is_none_or(is_empty);
        return match (empty, field.omit) {
            (false, _) => found,
            (true, Omit::Never) if field.tag > 0 && !field.shape.keeps_empty() => Some(Value::Null),
            (true, Omit::Never) => Some(found.unwrap_or(Value::Null)),
            (true, _) => None,
        };
    }
    if field.shape.is_struct() {
        let value = found.unwrap_or_else(|| zero(schema, &field.shape));
        return match field.omit {
            Omit::Zero if value.is_null() || value == zero(schema, &field.shape) => None,
            _ => Some(value),
        };
    }
    match found {
        Some(value) if field.omit == Omit::Never || !is_zero_scalar(&value) => Some(value),
        None if field.omit == Omit::Never => Some(zero(schema, &field.shape)),
        _ => None,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(object) => object.is_empty(),
        _ => false,
    }
}

fn is_zero_scalar(value: &Value) -> bool {
    match value {
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        _ => false,
    }
}

/// FieldsV1 as JSON text. A string is assumed to be that text already, unless it is not JSON.
fn fields(value: Value) -> String {
    let written = |value: &Value| {
        let mut out = Vec::new();
        super::json::write_value(value, &mut out);
        String::from_utf8(out).unwrap_or_default()
    };
    match &value {
        Value::String(text) => super::json::compacted(text.as_bytes()).unwrap_or_else(|_| written(&value)),
        tree => written(tree),
    }
}

/// Go's name for the type of a JSON value.
pub fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

struct Walk<'s> {
    schema: &'s Schema,
    trail: Trail<'s>,
    /// Non-zero inside types with their own Go unmarshaller, where upstream's decoding is not strict.
    quiet: usize,
    problem: Option<Error>,
    unknown: Vec<String>,
    /// The budget for zero values that replace absent fields.
    budget: Budget,
}

impl<'s> Walk<'s> {
    fn mismatch(&mut self, found: &str, shape: &Shape) {
        if self.problem.is_none() {
            self.problem = Some(self.trail.mismatch(self.schema, found, shape));
        }
    }

    /// `before` is the previous value at this position, or null if unknown.
    fn message(&mut self, ty: &'s Type, object: Map, before: &Value) -> Result<Value, Error> {
        check_depth(self.trail.steps.len())?;
        let mut out = Map::with_capacity(object.len());
        let mut others = Vec::new();
        let mut always = &*ty.order.always_ranked;
        let mut given = object.into_iter().filter_map(|(name, value)| match ty.position(&name) {
            Some(at) => Some((ty.order.ranks[at], value)),
            None => {
                others.push((name, value));
                None
            }
        });
        let mut next = given.next();
        while let Some(rank) = next_of(next.as_ref().map(|(rank, _)| *rank), &mut always) {
            let field = &ty.fields[ty.order.places[rank as usize] as usize];
            let value = match &next {
                Some((of, _)) if *of == rank => {
                    std::mem::replace(&mut next, given.next()).map(|(_, value)| value)
                }
                _ => None,
            };
            let found = match value {
                Some(Value::Null) if field.nullable => {
                    out.insert(field.name.clone(), Value::Null);
                    continue;
                }
                None | Some(Value::Null) => None,
                Some(value) => {
                    self.trail.push(Step::Field(ty, field));
                    let found = self.value(&field.shape, value, &before[&field.name])?;
                    self.trail.pop();
                    found
                }
            };
            let absent = found.is_none();
            if let Some(value) = settle(self.schema, field, found) {
                if absent {
                    self.budget.entry(out.len())?;
                    self.budget.within(&value)?;
                }
                out.insert(field.name.clone(), value);
            }
        }
        drop(given);
        if ty.preserve_unknown {
            out.extend(others.drain(..));
        }
        for (name, _) in &others {
            let reported_bytes = || self.unknown.iter().map(String::len).sum::<usize>();
            if self.quiet == 0 && self.unknown.len() < 100 && reported_bytes() < MAX_STRICT_ERROR_BYTES {
                self.unknown.push(format!("unknown field {:?}", self.trail.strict(name)));
            }
        }
        Ok(Value::Object(out))
    }

    /// `None` for null, or for an invalid value, whose error has been recorded.
    fn value(&mut self, shape: &'s Shape, value: Value, before: &Value) -> Result<Option<Value>, Error> {
        Ok(match (shape, value) {
            (_, Value::Null) => None,
            (_, value) if value.is(before) => Some(value),
            (Shape::FieldsV1, value) => Some(fields(value)).filter(|text| text != "null").map(Value::from),
            (Shape::RawExtension | Shape::Json, value) => Some(whole_numbers::of(value)),
            (Shape::Message(id), Value::Object(object)) => {
                Some(self.message(&self.schema[*id], object, before)?)
            }
            (
                Shape::SchemaOrBool(id) | Shape::SchemaOrArray(id) | Shape::SchemaOrStrings(id),
                Value::Object(object),
            ) => {
                self.quiet += 1;
                let value = self.message(&self.schema[*id], object, before);
                self.quiet -= 1;
                Some(value?)
            }
            (Shape::List(list), Value::Array(items)) => Some(self.list(&list.element, items, before)?),
            (Shape::Bytes, Value::Array(items)) => self.bytes(&items),
            (Shape::SchemaOrArray(id), Value::Array(items)) => {
                self.quiet += 1;
                let mut out = tree::List::with_capacity(items.len());
                for item in items {
                    match item {
                        Value::Object(object) => {
                            out.push(self.message(&self.schema[*id], object, &Value::Null)?)
                        }
                        other => self.mismatch(kind_of(&other), shape),
                    }
                }
                self.quiet -= 1;
                Some(Value::Array(out)).filter(|list| !is_empty(list))
            }
            (Shape::SchemaOrStrings(_), Value::Array(items)) => {
                Some(self.list(&Shape::String, items, before)?).filter(|list| !is_empty(list))
            }
            (Shape::Map(map), Value::Object(object)) => {
                let mut out = Map::new();
                self.trail.push(Step::Key(String::new()));
                check_depth(self.trail.steps.len())?;
                for (key, value) in object {
                    self.trail.set_key(&key);
                    let value = match self.value(&map.value, value, &before[&key])? {
                        Some(value) => value,
                        None => self.zero_element(&map.value)?,
                    };
                    out.insert(key, value);
                }
                self.trail.pop();
                Some(Value::Object(out))
            }
            (shape, Value::String(text)) => self.scalar(shape, Scalar::String(Cow::Borrowed(&text))),
            (shape, Value::Bool(flag)) => self.scalar(shape, Scalar::Bool(flag)),
            (shape, Value::Number(number)) => match number.as_i64() {
                Some(n) => self.scalar(shape, Scalar::Int(n)),
                None => self.scalar(shape, Scalar::Number(&number.to_string())),
            },
            (shape, value) => {
                match compound_misfit(shape, kind_of(&value)) {
                    ScalarError::Kind(kind) => self.mismatch(&kind, shape),
                    ScalarError::Text(text) => self.note(text),
                }
                None
            }
        })
    }

    fn list(&mut self, element: &'s Shape, items: tree::List, before: &Value) -> Result<Value, Error> {
        let mut out = tree::List::with_capacity(items.len());
        self.trail.push(Step::Index(0));
        check_depth(self.trail.steps.len())?;
        for (index, item) in items.into_iter().enumerate() {
            self.trail.set_index(index);
            let item = match self.value(element, item, &before[index])? {
                Some(item) => item,
                None => self.zero_element(element)?,
            };
            out.push(item);
        }
        self.trail.pop();
        Ok(Value::Array(out))
    }

    fn bytes(&mut self, items: &[Value]) -> Option<Value> {
        let mut bytes = Vec::with_capacity(items.len());
        for item in items {
            let number = matches!(item, Value::Number(_)).then(|| item.to_string());
            match self.trail.byte(kind_of(item), number.as_deref()) {
                Ok(byte) => bytes.push(byte),
                Err(problem) => {
                    self.problem.get_or_insert(problem);
                    return None;
                }
            }
        }
        Some(bytes_value(&bytes))
    }

    fn zero_element(&mut self, shape: &Shape) -> Result<Value, Error> {
        let value = zero_element(self.schema, shape);
        self.budget.within(&value)?;
        Ok(value)
    }

    fn scalar(&mut self, shape: &Shape, found: Scalar) -> Option<Value> {
        match scalar(shape, found) {
            Ok(Value::Null) => None,
            Ok(value) => Some(value),
            Err(ScalarError::Kind(kind)) => {
                self.mismatch(&kind, shape);
                None
            }
            Err(ScalarError::Text(text)) => {
                self.note(text);
                None
            }
        }
    }

    fn note(&mut self, text: String) {
        self.problem.get_or_insert(Error::Type(text));
    }
}

/// Go's error for an object or list in place of a scalar, or the reverse.
pub(super) fn compound_misfit(shape: &Shape, found: &str) -> ScalarError {
    match shape {
        Shape::Quantity => match quantity("{}") {
            Err(misfit) => misfit,
            Ok(_) => ScalarError::Kind(found.to_owned()),
        },
        Shape::SchemaOrBool(_) => ScalarError::Text("boolean or JSON schema expected".into()),
        _ => ScalarError::Kind(found.to_owned()),
    }
}

pub(super) fn check_depth(depth: usize) -> Result<(), Error> {
    if depth > MAX_DEPTH { Err(Error::Syntax("exceeded max depth".into())) } else { Ok(()) }
}
