//! Decodes JSON as Go's `encoding/json` does, because that is what images and registries are tested with.
//!
//! - A key matches a field whatever its case. Unknown keys are ignored.
//! - A repeated key is decoded again into the same value: the last string counts, and objects are merged.
//! - `null` empties a list, a map or an option, and leaves anything else as it is.
//! - Invalid UTF-8 and unpaired surrogates become U+FFFD.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The members of one object or the items of one array.
const MAX_ITEMS: usize = 50_000;

pub trait Decode: Default {
    /// Decodes `value` over what `self` holds. The error begins with the keys that lead to the mistake.
    fn decode(&mut self, value: &RawValue) -> Result<(), String>;
}

pub fn parse<T: Decode>(bytes: &[u8]) -> Result<T, String> {
    let (text, mut decoded) = (String::from_utf8_lossy(bytes), T::default());
    let value: &RawValue = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    decoded.decode(value).map(|()| decoded)
}

/// Implements [`Decode`] for a struct, given each field's key.
macro_rules! decode_fields {
    ($name:ty { $($key:literal => $field:ident),* $(,)? }) => {
        impl $crate::json::Decode for $name {
            fn decode(&mut self, value: &serde_json::value::RawValue) -> std::result::Result<(), String> {
                for (key, member) in $crate::json::members(value)? {
                    $(if $crate::json::is_key(&key, $key) {
                        $crate::json::Decode::decode(&mut self.$field, member)
                            .map_err(|why| format!("{}: {why}", $key))?;
                    })*
                }
                Ok(())
            }
        }
    };
}
pub(crate) use decode_fields;

/// The long s and the Kelvin sign are the only other letters that Unicode folds to ASCII ones.
pub fn is_key(key: &str, name: &str) -> bool {
    let fold = |letter: char| match letter {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    };
    key.chars().map(fold).eq(name.chars().map(fold))
}

fn is_null(value: &RawValue) -> bool {
    value.get() == "null"
}

/// In their order, with duplicates. `null` has none.
pub fn members(value: &RawValue) -> Result<Vec<(String, &RawValue)>, String> {
    children(value, '{', "an object")
}

fn children<'a>(
    value: &'a RawValue,
    opening: char,
    kind: &str,
) -> Result<Vec<(String, &'a RawValue)>, String> {
    if is_null(value) {
        return Ok(Vec::new());
    }
    if !value.get().starts_with(opening) {
        return Err(format!("expected {kind}"));
    }
    // The syntax has been checked.
    value.deserialize_any(ChildrenVisitor).map_err(|_| format!("it has more than {MAX_ITEMS} entries"))
}

/// The items of an array have empty keys.
struct ChildrenVisitor;

impl<'de> Visitor<'de> for ChildrenVisitor {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut all = Vec::new();
        while let Some((LossyString(key), value)) = map.next_entry()? {
            if all.len() == MAX_ITEMS {
                return Err(A::Error::custom("too long"));
            }
            all.push((key, value));
        }
        Ok(all)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut all = Vec::new();
        while let Some(value) = items.next_element()? {
            if all.len() == MAX_ITEMS {
                return Err(A::Error::custom("too long"));
            }
            all.push((String::new(), value));
        }
        Ok(all)
    }
}

struct LossyString(String);

impl<'de> Deserialize<'de> for LossyString {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_bytes(LossyStringVisitor)
    }
}

struct LossyStringVisitor;

impl Visitor<'_> for LossyStringVisitor {
    type Value = LossyString;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    /// An unpaired surrogate arrives as three invalid bytes, of which the first is 0xed.
    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<LossyString, E> {
        let pieces = bytes
            .utf8_chunks()
            .flat_map(|chunk| [chunk.valid(), if chunk.invalid() == [0xed] { "\u{fffd}" } else { "" }]);
        Ok(LossyString(pieces.collect()))
    }
}

impl Decode for String {
    fn decode(&mut self, value: &RawValue) -> Result<(), String> {
        if !is_null(value) {
            *self = LossyString::deserialize(value).map_err(|_| "expected a string")?.0;
        }
        Ok(())
    }
}

impl Decode for u64 {
    fn decode(&mut self, value: &RawValue) -> Result<(), String> {
        if !is_null(value) {
            *self = value.get().parse().map_err(|_| "expected a whole number that is not negative")?;
        }
        Ok(())
    }
}

/// Any value, as it is written.
impl Decode for Box<RawValue> {
    fn decode(&mut self, value: &RawValue) -> Result<(), String> {
        *self = value.to_owned();
        Ok(())
    }
}

impl<T: Decode> Decode for Option<T> {
    fn decode(&mut self, value: &RawValue) -> Result<(), String> {
        if is_null(value) {
            *self = None;
            return Ok(());
        }
        self.get_or_insert_default().decode(value)
    }
}

impl<T: Decode> Decode for Vec<T> {
    fn decode(&mut self, value: &RawValue) -> Result<(), String> {
        let items = children(value, '[', "an array")?;
        self.resize_with(items.len(), T::default);
        self.iter_mut().zip(items).try_for_each(|(item, (_, value))| item.decode(value))
    }
}

impl Decode for BTreeMap<String, String> {
    fn decode(&mut self, value: &RawValue) -> Result<(), String> {
        if is_null(value) {
            self.clear();
        }
        for (key, member) in members(value)? {
            let mut text = String::new();
            text.decode(member)?;
            self.insert(key, text);
        }
        Ok(())
    }
}

/// The keys of an object.
impl Decode for BTreeSet<String> {
    fn decode(&mut self, value: &RawValue) -> Result<(), String> {
        if is_null(value) {
            self.clear();
        }
        self.extend(members(value)?.into_iter().map(|(key, _)| key));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ImageConfig;

    #[test]
    fn keys_match_in_any_case_and_the_last_value_counts() {
        for (text, user) in [
            (r#"{"user": "1"}"#, "1"),
            (r#"{"User": "0", "USER": "1"}"#, "1"),
            (r#"{"USER": "0", "User": "1"}"#, "1"),
            (r#"{"User": "1", "User": null}"#, "1"),
            (r#"{"U\u017fer": "1", "Users": 2, "\ud800": 1e999}"#, "1"),
            (r#"{"User": "a\udc80\ud83d\ude00\ud800"}"#, "a\u{fffd}\u{1f600}\u{fffd}"),
            (" null ", ""),
        ] {
            assert_eq!(parse::<ImageConfig>(text.as_bytes()).unwrap().user, user, "{text}");
        }
    }

    #[test]
    fn maps_are_merged_and_lists_replaced() {
        let text =
            br#"{"Labels": {"a": "1", "A": "2"}, "labels": {"A": null}, "Cmd": ["a", "b"], "cmd": ["c"],
            "Env": ["a"], "env": null, "Entrypoint": [null], "Volumes": {"/a": {}}, "volumes": null}"#;
        let expect = ImageConfig {
            labels: [("a".into(), "1".into()), ("A".into(), String::new())].into(),
            cmd: vec!["c".into()],
            entrypoint: vec![String::new()],
            ..ImageConfig::default()
        };
        assert_eq!(parse(text), Ok(expect));
    }

    #[test]
    fn a_value_of_the_wrong_type_is_refused() {
        let long = format!(r#"{{"Env": [{}null]}}"#, "null,".repeat(MAX_ITEMS));
        for (text, expect) in [
            (r#"{"user": 1000}"#, "User: expected a string"),
            (r#"{"user": [49]}"#, "User: expected a string"),
            (r#"{"cmd": "sh"}"#, "Cmd: expected an array"),
            ("[]", "expected an object"),
            ("{} {}", "trailing characters"),
            (&long, "Env: it has more than 50000 entries"),
        ] {
            let error = parse::<ImageConfig>(text.as_bytes()).unwrap_err();
            assert!(error.contains(expect), "{error}");
        }
    }
}
