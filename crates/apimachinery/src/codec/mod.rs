//! The JSON, YAML and protobuf codecs. All are driven by the field plan, and convert to and from the same
//! values.
//!
//! A value in *normal form* is what Go would write after reading it. The rules are in [`normal_form`]. Decoding
//! from any encoding yields normal form, and [`normal_form::normalize`] converts a value to it. **Invariant:**
//! `decode(encode(v)) == v` for every value in normal form, in every encoding.
//!
//! | from | to | with |
//! | --- | --- | --- |
//! | JSON bytes | normal form | [`json::decode`] |
//! | normal form | JSON bytes in Go's field order | [`json::to_vec`] |
//! | YAML text | normal form | [`yaml::decode`] |
//! | normal form | YAML text | [`yaml::to_string`] |
//! | protobuf bytes | normal form, typed struct, JSON bytes | [`protobuf::decode`], [`protobuf::from_slice`], [`protobuf::to_json`] |
//! | normal form, typed struct | protobuf bytes | [`protobuf::encode`], [`protobuf::to_vec`] |
//!
//! Writes avoid repeated work. An applied configuration shares the parts that equal the live object
//! ([`json::parse_like`]), and unchanged parts are not encoded ([`protobuf::EarlierMessage`]), transcoded
//! ([`protobuf::TranscodedMessage`]) or parsed ([`json::Parts`]) again. Merging, defaulting and validation
//! still cover the whole object, except on a hit in the API server's write cache.
//!
//! Nothing here panics on malicious input: nesting is limited to [`MAX_DEPTH`], lengths are checked against
//! the input before anything is allocated, and a decoded request body fits in 64 MiB ([`budget`]).

mod budget;
pub mod documents;
pub mod json;
pub mod normal_form;
mod parts;
pub mod protobuf;
pub mod text;
pub mod whole_numbers;
pub mod yaml;

/// How deep objects, lists and messages may nest. Go allows 10,000, on a stack that grows; custom resource
/// schemas, the deepest real objects, stay far below this.
pub const MAX_DEPTH: usize = 192;

/// The limit in bytes on messages about unknown and duplicate fields, repetitions included. A single path can
/// be as long as the request body.
pub const MAX_STRICT_ERROR_BYTES: usize = 64 << 10;

pub use budget::{Encoding, is_readable};

/// A decoding error. The messages are those of upstream's decoders, ready for a Status.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Not JSON (or YAML) at all: `invalid character '}' looking for beginning of value`.
    #[error("{0}")]
    Syntax(String),
    /// A value of the wrong type for its field. `found` is its JSON type, and `target` the field's Go type:
    /// `json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32`.
    #[error("json: cannot unmarshal {found} into Go {} of type {target}", place(.field.as_deref()))]
    Mismatch { found: Box<str>, field: Option<Box<str>>, target: Box<str> },
    /// Any other invalid value, such as a quantity or time that does not parse.
    #[error("{0}")]
    Type(String),
}

fn place(field: Option<&str>) -> String {
    field.map_or_else(|| "value".to_owned(), |path| format!("struct field {path}"))
}

/// An object in normal form, and the strict decoding errors of its input.
///
/// Both lists hold finished messages (`unknown field "spec.foo"`, `duplicate field "spec.replicas"`) in
/// document order, without repetition, and at most 100 in total.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct DecodedObject {
    pub value: tree::Value,
    pub unknown: Vec<String>,
    pub duplicates: Vec<String>,
    /// Both lists together, in document order.
    pub strict: Vec<String>,
}

impl DecodedObject {
    /// `strict decoding error: unknown field "spec.foo", duplicate field "spec.x"`, or `None` if there are no
    /// such errors.
    pub fn strict_error(&self) -> Option<String> {
        if self.strict.is_empty() {
            return None;
        }
        Some(format!("strict decoding error: {}", self.strict.join(", ")))
    }
}
