//! Bearer tokens in a WebSocket subprotocol, for browsers, which cannot set an `Authorization` header there.

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use http::{HeaderMap, header};
use streaming::websocket::{BEARER_PROTOCOL, is_request};

/// Ignores trailing bits, as Go does.
const ENCODING: GeneralPurpose = GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// The token, if there is one.
///
/// # Errors
/// If the token subprotocol is present but malformed.
pub fn token(headers: &HeaderMap) -> Result<Option<String>, &'static str> {
    if !is_request(headers) {
        return Ok(None);
    }
    let (mut encoded, mut has_other) = (None, false);
    for value in headers.get_all(header::SEC_WEBSOCKET_PROTOCOL) {
        for protocol in value.as_bytes().split(|byte| *byte == b',') {
            match protocol.trim_ascii().strip_prefix(BEARER_PROTOCOL.as_bytes()) {
                Some(_) if encoded.is_some() => return Err("more than one WebSocket subprotocol is a token"),
                Some(rest) => encoded = Some(rest),
                None => has_other = true,
            }
        }
    }
    let Some(encoded) = encoded.filter(|encoded| !encoded.is_empty()) else { return Ok(None) };
    // The response must select a subprotocol, and must not echo the token.
    if !has_other {
        return Err("a token must not be the only WebSocket subprotocol");
    }
    let bytes = ENCODING.decode(encoded).map_err(|_| "a WebSocket's token is not base64url")?;
    String::from_utf8(bytes).map(Some).map_err(|_| "a WebSocket's token is not UTF-8")
}
