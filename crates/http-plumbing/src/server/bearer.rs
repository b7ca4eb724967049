//! Parses bearer tokens, for servers.

use http::{HeaderMap, header};

/// The token in `Authorization: Bearer …` (RFC 6750). The scheme is case-insensitive. As upstream, the token
/// ends at a space.
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut parts = headers.get(header::AUTHORIZATION)?.to_str().ok()?.trim().split(' ');
    let (scheme, token) = (parts.next()?, parts.next()?);
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}
