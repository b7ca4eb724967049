//! Percent-encoding, for URLs and for gRPC's headers.

use std::borrow::Cow;

/// `text` with every byte escaped that is not `plain`, which only ASCII may be.
pub(crate) fn encode(text: &str, plain: impl Fn(u8) -> bool) -> Cow<'_, str> {
    if text.bytes().all(&plain) {
        return Cow::Borrowed(text);
    }
    let one = |byte: u8| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    Cow::Owned(text.bytes().map(one).collect())
}
