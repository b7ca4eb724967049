//! The annotations that redirect a request, or change its headers or those of its response.

use std::sync::Arc;

use http::{HeaderName, StatusCode};

use super::{Reader, size, url};
use crate::model::{Filter, Replacement, ReplacementPlace, Template};

pub const CUSTOM_HEADERS: &str = "custom-headers";
/// What the proxy allows for a response's headers, in bytes.
const HEADER_BUFFER: u64 = 128 << 10;

impl Reader<'_> {
    pub(super) fn redirects(&mut self) {
        let mut redirect = |name: &str, default| {
            let status = self.read(&format!("{name}-code"), "301, 302, 303, 307 or 308", |value| {
                value.parse().ok().filter(|it: &StatusCode| matches!(it.as_u16(), 301..=303 | 307 | 308))
            });
            let location = self.read(name, "a URL with known variables", url)?;
            Some(Filter::RedirectToUrl { status: status.unwrap_or(default), location })
        };
        let permanent = redirect("permanent-redirect", StatusCode::MOVED_PERMANENTLY);
        self.options.redirect = redirect("temporal-redirect", StatusCode::FOUND).or(permanent);
        // Only a URL is left unread. As in nginx, the client's query is appended unless the URL ends with `?`.
        let expected = "a URL with known variables, which ends with `?` if it has a query";
        let location = self.read("rewrite-target", expected, |value| match value.strip_suffix('?') {
            Some(whole) => url(whole),
            None => url(&format!("{value}$is_args$args")).filter(|_| !value.contains('?')),
        });
        if let Some(location) = location {
            self.options
                .redirect
                .get_or_insert(Filter::RedirectToUrl { status: StatusCode::FOUND, location });
        }
        let base = if self.flag("relative-redirects") == Some(true) { "" } else { "$scheme://$http_host" };
        self.options.app_root = self.read("app-root", "a path other than /", |path| {
            let location = url(&format!("{base}{path}")).filter(|_| path.starts_with('/') && path != "/")?;
            Some(Filter::RedirectToUrl { status: StatusCode::FOUND, location })
        });
        // A redirect to HTTPS always keeps it.
        self.read("preserve-trailing-slash", "true", |value| (value == "true").then_some(()));
    }

    pub(super) fn headers(&mut self) {
        self.options.custom_headers = self.own_object(CUSTOM_HEADERS, "ConfigMap");
        let host = self.read("upstream-vhost", "a host name", |value| {
            let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.:[]${}".contains(c);
            Template::parse(value).filter(|_| !value.is_empty() && value.chars().all(is_valid))
        });
        let name = HeaderName::from_static("x-forwarded-prefix");
        let prefix = self.template("x-forwarded-prefix").map(|value| Filter::SetHeader { name, value });
        self.options.header_filters.extend(host.map(Filter::SetHost).into_iter().chain(prefix));

        let from = self.unread.remove("proxy-redirect-from").filter(|it| !["off", "default"].contains(it));
        let location = from.and_then(|old| {
            self.unread.entry("proxy-redirect-to").or_insert("");
            let expected = "a URL, as must proxy-redirect-from; regular expressions are not supported";
            self.read("proxy-redirect-to", expected, |new| replacement(ReplacementPlace::Location, old, new))
        });
        self.options.header_filters.extend(location);
        for (name, place) in [
            ("proxy-cookie-domain", ReplacementPlace::CookieDomain),
            ("proxy-cookie-path", ReplacementPlace::CookiePath),
        ] {
            self.unread.retain(|key, value| (*key, *value) != (name, "off"));
            let filter = self.read(name, "off, or a text and its replacement", |value| {
                let (old, new) = value.split_once(' ')?;
                replacement(place, old, new.trim_start())
            });
            self.options.header_filters.extend(filter);
        }
    }

    /// Removes the annotations that ask for what the proxy does anyway.
    pub(super) fn defaults(&mut self) {
        self.unread.retain(|name, value| match *name {
            "proxy-buffering" | "proxy-request-buffering" => *value != "off",
            "proxy-http-version" => *value != "1.1",
            "proxy-buffer-size" => size(value).is_none_or(|size| size > HEADER_BUFFER),
            _ => true,
        });
    }
}

fn replacement(place: ReplacementPlace, old: &str, new: &str) -> Option<Filter> {
    let old = url(old).filter(|_| !old.starts_with('~'))?;
    Some(Filter::Replace(Arc::new(Replacement { place, old, new: url(new)? })))
}
