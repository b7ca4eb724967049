//! Conversions and comparisons between values and Rust's own types.

use std::borrow::Cow;
use std::str::FromStr;

use crate::{Error, List, Map, Number, Text, Value};

macro_rules! texts {
    ($($from:ty)*) => {$(
        impl From<$from> for Value {
            fn from(text: $from) -> Value {
                Value::String(text.into())
            }
        }
    )*};
}

texts!(&str String &String Cow<'_, str> char Box<str>);

impl From<Text> for Value {
    fn from(text: Text) -> Value {
        Value::String(text)
    }
}

impl From<&Text> for Value {
    fn from(text: &Text) -> Value {
        Value::String(text.clone())
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Bool(value)
    }
}

/// NaN and infinities become null.
impl From<f64> for Value {
    fn from(value: f64) -> Value {
        Number::from_f64(value).map_or(Value::Null, Value::Number)
    }
}

impl From<Number> for Value {
    fn from(value: Number) -> Value {
        Value::Number(value)
    }
}

impl From<Map> for Value {
    fn from(map: Map) -> Value {
        Value::Object(map)
    }
}

impl From<List> for Value {
    fn from(list: List) -> Value {
        Value::Array(list)
    }
}

impl<T: Into<Value>> From<Vec<T>> for Value {
    fn from(values: Vec<T>) -> Value {
        values.into_iter().collect()
    }
}

impl<T: Clone + Into<Value>> From<&[T]> for Value {
    fn from(values: &[T]) -> Value {
        values.iter().cloned().collect()
    }
}

impl<T: Into<Value>, const N: usize> From<[T; N]> for Value {
    fn from(values: [T; N]) -> Value {
        values.into_iter().collect()
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Value {
        value.map_or(Value::Null, Into::into)
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Value {
        Value::Array(values.into_iter().map(Into::into).collect())
    }
}

impl<K: Into<Text>, T: Into<Value>> FromIterator<(K, T)> for Value {
    fn from_iter<I: IntoIterator<Item = (K, T)>>(fields: I) -> Value {
        Value::Object(fields.into_iter().map(|(name, value)| (name, value.into())).collect())
    }
}

impl FromStr for Value {
    type Err = Error;

    fn from_str(json: &str) -> Result<Value, Error> {
        serde_json::from_str(json)
    }
}

macro_rules! equal {
    ($($other:ty: $value:pat => $equal:expr;)*) => {$(
        impl PartialEq<$other> for Value {
            fn eq(&self, other: &$other) -> bool {
                let $value = (self, other);
                $equal
            }
        }

        impl PartialEq<Value> for $other {
            fn eq(&self, other: &Value) -> bool {
                other == self
            }
        }
    )*};
}

equal! {
    str: (a, b) => a.as_str() == Some(b);
    &str: (a, b) => a.as_str() == Some(b);
    String: (a, b) => a.as_str() == Some(b);
    Text: (a, b) => a.as_str() == Some(b);
    bool: (a, b) => a.as_bool() == Some(*b);
    f64: (a, b) => a.as_f64() == Some(*b);
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl From<$number> for Value {
            fn from(value: $number) -> Value {
                Value::Number(value.into())
            }
        }

        impl PartialEq<$number> for Value {
            fn eq(&self, other: &$number) -> bool {
                self.as_number().is_some_and(|number| *number == Number::from(*other))
            }
        }

        impl PartialEq<$number> for &Value {
            fn eq(&self, other: &$number) -> bool {
                **self == *other
            }
        }

        impl PartialEq<Value> for $number {
            fn eq(&self, other: &Value) -> bool {
                other == self
            }
        }
    )*};
}

numbers!(i8 i16 i32 i64 isize u8 u16 u32 u64 usize);
