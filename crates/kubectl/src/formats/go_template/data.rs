//! The values that a Go template computes with.

use std::borrow::Cow;

use tree::Value;

use crate::formats::go_print;

#[derive(Clone, Debug)]
pub(super) enum Data {
    /// The result of looking up an absent key, printed as `<no value>`.
    Missing,
    Json(Value),
    /// Go's `int`: a constant, length or index. Integers in JSON are `int64`.
    Int(i64),
    /// A string that is not UTF-8, such as a decoded key store.
    Bytes(Vec<u8>),
}

impl From<bool> for Data {
    fn from(flag: bool) -> Data {
        Data::Json(flag.into())
    }
}

impl From<String> for Data {
    fn from(text: String) -> Data {
        Data::Json(text.into())
    }
}

impl From<Vec<u8>> for Data {
    fn from(bytes: Vec<u8>) -> Data {
        String::from_utf8(bytes).map_or_else(|invalid| Data::Bytes(invalid.into_bytes()), Data::from)
    }
}

impl Data {
    pub fn is_nil(&self) -> bool {
        matches!(self, Data::Missing | Data::Json(Value::Null))
    }

    pub fn as_json(&self) -> Option<&Value> {
        if let Data::Json(value) = self { Some(value) } else { None }
    }

    pub fn as_bytes(&self) -> Option<&[u8]> {
        if let Data::Bytes(bytes) = self { Some(bytes) } else { Some(self.as_json()?.as_str()?.as_bytes()) }
    }

    pub fn as_integer(&self) -> Option<i64> {
        if let Data::Int(integer) = self { Some(*integer) } else { self.as_json()?.as_i64() }
    }

    pub fn as_float(&self) -> Option<f64> {
        self.as_json().filter(|value| !value.is_i64())?.as_f64()
    }

    pub fn length(&self) -> Option<usize> {
        match self {
            Data::Json(Value::Array(items)) => Some(items.len()),
            Data::Json(Value::Object(fields)) => Some(fields.len()),
            _ => self.as_bytes().map(<[u8]>::len),
        }
    }

    pub fn is_true(&self) -> bool {
        match self {
            Data::Int(integer) => *integer != 0,
            Data::Json(Value::Bool(flag)) => *flag,
            Data::Json(Value::Number(number)) => number.as_f64() != Some(0.0),
            _ => self.length().is_some_and(|length| length > 0),
        }
    }

    pub fn type_name(&self) -> &'static str {
        match self {
            Data::Missing => "<nil>",
            Data::Json(value) => go_print::type_name(value),
            Data::Int(_) => "int",
            Data::Bytes(_) => "string",
        }
    }

    /// `%v`.
    pub fn printed(&self) -> Cow<'_, [u8]> {
        match self {
            Data::Missing => Cow::Borrowed(b"<nil>"),
            Data::Bytes(bytes) => Cow::Borrowed(bytes),
            Data::Json(Value::String(text)) => Cow::Borrowed(text.as_bytes()),
            Data::Json(value) => Cow::Owned(go_print::to_string(value).into_bytes()),
            Data::Int(integer) => Cow::Owned(integer.to_string().into_bytes()),
        }
    }

    pub fn to_text(&self) -> String {
        String::from_utf8_lossy(&self.printed()).into_owned()
    }
}
