//! Reads ingress-nginx's annotations. Each is removed as it is read, so whatever is left is reported.

mod canary;
mod clients;
mod external_auth;
mod messages;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::names::is_dns1123_subdomain;
use go_compat::parse_bool;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;
use ordered::CollectOrdered;

use super::{Warning, other_controllers};
use crate::model::{Canary, CookieAffinity, Cors, Filter, Protocol, RateLimit, Template, Timeouts};
use clients::ClientCertificateOptions;
pub use external_auth::{AuthUrl, ExternalAuthOptions, changeable_header};
use messages::CUSTOM_HEADERS;

pub const NGINX: &str = "nginx.ingress.kubernetes.io/";
const MAX_TIMEOUT_SECONDS: u64 = 366 * 24 * 3600;
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,\
                            Content-Type,Range,Authorization";

/// What the annotations of one Ingress ask for.
#[derive(Default)]
pub struct Options {
    pub warnings: Vec<Warning>,
    /// A protection is asked for that cannot be given.
    pub unavailable: bool,
    pub canary: Option<Canary>,
    /// A `rewrite-target` implies it.
    pub use_regex: bool,
    pub rewrite: Option<RewriteTarget>,
    /// Plain HTTP is redirected if the host is in a `tls` entry.
    pub ssl_redirect: bool,
    /// Plain HTTP is redirected in any case.
    pub https_only: bool,
    /// The same, unless a proxy in front has ended TLS.
    pub https_unless_forwarded: bool,
    pub http_only: bool,
    /// It is to be served on the HTTPS port, even without a `tls` entry.
    pub names_https: bool,
    pub www_redirect: bool,
    /// Other names of its first host.
    pub aliases: Vec<String>,
    pub passthrough: bool,
    /// Takes the place of the backend.
    pub redirect: Option<Filter>,
    /// The redirect for `/`.
    pub app_root: Option<Filter>,
    pub rate_limit: Option<Arc<RateLimit>>,
    pub source_filters: Vec<Filter>,
    pub cors: Option<Arc<Cors>>,
    pub auth: Option<BasicAuth>,
    pub external_auth: Option<ExternalAuthOptions>,
    /// A client needs only one of an allowed address, a password and the authentication server's word.
    pub satisfy_any: bool,
    /// Also if the annotations for that are invalid.
    pub asks_for_client_certificates: bool,
    pub client_certificates: Option<ClientCertificateOptions>,
    /// The name of a ConfigMap.
    pub custom_headers: Option<String>,
    pub header_filters: Vec<Filter>,
    pub max_body: Option<u64>,
    /// `None` leaves it to the Service.
    pub protocol: Option<Protocol>,
    pub timeouts: Timeouts,
    pub affinity: Option<CookieAffinity>,
}

pub struct RewriteTarget {
    pub path: String,
    pub query: Option<String>,
}

pub struct BasicAuth {
    pub secret: String,
    /// The Secret has a key for each user, instead of an htpasswd file in the key `auth`.
    pub is_map: bool,
    pub challenge: HeaderValue,
}

struct Reader<'a> {
    namespace: &'a str,
    unread: BTreeMap<&'a str, &'a str>,
    options: Options,
}

/// Whether ignoring this annotation, named without its prefix, could let in clients that it keeps out, or send
/// traffic with less protection than it asks for.
pub fn is_protection(name: &str, value: &str) -> bool {
    const WORDS: &str = "allowed allowlist auth authenticated authentication authorization blacklist blocklist \
        denylist jwt middlewares modsecurity oauth oidc owasp plugin plugins policies snippet snippets waf wafv2 \
        whitelist";
    const PARTS: &str = "allow-list app-protect client-ca deny-list http-allow-methods http-block-methods \
        inbound-cidrs limit-connections limit-req limit-rpm limit-rps rate-limit router.tls.options secure-verify \
        security-groups server-ca skipper-filter source-range ssl-services";
    let value = value.to_ascii_lowercase();
    match name {
        // These only exempt clients from other annotations.
        "limit-whitelist" | "limit-allowlist" | "enable-global-auth" => false,
        "policy" | "override" | "termination" => true,
        "proxy-ssl-verify" => value != "off",
        "scheme" => value == "internal",
        "tls-minimum-protocol-version" => value == "1.3",
        _ if name.starts_with("enable-") && parse_bool(&value) == Some(false) => false,
        _ => {
            name.split(['-', '.', '_']).any(|word| WORDS.split(' ').any(|it| it == word))
                || PARTS.split(' ').any(|part| name.contains(part))
        }
    }
}

/// Whether an unsupported annotation, named without its prefix, keeps plain HTTP from the backend.
fn implies_https(name: &str, value: &str) -> bool {
    let redirects = ["permanent-redirect", "temporal-redirect", "redirect-replacement", "redirect-to"];
    (redirects.contains(&name) && value.starts_with("https://"))
        || name.starts_with("router.tls.")
        || name.ends_with("frontendconfig")
}

impl Options {
    pub fn parse(namespace: &str, annotations: &BTreeMap<String, String>) -> Options {
        let own =
            annotations.iter().filter_map(|(key, value)| Some((key.strip_prefix(NGINX)?, value.trim())));
        let mut reader = Reader { namespace, unread: own.collect_map(), options: Options::default() };
        reader.routing();
        reader.backend();
        reader.sources();
        reader.redirects();
        reader.headers();
        reader.defaults();
        reader.options.canary = reader.canary();
        reader.options.rate_limit = reader.rate_limit();
        reader.options.auth = reader.basic_auth();
        reader.options.external_auth = reader.external_auth();
        reader.options.client_certificates = reader.client_certificates();
        reader.options.cors = reader.cors();
        reader.options.affinity = reader.affinity();
        let Reader { unread, mut options, .. } = reader;
        for (name, value) in unread {
            other_controllers::apply(&format!("{NGINX}{name}"), value, &mut options);
        }
        other_controllers::read(annotations, &mut options);
        options
    }

    /// The names of the ConfigMaps that a translation will read.
    pub fn config_maps(&self) -> impl Iterator<Item = &String> {
        self.external_auth.iter().filter_map(|auth| auth.config_map.as_ref()).chain(&self.custom_headers)
    }

    /// `name` is the `key` in lower case, without its prefix.
    pub fn unsupported(&mut self, key: &str, name: &str, value: &str) {
        let verdict = if name.ends_with("-snippet") { "is refused" } else { "is not supported" };
        let message = format!("the annotation {key} {verdict}");
        if is_protection(name, value) {
            return self.refuse("UnsupportedAnnotation", message);
        }
        let is_secure = implies_https(name, value);
        self.https_only |= is_secure;
        let effect = if is_secure { "only redirects HTTP to HTTPS" } else { "has no effect" };
        self.warnings.push(Warning::new("UnsupportedAnnotation", format!("{message}, and {effect}")));
    }

    /// Makes every route of the Ingress respond with 503.
    pub fn refuse(&mut self, reason: &'static str, cause: String) {
        self.unavailable = true;
        self.warnings.push(Warning::new(
            reason,
            format!("{cause}; the Ingress responds with 503 until that is fixed"),
        ));
    }
}

impl<'a> Reader<'a> {
    fn read<T>(&mut self, name: &str, expected: &str, parse: impl Fn(&'a str) -> Option<T>) -> Option<T> {
        let value = self.unread.remove(name)?;
        let parsed = parse(value);
        if parsed.is_none() {
            let message = format!("the annotation {NGINX}{name} must be {expected}");
            // Without its rewrite or redirect, a route would expose more of the backend than was meant.
            let may_expose = ["rewrite-target", "permanent-redirect", "temporal-redirect", CUSTOM_HEADERS];
            let may_ask_for_tls = name.contains("ssl-") || name == "backend-protocol";
            if is_protection(name, value) || may_ask_for_tls || may_expose.contains(&name) {
                self.options.refuse("InvalidAnnotation", message);
            } else {
                self.options
                    .warnings
                    .push(Warning::new("InvalidAnnotation", format!("{message}; it has no effect")));
            }
        }
        parsed
    }

    fn flag(&mut self, name: &str) -> Option<bool> {
        self.read(name, "true or false", parse_bool)
    }

    fn number(&mut self, name: &str) -> Option<u32> {
        self.read(name, "a whole number", |value| value.parse().ok())
    }

    fn template(&mut self, name: &str) -> Option<Template> {
        self.read(name, "one line of text with known variables", Template::parse)
    }

    /// The name in `NAME` or `NAMESPACE/NAME`.
    fn own_object(&mut self, annotation: &str, kind: &str) -> Option<String> {
        let namespace = self.namespace;
        self.read(annotation, &format!("the name of a {kind} in the Ingress's namespace"), |value| {
            let (own, name) = value.split_once('/').unwrap_or((namespace, value));
            (own == namespace && is_dns1123_subdomain(name).is_empty()).then(|| name.to_owned())
        })
    }

    fn routing(&mut self) {
        // Also if the target is invalid: a path that did not match would leave its requests to a shorter one.
        self.options.use_regex =
            self.flag("use-regex") == Some(true) || self.unread.contains_key("rewrite-target");
        let (redirect, forced) = (self.flag("ssl-redirect"), self.flag("force-ssl-redirect"));
        self.options.ssl_redirect = redirect.unwrap_or(true);
        self.options.https_only = forced == Some(true);
        self.options.https_unless_forwarded = redirect == Some(true);
        self.options.www_redirect = self.flag("from-to-www-redirect").unwrap_or(false);
        self.options.passthrough = self.flag("ssl-passthrough").unwrap_or(false);
        if !self.unread.get("rewrite-target").is_some_and(|target| is_absolute(target)) {
            self.options.rewrite = self.read(
                "rewrite-target",
                "a URL, or a path with no variables but $1 to $9",
                rewrite_target,
            );
        }
        let aliases =
            self.read("server-alias", "a list of host names, without regular expressions", |value| {
                let is_valid =
                    |name: &String| is_dns1123_subdomain(name.strip_prefix("*.").unwrap_or(name)).is_empty();
                list(value)
                    .map(|name| Some(name.to_ascii_lowercase()).filter(is_valid))
                    .collect::<Option<Vec<_>>>()
            });
        self.options.aliases = aliases.unwrap_or_default();
    }

    fn backend(&mut self) {
        let protocol = |value: &str| match value.to_ascii_uppercase().as_str() {
            "HTTP" => Some(Protocol { http2: false, tls: false }),
            "HTTPS" => Some(Protocol { http2: false, tls: true }),
            "GRPC" => Some(Protocol { http2: true, tls: false }),
            "GRPCS" => Some(Protocol { http2: true, tls: true }),
            _ => None,
        };
        self.options.protocol = self.read("backend-protocol", "HTTP, HTTPS, GRPC or GRPCS", protocol);
        self.options.max_body =
            self.read("proxy-body-size", "a size such as 8m", size).filter(|size| *size > 0);
        let mut timeout = |name, default| {
            let expected = "a number of seconds, from 1 to a year";
            self.read(name, expected, seconds).map_or(default, Duration::from_secs)
        };
        let default = Timeouts::default();
        self.options.timeouts = Timeouts {
            connect: timeout("proxy-connect-timeout", default.connect),
            send: timeout("proxy-send-timeout", default.send),
            read: timeout("proxy-read-timeout", default.read),
        };
    }

    fn sources(&mut self) {
        let expected = "a list of CIDRs or IP addresses";
        let denied = self.read("denylist-source-range", expected, cidrs).map(Filter::DenySources);
        self.options.source_filters.extend(denied);
        for name in ["whitelist-source-range", "allowlist-source-range"] {
            let allowed = self.read(name, expected, cidrs).map(Filter::AllowSources);
            self.options.source_filters.extend(allowed);
        }
        let satisfy =
            self.read("satisfy", "all or any", |value| ["all", "any"].contains(&value).then_some(value));
        self.options.satisfy_any = satisfy == Some("any");
    }

    fn basic_auth(&mut self) -> Option<BasicAuth> {
        self.read("auth-type", "basic", |value| (value == "basic").then_some(()))?;
        self.unread.entry("auth-secret").or_insert("");
        let secret = self.own_object("auth-secret", "Secret");
        let is_map = self.read("auth-secret-type", "auth-file or auth-map", |value| match value {
            "auth-file" => Some(false),
            "auth-map" => Some(true),
            _ => None,
        });
        self.unread.entry("auth-realm").or_insert("");
        let challenge = self.read("auth-realm", "one line of text", |realm| {
            let realm = realm.replace('\\', "\\\\").replace('"', "\\\"");
            HeaderValue::try_from(format!("Basic realm=\"{realm}\"").into_bytes()).ok()
        });
        Some(BasicAuth { secret: secret?, is_map: is_map.unwrap_or(false), challenge: challenge? })
    }

    fn cors(&mut self) -> Option<Arc<Cors>> {
        let mut headers = HeaderMap::new();
        let lists: [(&str, HeaderName, &'static str); 4] = [
            (
                "cors-allow-methods",
                header::ACCESS_CONTROL_ALLOW_METHODS,
                "GET, PUT, POST, DELETE, PATCH, OPTIONS",
            ),
            ("cors-allow-headers", header::ACCESS_CONTROL_ALLOW_HEADERS, CORS_HEADERS),
            ("cors-expose-headers", header::ACCESS_CONTROL_EXPOSE_HEADERS, ""),
            ("cors-max-age", header::ACCESS_CONTROL_MAX_AGE, "1728000"),
        ];
        for (name, header, default) in lists {
            let value =
                self.read(name, "one line of text", |value| HeaderValue::from_bytes(value.as_bytes()).ok());
            let value = value.unwrap_or(HeaderValue::from_static(default));
            if !value.is_empty() {
                headers.insert(header, value);
            }
        }
        if self.flag("cors-allow-credentials").unwrap_or(true) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        self.unread.entry("cors-allow-origin").or_insert("*");
        let origins = self.read("cors-allow-origin", "* or a list such as https://a.example", |value| {
            let origin = |text: &str| {
                (["*", "null"].contains(&text) || text.contains("://")).then(|| text.to_ascii_lowercase())
            };
            list(value).map(origin).collect::<Option<Vec<_>>>()
        });
        let cors = Cors { origins: origins.unwrap_or_default(), headers };
        self.flag("enable-cors")?.then(|| Arc::new(cors))
    }

    fn affinity(&mut self) -> Option<CookieAffinity> {
        let is_token = |value: &&str| HeaderName::from_bytes(value.as_bytes()).is_ok();
        let name = self.read("session-cookie-name", "a cookie name", |value| Some(value).filter(is_token));
        let is_plain = |value: &&str| value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
        let mut plain =
            |name| self.read(name, "text without spaces or `;`", |value| Some(value).filter(is_plain));
        let mut attributes = format!("; Path={}; HttpOnly", plain("session-cookie-path").unwrap_or("/"));
        attributes.extend(plain("session-cookie-domain").map(|domain| format!("; Domain={domain}")));
        attributes.extend(plain("session-cookie-samesite").map(|policy| format!("; SameSite={policy}")));
        let [max_age, expires] = ["session-cookie-max-age", "session-cookie-expires"]
            .map(|name| self.read(name, "a number of seconds", |value| value.parse::<u64>().ok()));
        attributes.extend(max_age.or(expires).map(|seconds| format!("; Max-Age={seconds}")));
        if self.flag("session-cookie-secure") == Some(true) {
            attributes.push_str("; Secure");
        }
        self.read("affinity-mode", "persistent", |value| (value == "persistent").then_some(()));
        self.read("affinity", "cookie", |value| (value == "cookie").then_some(()))?;
        Some(CookieAffinity { name: name.unwrap_or("INGRESSCOOKIE").to_owned(), attributes })
    }
}

pub fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn is_absolute(url: &str) -> bool {
    ["http://", "https://", "$scheme://"].iter().any(|scheme| url.starts_with(scheme))
}

/// Or a part of one.
fn url(value: &str) -> Option<Template> {
    Template::parse(value).filter(|_| !value.is_empty() && !value.contains(' '))
}

fn cidrs(value: &str) -> Option<Vec<IpNet>> {
    let cidr =
        |text: &str| text.parse::<IpNet>().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    list(value).map(cidr).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
}

fn seconds(value: &str) -> Option<u64> {
    let number = value.strip_suffix('s').unwrap_or(value).parse().ok();
    number.filter(|number| (1..=MAX_TIMEOUT_SECONDS).contains(number))
}

/// nginx's sizes, whose units are powers of 1024.
fn size(value: &str) -> Option<u64> {
    let value = value.to_ascii_lowercase();
    let units = [('k', 1 << 10), ('m', 1 << 20), ('g', 1 << 30)];
    let with_unit = units.into_iter().find_map(|(unit, factor)| Some((value.strip_suffix(unit)?, factor)));
    let (digits, factor) = with_unit.unwrap_or((&value, 1));
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// In nginx a group's number has one digit, so `$1a` is a group and a letter.
fn rewrite_target(value: &str) -> Option<RewriteTarget> {
    if !value.starts_with(['/', '$']) || !value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return None;
    }
    let mut pieces = value.split('$');
    let mut target = pieces.next()?.to_owned();
    for piece in pieces {
        let (group, rest) = piece.split_at_checked(1).filter(|(group, _)| ("1"..="9").contains(group))?;
        target.push_str(&format!("${{{group}}}{rest}"));
    }
    let (path, query) = target.split_once('?').map_or((&*target, None), |(path, query)| (path, Some(query)));
    Some(RewriteTarget { path: path.to_owned(), query: query.map(str::to_owned) })
}
