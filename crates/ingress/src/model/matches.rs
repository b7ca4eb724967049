//! The conditions under which a route takes a request, and their precedence.

use http::{HeaderMap, HeaderName, Method};
use percent_encoding::percent_decode_str;
use regex::bytes::Regex;
use serde::{Deserialize, Serialize};
use serde_with::{As, Same};

use super::wire::Text;

/// What conditions see of a request.
pub struct RequestView<'a> {
    /// Decoded, and without repeated slashes.
    pub path: &'a [u8],
    pub method: &'a Method,
    pub headers: &'a HeaderMap,
    pub query: &'a str,
}

/// A request must satisfy all parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Match {
    pub path: PathMatch,
    #[serde(with = "As::<Option<Text>>")]
    pub method: Option<Method>,
    #[serde(with = "As::<Vec<(Text, Same)>>")]
    pub headers: Vec<(HeaderName, ValueMatch)>,
    pub query: Vec<(String, ValueMatch)>,
}

impl From<PathMatch> for Match {
    fn from(path: PathMatch) -> Match {
        Match { path, method: None, headers: Vec::new(), query: Vec::new() }
    }
}

impl Match {
    pub fn matches(&self, request: &RequestView<'_>) -> bool {
        let has_header = |(name, value): &(HeaderName, ValueMatch)| {
            request.headers.get_all(name).iter().any(|found| value.matches(found.as_bytes()))
        };
        // Of a repeated parameter, the first value counts.
        let has_parameter = |(name, value): &(String, ValueMatch)| {
            let decode = |text: &str| Vec::from_iter(percent_decode_str(&text.replace('+', " ")));
            let mut pairs = request.query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
            pairs
                .find(|(key, _)| decode(key) == name.as_bytes())
                .is_some_and(|(_, it)| value.matches(&decode(it)))
        };
        self.path.matches(request.path)
            && self.method.as_ref().is_none_or(|method| method == request.method)
            && self.headers.iter().all(has_header)
            && self.query.iter().all(has_parameter)
    }

    /// The highest is tried first. The order is Gateway API's.
    pub(super) fn precedence(&self) -> impl Ord + use<> {
        (self.path.precedence(), self.method.is_some(), self.headers.len(), self.query.len())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ValueMatch {
    Exact(String),
    Regex(#[serde(with = "As::<Text>")] Regex),
}

impl ValueMatch {
    pub fn matches(&self, value: &[u8]) -> bool {
        match self {
            ValueMatch::Exact(exact) => value == exact.as_bytes(),
            ValueMatch::Regex(pattern) => pattern.is_match(value),
        }
    }
}

/// A condition on the request's decoded path. It is case-sensitive unless a regular expression says otherwise.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PathMatch {
    Exact(String),
    /// Whole segments: `/a` matches `/a/b`, but not `/ab`. Stored without a trailing slash.
    SegmentPrefix(String),
    StringPrefix(String),
    /// `length` is that of the path as the user wrote it, which decides precedence.
    Regex {
        #[serde(with = "As::<Text>")]
        pattern: Regex,
        length: usize,
    },
    /// Whatever no other route of the host matches.
    Fallback,
}

impl PathMatch {
    pub fn matches(&self, path: &[u8]) -> bool {
        match self {
            PathMatch::Exact(exact) => path == exact.as_bytes(),
            PathMatch::SegmentPrefix(prefix) => {
                path.strip_prefix(prefix.as_bytes()).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
            }
            PathMatch::StringPrefix(prefix) => path.starts_with(prefix.as_bytes()),
            PathMatch::Regex { pattern, .. } => pattern.is_match(path),
            PathMatch::Fallback => true,
        }
    }

    /// The highest is tried first: exact paths, then the longest.
    fn precedence(&self) -> (u8, usize) {
        match self {
            PathMatch::Exact(path) => (2, path.len()),
            PathMatch::SegmentPrefix(path) | PathMatch::StringPrefix(path) => (1, path.len().max(1)),
            PathMatch::Regex { length, .. } => (1, *length),
            PathMatch::Fallback => (0, 0),
        }
    }

    /// Equal for two matches of which the second would never be used.
    pub fn identity(&self) -> (u8, &str) {
        match self {
            PathMatch::Exact(path) => (0, path),
            PathMatch::StringPrefix(path) if path == "/" => (1, ""),
            PathMatch::SegmentPrefix(path) => (1, path),
            PathMatch::StringPrefix(path) => (2, path),
            PathMatch::Regex { pattern, .. } => (3, pattern.as_str()),
            PathMatch::Fallback => (4, ""),
        }
    }
}
