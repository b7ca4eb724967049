//! A fast, line-based parser for the YAML of typical manifests: block mappings and lists with one scalar per
//! line.
//!
//! Anything ambiguous is left to the full parser, which is slower.

use std::cmp::Ordering;

use tree::{List, Map, Value};

use super::plain_scalar::{self, resolve};

/// Deeper than manifests nest, and well within the stack.
const MAX_DEPTH: usize = 48;
/// A document with more lines, or more lists and objects, is left to the full parser, which limits its
/// values. This many single-key objects take about 20 MiB.
const MAX_LINES_OR_BLOCKS: usize = 30_000;

/// Parses the document if all its lines are simple and it has no duplicate keys. The result equals that of
/// [`super::document`].
pub(super) fn read(text: &str) -> Option<Value> {
    let text = text.strip_prefix("---\n").unwrap_or(text);
    // Without an early exit, the compiler can vectorize this.
    if !text.bytes().fold(true, |plain, byte| plain & ((b' '..=b'~').contains(&byte) | (byte == b'\n'))) {
        return None;
    }
    let (mut lines, mut begin) = (Vec::new(), 0);
    for end in memchr::memchr_iter(b'\n', text.as_bytes()).chain([text.len()]) {
        let line = &text[std::mem::replace(&mut begin, end + 1)..end];
        let content = line.trim_ascii_start();
        if !content.is_empty() && !content.starts_with('#') {
            if lines.len() == MAX_LINES_OR_BLOCKS {
                return None;
            }
            lines.push((line.len() - content.len(), content.trim_ascii_end()));
        }
    }
    let (indent, _) = *lines.first()?;
    let mut reader = Reader { lines, next: 0, blocks: 0 };
    let value = reader.block(indent, 0)?;
    (reader.next == reader.lines.len()).then_some(value)
}

struct Reader<'a> {
    /// How far each line is indented, and the rest of it.
    lines: Vec<(usize, &'a str)>,
    next: usize,
    /// Lists and objects so far.
    blocks: usize,
}

impl<'a> Reader<'a> {
    /// The next line of a block, or `None` after its last. Fails on a line that belongs to no block.
    fn line(&self, indent: usize) -> Result<Option<&'a str>, ()> {
        match self.lines.get(self.next).copied() {
            Some((at, line)) => match at.cmp(&indent) {
                Ordering::Equal => Ok(Some(line)),
                Ordering::Less => Ok(None),
                Ordering::Greater => Err(()),
            },
            None => Ok(None),
        }
    }

    /// Parses the block that starts at the next line, which has this indentation.
    fn block(&mut self, indent: usize, depth: usize) -> Option<Value> {
        self.blocks += 1;
        if depth > MAX_DEPTH || self.blocks > MAX_LINES_OR_BLOCKS {
            return None;
        }
        match item(self.line(indent).ok()??) {
            Some(_) => self.list(indent, depth),
            None => self.map(indent, depth),
        }
    }

    fn list(&mut self, indent: usize, depth: usize) -> Option<Value> {
        let mut values = List::new();
        while let Some(line) = self.line(indent).ok()? {
            // A list may have the same indentation as its key. The next key then ends it.
            let Some(inner) = item(line) else { break };
            if item(inner).is_some() || entry(inner).is_some() {
                let inside = indent + line.len() - inner.len();
                self.lines[self.next] = (inside, inner);
                values.push(self.block(inside, depth + 1)?);
            } else {
                self.next += 1;
                values.push(scalar(inner)?);
            }
        }
        Some(Value::Array(values))
    }

    fn map(&mut self, indent: usize, depth: usize) -> Option<Value> {
        let mut map = Map::with_capacity(2);
        while let Some(line) = self.line(indent).ok()? {
            let (key, rest) = entry(line)?;
            self.next += 1;
            let value = match (rest, self.lines.get(self.next).copied()) {
                ("", Some((at, _))) if at > indent => self.block(at, depth + 1)?,
                ("", Some((at, line))) if at == indent && item(line).is_some() => {
                    self.list(indent, depth + 1)?
                }
                ("", _) => Value::Null,
                (rest, _) => scalar(rest)?,
            };
            if map.insert(key.into(), value).is_some() {
                return None;
            }
        }
        Some(Value::Object(map))
    }
}

/// The text after the dash of a list item.
fn item(line: &str) -> Option<&str> {
    line.strip_prefix("- ").map(|rest| rest.trim_ascii_start())
}

/// An unquoted string key, and the rest of its line.
fn entry(line: &str) -> Option<(&str, &str)> {
    let is_of_key = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'/' | b'_');
    let (key, rest) = line.split_at(line.bytes().position(|byte| !is_of_key(byte))?);
    let rest = rest.strip_prefix(':')?;
    let is_plain = key.starts_with(|c: char| c.is_ascii_alphabetic()) && resolve(key).is_none();
    let rest = if rest.is_empty() { rest } else { rest.strip_prefix(' ')?.trim_ascii_start() };
    is_plain.then_some((key, rest))
}

/// A scalar that ends with its line.
fn scalar(text: &str) -> Option<Value> {
    match text {
        "{}" => return Some(Value::Object(Map::new())),
        "[]" => return Some(Value::Array(List::new())),
        _ => {}
    }
    if let [b'"', .., b'"'] | [b'\'', .., b'\''] = text.as_bytes() {
        let inner = &text[1..text.len() - 1];
        return (!inner.contains(['"', '\'', '\\'])).then(|| inner.into());
    }
    if text.as_bytes().array_windows().any(|pair| pair == b": " || pair == b" #") || text.ends_with(':') {
        return None;
    }
    let begins_plainly = match text.as_bytes() {
        [b'-', b'-', letter, ..] => letter.is_ascii_alphabetic(),
        [first, ..] => first.is_ascii_alphanumeric() || matches!(first, b'/' | b'_' | b'$'),
        [] => false,
    };
    begins_plainly.then(|| plain_scalar::value(resolve(text), text).ok())?
}
