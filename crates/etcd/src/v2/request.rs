//! Parses a `/v2/keys` request, with upstream's rules and errors (`parseKeyRequest`).

use std::collections::HashMap;

use http::Method;

use super::error::{Code, Error};
use super::keyspace::{Precondition, Write};

/// Longer paths are refused, so that every one can be a key in a backup.
const MAX_PATH_BYTES: usize = 32_000;

/// A request for one path.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub path: String,
    pub action: Action,
    /// Omit the nodes from the response.
    pub no_value: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// `quorum` requests a linearizable read.
    Get {
        recursive: bool,
        quorum: bool,
    },
    /// Watches from an index, or with 0 from now. `stream` continues after the first event.
    Wait {
        recursive: bool,
        stream: bool,
        from: u64,
    },
    Create(Write),
    CreateInOrder(Write),
    Set(Write),
    Update(Write),
    CompareAndSwap(Precondition, Write),
    Delete {
        dir: bool,
        recursive: bool,
    },
    CompareAndDelete(Precondition),
}

/// The fields of a query or of a posted form; of several with one name the first counts.
#[derive(Default)]
struct Form(HashMap<String, String>);

fn fault(code: Code, cause: impl Into<String>) -> Error {
    Error::new(code, cause, 0)
}

impl Form {
    fn read(&mut self, text: &str) -> Result<(), Error> {
        for field in text.split('&').filter(|field| !field.is_empty()) {
            let (name, value) = field.split_once('=').unwrap_or((field, ""));
            let (name, value) = (unescape(name, true)?, unescape(value, true)?);
            self.0.entry(name).or_insert(value);
        }
        Ok(())
    }

    fn text(&self, name: &str) -> &str {
        self.0.get(name).map(String::as_str).unwrap_or_default()
    }

    fn number(&self, name: &str, code: Code) -> Result<u64, Error> {
        let Some(value) = self.0.get(name) else { return Ok(0) };
        // Rust's parser accepts a plus sign.
        let number = value.parse().ok().filter(|_| !value.starts_with('+'));
        number.ok_or_else(|| fault(code, format!("invalid value for \"{name}\"")))
    }

    /// Returns `None` if the field is absent.
    fn flag(&self, name: &str) -> Result<Option<bool>, ()> {
        self.0.get(name).map(|text| go_compat::parse_bool(text).ok_or(())).transpose()
    }

    fn is(&self, name: &str) -> Result<bool, Error> {
        let flag = self
            .flag(name)
            .map_err(|()| fault(Code::InvalidField, format!("invalid value for \"{name}\"")))?;
        Ok(flag.unwrap_or(false))
    }
}

/// Decodes URL escapes.
pub(super) fn unescape(text: &str, form: bool) -> Result<String, Error> {
    for (at, _) in text.match_indices('%') {
        let escape = &text.as_bytes()[at..text.len().min(at + 3)];
        if escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit) {
            let escape = String::from_utf8_lossy(escape);
            return Err(fault(Code::InvalidForm, format!("invalid URL escape {escape:?}")));
        }
    }
    let text = if form { text.replace('+', " ") } else { text.to_owned() };
    Ok(percent_encoding::percent_decode_str(&text).decode_utf8_lossy().into_owned())
}

/// `path` is what follows `/v2/keys`, still escaped; `form` the body if it is a posted form; `now` in nanoseconds since
/// 1970.
pub(super) fn parse(
    method: &Method,
    path: &str,
    query: &str,
    form: &str,
    now: i64,
) -> Result<Request, Error> {
    let mut fields = Form::default();
    fields.read(form)?;
    fields.read(query)?;
    let path = go_compat::path::clean(&format!("/{}", unescape(path, false)?));
    if path.len() > MAX_PATH_BYTES {
        return Err(fault(Code::InvalidField, format!("the key is longer than {MAX_PATH_BYTES} bytes")));
    }
    let index = fields.number("prevIndex", Code::IndexNotANumber)?;
    let from = fields.number("waitIndex", Code::IndexNotANumber)?;
    let recursive = fields.is("recursive")?;
    // Nodes are always sorted.
    fields.is("sorted")?;
    let wait = fields.is("wait")?;
    let dir = fields.is("dir")?;
    let quorum = fields.is("quorum")?;
    let stream = fields.is("stream")?;
    if wait && method != Method::GET {
        return Err(fault(Code::InvalidField, "\"wait\" can only be used with GET requests"));
    }
    let value = fields.text("prevValue").to_owned();
    if value.is_empty() && fields.0.contains_key("prevValue") {
        return Err(fault(Code::PrevValueRequired, "\"prevValue\" cannot be empty"));
    }
    let no_value = fields.is("noValueOnSuccess")?;
    let ttl = match fields.text("ttl") {
        "" => None,
        _ => Some(fields.number("ttl", Code::TtlNotANumber)?),
    };
    let exists =
        fields.flag("prevExist").map_err(|()| fault(Code::InvalidField, "invalid value for prevExist"))?;
    let refresh =
        fields.flag("refresh").map_err(|()| fault(Code::InvalidField, "invalid value for refresh"))?;
    let refresh = refresh.unwrap_or(false);
    if refresh && !fields.text("value").is_empty() {
        return Err(fault(Code::RefreshValue, "A value was provided on a refresh"));
    }
    if refresh && ttl.is_none() {
        return Err(fault(Code::RefreshTtlRequired, "No TTL value set"));
    }
    let nanos = |ttl: u64| i64::try_from(ttl).unwrap_or(i64::MAX).saturating_mul(1_000_000_000);
    let write = Write {
        dir,
        value: fields.text("value").to_owned(),
        expiration: ttl.map_or(0, |ttl| now.saturating_add(nanos(ttl))),
        refresh,
    };
    let expected = Precondition { value, index };
    let compares = expected != Precondition::default();
    let action = match *method {
        Method::POST => Action::CreateInOrder(write),
        Method::PUT => match exists {
            Some(false) => Action::Create(write),
            Some(true) if !compares => Action::Update(write),
            None if !compares => Action::Set(write),
            _ => Action::CompareAndSwap(expected, write),
        },
        Method::DELETE if compares => Action::CompareAndDelete(expected),
        Method::DELETE => Action::Delete { dir, recursive },
        _ if wait => Action::Wait { recursive, stream, from },
        _ => Action::Get { recursive, quorum },
    };
    Ok(Request { path, action, no_value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests() {
        let check = |method: Method, path: &str, query: &str, form: &str, expected: Action| {
            let read = parse(&method, path, query, form, 5).expect(query);
            assert_eq!(read.action, expected, "{query} {form}");
        };
        let write = |value: &str| Write { value: value.into(), ..Write::default() };
        check(Method::GET, "", "recursive=1&quorum=t", "", Action::Get { recursive: true, quorum: true });
        check(
            Method::GET,
            "",
            "wait=true&waitIndex=7",
            "",
            Action::Wait { recursive: false, stream: false, from: 7 },
        );
        check(Method::PUT, "/a", "value=b", "value=a+b%26c", Action::Set(write("a b&c")));
        check(Method::PUT, "/a", "prevExist=false", "value=x", Action::Create(write("x")));
        check(Method::PUT, "/a", "prevExist=true", "value=x", Action::Update(write("x")));
        let expected = Precondition { value: "y".into(), index: 3 };
        let swap = Action::CompareAndSwap(expected.clone(), write("x"));
        check(Method::PUT, "/a", "prevExist=true&prevValue=y&prevIndex=3", "value=x", swap);
        check(Method::DELETE, "/a", "prevValue=y&prevIndex=3", "", Action::CompareAndDelete(expected));
        check(Method::DELETE, "/a", "dir=true", "", Action::Delete { dir: true, recursive: false });
        let late = Write { expiration: 2_000_000_005, ..write("") };
        check(Method::POST, "/a", "", "ttl=2", Action::CreateInOrder(late));
        let far = Write { expiration: i64::MAX, ..write("") };
        check(Method::POST, "/a", "", "ttl=18446744073709551615", Action::CreateInOrder(far));
        assert_eq!(parse(&Method::GET, "/a/../b//%2fc/", "", "", 0).expect("a path").path, "/b/c");
    }

    #[test]
    fn faults() {
        let check = |method: Method, query: &str, code: u16, cause: &str| {
            let error = parse(&method, "/a", query, "", 0).expect_err(query);
            assert_eq!((error.error_code, error.cause.as_str(), error.index), (code, cause, 0), "{query}");
        };
        check(Method::PUT, "prevIndex=+1x", 203, "invalid value for \"prevIndex\"");
        check(Method::PUT, "recursive=2", 209, "invalid value for \"recursive\"");
        check(Method::PUT, "wait=true", 209, "\"wait\" can only be used with GET requests");
        check(Method::PUT, "prevValue=", 201, "\"prevValue\" cannot be empty");
        check(Method::PUT, "ttl=x", 202, "invalid value for \"ttl\"");
        check(Method::PUT, "refresh=true&value=x&ttl=1", 211, "A value was provided on a refresh");
        check(Method::PUT, "refresh=true", 212, "No TTL value set");
        check(Method::PUT, "value=%zz", 210, "invalid URL escape \"%zz\"");
        let long = format!("/{}", "k".repeat(MAX_PATH_BYTES));
        let error = parse(&Method::GET, &long, "", "", 0).expect_err("too long");
        assert_eq!(error.cause, "the key is longer than 32000 bytes");
        check(Method::PUT, "value=%2", 210, "invalid URL escape \"%2\"");
    }
}
