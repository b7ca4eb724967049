//! Decides how long an authentication server's response may stand for later requests.

use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;

use super::headers::items;
use crate::model::{Piece, Template};

const ACCEL_EXPIRES: HeaderName = HeaderName::from_static("x-accel-expires");

/// As in nginx, the response's headers can forbid caching or end it early, as when a token expires. `key` is the
/// cache's, and `longest` the duration that the Ingress gives.
pub fn lifetime(headers: &HeaderMap, key: &Template, longest: Duration, now: Timestamp) -> Option<Duration> {
    let words = |name| items(headers, name).map(|item| String::from_utf8_lossy(item).to_ascii_lowercase());
    let is_in_key = |name: String| name == "accept-encoding" || key.0.contains(&Piece::Header(name));
    let forbids = |word: String| ["no-cache", "no-store", "private"].iter().any(|it| word.starts_with(it));
    if headers.contains_key(header::SET_COOKIE)
        || words(header::CACHE_CONTROL).any(forbids)
        || !words(header::VARY).all(is_in_key)
    {
        return None;
    }
    // A value that does not parse has expired.
    let number = |text: &str| text.parse::<i64>().unwrap_or(0);
    let until = |time: i64| time.saturating_sub(now.as_second());
    let directive = |name| words(header::CACHE_CONTROL).find_map(|it| it.strip_prefix(name).map(number));
    let of_date = || {
        let date = DateTimeParser::new().parse_timestamp(headers.get(header::EXPIRES)?.as_bytes());
        Some(date.map_or(0, |date| until(date.as_second())))
    };
    let seconds = words(ACCEL_EXPIRES)
        .next()
        .map(|text| text.strip_prefix('@').map_or_else(|| number(&text), |time| until(number(time))))
        .or_else(|| directive("s-maxage="))
        .or_else(|| directive("max-age="))
        .or_else(of_date);
    let Some(seconds) = seconds else { return Some(longest) };
    (seconds > 0).then(|| longest.min(Duration::from_secs(seconds.unsigned_abs())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_can_shorten_or_forbid_caching() {
        let (key, now) =
            (Template::parse("$http_authorization").unwrap(), Timestamp::from_second(100).unwrap());
        for (lines, expect) in [
            ("x-other: 1", Some(300)),
            ("cache-control: public, Max-Age=5", Some(5)),
            ("cache-control: max-age=9000", Some(300)),
            ("cache-control: max-age=60, s-maxage=0", None),
            ("cache-control: max-age=soon", None),
            ("cache-control: private=\"remote-user\"", None),
            ("x-accel-expires: 0", None),
            ("x-accel-expires: @107\ncache-control: max-age=60", Some(7)),
            ("expires: Thu, 01 Jan 1970 00:02:00 GMT", Some(20)),
            ("expires: 0", None),
            ("expires: 0\ncache-control: max-age=60", Some(60)),
            ("vary: Accept-Encoding, Authorization", Some(300)),
            ("vary: Authorization\nvary: Cookie", None),
            ("vary: *", None),
            ("set-cookie: a=1", None),
        ] {
            let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
            let headers = HeaderMap::from_iter(
                pairs.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())),
            );
            let found = lifetime(&headers, &key, Duration::from_secs(300), now);
            assert_eq!(found, expect.map(Duration::from_secs), "{lines}");
        }
    }
}
