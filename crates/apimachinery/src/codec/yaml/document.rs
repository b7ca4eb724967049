//! Builds a document's value from its tokens. Scalars, keys and merges are interpreted as by go-yaml v2 and
//! `sigs.k8s.io/yaml`.

use std::collections::{HashMap, HashSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tree::{List, Map, Text, Value};

use super::DUPLICATES;
use super::cursor::{Position, SyntaxError};
use super::plain_scalar::{self, PlainScalar, resolve};
use super::tokens::{Token, Tokens};
use crate::codec::{Error, MAX_DEPTH};
use crate::field::quote;

/// The maximum number of values in a document, including repeats by aliases and merges. Single-key objects
/// are the worst case: this many take 45 MiB.
const MAX_NODES: usize = 200_000;
/// The maximum bytes of strings that aliases may repeat: the size limit of a request body.
const MAX_ALIAS_BYTES: usize = 3 << 20;
/// The limit in bytes on messages about duplicate keys.
const MAX_DUPLICATE_MESSAGE_BYTES: usize = 8 << 10;
/// It comes with text that is copied from a web page, and is no white space to YAML.
const NO_BREAK_SPACE: char = '\u{a0}';
const REPLACE_NO_BREAK_SPACE: &str = "replace the no-break space (U+00A0) with a plain one";

/// One document of a file.
#[derive(Debug, Default)]
pub struct Document {
    /// The line of the file in which it starts.
    pub line: usize,
    pub value: Value,
    /// The entries of its top level in their order, duplicates included: key, line and value.
    pub entries: Vec<(Text, usize, Value)>,
    /// Upstream's message about duplicate keys. The last of them wins.
    pub duplicates: Option<String>,
}

/// What scalars become.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum Scalars {
    /// Numbers, booleans or strings, as in an object.
    #[default]
    Resolved,
    /// Strings as they were typed, unless they are null, so that a password `007` or a mode `0644` stays.
    AsTyped,
    /// Strings that keep their style, for [`styled`]. The rest follows go-yaml v3: keys stay as they were typed,
    /// the first of two equal keys wins, and a merge overrides nothing.
    Styled,
}

/// The first character of a [`Scalars::Styled`] string.
const PLAIN: &str = " ";
const QUOTED: &str = "\"";
const FOLDED: &str = ">";

/// The text of a scalar that was read as [`Scalars::Styled`], and whether its style or tag makes it a string.
pub fn styled(scalar: &str) -> (&str, bool) {
    (scalar.get(1..).unwrap_or_default(), scalar.starts_with(QUOTED) || is_folded(scalar))
}

/// Whether a scalar that was read as [`Scalars::Styled`] was written after a `>`.
pub fn is_folded(scalar: &str) -> bool {
    scalar.starts_with(FOLDED)
}

#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    /// Added to the line numbers in errors.
    pub lines_before: usize,
    /// The text is from a user's file: it may have as many values as it has bytes, and errors name the column.
    pub is_file: bool,
    pub scalars: Scalars,
    /// Refuses text after the document's value, which upstream ignores.
    pub is_whole: bool,
}

/// Reads the first document.
pub(super) fn read(text: &str, options: Options) -> Result<Document, Error> {
    let text = text.trim_start_matches('\u{feff}');
    let mut reader = Reader {
        tokens: Tokens::new(text),
        at: Position { line: 1, column: 0 },
        options,
        max_nodes: MAX_NODES + if options.is_file { text.len() } else { 0 },
        anchors: HashMap::new(),
        read: Size::default(),
        repeated: 0,
        document: Document { line: options.lines_before + 1, ..Document::default() },
    };
    match reject_control_characters(text).and_then(|()| reader.root()) {
        Ok(value) => Ok(Document { value, ..reader.document }),
        Err(error) => Err(describe(error, text, options)),
    }
}

fn reject_control_characters(text: &str) -> Result<(), SyntaxError> {
    let is_control = |byte: u8| byte.is_ascii_control() & (byte != b'\n') & (byte != b'\r') & (byte != b'\t');
    // Without an early exit, the compiler can vectorize this.
    if !text.bytes().fold(false, |found, byte| found | is_control(byte)) {
        return Ok(());
    }
    let before = &text[..text.bytes().position(is_control).unwrap_or(0)];
    let column = before.chars().rev().take_while(|c| *c != '\n').count();
    Err(Position { line: before.matches('\n').count() + 1, column }
        .error("control characters are not allowed"))
}

fn describe(SyntaxError { mut at, mut problem }: SyntaxError, text: &str, options: Options) -> Error {
    // After a key it shows as an error on the next line.
    let mut nearby = (1..=at.line).zip(text.lines()).skip(at.line.saturating_sub(2));
    let no_break_space = nearby.find_map(|(line, text)| {
        let (before, _) = text.split_once(NO_BREAK_SPACE)?;
        let is_syntax = before.trim().is_empty() || before.ends_with([':', '-']);
        is_syntax.then(|| Position { line, column: before.chars().count() })
    });
    if let Some(position) = no_break_space {
        (at, problem) = (position, REPLACE_NO_BREAK_SPACE.into());
    }
    let line = options.lines_before + at.line;
    Error::Syntax(match options.is_file {
        true => format!("yaml: line {line}, column {}: {problem}", at.column + 1),
        false => format!("yaml: line {line}: {problem}"),
    })
}

#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    bytes: usize,
}

#[derive(Clone, Default)]
struct Node {
    value: Value,
    /// Its nesting depth.
    height: usize,
    /// It is `<<`, which as a key merges other objects in.
    is_merge: bool,
}

/// Where a node stands.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Item,
    Key,
    /// After the colon in a block, where a list needs no indentation.
    BlockValue,
}

/// An object while its entries are read.
#[derive(Default)]
struct Object {
    map: Map,
    height: usize,
    /// Overriding a merged key is not a duplicate.
    merged: HashSet<Text>,
}

impl From<Object> for Node {
    fn from(object: Object) -> Node {
        Node { value: object.map.into(), height: object.height + 1, is_merge: false }
    }
}

struct Reader<'t> {
    tokens: Tokens<'t>,
    /// Where the last token starts.
    at: Position,
    options: Options,
    max_nodes: usize,
    /// `None` while the anchor's node is being read.
    anchors: HashMap<&'t str, Option<(Node, Size)>>,
    read: Size,
    /// The bytes repeated by aliases.
    repeated: usize,
    document: Document,
}

type Parsed<T> = Result<T, SyntaxError>;

impl<'t> Reader<'t> {
    fn peek(&mut self) -> Parsed<&Token<'t>> {
        let (token, at) = self.tokens.peek()?;
        self.at = *at;
        Ok(token)
    }

    fn expect(&mut self, token: &Token, what: &str) -> Parsed<()> {
        self.peek()?;
        match self.tokens.take(token)? {
            true => Ok(()),
            false => Err(self.at.error(format!("did not find expected {what}"))),
        }
    }

    fn count(&mut self, more: Size) -> Parsed<()> {
        self.read = Size { nodes: self.read.nodes + more.nodes, bytes: self.read.bytes + more.bytes };
        match self.read.nodes > self.max_nodes || self.repeated > MAX_ALIAS_BYTES {
            true => Err(self.at.error("too many values, or aliases that expand too much")),
            false => Ok(()),
        }
    }

    fn root(&mut self) -> Parsed<Value> {
        while self.tokens.take(&Token::Directive)? {}
        self.tokens.take(&Token::DocumentStart)?;
        if !matches!(self.peek()?, Token::End | Token::Directive | Token::DocumentStart | Token::DocumentEnd)
        {
            self.expect_node()?;
        }
        let value = self.node(Place::Item, 0)?.value;
        if self.options.is_whole {
            while self.tokens.take(&Token::DocumentEnd)? || self.tokens.take(&Token::Directive)? {}
            self.expect(&Token::End, "end of the document: check the indentation, or put a line --- here")?;
        }
        Ok(value)
    }

    /// Most places allow a node to be left out, which is null. This is for the others.
    fn expect_node(&mut self) -> Parsed<()> {
        match self.peek()? {
            Token::End | Token::Directive | Token::DocumentStart | Token::DocumentEnd => {}
            Token::FlowListEnd | Token::FlowMapEnd | Token::Comma | Token::Colon | Token::Dash => {}
            _ => return Ok(()),
        }
        Err(self.at.error("did not find expected node content"))
    }

    /// Reads a node with its anchor and tag, at this nesting depth.
    fn node(&mut self, place: Place, depth: usize) -> Parsed<Node> {
        let (before, mut anchor, mut tag) = (self.read, None, None);
        loop {
            match *self.peek()? {
                Token::Anchor(name) if anchor.is_none() => {
                    anchor = Some(name);
                    self.anchors.insert(name, None);
                    self.tokens.next()?;
                }
                Token::Tag(_) | Token::EmptyTag if tag.is_none() => tag = Some(self.tokens.next()?.0),
                _ => break,
            }
        }
        self.count(Size { nodes: 1, bytes: 0 })?;
        let node = match self.peek()? {
            Token::Dash if place == Place::BlockValue => self.collection(Token::Dash, depth + 1)?,
            Token::BlockList | Token::BlockMap | Token::FlowList | Token::FlowMap => {
                let (start, _) = self.tokens.next()?;
                self.collection(start, depth + 1)?
            }
            Token::Alias(_) | Token::Plain(_) | Token::Quoted(_) | Token::Folded(_) => {
                match self.tokens.next()?.0 {
                    Token::Alias(name) if anchor.is_none() && tag.is_none() => self.alias(name)?,
                    Token::Plain(text) => self.scalar(&text, PLAIN, tag, place)?,
                    Token::Quoted(text) => self.scalar(&text, QUOTED, tag, place)?,
                    Token::Folded(text) => self.scalar(&text, FOLDED, tag, place)?,
                    _ => return Err(self.at.error("an alias cannot have an anchor or a tag")),
                }
            }
            _ => self.scalar("", PLAIN, tag, place)?,
        };
        if depth + node.height > MAX_DEPTH {
            return Err(self.too_deep());
        }
        // An anchor of the same name inside the node comes later in the text, and so wins.
        if let Some(slot @ None) = anchor.and_then(|name| self.anchors.get_mut(name)) {
            let size = Size { nodes: self.read.nodes - before.nodes, bytes: self.read.bytes - before.bytes };
            *slot = Some((Node { is_merge: false, ..node.clone() }, size));
        }
        Ok(node)
    }

    fn too_deep(&self) -> SyntaxError {
        self.at.error(format!("exceeded max depth of {MAX_DEPTH}"))
    }

    fn alias(&mut self, name: &str) -> Parsed<Node> {
        let (node, size) = match self.anchors.get(name) {
            Some(Some(found)) => found.clone(),
            Some(None) => return Err(self.at.error("an anchor's value contains itself")),
            None => return Err(self.at.error("unknown anchor referenced; quote a value that starts with *")),
        };
        self.repeated += size.bytes;
        self.count(size)?;
        Ok(node)
    }

    /// Reads the list or object that `start` opens. A dash opens a list without indentation, and is still to be
    /// taken.
    fn collection(&mut self, start: Token, depth: usize) -> Parsed<Node> {
        if depth > MAX_DEPTH {
            return Err(self.too_deep());
        }
        let (mut list, mut object) = (List::new(), Object::default());
        let mut height = 0;
        let mut push = |item: Node| {
            height = height.max(item.height);
            list.push(item.value);
        };
        match start {
            Token::BlockMap => {
                while self.tokens.take(&Token::Key)? {
                    self.entry(&mut object, Place::BlockValue, depth)?;
                }
                self.expect(&Token::BlockEnd, "key")?;
                return Ok(object.into());
            }
            Token::FlowMap => {
                self.flow_entries(&Token::FlowMapEnd, "',' or '}'", |reader| {
                    let has_key_token = reader.tokens.take(&Token::Key)?;
                    reader.expect_node()?;
                    let key = reader.node(Place::Key, depth)?;
                    if !has_key_token && *reader.peek()? == Token::Colon {
                        return Err(reader.at.error("did not find expected ',' or '}'"));
                    }
                    reader.value_of(key, &mut object, Place::Item, depth)
                })?;
                return Ok(object.into());
            }
            Token::FlowList => self.flow_entries(&Token::FlowListEnd, "',' or ']'", |reader| {
                reader.expect_node()?;
                if !reader.tokens.take(&Token::Key)? {
                    return reader.node(Place::Item, depth).map(&mut push);
                }
                let mut pair = Object::default();
                reader.count(Size { nodes: 1, bytes: 0 })?;
                reader.entry(&mut pair, Place::Item, depth + 1)?;
                push(pair.into());
                Ok(())
            })?,
            _ => {
                while self.tokens.take(&Token::Dash)? {
                    push(self.node(Place::Item, depth)?);
                }
                if start == Token::BlockList {
                    self.expect(&Token::BlockEnd, "'-' indicator")?;
                }
            }
        }
        Ok(Node { value: list.into(), height: height + 1, is_merge: false })
    }

    /// Calls `entry` for each entry up to `end`. The last may have a comma after it.
    fn flow_entries(
        &mut self,
        end: &Token,
        expected: &str,
        mut entry: impl FnMut(&mut Self) -> Parsed<()>,
    ) -> Parsed<()> {
        while self.peek()? != end {
            entry(self)?;
            if !self.tokens.take(&Token::Comma)? {
                break;
            }
        }
        self.expect(end, expected)
    }

    fn entry(&mut self, object: &mut Object, place: Place, depth: usize) -> Parsed<()> {
        let key = self.node(Place::Key, depth)?;
        self.value_of(key, object, place, depth)
    }

    /// Reads the value of a key, and adds both. Later entries win, whether they are merges or keys.
    fn value_of(&mut self, key: Node, object: &mut Object, place: Place, depth: usize) -> Parsed<()> {
        let at = self.at;
        let line = self.options.lines_before + at.line;
        let name: Text = match key.value {
            Value::String(text) => text,
            // `on` has become `true`, and `0x10` has become `16`.
            other @ (Value::Bool(_) | Value::Number(_)) => other.to_string().into(),
            _ => return Err(at.error("invalid map key")),
        };
        let has_colon = self.tokens.take(&Token::Colon)?;
        let value_line = self.options.lines_before + self.tokens.peek()?.1.line;
        let Node { value, height, .. } = if has_colon { self.node(place, depth)? } else { Node::default() };
        object.height = object.height.max(height);
        let is_styled = self.options.scalars == Scalars::Styled;
        if key.is_merge {
            // When several objects are merged, the first takes precedence.
            for other in value.as_array().map_or(std::slice::from_ref(&value), List::as_slice).iter().rev() {
                let fields = other.as_object().ok_or_else(|| at.error("only maps can be merged"))?;
                self.count(Size { nodes: fields.len(), bytes: 0 })?;
                for (name, value) in fields {
                    if is_styled && object.map.contains_key(name) && !object.merged.contains(name) {
                        continue;
                    }
                    self.insert(object, name.clone(), value.clone(), line, depth);
                    object.merged.insert(name.clone());
                }
            }
            return Ok(());
        }
        // Upstream names the line of the value.
        let reported_line = if value.is_null() { line } else { value_line };
        let is_kept = is_styled && object.map.contains_key(&name) && !object.merged.contains(&name);
        if is_kept || self.insert(object, name.clone(), value, line, depth) && !object.merged.remove(&name) {
            let message = self.document.duplicates.get_or_insert_with(|| DUPLICATES.to_owned());
            if message.len() < MAX_DUPLICATE_MESSAGE_BYTES {
                message
                    .push_str(&format!("\n  line {reported_line}: key {} already set in map", quote(&name)));
            }
        }
        Ok(())
    }

    /// Returns whether the key was set before.
    fn insert(&mut self, object: &mut Object, key: Text, value: Value, line: usize, depth: usize) -> bool {
        if depth == 1 && self.options.is_whole {
            self.document.entries.push((key.clone(), line, value.clone()));
        }
        object.map.insert(key, value).is_some()
    }

    fn scalar(&mut self, text: &str, style: &str, tag: Option<Token>, place: Place) -> Parsed<Node> {
        let is_plain = style == PLAIN;
        self.count(Size { nodes: 0, bytes: text.len() })?;
        let core_tag = if let Some(Token::Tag(name)) = &tag { name.as_deref() } else { None };
        let is_untagged = is_plain && tag.is_none();
        let is_merge =
            text == "<<" && (is_untagged || tag == Some(Token::EmptyTag) || core_tag == Some("merge"));
        if self.options.scalars == Scalars::Styled && core_tag != Some("binary") {
            let is_plain = is_untagged || matches!(core_tag, Some("null" | "bool" | "int" | "float"));
            let value: Text = match place {
                Place::Key => text.into(),
                _ if is_plain => [PLAIN, text].concat().into(),
                _ => [if style == FOLDED { FOLDED } else { QUOTED }, text].concat().into(),
            };
            return Ok(Node { value: value.into(), height: 0, is_merge });
        }
        let resolved = match core_tag {
            Some(name @ ("null" | "bool" | "int" | "float")) => Some(
                plain_scalar::resolve_as(name, text)
                    .ok_or_else(|| self.at.error(format!("the value is not a valid !!{name}")))?,
            ),
            Some("binary") => {
                let bytes = STANDARD.decode(text.replace(['\n', '\r'], ""));
                let bytes = bytes.map_err(|_| self.at.error("!!binary is not base64"))?;
                let style = if self.options.scalars == Scalars::Styled { QUOTED } else { "" };
                let text = style.to_owned() + &plain_scalar::binary(&bytes);
                return Ok(Node { value: text.into(), ..Node::default() });
            }
            _ => is_untagged.then(|| resolve(text)).flatten(),
        };
        let value = match (self.options.scalars, resolved) {
            (Scalars::Resolved, Some(PlainScalar::Float(number))) if place == Place::Key => {
                plain_scalar::float_key(number).into()
            }
            (Scalars::Resolved, _) => {
                plain_scalar::value(resolved, text).map_err(|why| self.at.error(why))?
            }
            (Scalars::AsTyped, Some(PlainScalar::Null)) => Value::Null,
            (Scalars::AsTyped, _) if is_plain && text.contains(NO_BREAK_SPACE) => {
                return Err(self.at.error(REPLACE_NO_BREAK_SPACE));
            }
            (Scalars::AsTyped, _) if tag == Some(Token::Tag(None)) => {
                return Err(self.at.error("quote a value that starts with !"));
            }
            (Scalars::AsTyped | Scalars::Styled, _) => text.into(),
        };
        Ok(Node { value, height: 0, is_merge })
    }
}
