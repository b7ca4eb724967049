//! `auth-url`, and the annotations that go with it.

use std::net::Ipv6Addr;
use std::time::Duration;

use http::{HeaderName, Method};

use super::{Reader, list, seconds, url};
use crate::model::{FIXED_HEADERS, Piece, Template};

const PROXY_SET_HEADERS: &str = "auth-proxy-set-headers";
const COMPANIONS: [&str; 4] = ["auth-signin", "auth-method", "auth-response-headers", PROXY_SET_HEADERS];
/// Connections to the server are always kept, and the request's ID is always shared.
const NEEDLESS: [&str; 4] =
    ["auth-keepalive", "auth-keepalive-requests", "auth-keepalive-share-vars", "auth-keepalive-timeout"];
/// ingress-nginx's. The first two are sent only with `auth-method`, but servers ignore what they do not need.
const HEADERS: [(&str, &str); 6] = [
    ("x-original-uri", "$request_uri"),
    ("x-scheme", "$scheme"),
    ("x-original-url", "$scheme://$http_host$request_uri"),
    ("x-original-method", "$request_method"),
    ("x-sent-from", "nginx-ingress-controller"),
    ("x-auth-request-redirect", "$request_uri"),
];

type CacheDurations = Vec<(Option<u16>, Duration)>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthUrl {
    pub is_tls: bool,
    /// In lower case; an IPv6 address is in brackets. `None` stands for the request's host.
    pub host: Option<String>,
    pub port: u16,
    /// With the query.
    pub path: Template,
}

#[derive(Debug)]
pub struct ExternalAuthOptions {
    pub url: AuthUrl,
    pub method: Method,
    /// Of two with one name, the later one counts.
    pub request_headers: Vec<(HeaderName, Template)>,
    /// The ConfigMap with more of them.
    pub config_map: Option<String>,
    pub response_headers: Vec<HeaderName>,
    pub sign_in: Option<Template>,
    pub always_sets_cookies: bool,
    pub cache: Option<(Template, CacheDurations)>,
}

impl Reader<'_> {
    pub(super) fn external_auth(&mut self) -> Option<ExternalAuthOptions> {
        if COMPANIONS.iter().any(|name| self.unread.contains_key(name)) {
            self.unread.entry("auth-url").or_insert("");
        }
        self.unread.retain(|name, _| !NEEDLESS.contains(name));
        let url = self.read("auth-url", "an http or https URL, whose host is a name or $host", auth_url);
        let method = self.read("auth-method", "a method such as GET", |value| {
            let is_known = "GET HEAD POST PUT PATCH DELETE OPTIONS TRACE".split(' ').any(|it| it == value);
            value.parse().ok().filter(|_| is_known)
        });
        let parameter = self.read("auth-signin-redirect-param", "the name of a parameter", |value| {
            Some(value)
                .filter(|it| !it.is_empty() && it.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)))
        });
        let sign_in = self.read("auth-signin", "a URL with known variables", |value| {
            sign_in_url(value, parameter.unwrap_or("rd"))
        });
        let response_headers = self.read("auth-response-headers", "a list of header names", |value| {
            list(value).map(changeable_header).collect::<Option<Vec<_>>>()
        });
        let standard = HEADERS
            .iter()
            .filter_map(|(name, text)| Some((HeaderName::from_static(name), Template::parse(text)?)));
        let redirect = self.template("auth-request-redirect");
        let redirect = redirect.map(|it| (HeaderName::from_static("x-auth-request-redirect"), it));
        let config_map = self.own_object(PROXY_SET_HEADERS, "ConfigMap");
        let always_sets_cookies = self.flag("auth-always-set-cookie").unwrap_or(false);
        self.unread.entry("auth-cache-duration").or_insert("200 202 401 5m");
        let durations =
            self.read("auth-cache-duration", "a list such as 200 202 10m, 401 5m", cache_durations);
        let cache = self.template("auth-cache-key").zip(durations);
        Some(ExternalAuthOptions {
            url: url?,
            method: method.unwrap_or(Method::GET),
            request_headers: standard.chain(redirect).collect(),
            config_map,
            response_headers: response_headers.unwrap_or_default(),
            sign_in,
            always_sets_cookies,
            cache,
        })
    }
}

pub fn changeable_header(name: &str) -> Option<HeaderName> {
    HeaderName::try_from(name).ok().filter(|name| !FIXED_HEADERS.contains(&name.as_str()))
}

/// No other variable may be in the host, since the client would then choose the server.
fn auth_url(value: &str) -> Option<AuthUrl> {
    let (scheme, rest) = value.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
        Some((host, port)) => (host, Some(port.parse().ok().filter(|port: &u16| *port > 0)?)),
        None => (authority, None),
    };
    let is_name = |name: &str| {
        let is_label = |it: &str| !it.is_empty() && it.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let address = name.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        name.trim_end_matches('.').split('.').all(is_label)
            || address.is_some_and(|it| it.parse::<Ipv6Addr>().is_ok())
    };
    let host = match &Template::parse(host)?.0[..] {
        [Piece::Host | Piece::Authority] => None,
        [Piece::Text(name)] if is_name(name) => Some(name.trim_end_matches('.').to_ascii_lowercase()),
        _ => return None,
    };
    let is_tls = match scheme {
        "http" => false,
        "https" => true,
        "$scheme" if host.is_none() => true,
        _ => return None,
    };
    let path = url(&format!("/{}", path.strip_prefix('/').unwrap_or(path)))?;
    Some(AuthUrl { is_tls, host, port: port.unwrap_or(if is_tls { 443 } else { 80 }), path })
}

/// Adds the parameter that leads back to the application, unless the URL has it.
fn sign_in_url(value: &str, parameter: &str) -> Option<Template> {
    let query = value.split_once('?').map(|(_, query)| query);
    let is_own = |pair: &str| pair.split_once('=').is_some_and(|(name, _)| name == parameter);
    if query.is_some_and(|query| query.split('&').any(is_own)) {
        return url(value);
    }
    let separator = if query.is_some() { '&' } else { '?' };
    url(&format!("{value}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"))
}

fn cache_durations(value: &str) -> Option<CacheDurations> {
    let mut all = Vec::new();
    for entry in list(value) {
        let (times, statuses): (Vec<_>, Vec<_>) =
            entry.split_whitespace().partition(|word| word.ends_with(['s', 'm', 'h', 'd', 'w']));
        let duration =
            times.into_iter().map(duration).sum::<Option<Duration>>().filter(|it| !it.is_zero())?;
        // nginx's default.
        for status in if statuses.is_empty() { vec!["200", "301", "302"] } else { statuses } {
            all.push((if status == "any" { None } else { Some(status.parse().ok()?) }, duration));
        }
    }
    Some(all)
}

fn duration(word: &str) -> Option<Duration> {
    let units =
        [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("w", 604_800_000)];
    let (digits, unit) = units.into_iter().find_map(|(name, unit)| Some((word.strip_suffix(name)?, unit)))?;
    Some(Duration::from_millis(seconds(digits)? * unit))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn cache_durations_are_nginx_s() {
        let [short, long] = [90, 600].map(Duration::from_secs);
        let expect = vec![(Some(200), long), (Some(202), long), (None, short)];
        assert_eq!(cache_durations("200 202 10m, any 1m 30s"), Some(expect));
        assert_eq!(["200", "ok 5m", "200 xm"].map(cache_durations), [None, None, None]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_url_s_host_is_constant_or_the_request_s(rest in r"(a|\.|:|1|@|/|\?|\[|\]|\$host|\$uri|é){0,8}") {
            if let Some(url) = auth_url(&format!("http://{rest}")) {
                let is_constant = |host: &str| rest.starts_with(host) && !host.contains(['$', '@', '/']);
                prop_assert!(url.host.as_deref().map_or(rest.starts_with("$host"), is_constant));
                prop_assert!(matches!(&url.path.0[0], Piece::Text(text) if text.starts_with('/')));
            }
        }
    }
}
