//! A token among the protocols of a WebSocket: browsers cannot set a header for it.

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use http::{HeaderMap, header};
use streaming::websocket::{BEARER_PROTOCOL, is_request};

/// As Go, which does not look at the bits that are left over.
const ENCODING: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// The token, if there is one.
///
/// # Errors
/// One was meant, and is not given as it must be.
pub fn token(headers: &HeaderMap) -> Result<Option<String>, &'static str> {
    if !is_request(headers) {
        return Ok(None);
    }
    let (mut encoded, mut has_other) = (None, false);
    for value in headers.get_all(header::SEC_WEBSOCKET_PROTOCOL) {
        for protocol in value.as_bytes().split(|byte| *byte == b',') {
            match protocol.trim_ascii().strip_prefix(BEARER_PROTOCOL.as_bytes()) {
                Some(_) if encoded.is_some() => return Err("several of a WebSocket's protocols are tokens"),
                Some(rest) => encoded = Some(rest),
                None => has_other = true,
            }
        }
    }
    let Some(encoded) = encoded.filter(|encoded| !encoded.is_empty()) else { return Ok(None) };
    // The answer has to name one, and must not repeat the token.
    if !has_other {
        return Err("a token is a WebSocket's only protocol");
    }
    let bytes = ENCODING.decode(encoded).map_err(|_| "a WebSocket's token is not base64url")?;
    String::from_utf8(bytes).map(Some).map_err(|_| "a WebSocket's token is not UTF-8")
}
