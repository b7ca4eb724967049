//! Decides where a request to the proxy goes, and whether the filter lets it pass.

use apimachinery::percent;
use regex::Regex;

use crate::{Result, error};

/// Upstream's protection against requests from web pages.
pub struct Filter {
    pub accept_paths: Vec<Regex>,
    pub reject_paths: Vec<Regex>,
    pub accept_hosts: Vec<Regex>,
    pub reject_methods: Vec<Regex>,
}

/// Compiles a comma-separated list of regular expressions.
pub fn compile(list: &str) -> Result<Vec<Regex>> {
    if list.is_empty() {
        return Ok(Vec::new());
    }
    let compile = |text| Regex::new(text).map_err(|why| error!("Error compiling re: {why}"));
    list.split(',').map(compile).collect()
}

impl Filter {
    /// `path` is still percent-encoded, and `host` may have a port.
    pub fn accepts(&self, method: &str, path: &str, host: &str) -> bool {
        let matches = |list: &[Regex], text: &str| list.iter().any(|regex| regex.is_match(text));
        let path = percent::decode(path, false);
        !matches(&self.reject_paths, &path)
            && !matches(&self.reject_methods, method)
            && matches(&self.accept_paths, &path)
            && matches(&self.accept_hosts, without_port(host))
    }
}

/// As Go's `SplitHostPort`, this removes the brackets of an IPv6 address only together with a port.
fn without_port(host: &str) -> &str {
    let Some((name, port)) = host.rsplit_once(':') else { return host };
    match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) if !port.contains(']') => address,
        None if !name.contains([':', '[', ']']) => name,
        _ => host,
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// The path on the API server.
    Api(&'a str),
    /// The path below `--www`, with a leading slash.
    Static(&'a str),
    Redirect(String),
    NotFound,
}

/// Both prefixes start and end with a slash.
pub struct Prefixes {
    pub api: String,
    pub files: Option<String>,
}

/// The rest of an encoded path after a prefix, from the prefix's last slash on.
fn below<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let (end, _) = path.match_indices('/').nth(prefix.matches('/').count().checked_sub(1)?)?;
    (percent::decode(&path[..=end], false) == prefix).then(|| &path[end..])
}

impl Prefixes {
    /// The rules of Go's `ServeMux`: the longest prefix wins, and a path that is not in its shortest form, or
    /// lacks only a prefix's last slash, is redirected.
    pub fn route<'a>(&self, path: &'a str) -> Route<'a> {
        if !path.starts_with('/') {
            return Route::NotFound;
        }
        let mut cleaned = go_compat::path::clean(path);
        let with_slash = format!("{cleaned}/");
        let is_prefix = with_slash == self.api || Some(&with_slash) == self.files.as_ref();
        if is_prefix || (path.ends_with('/') && cleaned != "/") {
            cleaned = with_slash;
        }
        if cleaned != path {
            return Route::Redirect(cleaned);
        }
        match (below(path, &self.api), self.files.as_ref().and_then(|prefix| below(path, prefix))) {
            (api, Some(file)) if api.is_none_or(|api| file.len() < api.len()) => Route::Static(file),
            // A prefix that starts with /api selects a part of the API; any other moves all of it.
            (Some(_), _) if self.api.starts_with("/api") => Route::Api(path),
            (Some(rest), _) => Route::Api(rest),
            (None, _) => Route::NotFound,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ACCEPT_HOSTS, REJECT_PATHS};
    use super::*;

    #[test]
    fn routes() {
        let redirect = |to: &str| Route::Redirect(to.into());
        for (api, path, expect) in [
            ("/", "/", Route::Api("/")),
            ("/", "/api/v1/a%2Fb/", Route::Api("/api/v1/a%2Fb/")),
            ("/", "/static/a", Route::Static("/a")),
            ("/", "/st%61tic/", Route::Static("/")),
            ("/", "/static", redirect("/static/")),
            ("/", "/x/../api//v1/", redirect("/api/v1/")),
            ("/", "//example.com", redirect("/example.com")),
            ("/", "*", Route::NotFound),
            ("/k/", "/k/api", Route::Api("/api")),
            ("/k/", "/api", Route::NotFound),
            ("/api/", "/api/v1", Route::Api("/api/v1")),
            ("/api/", "/apis/apps", Route::NotFound),
            ("/static/k/", "/static/k/api", Route::Api("/api")),
        ] {
            let prefixes = Prefixes { api: api.into(), files: Some("/static/".into()) };
            assert_eq!(prefixes.route(path), expect, "{api} {path}");
        }
    }

    #[test]
    fn the_filter_sees_decoded_paths_and_hosts_without_a_port() {
        let filter = Filter {
            accept_paths: compile("^/api").unwrap(),
            reject_paths: compile(REJECT_PATHS).unwrap(),
            accept_hosts: compile(ACCEPT_HOSTS).unwrap(),
            reject_methods: compile("POST,PUT").unwrap(),
        };
        for (method, path, host, expect) in [
            ("GET", "/api/v1/pods", "localhost:8001", true),
            ("GET", "/api", "[::1]", true),
            ("PUT", "/api", "localhost", false),
            ("GET", "/healthz", "localhost", false),
            ("GET", "/api", "localhost.example.com", false),
            ("GET", "/api", "", false),
            ("GET", "/api/v1/namespaces/n/pods/p/exec", "localhost", false),
            ("GET", "/api/v1/namespaces/n/pods/p%2F%61ttach", "localhost", false),
        ] {
            assert_eq!(filter.accepts(method, path, host), expect, "{method} {host}{path}");
        }
    }
}
