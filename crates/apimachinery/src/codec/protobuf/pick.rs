//! Decodes selected fields of a message and skips the others.

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use tree::{Map, Name, Value};

/// The remaining suffixes of the JSON pointers, each with its leading slash.
pub(super) struct Pick<'p>(pub(super) Vec<&'p str>);

impl<'p> Pick<'p> {
    /// The selection within the entry of this name; `None` if nothing in it is selected.
    fn of(&self, name: &str) -> Option<Pick<'p>> {
        let rest = |pointer: &&'p str| pointer.strip_prefix('/')?.strip_prefix(name);
        let rest = self.0.iter().filter_map(rest).filter(|rest| rest.is_empty() || rest.starts_with('/'));
        let rest: Vec<&str> = rest.collect();
        (!rest.is_empty()).then_some(Pick(rest))
    }
}

impl<'de> DeserializeSeed<'de> for Pick<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.0.contains(&"") {
            Value::deserialize(deserializer)
        } else {
            deserializer.deserialize_any(self)
        }
    }
}

/// A value that is neither a map nor a list contains none of the fields.
impl<'de> Visitor<'de> for Pick<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map or a list")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut picked = Map::new();
        while let Some(name) = entries.next_key_seed(Name)? {
            match self.of(&name) {
                Some(inner) => drop(picked.insert(name, entries.next_value_seed(inner)?)),
                None => drop(entries.next_value::<IgnoredAny>()?),
            }
        }
        Ok(Value::Object(picked))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let mut picked = Vec::new();
        while let Some(element) = match self.of(&picked.len().to_string()) {
            Some(inner) => elements.next_element_seed(inner)?,
            None => elements.next_element::<IgnoredAny>()?.map(|_| Value::Null),
        } {
            picked.push(element);
        }
        Ok(Value::Array(picked.into()))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
}
