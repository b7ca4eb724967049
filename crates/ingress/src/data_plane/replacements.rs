//! Replaces the backend's own names in the redirects and cookies that it sends.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use crate::model::ReplacementPlace;

pub fn apply(place: ReplacementPlace, old: &str, new: &str, headers: &mut HeaderMap) {
    let prefix = |text: &str| text.strip_prefix(old).map(|rest| format!("{new}{rest}"));
    let domain = |text: &str| {
        text.trim_start_matches('.').eq_ignore_ascii_case(old.trim_start_matches('.')).then(|| new.to_owned())
    };
    match place {
        ReplacementPlace::Location => {
            change(headers, header::LOCATION, prefix);
            change(headers, header::REFRESH, |text| change_attribute(text, "url", prefix));
        }
        ReplacementPlace::CookieDomain => {
            change(headers, header::SET_COOKIE, |text| change_attribute(text, "domain", domain));
        }
        ReplacementPlace::CookiePath => {
            change(headers, header::SET_COOKIE, |text| change_attribute(text, "path", prefix));
        }
    }
}

fn change(headers: &mut HeaderMap, name: HeaderName, replace: impl Fn(&str) -> Option<String>) {
    let header::Entry::Occupied(mut values) = headers.entry(name) else { return };
    for value in values.iter_mut() {
        if let Some(new) =
            value.to_str().ok().and_then(&replace).and_then(|it| HeaderValue::from_bytes(it.as_bytes()).ok())
        {
            *value = new;
        }
    }
}

/// In `first; name=value; …`.
fn change_attribute(text: &str, name: &str, replace: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut parts = Vec::from_iter(text.split(';').map(str::to_owned));
    let (part, new) = parts.iter_mut().skip(1).find_map(|part| {
        let (key, value) = part.split_once('=').filter(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
        let new = format!("{key}={}", replace(value)?);
        Some((part, new))
    })?;
    *part = new;
    Some(parts.join(";"))
}
