//! Runtime values. Input data stays JSON: a list or object is a view of it through its declared type, and
//! only the parts that an expression touches are converted.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use apimachinery::quantity::Quantity;
use tree::Value as Json;

use crate::decl_type::{DeclType, Kind};
use crate::error::Error;
use crate::library::{authz, format::NamedFormat, ip, semver, url};
use crate::time::Time;
use crate::work::{self, CREATED_BYTES_PER_STEP, MEASURED_BYTES_PER_STEP, READ_BYTES_PER_STEP};

pub type Result<T> = std::result::Result<T, Error>;

/// The maximum length of a created list. A request holds at most a million and a half items.
pub(crate) const MAX_LIST_ITEMS: usize = 2_000_000;
/// The maximum size of a value in a message, in bytes.
const MAX_SHOWN_BYTES: usize = 64 << 10;
/// The maximum number of parts in a value that is converted to JSON.
const PARTS: u32 = 2_000_000;

/// A string, borrowed from the data or created by the expression.
#[derive(Clone)]
pub enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

impl Deref for Text<'_> {
    type Target = str;
    fn deref(&self) -> &str {
        match self {
            Text::Borrowed(text) => text,
            Text::Shared(text) => text,
        }
    }
}

impl fmt::Debug for Text<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(out)
    }
}

/// Values that the caller computes on demand, such as a policy's `variables`.
pub trait Lookup: Sync {
    /// The value of a field; none if there is no such field.
    fn get(&self, name: &str) -> Option<Result<Value<'_>>>;
    /// The names of all fields.
    fn names(&self) -> Vec<&str>;
    /// Whether its values are the results of expressions that can refer back to it.
    fn evaluates(&self) -> bool {
        false
    }
}

/// An object that an expression constructed: `Object{…}`, `JSONPatch{…}`.
#[derive(Debug)]
pub struct ConstructedObject<'a> {
    pub name: Arc<str>,
    pub fields: BTreeMap<Arc<str>, Value<'a>>,
}

#[derive(Clone)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    /// In nanoseconds.
    Duration(i64),
    Timestamp(Time),
    List(List<'a>),
    Map(Map<'a>),
    /// A type, by its name at run time.
    Type(Arc<str>),
    Optional(Option<Arc<Value<'a>>>),
    Quantity(Arc<Quantity>),
    Url(Arc<url::Url>),
    Ip(std::net::IpAddr),
    Cidr(ip::Cidr),
    Semver(Arc<semver::Version>),
    Format(&'static NamedFormat),
    Authz(authz::Subject<'a>),
    Constructed(Arc<ConstructedObject<'a>>),
    /// Data without a declared type, which can only be compared.
    Preserved(&'a Json),
}

impl fmt::Debug for Value<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.show())
    }
}

#[derive(Clone)]
pub enum List<'a> {
    Json {
        items: &'a [Json],
        declared: Option<&'a DeclType>,
    },
    Owned {
        items: Arc<Vec<Value<'a>>>,
        declared: Option<&'a DeclType>,
    },
    /// A concatenation of two lists, nested as deeply as the expression adds them.
    Joined {
        parts: Arc<(List<'a>, List<'a>)>,
        length: usize,
    },
}

#[derive(Clone)]
pub enum Map<'a> {
    Json { object: &'a tree::Map, declared: Option<&'a DeclType> },
    Owned(Arc<Entries<'a>>),
    Lazy(&'a dyn Lookup),
}

/// A map created by the expression: from lookup key to the actual key and value.
pub type Entries<'a> = BTreeMap<Key<'a>, (Value<'a>, Value<'a>)>;

/// A map's lookup key. Equal numbers of different types are the same key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key<'a> {
    Bool(bool),
    Number(i128),
    /// The bits of a non-integer number.
    Fraction(u64),
    String(Cow<'a, str>),
    /// Anything else, as text.
    Other(String),
}

impl<'a> Value<'a> {
    pub fn string(text: impl AsRef<str>) -> Value<'a> {
        Value::String(Text::Shared(text.as_ref().into()))
    }

    /// A semantic version.
    ///
    /// # Errors
    /// The string is not a semantic version.
    pub fn semver(text: &str) -> std::result::Result<Value<'a>, String> {
        semver::Version::parse(text).map(|version| Value::Semver(Arc::new(version)))
    }

    pub fn list(items: Vec<Value<'a>>) -> Value<'a> {
        work::count(items.len());
        Value::List(List::Owned { items: Arc::new(items), declared: None })
    }

    pub fn strings(items: impl IntoIterator<Item = String>) -> Value<'a> {
        Value::list(items.into_iter().map(Value::string).collect())
    }

    pub fn some(value: Value<'a>) -> Value<'a> {
        Value::Optional(Some(Arc::new(value)))
    }

    pub fn map(entries: impl IntoIterator<Item = (Value<'a>, Value<'a>)>) -> Value<'a> {
        let entries = entries.into_iter().map(|(key, value)| (key.key(), (key, value))).collect();
        Value::Map(Map::Owned(Arc::new(entries)))
    }

    /// JSON without a declaration: integers are `int`, other numbers `double`.
    pub fn json(json: &'a Json) -> Value<'a> {
        match json {
            Json::Null => Value::Null,
            Json::Bool(it) => Value::Bool(*it),
            Json::Number(it) => match it.as_i64() {
                Some(it) => Value::Int(it),
                None => Value::Double(it.as_f64().unwrap_or(f64::NAN)),
            },
            Json::String(it) => Value::String(Text::Borrowed(it)),
            Json::Array(items) => Value::List(List::Json { items, declared: None }),
            Json::Object(object) => Value::Map(Map::Json { object, declared: None }),
        }
    }

    /// JSON viewed through its declared type.
    ///
    /// # Errors
    /// The data does not match the declaration.
    pub fn declared(json: &'a Json, declared: &'a DeclType) -> Result<Value<'a>> {
        crate::view::declared(json, declared)
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(it) => Some(*it),
            _ => None,
        }
    }

    pub fn as_int(&self) -> Option<i64> {
        match self {
            Value::Int(it) => Some(*it),
            _ => None,
        }
    }

    /// The number of bytes that a function may process when given this value. Items and entries are counted
    /// separately, as they are accessed.
    pub(crate) fn bulk(&self) -> usize {
        match self {
            Value::String(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Type(name) => name.len(),
            Value::Url(it) => it.bulk(),
            Value::Semver(it) => it.bulk(),
            Value::Authz(it) => it.bulk(),
            Value::Constructed(it) => it.name.len() + it.fields.keys().map(|name| name.len()).sum::<usize>(),
            _ => 0,
        }
    }

    pub fn key(&self) -> Key<'a> {
        work::count(self.bulk() / READ_BYTES_PER_STEP);
        match self {
            Value::Bool(it) => Key::Bool(*it),
            Value::Int(it) => Key::Number((*it).into()),
            Value::Uint(it) => Key::Number((*it).into()),
            Value::Double(it) if it.fract() == 0.0 && it.abs() < 2e19 => Key::Number(*it as i128),
            Value::Double(it) => Key::Fraction(it.to_bits()),
            Value::String(Text::Borrowed(text)) => Key::String(Cow::Borrowed(text)),
            Value::String(Text::Shared(text)) => Key::String(Cow::Owned(text.to_string())),
            other => Key::Other(other.show()),
        }
    }

    /// The name of the value's type, as `type(x)` gives it.
    pub fn type_name(&self) -> &str {
        match self {
            Value::Null => "null_type",
            Value::Bool(_) => "bool",
            Value::Int(_) => "int",
            Value::Uint(_) => "uint",
            Value::Double(_) => "double",
            Value::String(_) => "string",
            Value::Bytes(_) => "bytes",
            Value::Duration(_) => "google.protobuf.Duration",
            Value::Timestamp(_) => "google.protobuf.Timestamp",
            Value::List(_) => "list",
            Value::Map(_) => "map",
            Value::Type(_) => "type",
            Value::Optional(_) => crate::types::OPTIONAL,
            Value::Quantity(_) => "kubernetes.Quantity",
            Value::Url(_) => "kubernetes.URL",
            Value::Ip(_) => "net.IP",
            Value::Cidr(_) => "net.CIDR",
            Value::Semver(_) => "kubernetes.Semver",
            Value::Format(_) => "kubernetes.NamedFormat",
            Value::Authz(it) => it.type_name(),
            Value::Constructed(it) => &it.name,
            Value::Preserved(_) => "unknown",
        }
    }

    /// The size for the cost rules: characters, bytes, items or entries, and 1 for other values.
    pub fn size(&self) -> u64 {
        match self {
            Value::String(text) => {
                work::count(text.len() / MEASURED_BYTES_PER_STEP);
                text.chars().count() as u64
            }
            Value::Bytes(bytes) => bytes.len() as u64,
            Value::List(list) => list.len() as u64,
            Value::Map(map) => map.len() as u64,
            Value::Ip(std::net::IpAddr::V4(_)) => 4,
            Value::Ip(std::net::IpAddr::V6(_)) => 16,
            Value::Cidr(cidr) => u64::from(cidr.bits).div_ceil(8),
            _ => 1,
        }
    }

    /// Whether `optional.ofNonZeroValue` treats it as zero. Declared data is never zero.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Value::Null => true,
            Value::Bool(it) => !it,
            Value::Int(it) => *it == 0,
            Value::Uint(it) => *it == 0,
            Value::Double(it) => *it == 0.0,
            Value::String(it) => it.is_empty(),
            Value::Bytes(it) => it.is_empty(),
            Value::Duration(it) => *it == 0,
            Value::Timestamp(it) => it.is_zero(),
            Value::List(List::Json { items, declared: None }) => items.is_empty(),
            Value::List(List::Owned { items, declared: None }) => items.is_empty(),
            Value::Map(Map::Json { object, declared: None }) => object.is_empty(),
            Value::Map(Map::Owned(entries)) => entries.is_empty(),
            Value::Constructed(it) => it.fields.is_empty(),
            _ => false,
        }
    }

    /// The value for messages, as `%v` would print it.
    pub fn show(&self) -> String {
        let shown = self.written();
        work::count(shown.len() / CREATED_BYTES_PER_STEP);
        shown
    }

    fn written(&self) -> String {
        match self {
            Value::Null => "null".to_owned(),
            Value::Bool(it) => it.to_string(),
            Value::Int(it) => it.to_string(),
            Value::Uint(it) => it.to_string(),
            Value::Double(it) => crate::numbers::go_float(*it, 21),
            Value::String(text) => text.to_string(),
            Value::Bytes(bytes) => format!("{bytes:?}").replace(',', ""),
            Value::Duration(nanos) => apimachinery::time::format_duration(*nanos),
            Value::Timestamp(time) => time.to_string(),
            Value::List(_) | Value::Map(_) | Value::Optional(Some(_)) => {
                let mut out = String::new();
                self.show_into(&mut out);
                out
            }
            Value::Type(name) => name.to_string(),
            Value::Optional(None) => "optional.none()".to_owned(),
            Value::Quantity(it) => it.canonical(),
            Value::Url(it) => it.to_string(),
            Value::Ip(it) => it.to_string(),
            Value::Cidr(it) => it.to_string(),
            Value::Semver(it) => it.to_string(),
            Value::Format(it) => it.name.to_owned(),
            Value::Preserved(json) => json.to_string(),
            Value::Authz(_) | Value::Constructed(_) => self.type_name().to_owned(),
        }
    }

    /// Stops at the size limit, because values can contain the same list many times over.
    fn show_into(&self, out: &mut String) {
        if out.len() > MAX_SHOWN_BYTES {
            return;
        }
        match self {
            Value::List(list) => {
                out.push('[');
                for (index, item) in list.iter().enumerate().take(MAX_SHOWN_BYTES) {
                    if index > 0 {
                        out.push_str(", ");
                    }
                    match item {
                        Ok(item) => item.show_into(out),
                        Err(error) => out.push_str(&error.to_string()),
                    }
                }
                out.push(']');
            }
            Value::Map(map) => {
                out.push('{');
                for (index, key) in map.keys().iter().enumerate().take(MAX_SHOWN_BYTES) {
                    if index > 0 {
                        out.push_str(", ");
                    }
                    key.show_into(out);
                    out.push_str(": ");
                    if let Ok(Some(value)) = map.find(key) {
                        value.show_into(out);
                    }
                }
                out.push('}');
            }
            Value::Optional(Some(inner)) => {
                out.push_str("optional(");
                inner.show_into(out);
                out.push(')');
            }
            other => out.push_str(&other.show()),
        }
    }

    /// Converts the value to JSON, for patches and messages.
    ///
    /// # Errors
    /// A map with non-string keys, a number that JSON cannot represent, a value of a library type, or a value
    /// that is too large.
    pub fn to_json(&self) -> Result<Json> {
        let mut left = PARTS;
        self.json_within(&mut left)
    }

    fn json_within(&self, left: &mut u32) -> Result<Json> {
        take(left, 1 + self.bulk() / CREATED_BYTES_PER_STEP)?;
        Ok(match self {
            Value::Null => Json::Null,
            Value::Bool(it) => Json::Bool(*it),
            Value::Int(it) => (*it).into(),
            Value::Uint(it) => (*it).into(),
            Value::Double(it) => tree::Number::from_f64(*it)
                .map(Json::Number)
                .ok_or_else(|| Error::new("unsupported number"))?,
            Value::String(text) => Json::String(text.to_string().into()),
            Value::Bytes(bytes) => Json::String(crate::library::text::base64(bytes).into()),
            Value::Duration(_) | Value::Timestamp(_) => {
                Json::String(crate::library::convert::to_string(self)?.to_string().into())
            }
            Value::List(List::Json { items, .. }) => {
                items.iter().try_for_each(|item| pass(item, left))?;
                Json::Array(items.to_vec().into())
            }
            Value::List(list) => {
                Json::Array(list.iter().map(|it| it?.json_within(left)).collect::<Result<_>>()?)
            }
            Value::Map(Map::Json { object, .. }) => {
                pass_fields(object, left)?;
                Json::Object((*object).clone())
            }
            Value::Map(map) => {
                let mut object = tree::Map::new();
                for key in map.keys() {
                    let Value::String(name) = &key else {
                        return Err(Error::new(format!(
                            "map key {:?} is of type {}, not string",
                            key.show(),
                            key.type_name()
                        )));
                    };
                    take(left, name.len() / CREATED_BYTES_PER_STEP)?;
                    if let Some(value) = map.find(&key)? {
                        object.insert(name.to_string().into(), value.json_within(left)?);
                    }
                }
                Json::Object(object)
            }
            Value::Constructed(it) => {
                let fields =
                    it.fields.iter().map(|(name, value)| Ok((name.to_string(), value.json_within(left)?)));
                Json::Object(fields.collect::<Result<_>>()?)
            }
            Value::Optional(Some(inner)) => inner.json_within(left)?,
            Value::Preserved(json) => {
                pass(json, left)?;
                (*json).clone()
            }
            other => {
                return Err(Error::new(format!("unsupported conversion from {} to JSON", other.type_name())));
            }
        })
    }
}

/// Deducts parts from one operation's remaining limit, and counts them as steps.
pub(crate) fn take(left: &mut u32, parts: usize) -> Result<()> {
    let rest = u32::try_from(parts).ok().and_then(|parts| left.checked_sub(parts));
    *left = rest.ok_or(Error::CostExceeded)?;
    work::spend(parts)
}

/// Deducts the parts of data that is written or compared as a whole.
pub(crate) fn pass(json: &Json, left: &mut u32) -> Result<()> {
    take(left, 1 + json.as_str().map_or(0, str::len) / READ_BYTES_PER_STEP)?;
    match json {
        Json::Array(items) => items.iter().try_for_each(|item| pass(item, left)),
        Json::Object(object) => pass_fields(object, left),
        _ => Ok(()),
    }
}

fn pass_fields(object: &tree::Map, left: &mut u32) -> Result<()> {
    for (name, value) in object {
        take(left, name.as_str().len() / READ_BYTES_PER_STEP)?;
        pass(value, left)?;
    }
    Ok(())
}

impl<'a> List<'a> {
    pub fn len(&self) -> usize {
        match self {
            List::Json { items, .. } => items.len(),
            List::Owned { items, .. } => items.len(),
            List::Joined { length, .. } => *length,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn declared(&self) -> Option<&'a DeclType> {
        match self {
            List::Json { declared, .. } | List::Owned { declared, .. } => *declared,
            List::Joined { .. } => None,
        }
    }

    /// The item at an index that exists.
    pub fn at(&self, index: usize) -> Result<Value<'a>> {
        work::spend(1)?;
        match self {
            List::Json { items, declared } => match items.get(index) {
                None => Err(Error::new(format!("index out of bounds: {index}"))),
                Some(item) => match declared.map(|it| &it.kind) {
                    Some(Kind::List { element, .. }) => Value::declared(item, element),
                    _ => Ok(Value::json(item)),
                },
            },
            List::Owned { items, .. } => {
                items.get(index).cloned().ok_or_else(|| Error::new(format!("index out of bounds: {index}")))
            }
            List::Joined { parts, .. } => match index.checked_sub(parts.0.len()) {
                None => parts.0.at(index),
                Some(index) => parts.1.at(index),
            },
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Result<Value<'a>>> + '_ {
        (0..self.len()).map(|index| self.at(index))
    }

    /// All items.
    ///
    /// # Errors
    /// Data that does not fit its declaration; more items than can be held.
    pub fn to_vec(&self) -> Result<Vec<Value<'a>>> {
        if self.len() > MAX_LIST_ITEMS {
            return Err(Error::CostExceeded);
        }
        self.iter().collect()
    }

    /// The item at an index value, or `None` if it is out of range.
    pub fn index(&self, index: &Value<'_>) -> Result<Option<Value<'a>>> {
        let unsupported = || Error::new(format!("unsupported index value {} in list", index.show()));
        let at = match index {
            Value::Int(it) => *it,
            Value::Uint(it) => i64::try_from(*it).map_err(|_| unsupported())?,
            Value::Double(it) if it.fract() == 0.0 && it.abs() < 9.2e18 => *it as i64,
            Value::Double(_) => return Err(unsupported()),
            other => {
                return Err(Error::new(format!("unsupported index type '{}' in list", other.type_name())));
            }
        };
        match usize::try_from(at) {
            Ok(at) if at < self.len() => self.at(at).map(Some),
            _ => Ok(None),
        }
    }
}

fn names(lookup: &dyn Lookup) -> Vec<&str> {
    let names = lookup.names();
    work::count(names.len() / 4);
    names
}

impl<'a> Map<'a> {
    pub fn len(&self) -> usize {
        match self {
            Map::Json { object, .. } => object.len(),
            Map::Owned(entries) => entries.len(),
            Map::Lazy(lookup) => names(*lookup).len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The keys, in order.
    pub fn keys(&self) -> Vec<Value<'a>> {
        // Listing a key is much cheaper than evaluating a node.
        work::count(self.len() / 4);
        match self {
            Map::Json { object, declared: None } => {
                object.keys().map(|key| Value::String(Text::Borrowed(key))).collect()
            }
            Map::Json { object, declared: Some(declared) } => crate::view::keys(object, declared),
            Map::Owned(entries) => entries.values().map(|(key, _)| key.clone()).collect(),
            Map::Lazy(lookup) => lookup.names().into_iter().map(Value::string).collect(),
        }
    }

    /// The value of a key.
    ///
    /// # Errors
    /// The data does not match its declaration, or the map needs a string key and got another type.
    pub fn find(&self, key: &Value<'_>) -> Result<Option<Value<'a>>> {
        work::spend(1)?;
        match (self, key) {
            (Map::Owned(entries), _) => Ok(entries.get(&key.key()).map(|(_, value)| value.clone())),
            (_, Value::String(name)) => self.field(name),
            (Map::Json { declared: Some(_), .. }, _) => Err(Error::no_such_overload()),
            _ => Ok(None),
        }
    }

    /// Whether the map has a key. A lookup may also have values for keys that it does not list.
    ///
    /// # Errors
    /// Those of [`Map::find`].
    pub fn contains(&self, key: &Value<'_>) -> Result<bool> {
        match (self, key) {
            (Map::Lazy(lookup), Value::String(name)) => Ok(names(*lookup).contains(&&**name)),
            _ => self.find(key).map(|found| found.is_some()),
        }
    }

    /// The value of a key that is a string; identifiers of declared objects are unescaped.
    pub fn field(&self, name: &str) -> Result<Option<Value<'a>>> {
        work::spend(name.len() / READ_BYTES_PER_STEP)?;
        match self {
            Map::Json { object, declared: None } => Ok(object.get(name).map(Value::json)),
            Map::Json { object, declared: Some(declared) } => crate::view::field(object, declared, name),
            Map::Owned(entries) => {
                let key = Key::String(Cow::Borrowed(name));
                Ok(entries.get(&key).map(|(_, value)| value.clone()))
            }
            Map::Lazy(lookup) => lookup.get(name).transpose(),
        }
    }
}
