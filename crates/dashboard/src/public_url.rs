//! The URL at which browsers reach the dashboard, which a proxy may publish under a path.

use std::fmt;
use std::str::FromStr;

use url::Url;

use crate::oidc::CALLBACK_PATH;

/// An `https` URL whose path ends with a slash.
#[derive(Clone, Debug)]
pub struct PublicUrl(Url);

impl FromStr for PublicUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<PublicUrl, String> {
        let mut url = parse_https(text)?;
        if url.query().is_some() {
            return Err("the URL must have no query".into());
        }
        url.set_path(&format!("{}/", url.path().trim_end_matches('/')));
        Ok(PublicUrl(url))
    }
}

/// Parses a URL to which credentials may be sent.
pub fn parse_https(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https");
    let url = url.ok_or("expected a URL that begins with https://, because tokens are sent to it")?;
    if !url.username().is_empty() || url.password().is_some() || url.fragment().is_some() {
        return Err("the URL must have no user, password or fragment".into());
    }
    Ok(url)
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl PublicUrl {
    /// Without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default().trim_matches(['[', ']'])
    }

    /// As browsers write it in `Origin`.
    pub(crate) fn origin(&self) -> String {
        self.0.origin().ascii_serialization()
    }

    /// Without the last slash, and so empty at the root.
    pub(crate) fn prefix(&self) -> &str {
        self.0.path().trim_end_matches('/')
    }

    /// The path without the prefix, unless the proxy has removed that already. The prefix may be one of the
    /// dashboard's own folders, such as `/k8s`, so it is removed only if one of the dashboard's paths remains.
    pub(crate) fn strip<'a>(&self, path: &'a str) -> &'a str {
        let is_own = |rest: &&str| {
            ["/", CALLBACK_PATH].contains(rest)
                || ["/src/", "/vendor/", "/ui/", "/k8s/"].iter().any(|folder| rest.starts_with(folder))
        };
        path.strip_prefix(self.prefix()).filter(is_own).unwrap_or(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_normalized_as_browsers_do() {
        for (text, expected) in [
            ("https://Example.COM:443", Some("https://example.com/")),
            (" https://example.com:8443/a/b// ", Some("https://example.com:8443/a/b/")),
            ("https://bücher.example/ü", Some("https://xn--bcher-kva.example/%C3%BC/")),
            ("http://example.com/", None),
            ("example.com/corten", None),
            ("https://a:b@example.com/", None),
            ("https://example.com/?a", None),
            ("https://example.com/#/pods", None),
        ] {
            assert_eq!(text.parse::<PublicUrl>().ok().map(|url| url.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn a_path_is_found_whether_or_not_the_proxy_strips_the_prefix() {
        for prefix in ["", "/corten", "/a/b", "/k8s", "/ui", "/src", "/s"] {
            let url: PublicUrl = format!("https://example.com{prefix}").parse().unwrap();
            for path in ["/", "/src/main.js", "/ui/session", "/k8s/api/v1/pods", CALLBACK_PATH] {
                assert_eq!([url.strip(path), url.strip(&format!("{prefix}{path}"))], [path; 2], "{prefix}");
            }
        }
    }
}
