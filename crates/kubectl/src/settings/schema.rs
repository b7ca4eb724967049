//! Describes upstream's Go types for a settings file, so that a file is checked and printed as upstream
//! does, while it stays a [`Value`] that can keep fields which upstream does not know.

use apimachinery::codec::normal_form::kind_of;
use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use tree::{Map, Value};

use crate::{Result, error, fail};

/// The type of a field.
#[derive(Clone, Copy)]
pub enum Type {
    Text,
    Bool,
    /// Base64 text.
    Bytes,
    List(&'static Type),
    Map(&'static Type),
    Struct(&'static Struct),
    /// A struct that is printed whenever it is present, even if it is empty.
    Pointer(&'static Struct),
    Any,
}

/// A Go struct: its name, and its fields in the order of their declaration.
pub struct Struct {
    pub name: &'static str,
    pub fields: &'static [Field],
}

pub struct Field {
    pub name: &'static str,
    pub ty: Type,
    /// Printed even when it is empty.
    is_always_printed: bool,
}

/// A field that is printed even when it is empty.
pub const fn always(name: &'static str, ty: Type) -> Field {
    Field { name, ty, is_always_printed: true }
}

/// A field with `omitempty`.
pub const fn optional(name: &'static str, ty: Type) -> Field {
    Field { name, ty, is_always_printed: false }
}

/// What to do with fields that the type does not have.
#[derive(Clone, Copy, PartialEq)]
pub enum UnknownFields {
    Keep,
    Drop,
}

impl Type {
    fn go_name(self) -> String {
        match self {
            Type::Text => "string".into(),
            Type::Bool => "bool".into(),
            Type::Bytes => "[]uint8".into(),
            Type::List(item) => format!("[]{}", item.go_name()),
            Type::Map(item) => format!("map[string]{}", item.go_name()),
            Type::Struct(shape) | Type::Pointer(shape) => format!("v1.{}", shape.name),
            Type::Any => "any".into(),
        }
    }

    fn conform(self, value: &Value, owner: &str, path: &str, unknown: UnknownFields) -> Result<Value> {
        Ok(match (self, value) {
            (Type::Text | Type::Bytes, Value::Null) => "".into(),
            (Type::Bool, Value::Null) => false.into(),
            (Type::Struct(shape), Value::Null) => shape.conform_at(&Map::new(), path, unknown)?,
            (_, Value::Null)
            | (Type::Any, _)
            | (Type::Text, Value::String(_))
            | (Type::Bool, Value::Bool(_)) => value.clone(),
            (Type::Bytes, Value::String(text)) => encode_base64(&decode_base64(text)?).into(),
            (Type::List(item), Value::Array(items)) => {
                items.iter().map(|one| item.conform(one, owner, path, unknown)).collect::<Result<_>>()?
            }
            (Type::Map(item), Value::Object(fields)) => fields
                .iter()
                .map(|(name, one)| Ok((name.clone(), item.conform(one, owner, path, unknown)?)))
                .collect::<Result<_>>()?,
            (Type::Struct(shape) | Type::Pointer(shape), Value::Object(fields)) => {
                shape.conform_at(fields, path, unknown)?
            }
            _ => fail!(
                "json: cannot unmarshal {} into Go struct field {owner}.{path} of type {}",
                kind_of(value),
                self.go_name()
            ),
        })
    }

    fn is_empty(self, value: &Value) -> bool {
        match value {
            Value::Null => true,
            Value::Bool(is_set) => !is_set,
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty() && !matches!(self, Type::Pointer(_)),
            Value::Number(_) => false,
        }
    }

    fn to_json(self, value: &Value) -> String {
        match (self, value) {
            (Type::Struct(shape) | Type::Pointer(shape), _) => shape.to_json(value),
            (Type::List(inner), Value::Array(items)) => {
                format!("[{}]", items.iter().map(|item| inner.to_json(item)).collect::<Vec<_>>().join(","))
            }
            _ => crate::object::to_json(value),
        }
    }
}

impl Struct {
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// The object as Go would print it after decoding it, or Go's error for a value of the wrong type.
    pub fn conform(&'static self, object: &Value, unknown: UnknownFields) -> Result<Value> {
        Type::Struct(self).conform(object, self.name, "", unknown)
    }

    fn conform_at(&self, given: &Map, path: &str, unknown: UnknownFields) -> Result<Value> {
        let mut result = given.clone();
        result.retain(|name, _| unknown == UnknownFields::Keep && self.field(name).is_none());
        for field in self.fields {
            let value = given.get(field.name).unwrap_or(&Value::Null);
            let value = field.ty.conform(value, self.name, &join(path, field.name), unknown)?;
            if field.is_always_printed || !field.ty.is_empty(&value) {
                result.insert(field.name.into(), value);
            }
        }
        Ok(result.into())
    }

    /// The paths of the fields that the type does not have, such as `aliases[0].flag`.
    pub fn unknown_fields(&self, object: &Value, path: &str) -> Vec<String> {
        let mut found = Vec::new();
        for (name, value) in object.as_object().into_iter().flatten() {
            let path = join(path, name);
            match (self.field(name).map(|field| field.ty), value) {
                (None, _) => found.push(path),
                (Some(Type::Struct(shape) | Type::Pointer(shape)), _) => {
                    found.extend(shape.unknown_fields(value, &path));
                }
                (Some(Type::List(Type::Struct(shape))), Value::Array(items)) => {
                    for (index, item) in items.iter().enumerate() {
                        found.extend(shape.unknown_fields(item, &format!("{path}[{index}]")));
                    }
                }
                _ => {}
            }
        }
        found
    }

    /// Compact JSON with the fields in the order of their declaration.
    pub fn to_json(&self, object: &Value) -> String {
        let member =
            |field: &Field| Some(format!("\"{}\":{}", field.name, field.ty.to_json(object.get(field.name)?)));
        format!("{{{}}}", self.fields.iter().filter_map(member).collect::<Vec<_>>().join(","))
    }
}

fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}

/// Upstream's message for a document that is a scalar or a list.
pub fn not_an_object(value: &Value) -> String {
    const TYPE: &str = r#"struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }"#;
    format!(
        "couldn't get version/kind; json parse error: json: cannot unmarshal {} into Go value of type {TYPE}",
        kind_of(value)
    )
}

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

pub fn encode_base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Decodes as Go does, which skips line breaks.
pub fn decode_base64(text: &str) -> Result<Vec<u8>> {
    BASE64.decode(text.replace(['\r', '\n'], "")).map_err(|_| {
        let foreign = text.find(|c: char| !c.is_ascii_alphanumeric() && !"+/=\r\n".contains(c));
        error!("illegal base64 data at input byte {}", foreign.unwrap_or(text.len() / 4 * 4))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    const INNER: Struct = Struct { name: "Inner", fields: &[optional("data", Type::Bytes)] };
    const OUTER: Struct = Struct {
        name: "Outer",
        fields: &[
            always("name", Type::Text),
            optional("on", Type::Bool),
            optional("inner", Type::Pointer(&INNER)),
            optional("list", Type::List(&Type::Struct(&INNER))),
        ],
    };

    #[test]
    fn empty_fields_are_printed_as_go_prints_them() {
        for (given, expect) in [
            (json!({"on": false, "list": [], "inner": null}), json!({"name": ""})),
            (json!({"inner": {}, "other": 1}), json!({"name": "", "inner": {}})),
            (
                json!({"list": [null, {"data": "YW\nJj"}]}),
                json!({"name": "", "list": [{}, {"data": "YWJj"}]}),
            ),
        ] {
            assert_eq!(OUTER.conform(&given, UnknownFields::Drop).unwrap(), expect);
        }
    }

    #[test]
    fn unknown_fields_are_kept_and_named() {
        let given = json!({"name": "a", "other": null, "list": [{"x": 1}]});
        assert_eq!(OUTER.conform(&given, UnknownFields::Keep).unwrap(), given);
        assert_eq!(OUTER.unknown_fields(&given, ""), ["list[0].x", "other"]);
    }

    #[test]
    fn a_value_of_the_wrong_type_is_named() {
        for (given, expect) in [
            (json!({"name": 1}), "number into Go struct field Outer.name of type string"),
            (json!({"list": {}}), "object into Go struct field Outer.list of type []v1.Inner"),
            (json!({"list": [{"data": true}]}), "bool into Go struct field Inner.list.data of type []uint8"),
            (json!({"inner": {"data": "a*b"}}), "illegal base64 data at input byte 1"),
        ] {
            let error = OUTER.conform(&given, UnknownFields::Drop).unwrap_err().to_string();
            assert!(error.ends_with(expect), "{error}");
        }
    }

    #[test]
    fn json_has_the_order_of_the_declaration() {
        let printed = OUTER.to_json(&json!({"inner": {}, "name": "<"}));
        assert_eq!(printed, r#"{"name":"\u003c","inner":{}}"#);
    }
}
