//! Reads one string field of a message without decoding the rest.

use super::read::{Datum, Fields};
use crate::schema::{Schema, Shape, TypeId, Wire};

/// The path to a string field in messages of one type, as a list of tags.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TextPath(Box<[u32]>);

impl TextPath {
    /// Resolves a JSON pointer. `None` if it does not lead to a string, or passes through anything but plain
    /// messages.
    pub fn new(schema: &Schema, mut ty: TypeId, pointer: &str) -> Option<TextPath> {
        let mut names = pointer.strip_prefix('/')?.split('/');
        let mut tags = Vec::new();
        loop {
            let at = schema[ty].position(names.next()?)?;
            let field = &schema[ty].fields[at];
            // A field of an inlined type has its tag in another message.
            let own = Wire::Field { tag: field.tag, at: u16::try_from(at).ok()? };
            schema[ty].wire().find(field.tag.into()).filter(|found| **found == own)?;
            tags.push(field.tag.into());
            match field.shape {
                Shape::String => return names.next().is_none().then(|| TextPath(tags.into())),
                Shape::Message(inner) => ty = inner,
                _ => return None,
            }
        }
    }

    /// The string's bytes, empty if it is absent. `None` if the message is corrupt.
    pub fn read<'a>(&self, message: &'a [u8]) -> Option<&'a [u8]> {
        self.0.iter().try_fold(message, |bytes, tag| {
            Fields::last(bytes, *tag).ok()?.map_or(Ok(&[][..]), Datum::bytes).ok()
        })
    }
}
