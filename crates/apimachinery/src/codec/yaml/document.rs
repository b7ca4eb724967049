//! Builds a document's value from the YAML parser's events. Scalars, keys and merges are interpreted here,
//! following go-yaml v2 and `sigs.k8s.io/yaml`, because the parser's own library follows YAML 1.2.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_saphyr::granit_parser::{self, Event, Parser, ScalarStyle, ScanError, Span, Tag};
use tree::{List, Map, Text, Value};

use super::DUPLICATES;
use super::plain_scalar::{self, PlainScalar, resolve};
use crate::codec::{Error, MAX_DEPTH};
use crate::field::quote;

/// The maximum number of values in a document, including repeats by aliases and merges. Single-key objects
/// are the worst case: this many take 45 MiB.
const MAX_NODES: usize = 200_000;
/// The maximum bytes of strings that aliases may repeat: the size limit of a request body.
const MAX_ALIAS_BYTES: usize = 3 << 20;
/// The limit in bytes on messages about duplicate keys.
const MAX_DUPLICATE_MESSAGE_BYTES: usize = 8 << 10;

/// Returns the value of the first document, and a message about its duplicate keys.
pub(super) fn read(text: &str) -> Result<(Value, Option<String>), Error> {
    read_from(text, None)
}

/// With `lines_before`, the text is part of a user's file: it may have as many values as it has bytes, and errors
/// name the line and column in that file.
pub(super) fn read_from(text: &str, lines_before: Option<usize>) -> Result<(Value, Option<String>), Error> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let events = Parser::new_from_str_with_options(text, granit_parser::options! { emit_comments: false });
    let mut reader = Reader {
        events,
        line: 1,
        column: 0,
        lines_before,
        max_nodes: MAX_NODES + lines_before.map_or(0, |_| text.len()),
        anchors: HashMap::new(),
        read: Size::default(),
        repeated: 0,
        duplicate: None,
    };
    let mut value = None;
    loop {
        match reader.next()? {
            Event::StreamEnd => break,
            Event::DocumentStart(..) if value.is_some() => break,
            Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd => {}
            event => value = Some(reader.node(event, 0)?.0),
        }
    }
    Ok((value.unwrap_or_default(), reader.duplicate))
}

#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    bytes: usize,
}

/// A value and its nesting depth.
type Node = (Value, usize);

struct Reader<I> {
    events: I,
    /// The line of the last event.
    line: usize,
    /// Its column, from 0.
    column: usize,
    lines_before: Option<usize>,
    max_nodes: usize,
    anchors: HashMap<usize, (Node, Size)>,
    read: Size,
    /// The bytes repeated by aliases.
    repeated: usize,
    duplicate: Option<String>,
}

impl<'t, I: Iterator<Item = Result<(Event<'t>, Span), ScanError>>> Reader<I> {
    fn fault(&self, what: impl Display) -> Error {
        Error::Syntax(match self.lines_before {
            Some(before) => format!("yaml: line {}, column {}: {what}", before + self.line, self.column + 1),
            None => format!("yaml: line {}: {what}", self.line),
        })
    }

    fn next(&mut self) -> Result<Event<'t>, Error> {
        match self.events.next() {
            Some(Ok((event, span))) => {
                (self.line, self.column) = (span.start.line(), span.start.col());
                Ok(event)
            }
            Some(Err(error)) => {
                (self.line, self.column) = (error.marker().line(), error.marker().col());
                Err(self.fault(error.info()))
            }
            None => Ok(Event::StreamEnd),
        }
    }

    fn count(&mut self, more: Size) -> Result<(), Error> {
        self.read = Size { nodes: self.read.nodes + more.nodes, bytes: self.read.bytes + more.bytes };
        match self.read.nodes > self.max_nodes || self.repeated > MAX_ALIAS_BYTES {
            true => Err(self.fault("too many values, or aliases that expand too much")),
            false => Ok(()),
        }
    }

    /// Reads the node that begins with this event, at this nesting depth.
    fn node(&mut self, event: Event<'t>, depth: usize) -> Result<Node, Error> {
        let (before, anchor) = (self.read, event.anchor_id());
        self.count(Size { nodes: 1, bytes: event.scalar().map_or(0, |(text, _)| text.len()) })?;
        let node = match event {
            Event::Scalar(text, style, _, tag) => {
                (scalar(&text, style, tag.as_deref()).map_err(|why| self.fault(why))?, 0)
            }
            Event::Alias(id) => {
                let known = self.anchors.get(&id).cloned();
                let (node, size) = known.ok_or_else(|| self.fault("an anchor's value contains itself"))?;
                self.repeated += size.bytes;
                self.count(size)?;
                node
            }
            Event::SequenceStart(..) if depth < MAX_DEPTH => self.list(depth + 1)?,
            Event::MappingStart(..) if depth < MAX_DEPTH => self.object(depth + 1)?,
            Event::SequenceStart(..) | Event::MappingStart(..) => (Value::Null, 1),
            _ => return Err(self.fault("a value is missing")),
        };
        if depth + node.1 > MAX_DEPTH {
            return Err(self.fault(format_args!("exceeded max depth of {MAX_DEPTH}")));
        }
        if let Some(id) = anchor {
            let size = Size { nodes: self.read.nodes - before.nodes, bytes: self.read.bytes - before.bytes };
            self.anchors.insert(id, (node.clone(), size));
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Node, Error> {
        let (mut list, mut height) = (List::new(), 0);
        loop {
            let event = self.next()?;
            if event == Event::SequenceEnd {
                return Ok((list.into(), height + 1));
            }
            let (element, own) = self.node(event, depth)?;
            list.push(element);
            height = height.max(own);
        }
    }

    /// Later entries win, whether they are merges or keys.
    fn object(&mut self, depth: usize) -> Result<Node, Error> {
        let (mut map, mut height) = (Map::new(), 0);
        // Overriding a merged key is not a duplicate.
        let mut merged = HashSet::new();
        loop {
            let event = self.next()?;
            if event == Event::MappingEnd {
                return Ok((map.into(), height + 1));
            }
            let is_merge = event.scalar() == Some(("<<", ScalarStyle::Plain)) && event.tag().is_none();
            let key = self.key(event, depth)?;
            let event = self.next()?;
            let line = self.line;
            let (value, own) = self.node(event, depth)?;
            height = height.max(own);
            if is_merge {
                self.merge(&value, &mut map, &mut merged)?;
            } else if map.insert(key.clone(), value).is_some() && !merged.remove(&key) {
                self.note_duplicate(&key, line);
            }
        }
    }

    fn note_duplicate(&mut self, key: &str, line: usize) {
        let said = self.duplicate.get_or_insert_with(|| DUPLICATES.to_owned());
        if said.len() < MAX_DUPLICATE_MESSAGE_BYTES {
            said.push_str(&format!("\n  line {line}: key {} already set in map", quote(key)));
        }
    }

    /// A key is read as a value first, so that `on` becomes `true` and `0x10` becomes `16`.
    fn key(&mut self, event: Event<'t>, depth: usize) -> Result<Text, Error> {
        match self.node(event, depth)?.0 {
            Value::String(text) => Ok(text),
            key @ (Value::Bool(_) | Value::Number(_)) => Ok(key.to_string().into()),
            _ => Err(self.fault("invalid map key")),
        }
    }

    /// When several objects are merged, the first takes precedence.
    fn merge(&mut self, from: &Value, into: &mut Map, merged: &mut HashSet<Text>) -> Result<(), Error> {
        for object in from.as_array().map_or(std::slice::from_ref(from), List::as_slice).iter().rev() {
            let fields = object.as_object().ok_or_else(|| self.fault("only maps can be merged"))?;
            self.count(Size { nodes: fields.len(), bytes: 0 })?;
            for (key, value) in fields {
                into.insert(key.clone(), value.clone());
                merged.insert(key.clone());
            }
        }
        Ok(())
    }
}

fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Value, String> {
    let name = tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:"));
    let plain = match name.as_deref() {
        None if tag.is_none() && style == ScalarStyle::Plain => resolve(text),
        Some(name @ ("null" | "bool" | "int" | "float")) => match (name, resolve(text)) {
            ("null", plain @ Some(PlainScalar::Null))
            | ("bool", plain @ Some(PlainScalar::Bool(_)))
            | ("int" | "float", plain @ Some(PlainScalar::Integer(_)))
            | ("float", plain @ Some(PlainScalar::Float(_))) => plain,
            _ => return Err(format!("the value is not a valid !!{name}")),
        },
        Some("binary") => {
            let bytes =
                STANDARD.decode(text.replace(['\n', '\r'], "")).map_err(|_| "!!binary is not base64")?;
            return Ok(String::from_utf8_lossy(&bytes).as_ref().into());
        }
        _ => None,
    };
    plain_scalar::value(plain, text)
}
