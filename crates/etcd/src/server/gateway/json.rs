//! Converts between proto3 JSON and protobuf, driven by the [`MESSAGES`] table that `build.rs` generates from
//! the `.proto` files.
//!
//! As in etcd's gateway, input may use the original field names or camel case, and output uses the original
//! names. 64-bit integers are written as strings, and are also accepted as numbers. Unknown fields are
//! ignored.

use std::fmt;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::{Buf as _, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// A message's fields, in tag order.
pub struct Message(&'static [Field]);

struct Field {
    name: &'static str,
    json: &'static str,
    tag: u32,
    kind: Kind,
    repeated: bool,
    /// The field is part of a `oneof`, and excludes the message's other such fields.
    one_of: bool,
}

enum Kind {
    Bool,
    Int64,
    Uint64,
    Uint32,
    String,
    Bytes,
    /// The names of the values, starting at 0.
    Enum(&'static [&'static str]),
    /// An index into [`MESSAGES`].
    Message(usize),
}

include!(concat!(env!("OUT_DIR"), "/schema.rs"));

/// Padding is optional, as in upstream.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Protobuf wire types: varint and length-delimited.
const NUMBER: u64 = 0;
const LENGTH: u64 = 2;

fn fields(message: usize) -> &'static [Field] {
    MESSAGES.get(message).map_or(&[], |message| message.0)
}

/// Converts a JSON object to an encoded message.
///
/// # Errors
/// The JSON is invalid. The error omits values, which may be secrets.
pub fn read(message: usize, text: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(text);
    let mut into = Vec::new();
    Object { message, into: &mut into }.deserialize(&mut reader)?;
    reader.end()?;
    Ok(into)
}

/// Reads an object and appends the encoded message. Nothing else is buffered, because unknown fields may be
/// large.
struct Object<'a> {
    message: usize,
    into: &'a mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for Object<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut chosen = None;
        while let Some(name) = map.next_key::<String>()? {
            let field = fields(self.message).iter().find(|field| field.name == name || field.json == name);
            let Some(field) = field else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let given = map.next_value_seed(FieldValue { field, item: false, into: self.into })?;
            if given
                && field.one_of
                && let Some(other) = chosen.replace(field.name)
            {
                return Err(A::Error::custom(format_args!("{name} excludes {other}, which is given too")));
            }
        }
        Ok(())
    }
}

/// Reads a field's value, and appends its encoding. Yields false for null.
struct FieldValue<'a> {
    field: &'static Field,
    /// The value is an item of a list.
    item: bool,
    into: &'a mut Vec<u8>,
}

impl FieldValue<'_> {
    fn number<E: Error>(self, number: i128) -> Result<bool, E> {
        let number = match &self.field.kind {
            Kind::Int64 => i64::try_from(number).map(i64::cast_unsigned),
            Kind::Uint64 => u64::try_from(number),
            Kind::Uint32 | Kind::Enum(_) => u32::try_from(number).map(u64::from),
            _ => return Err(self.invalid()),
        };
        match number {
            Ok(number) => self.varint(number),
            Err(_) => Err(self.invalid()),
        }
    }

    fn varint<E: Error>(self, number: u64) -> Result<bool, E> {
        if self.field.repeated && !self.item {
            return Err(self.invalid());
        }
        encode_varint(u64::from(self.field.tag) << 3 | NUMBER, self.into);
        encode_varint(number, self.into);
        Ok(true)
    }

    fn bytes<E: Error>(self, bytes: &[u8]) -> Result<bool, E> {
        if self.field.repeated && !self.item {
            return Err(self.invalid());
        }
        encode_varint(u64::from(self.field.tag) << 3 | LENGTH, self.into);
        encode_varint(bytes.len() as u64, self.into);
        self.into.extend(bytes);
        Ok(true)
    }

    fn invalid<E: Error>(&self) -> E {
        E::custom(format_args!("invalid value for field {}", self.field.name))
    }
}

impl<'de> DeserializeSeed<'de> for FieldValue<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<bool, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldValue<'_> {
    type Value = bool;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "a value for field {}", self.field.name)
    }

    fn visit_unit<E: Error>(self) -> Result<bool, E> {
        if self.item { Err(self.invalid()) } else { Ok(false) }
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<bool, E> {
        match self.field.kind {
            Kind::Bool => self.varint(value.into()),
            _ => Err(self.invalid()),
        }
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<bool, E> {
        self.number(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<bool, E> {
        self.number(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<bool, E> {
        // Larger floats are not exact. Clients send such numbers as strings.
        match value.fract() == 0.0 && value.abs() < 1e15 {
            true => self.number(value as i128),
            false => Err(self.invalid()),
        }
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<bool, E> {
        match &self.field.kind {
            Kind::String => self.bytes(value.as_bytes()),
            Kind::Bytes => {
                let text = value.replace(['\r', '\n'], "").replace('-', "+").replace('_', "/");
                match BASE64.decode(text) {
                    Ok(bytes) => self.bytes(&bytes),
                    Err(_) => Err(self.invalid()),
                }
            }
            kind => {
                let named = match kind {
                    Kind::Enum(names) => names.iter().position(|name| *name == value),
                    _ => None,
                };
                match (named, value.parse()) {
                    (Some(at), _) => self.varint(at as u64),
                    (None, Ok(number)) => self.number(number),
                    (None, Err(_)) => Err(self.invalid()),
                }
            }
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<bool, A::Error> {
        if !self.field.repeated || self.item {
            return Err(self.invalid());
        }
        while items
            .next_element_seed(FieldValue { field: self.field, item: true, into: self.into })?
            .is_some()
        {}
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<bool, A::Error> {
        let Kind::Message(message) = self.field.kind else { return Err(self.invalid()) };
        let mut inner = Vec::new();
        Object { message, into: &mut inner }.visit_map(map)?;
        self.bytes(&inner)
    }
}

/// Appends a message as a JSON object. Returns `None` unless the bytes are that message with its fields in
/// tag order, as this server encodes it.
pub fn write(message: usize, mut bytes: Bytes, out: &mut String) -> Option<()> {
    out.push('{');
    let (mut open, mut last) = (false, 0);
    while bytes.has_remaining() {
        let key = decode_varint(&mut bytes).ok()?;
        let field = fields(message).iter().find(|field| u64::from(field.tag) == key >> 3)?;
        if last != field.tag {
            out.push_str(if std::mem::take(&mut open) { "]" } else { "" });
            out.push_str(if last == 0 { "\"" } else { ",\"" });
            out.push_str(field.name);
            out.push_str(if field.repeated { "\":[" } else { "\":" });
            open = field.repeated;
        } else {
            out.push(',');
        }
        last = field.tag;
        let number = decode_varint(&mut bytes).ok()?;
        match key & 7 {
            NUMBER => field.write_number(number, out),
            LENGTH if number <= bytes.remaining() as u64 => {
                field.write_bytes(bytes.split_to(number as usize), out)?;
            }
            _ => return None,
        }
    }
    out.push_str(if open { "]}" } else { "}" });
    Some(())
}

impl Field {
    fn write_number(&self, number: u64, out: &mut String) {
        out.push_str(&match &self.kind {
            Kind::Bool => (number != 0).to_string(),
            Kind::Int64 => format!("\"{}\"", number.cast_signed()),
            Kind::Uint64 => format!("\"{number}\""),
            Kind::Enum(names) => match usize::try_from(number).ok().and_then(|at| names.get(at)) {
                Some(name) => format!("\"{name}\""),
                None => number.to_string(),
            },
            _ => number.to_string(),
        });
    }

    fn write_bytes(&self, bytes: Bytes, out: &mut String) -> Option<()> {
        match &self.kind {
            Kind::Message(message) => write(*message, bytes, out)?,
            Kind::Bytes => {
                out.push('"');
                BASE64.encode_string(bytes, out);
                out.push('"');
            }
            _ => out.push_str(&serde_json::to_string(std::str::from_utf8(&bytes).ok()?).ok()?),
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use serde_json::{Value, json};

    use super::*;
    use crate::proto::etcdserverpb::{RangeRequest, TxnRequest};

    fn message(path: &str) -> usize {
        METHODS.iter().find(|(name, ..)| *name == path).expect("a method").1
    }

    /// JSON converts to what prost decodes, and back to the same JSON.
    #[test]
    fn there_and_back() {
        let check = |path: &str, given: Value, expect: Value| {
            let (message, mut text) = (message(path), String::new());
            let bytes = read(message, given.to_string().as_bytes()).expect("is read");
            // In tag order, as prost encodes it.
            let bytes = match path {
                "/etcdserverpb.KV/Txn" => TxnRequest::decode(&*bytes).expect("decodes").encode_to_vec(),
                _ => RangeRequest::decode(&*bytes).expect("decodes").encode_to_vec(),
            };
            write(message, bytes.into(), &mut text).expect("is ours");
            assert_eq!(serde_json::from_str::<Value>(&text).expect("is JSON"), expect, "{given}");
        };
        let (range, txn) = ("/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn");
        check(range, json!({}), json!({}));
        check(
            range,
            json!({"keysOnly": true, "range_end": "_-8", "limit": 3.0, "revision": "-1", "sortOrder": "DESCEND"}),
            json!({"range_end": "/+8=", "limit": "3", "revision": "-1", "sort_order": "DESCEND", "keys_only": true}),
        );
        check(range, json!({"key": null, "limit": 0, "sort_target": 4}), json!({"sort_target": "VALUE"}));
        let ops =
            json!([{"request_range": {"key": "YQ=="}}, {"request_txn": {"failure": [{"request_put": {}}]}}]);
        check(txn, json!({"success": ops, "bogus": [1]}), json!({"success": ops}));
    }

    #[test]
    fn what_is_refused() {
        let range = "/etcdserverpb.KV/Range";
        for (path, given, expect) in [
            (range, "[]", "expected an object"),
            (range, "{} {}", "trailing"),
            (range, r#"{"key": 5}"#, "invalid value for field key"),
            (range, r#"{"key": ["YQ=="]}"#, "invalid value for field key"),
            (range, r#"{"key": {}}"#, "invalid value for field key"),
            (range, r#"{"key": "%"}"#, "invalid value for field key"),
            (range, r#"{"limit": "x"}"#, "invalid value for field limit"),
            (range, r#"{"limit": 1.5}"#, "invalid value for field limit"),
            (range, r#"{"limit": "9223372036854775808"}"#, "invalid value for field limit"),
            (range, r#"{"limit": true}"#, "invalid value for field limit"),
            (range, r#"{"sort_order": "UP"}"#, "invalid value for field sort_order"),
            (range, r#"{"keys_only": "true"}"#, "invalid value for field keys_only"),
            ("/etcdserverpb.KV/Txn", r#"{"success": {}}"#, "invalid value for field success"),
            ("/etcdserverpb.KV/Txn", r#"{"success": [null]}"#, "invalid value for field success"),
            (
                "/etcdserverpb.KV/Txn",
                r#"{"success": [{"request_put": {}, "requestRange": {}}]}"#,
                "requestRange excludes request_put",
            ),
        ] {
            let error = read(message(path), given.as_bytes()).expect_err(expect).to_string();
            assert!(error.contains(expect), "{given}: {error}");
        }
    }
}
