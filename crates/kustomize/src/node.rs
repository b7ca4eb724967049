//! A YAML value whose scalars keep their text, type and quotes until the output is written.
//!
//! A JSON value would lose what Kustomize acts on: the annotation `1.10` becomes `"1.10"`, a number that is
//! patched into a quoted field becomes a string, and `key:` without a value vanishes in a merge.

use std::collections::{BTreeMap, HashMap};

use apimachinery::codec::yaml;
use ordered::StableSort;
use tree::{Text, Value};

use crate::Result;
use crate::budget::BYTES_PER_VALUE;

#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    Scalar(Scalar),
    List(Vec<Node>),
    Map(Map),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Scalar {
    pub text: Text,
    pub tag: Tag,
    pub is_quoted: bool,
    pub is_folded: bool,
    /// Upstream puts one node into all the places where it adds a label, so a later change of one changes all.
    /// Such scalars have the same number here, which is not 0. See [`Node::sync_links`].
    link: u32,
    is_changed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tag {
    /// The text decides.
    None,
    String,
    Null,
    Bool,
    Number,
    Timestamp,
}

/// Sorted by key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Map(Vec<(Text, Node)>);

/// YAML 1.2 has no `yes` and `off`.
fn resolve(text: &str) -> Option<Result<Value, String>> {
    let is_bool = || text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false");
    yaml::resolve_plain(text).filter(|value| !matches!(value, Ok(Value::Bool(_))) || is_bool())
}

impl Tag {
    fn of_plain(text: &str) -> Tag {
        match resolve(text) {
            Some(Ok(Value::Null)) => Tag::Null,
            Some(Ok(Value::Bool(_))) => Tag::Bool,
            Some(_) => Tag::Number,
            None if text.as_bytes().get(4) == Some(&b'-') && yaml::is_timestamp(text) => Tag::Timestamp,
            None => Tag::String,
        }
    }
}

impl Scalar {
    pub fn new(text: impl Into<Text>, tag: Tag) -> Scalar {
        Scalar { text: text.into(), tag, is_quoted: false, is_folded: false, link: 0, is_changed: false }
    }

    /// A string, in quotes if it needs them.
    pub fn string(text: impl Into<Text>) -> Scalar {
        let text = text.into();
        Scalar { is_quoted: yaml::resolve_plain(&text).is_some(), ..Scalar::new(text, Tag::String) }
    }

    pub fn linked(self, link: u32) -> Scalar {
        Scalar { link, ..self }
    }

    /// Keeps the quotes.
    pub fn set(&mut self, text: impl Into<Text>, tag: Tag) {
        (self.text, self.tag, self.is_changed) = (text.into(), tag, self.link != 0);
    }

    pub fn is_string(&self) -> bool {
        matches!(self.tag, Tag::String | Tag::None)
    }

    fn to_value(&self) -> Result<Value> {
        let text = &self.text;
        let found = if self.tag == Tag::String { Tag::String } else { Tag::of_plain(text) };
        if found != self.tag && matches!(self.tag, Tag::Bool | Tag::Number) {
            fail!("a replacement puts {text:?} into a field of type {:?}", self.tag);
        }
        match found {
            _ if self.is_folded => Ok(crate::folding::rewritten(text).into()),
            _ if self.is_quoted => Ok(text.into()),
            Tag::String => Ok(text.into()),
            Tag::Timestamp => Ok(rfc3339(text).into()),
            _ => resolve(text).unwrap_or_else(|| Ok(text.into())).map_err(crate::Error),
        }
    }
}

/// A YAML timestamp as Go writes it into JSON.
fn rfc3339(timestamp: &str) -> String {
    let (date, time) = timestamp.split_once(['T', 't', ' ']).unwrap_or((timestamp, "0:0:0"));
    let (clock, zone) = time.split_at(time.find(['Z', '+', '-']).unwrap_or(time.len()));
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    let padded = |text: &str, separator: &str| {
        text.split(separator).map(|part| format!("{part:0>2}")).collect::<Vec<_>>().join(separator)
    };
    let fraction = format!(".{fraction:.9}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    let zone = if zone.is_empty() || zone.ends_with("00:00") { "Z" } else { zone };
    format!("{}T{}{fraction}{zone}", padded(date, "-"), padded(clock, ":"))
}

impl Default for Node {
    fn default() -> Node {
        Node::scalar("", Tag::Null)
    }
}

impl Node {
    pub fn scalar(text: impl Into<Text>, tag: Tag) -> Node {
        Node::Scalar(Scalar::new(text, tag))
    }

    pub fn string(text: impl Into<Text>) -> Node {
        Node::Scalar(Scalar::string(text))
    }

    pub fn empty_map() -> Node {
        Node::Map(Map::default())
    }

    /// An empty node of the same kind.
    pub fn empty_like(&self) -> Node {
        match self {
            Node::Scalar(_) => Node::scalar("", Tag::None),
            Node::List(_) => Node::List(Vec::new()),
            Node::Map(_) => Node::empty_map(),
        }
    }

    /// From a value that was read as [`yaml::Scalars::Styled`].
    pub fn from_styled(value: &Value) -> Node {
        Node::convert(value, &|scalar| match scalar.as_str().map(yaml::styled) {
            Some((text, true)) => {
                let is_folded = scalar.as_str().is_some_and(yaml::is_folded);
                Scalar { is_quoted: true, is_folded, ..Scalar::new(text, Tag::String) }
            }
            Some((text, false)) => Scalar::new(text, Tag::of_plain(text)),
            None => Scalar::new("", Tag::Null),
        })
    }

    pub fn from_value(value: &Value) -> Node {
        Node::convert(value, &|scalar| match scalar {
            Value::String(text) => {
                let scalar = Scalar::string(text.clone());
                let needs_quotes = text.contains('\n') || !yaml_is_plain(text);
                Scalar { is_quoted: scalar.is_quoted || needs_quotes, ..scalar }
            }
            Value::Null => Scalar::new("null", Tag::Null),
            Value::Bool(_) => Scalar::new(scalar.to_string(), Tag::Bool),
            _ => Scalar::new(scalar.to_string(), Tag::Number),
        })
    }

    fn convert(value: &Value, scalar: &dyn Fn(&Value) -> Scalar) -> Node {
        match value {
            Value::Array(items) => Node::List(items.iter().map(|item| Node::convert(item, scalar)).collect()),
            Value::Object(map) => {
                let mut fields = Vec::with_capacity(map.len());
                fields.extend(map.iter().map(|(key, value)| (key.clone(), Node::convert(value, scalar))));
                Node::Map(Map(fields))
            }
            _ => Node::Scalar(scalar(value)),
        }
    }

    pub fn to_value(&self) -> Result<Value> {
        Ok(match self {
            Node::Scalar(scalar) => scalar.to_value()?,
            Node::List(items) => items.iter().map(Node::to_value).collect::<Result<Vec<_>>>()?.into(),
            Node::Map(map) => {
                let mut fields = tree::Map::with_capacity(map.0.len());
                for (key, value) in &map.0 {
                    fields.insert(key.clone(), value.to_value()?);
                }
                fields.into()
            }
        })
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Node::Scalar(Scalar { tag: Tag::Null, .. }))
    }

    /// Null, or a list or map without entries.
    pub fn is_empty(&self) -> bool {
        match self {
            Node::Scalar(_) => self.is_null(),
            Node::List(items) => items.is_empty(),
            Node::Map(map) => map.0.is_empty(),
        }
    }

    pub fn kind_name(&self) -> &'static str {
        match self {
            Node::Scalar(_) => "a scalar",
            Node::List(_) => "a list",
            Node::Map(_) => "a map",
        }
    }

    /// A scalar as it was written, `null` included. Empty for lists and maps.
    pub fn raw_text(&self) -> &str {
        if let Node::Scalar(scalar) = self { &scalar.text } else { "" }
    }

    pub fn text(&self) -> &str {
        if self.is_null() { "" } else { self.raw_text() }
    }

    /// Empty if there is no such scalar.
    pub fn text_at(&self, path: &[&str]) -> &str {
        self.at(path).map_or("", Node::text)
    }

    pub fn at(&self, path: &[&str]) -> Option<&Node> {
        path.iter().try_fold(self, |node, key| node.get(key))
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        if let Node::Map(map) = self { map.get(key) } else { None }
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        if let Node::Map(map) = self { map.get_mut(key) } else { None }
    }

    pub fn items(&self) -> &[Node] {
        if let Node::List(items) = self { items } else { &[] }
    }

    pub fn entries(&self) -> &[(Text, Node)] {
        if let Node::Map(map) = self { &map.0 } else { &[] }
    }

    /// Null becomes an empty map.
    pub fn map_mut(&mut self) -> Result<&mut Map> {
        if self.is_null() {
            *self = Node::empty_map();
        }
        match self {
            Node::Map(map) => Ok(map),
            other => fail!("expected a map, found {}", other.kind_name()),
        }
    }

    pub fn scalar_mut(&mut self) -> Result<&mut Scalar> {
        match self {
            Node::Scalar(scalar) => Ok(scalar),
            other => fail!("expected a scalar, found {}", other.kind_name()),
        }
    }

    /// The entries of a map as they were written.
    pub fn strings(&self) -> impl Iterator<Item = (Text, Text)> {
        self.entries().iter().map(|(key, value)| (key.clone(), value.raw_text().into()))
    }

    /// What it costs of the [`Budget`](crate::budget::Budget).
    pub fn size(&self) -> usize {
        BYTES_PER_VALUE
            + match self {
                Node::Scalar(scalar) => scalar.text.len(),
                Node::List(items) => items.iter().map(Node::size).sum(),
                Node::Map(map) => map.0.iter().map(|(key, value)| key.len() + value.size()).sum(),
            }
    }

    pub fn depth(&self) -> usize {
        let children = self.items().iter().chain(self.entries().iter().map(|(_, value)| value));
        1 + children.map(Node::depth).max().unwrap_or(0)
    }

    fn for_each_scalar(&mut self, visit: &mut dyn FnMut(&mut Scalar)) {
        match self {
            Node::Scalar(scalar) => visit(scalar),
            Node::List(items) => items.iter_mut().for_each(|item| item.for_each_scalar(visit)),
            Node::Map(map) => map.0.iter_mut().for_each(|(_, value)| value.for_each_scalar(visit)),
        }
    }

    pub fn unlinked_copy(&self) -> Node {
        let mut copy = self.clone();
        copy.for_each_scalar(&mut |scalar| (scalar.link, scalar.is_changed) = (0, false));
        copy
    }

    /// Copies the changes of linked scalars to the others of their link.
    pub fn sync_links(&mut self) {
        let mut changed = HashMap::new();
        self.for_each_scalar(&mut |scalar| {
            if std::mem::take(&mut scalar.is_changed) {
                changed.insert(scalar.link, scalar.clone());
            }
        });
        if !changed.is_empty() {
            self.for_each_scalar(&mut |scalar| {
                if let Some(new) = changed.get(&scalar.link) {
                    *scalar = new.clone();
                }
            });
        }
    }
}

/// Whether YAML can write this line without quotes.
fn yaml_is_plain(text: &str) -> bool {
    !text.starts_with(|c| " #,[]{}&*!|>'\"%@`".contains(c))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
}

impl Map {
    fn position(&self, key: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(own, _)| own.as_str().cmp(key))
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        self.position(key).ok().map(|at| &self.0[at].1)
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        self.position(key).ok().map(|at| &mut self.0[at].1)
    }

    pub fn get_or_insert(&mut self, key: &str, new: impl FnOnce() -> Node) -> &mut Node {
        let at = self.position(key).unwrap_or_else(|at| {
            self.0.insert(at, (key.into(), new()));
            at
        });
        &mut self.0[at].1
    }

    pub fn insert(&mut self, key: &str, value: Node) {
        *self.get_or_insert(key, Node::default) = value;
    }

    /// Like [`Map::insert`], but a scalar that is there keeps its quotes. Returns whether the key is new.
    pub fn set(&mut self, key: &str, new: Scalar) -> bool {
        let length = self.0.len();
        match self.get_mut(key) {
            Some(Node::Scalar(old)) => old.set(new.text, new.tag),
            _ => self.insert(key, Node::Scalar(new)),
        }
        self.0.len() > length
    }

    /// Replaces a field with a map of strings, or removes it if there are none.
    pub fn set_strings(&mut self, key: &str, strings: BTreeMap<Text, Text>) {
        match strings.is_empty() {
            true => self.remove(key),
            false => {
                self.insert(key, strings.into_iter().map(|(key, text)| (key, Node::string(text))).collect())
            }
        }
    }

    pub fn remove(&mut self, key: &str) {
        if let Ok(at) = self.position(key) {
            self.0.remove(at);
        }
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Text, &mut Node)> {
        self.0.iter_mut().map(|(key, value)| (&*key, value))
    }

    pub fn into_entries(self) -> Vec<(Text, Node)> {
        self.0
    }
}

/// The keys must differ.
impl<K: Into<Text>> FromIterator<(K, Node)> for Node {
    fn from_iter<I: IntoIterator<Item = (K, Node)>>(entries: I) -> Node {
        let mut entries: Vec<(Text, Node)> =
            entries.into_iter().map(|(key, value)| (key.into(), value)).collect();
        entries.stable_sort_by(|one, other| one.0.cmp(&other.0));
        Node::Map(Map(entries))
    }
}
