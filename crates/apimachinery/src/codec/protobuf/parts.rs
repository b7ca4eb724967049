//! Where the larger values of a message lie in its JSON. Of an object's next state most are the same bytes again, and
//! their JSON is copied.

use std::ops::Range;

use crate::schema::Shape;

/// A shorter value is written sooner than it is found.
const SHORTEST: usize = 256;
/// Each value is looked for among all parts, so they are few, and of a long message they are long.
const MOST: usize = 128;

/// The parts of one message, each after those that are inside it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parts(Vec<Part>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Part {
    shape: Shape,
    message: Range<usize>,
    json: Range<usize>,
    /// How many of those before it are inside it.
    inside: usize,
}

impl Parts {
    /// Bytes of memory.
    pub fn size(&self) -> usize {
        self.0.capacity() * size_of::<Part>()
    }
}

/// A message of the same schema that was turned into JSON before.
#[derive(Debug, Clone, Copy)]
pub struct Transcoded<'a> {
    pub message: &'a [u8],
    /// From the object's `{` on.
    pub json: &'a [u8],
    pub parts: &'a Parts,
}

/// The parts of a message while it is written.
pub(super) struct Noted<'a> {
    message: &'a [u8],
    /// Where the object begins in what is written.
    start: usize,
    shortest: usize,
    earlier: Option<Transcoded<'a>>,
    parts: Vec<Part>,
}

/// A part whose JSON is being written.
pub(super) struct Begun {
    at: usize,
    parts: usize,
}

impl<'a> Noted<'a> {
    pub fn new(message: &'a [u8], start: usize, earlier: Option<Transcoded<'a>>) -> Noted<'a> {
        let shortest = SHORTEST.max(message.len() / (MOST / 2));
        Noted { message, start, shortest, earlier, parts: Vec::new() }
    }

    /// Whether such a value is a part.
    pub fn counts(&self, shape: &Shape, bytes: &[u8]) -> bool {
        bytes.len() >= self.shortest && !matches!(shape, Shape::List(_) | Shape::Map(_))
    }

    /// Appends the JSON that this value had before, if it was there.
    pub fn copy(&mut self, shape: &Shape, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let Transcoded { message, json, parts: Parts(parts) } = self.earlier?;
        let same = |part: &Part| {
            part.message.len() == bytes.len()
                && part.shape == *shape
                && message.get(part.message.clone()) == Some(bytes)
        };
        let at = parts.iter().position(same)?;
        let found = &parts[at];
        let (message_at, json_at) = (self.offset(bytes), out.len() - self.start);
        out.extend_from_slice(json.get(found.json.clone())?);
        if self.parts.len() + found.inside < MOST {
            let moved =
                |range: &Range<usize>, from: usize, to: usize| range.start - from + to..range.end - from + to;
            self.parts.extend(parts[at - found.inside..=at].iter().map(|part| Part {
                message: moved(&part.message, found.message.start, message_at),
                json: moved(&part.json, found.json.start, json_at),
                ..part.clone()
            }));
        }
        Some(())
    }

    pub fn begin(&self, out: &[u8]) -> Begun {
        Begun { at: out.len() - self.start, parts: self.parts.len() }
    }

    pub fn end(&mut self, begun: Begun, shape: &Shape, bytes: &[u8], out: &[u8]) {
        if self.parts.len() < MOST {
            let at = self.offset(bytes);
            self.parts.push(Part {
                shape: shape.clone(),
                message: at..at + bytes.len(),
                json: begun.at..out.len() - self.start,
                inside: self.parts.len() - begun.parts,
            });
        }
    }

    /// Forgets what was written since, because it is taken back.
    pub fn undo(&mut self, begun: Begun) {
        self.parts.truncate(begun.parts);
    }

    pub fn finish(mut self) -> Parts {
        self.parts.shrink_to_fit();
        Parts(self.parts)
    }

    /// Where in the message a slice of it begins.
    fn offset(&self, bytes: &[u8]) -> usize {
        bytes.as_ptr().addr() - self.message.as_ptr().addr()
    }
}
