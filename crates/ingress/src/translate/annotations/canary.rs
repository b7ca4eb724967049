//! The annotations that say which requests a canary gets.

use http::HeaderName;

use super::Reader;
use crate::model::{Backend, Canary, ValueMatch, compile_regex};

impl Reader<'_> {
    /// Its backend is yet to be set.
    pub(super) fn canary(&mut self) -> Option<Canary> {
        let is_canary = self.flag("canary");
        let mut name = |name| self.read(name, "a name", |it| Some((it, HeaderName::try_from(it).ok()?)));
        let (header, cookie) = (name("canary-by-header"), name("canary-by-cookie"));
        let value = self.unread.remove("canary-by-header-value").filter(|value| !value.is_empty());
        let pattern = self.read("canary-by-header-pattern", "a regular expression", |it| {
            compile_regex(it).ok().filter(|_| !it.is_empty())
        });
        let canary = Canary {
            backend: Backend { target: None, protocol: None, tls: None, weight: 1 },
            header: header.map(|(_, name)| name),
            header_value: value.map(|it| ValueMatch::Exact(it.to_owned())).or(pattern.map(ValueMatch::Regex)),
            cookie: cookie.map(|(name, _)| name.to_owned()),
            weight: self.number("canary-weight").unwrap_or(0),
            // ingress-nginx ignores a smaller total.
            total_weight: self.number("canary-weight-total").unwrap_or(0).max(100),
        };
        let has_rules = canary.header.is_some() || canary.cookie.is_some() || canary.weight > 0;
        if has_rules && is_canary.is_none() {
            let message = "the annotations canary-* have no effect without canary: \"true\"";
            self.options.warnings.push(super::Warning::new("InvalidAnnotation", message));
        }
        (is_canary == Some(true)).then_some(canary)
    }
}
