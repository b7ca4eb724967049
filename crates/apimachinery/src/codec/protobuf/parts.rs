//! Maps the larger values of a message to their ranges in its JSON. Most of them recur byte for byte in the
//! object's next version, whose transcoding copies their JSON.

use std::ops::Range;

use crate::codec::parts::{MAX_PARTS, MIN_PART_BYTES, Mark, PartList};
use crate::schema::Shape;

/// The parts of one message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parts(PartList<Part>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Part {
    shape: Shape,
    message: Range<usize>,
    json: Range<usize>,
}

impl Parts {
    /// The memory size in bytes.
    pub fn size(&self) -> usize {
        self.0.size()
    }
}

/// A message of the same schema that was transcoded to JSON earlier.
#[derive(Debug, Clone, Copy)]
pub struct TranscodedMessage<'a> {
    pub message: &'a [u8],
    /// Starts at the object's `{`.
    pub json: &'a [u8],
    pub parts: &'a Parts,
}

/// Records the parts of a message while it is transcoded.
pub(super) struct PartsRecorder<'a> {
    message: &'a [u8],
    /// The offset of the object in the output.
    start: usize,
    shortest: usize,
    earlier: Option<TranscodedMessage<'a>>,
    parts: PartList<Part>,
}

/// A part whose JSON is being written.
pub(super) struct OpenPart {
    at: usize,
    mark: Mark,
}

impl<'a> PartsRecorder<'a> {
    pub fn new(message: &'a [u8], start: usize, earlier: Option<TranscodedMessage<'a>>) -> PartsRecorder<'a> {
        // Scale the minimum, so that the parts reach the end of a long message.
        let shortest = MIN_PART_BYTES.max(message.len() / (MAX_PARTS / 2));
        PartsRecorder { message, start, shortest, earlier, parts: PartList::default() }
    }

    /// Whether this value qualifies as a part.
    pub fn counts(&self, shape: &Shape, bytes: &[u8]) -> bool {
        bytes.len() >= self.shortest && !matches!(shape, Shape::List(_) | Shape::Map(_))
    }

    /// Appends this value's JSON from the earlier message, if it was there.
    pub fn copy(&mut self, shape: &Shape, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let TranscodedMessage { message, json, parts: Parts(parts) } = self.earlier?;
        let same = |part: &Part| {
            part.message.len() == bytes.len()
                && part.shape == *shape
                && message.get(part.message.clone()) == Some(bytes)
        };
        let found = parts.find(same)?;
        let (message_at, json_at) = (self.offset(bytes), out.len() - self.start);
        out.extend_from_slice(json.get(found.part.json.clone())?);
        let moved =
            |range: &Range<usize>, from: usize, to: usize| range.start - from + to..range.end - from + to;
        self.parts.take_over(&found, |part| Part {
            shape: part.shape.clone(),
            message: moved(&part.message, found.part.message.start, message_at),
            json: moved(&part.json, found.part.json.start, json_at),
        });
        Some(())
    }

    pub fn begin(&self, out: &[u8]) -> OpenPart {
        OpenPart { at: out.len() - self.start, mark: self.parts.begin() }
    }

    pub fn end(&mut self, begun: OpenPart, shape: &Shape, bytes: &[u8], out: &[u8]) {
        let (at, json) = (self.offset(bytes), begun.at..out.len() - self.start);
        self.parts.end(begun.mark, || Part { shape: shape.clone(), message: at..at + bytes.len(), json });
    }

    /// Discards the parts recorded since `begun`, because their output is rolled back.
    pub fn undo(&mut self, begun: OpenPart) {
        self.parts.undo(begun.mark);
    }

    pub fn finish(mut self) -> Parts {
        self.parts.shrink_to_fit();
        Parts(self.parts)
    }

    /// The offset of a subslice in the message.
    fn offset(&self, bytes: &[u8]) -> usize {
        bytes.as_ptr().addr() - self.message.as_ptr().addr()
    }
}
