//! The `json!` macro: `json!({"a": [1, null, name]})`.

use serde::Serialize;

use crate::{Value, to_value};

/// A value as it is written in JSON, with expressions in it: whatever serde can write, and names in parentheses.
///
/// ```
/// let (name, replicas) = ("web", 2);
/// let object = tree::json!({"metadata": {"name": name}, "spec": {"replicas": replicas, ("a".to_owned() + "b"): null}});
/// assert_eq!(object.to_string(), r#"{"metadata":{"name":"web"},"spec":{"ab":null,"replicas":2}}"#);
/// ```
#[macro_export]
macro_rules! json {
    (null) => { $crate::Value::Null };
    ([]) => { $crate::Value::Array($crate::List::new()) };
    ([$($elements:tt)+]) => {{
        let mut list = $crate::List::new();
        $crate::elements!(list $($elements)+);
        $crate::Value::Array(list)
    }};
    ({}) => { $crate::Value::Object($crate::Map::new()) };
    ({$($fields:tt)+}) => {{
        let mut map = $crate::Map::new();
        $crate::fields!(map $($fields)+);
        $crate::Value::Object(map)
    }};
    ($value:expr) => {{
        use $crate::SerializeOperand as _;
        $crate::MacroOperand(&$value).value()
    }};
}

#[doc(hidden)]
#[macro_export]
macro_rules! elements {
    ($list:ident) => {};
    ($list:ident null $(, $($rest:tt)*)?) => {
        $list.push($crate::Value::Null);
        $($crate::elements!($list $($rest)*);)?
    };
    ($list:ident [$($inner:tt)*] $(, $($rest:tt)*)?) => {
        $list.push($crate::json!([$($inner)*]));
        $($crate::elements!($list $($rest)*);)?
    };
    ($list:ident {$($inner:tt)*} $(, $($rest:tt)*)?) => {
        $list.push($crate::json!({$($inner)*}));
        $($crate::elements!($list $($rest)*);)?
    };
    ($list:ident $value:expr $(, $($rest:tt)*)?) => {
        $list.push($crate::json!($value));
        $($crate::elements!($list $($rest)*);)?
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! fields {
    ($map:ident) => {};
    ($map:ident $name:tt: null $(, $($rest:tt)*)?) => {
        $map.insert($crate::name!($name), $crate::Value::Null);
        $($crate::fields!($map $($rest)*);)?
    };
    ($map:ident $name:tt: [$($inner:tt)*] $(, $($rest:tt)*)?) => {
        $map.insert($crate::name!($name), $crate::json!([$($inner)*]));
        $($crate::fields!($map $($rest)*);)?
    };
    ($map:ident $name:tt: {$($inner:tt)*} $(, $($rest:tt)*)?) => {
        $map.insert($crate::name!($name), $crate::json!({$($inner)*}));
        $($crate::fields!($map $($rest)*);)?
    };
    ($map:ident $name:tt: $value:expr $(, $($rest:tt)*)?) => {
        $map.insert($crate::name!($name), $crate::json!($value));
        $($crate::fields!($map $($rest)*);)?
    };
}

#[doc(hidden)]
#[macro_export]
macro_rules! name {
    ($name:literal) => {
        $crate::Text::new_static($name)
    };
    (($name:expr)) => {
        $crate::Text::from($name)
    };
    ($name:expr) => {
        $crate::Text::from($name)
    };
}

/// Converts an expression in [`json!`]: a value is shared, and anything else goes through serde.
#[doc(hidden)]
pub struct MacroOperand<'a, T: ?Sized>(pub &'a T);

impl MacroOperand<'_, Value> {
    pub fn value(&self) -> Value {
        self.0.clone()
    }
}

impl MacroOperand<'_, &Value> {
    pub fn value(&self) -> Value {
        (*self.0).clone()
    }
}

#[doc(hidden)]
pub trait SerializeOperand {
    fn value(&self) -> Value;
}

impl<T: Serialize + ?Sized> SerializeOperand for MacroOperand<'_, T> {
    /// # Panics
    /// If it cannot be serialized as JSON, like a map with non-string keys.
    #[track_caller]
    fn value(&self) -> Value {
        match to_value(self.0) {
            Ok(value) => value,
            Err(why) => panic!("{why}"),
        }
    }
}
