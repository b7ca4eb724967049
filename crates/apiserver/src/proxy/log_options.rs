//! Validates the `PodLogOptions` in the query of `pods/log` before the kubelet is called.

use apimachinery::field::{Error, ErrorList, Path, quote};
use apimachinery::{status::Status, time};

use crate::request::Query;

/// # Errors
/// 400 for an invalid number or time, and 422 for a forbidden value, in the wording of upstream's
/// `ValidatePodLogOptions`.
pub fn check(pod: &str, query: &Query) -> Result<(), Status> {
    let given = |key: &str| query.get(key).filter(|value| !value.is_empty());
    let number = |key: &str| -> Result<Option<i64>, Status> {
        let Some(text) = given(key) else { return Ok(None) };
        let wrong = |e: std::num::ParseIntError| {
            use std::num::IntErrorKind::{NegOverflow, PosOverflow};
            let why = match e.kind() {
                PosOverflow | NegOverflow => "value out of range",
                _ => "invalid syntax",
            };
            Status::bad_request(format!("strconv.ParseInt: parsing {}: {why}", quote(text)))
        };
        text.parse().map(Some).map_err(wrong)
    };
    let (lines, bytes, seconds) = (number("tailLines")?, number("limitBytes")?, number("sinceSeconds")?);
    let since = given("sinceTime");
    if let Some(text) = since
        && time::timestamp(text).is_none()
    {
        let text = quote(text);
        return Err(Status::bad_request(format!(
            "parsing time {text} as \"2006-01-02T15:04:05Z07:00\": cannot parse {text} as \"2006\""
        )));
    }
    let mut errors = ErrorList::new();
    if let Some(lines) = lines.filter(|lines| *lines < 0) {
        errors.push(Error::invalid(&Path::new("tailLines"), lines, "must be greater than or equal to 0"));
    }
    if let Some(bytes) = bytes.filter(|bytes| *bytes < 1) {
        errors.push(Error::invalid(&Path::new("limitBytes"), bytes, "must be greater than 0"));
    }
    match seconds {
        Some(_) if since.is_some() => {
            let why = "at most one of `sinceTime` or `sinceSeconds` may be specified";
            errors.push(Error::forbidden(&Path::new(""), why));
        }
        Some(seconds) if seconds < 1 => {
            errors.push(Error::invalid(&Path::new("sinceSeconds"), seconds, "must be greater than 0"));
        }
        _ => {}
    }
    // Selecting a stream is an alpha feature (PodLogsQuerySplitStreams).
    if query.get("stream").is_some() {
        errors.push(Error::forbidden(&Path::new("stream"), "may not be specified"));
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid("", "PodLogOptions", pod, &errors)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options() {
        for (query, expect) in [
            ("", None),
            ("tailLines=0&limitBytes=1&sinceSeconds=1&follow=true", None),
            ("tailLines=0&limitBytes=1&sinceTime=2026-01-02T03:04:05Z", None),
            ("tailLines=-1", Some((422, "tailLines: Invalid value: -1: must be greater than or equal to 0"))),
            ("limitBytes=0", Some((422, "limitBytes: Invalid value: 0: must be greater than 0"))),
            ("sinceSeconds=0", Some((422, "sinceSeconds: Invalid value: 0: must be greater than 0"))),
            (
                "sinceSeconds=5&sinceTime=2026-01-02T03:04:05Z",
                Some((
                    422,
                    "PodLogOptions \"p\" is invalid: []: Forbidden: at most one of `sinceTime` or `sinceSeconds`",
                )),
            ),
            ("stream=Stdout", Some((422, "stream: Forbidden: may not be specified"))),
            ("tailLines=x", Some((400, "strconv.ParseInt: parsing \"x\": invalid syntax"))),
            ("sinceTime=yesterday", Some((400, "parsing time \"yesterday\""))),
        ] {
            match (check("p", &Query::parse(Some(query))), expect) {
                (Ok(()), None) => {}
                (Err(status), Some((code, words))) => {
                    assert!(
                        status.code == code && status.message.contains(words),
                        "{query}: {}",
                        status.message
                    );
                }
                (got, _) => panic!("{query}: {got:?}"),
            }
        }
    }
}
