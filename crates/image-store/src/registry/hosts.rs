//! Reads containerd's `certs.d` directories: a registry's mirrors, CAs and client certificates.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use http::{HeaderMap, HeaderName, HeaderValue};
use ordered::StableSort;
use toml::{Spanned, Table, Value};
use url::Url;

use super::Rewrites;
use crate::reference::DOCKER_HUB;
use crate::{Error, Result, files};

pub const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

/// A registry or one of its mirrors.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The root of the API, usually `https://HOST/v2`.
    pub url: Url,
    /// It is trusted to say which digest a tag has.
    pub can_resolve: bool,
    pub can_pull: bool,
    /// Trusted in addition to the system's CAs.
    pub ca_files: Vec<PathBuf>,
    /// A certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
    pub skip_verify: bool,
    pub headers: HeaderMap,
    pub rewrites: Rewrites,
    /// Use HTTP if the server does not speak TLS.
    pub may_be_plain: bool,
}

impl Endpoint {
    /// Takes the paths of its files that are not below `root` yet as relative to it.
    pub fn move_files_below(&mut self, root: &Path) {
        let client = self.client.iter_mut().flat_map(|(certificate, key)| [certificate, key]);
        for path in self.ca_files.iter_mut().chain(client).filter(|path| !path.starts_with(root)) {
            *path = root.join(path.strip_prefix("/").unwrap_or(path));
        }
    }
}

/// The endpoints of a registry, in the order in which they are tried.
pub fn endpoints(directories: &[PathBuf], registry: &str) -> Result<Vec<Endpoint>> {
    let with_port = registry.rsplit_once(':').map(|(host, port)| format!("{host}_{port}_"));
    let names: Vec<&str> = with_port.as_deref().into_iter().chain([registry, "_default"]).collect();
    let mut candidates =
        directories.iter().flat_map(|directory| names.iter().map(|name| directory.join(name)));
    let Some(directory) = candidates.find(|directory| directory.is_dir()) else {
        return parse("", Path::new(""), registry).map_err(Error::InvalidArgument);
    };
    let file = directory.join("hosts.toml");
    match std::fs::read_to_string(&file) {
        Ok(text) => parse(&text, &directory, registry)
            .map_err(|why| Error::Config(format!("{}: {why}", file.display()))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            docker_certificates(&directory, registry)
        }
        Err(error) => Err(Error::io("reading", &file)(error)),
    }
}

/// Docker's layout: `*.crt` are CAs, and `NAME.cert` with `NAME.key` is a client certificate.
fn docker_certificates(directory: &Path, registry: &str) -> Result<Vec<Endpoint>> {
    let mut endpoint =
        endpoint(default_host(registry), &Table::new(), directory).map_err(Error::InvalidArgument)?;
    let mut names = files::names_in(directory)?;
    names.sort();
    for path in names.iter().map(|name| directory.join(name)) {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => endpoint.ca_files.push(path),
            Some("cert") => drop(endpoint.client.get_or_insert((path.clone(), path.with_extension("key")))),
            _ => {}
        }
    }
    Ok(vec![endpoint])
}

fn default_host(registry: &str) -> &str {
    if registry == DOCKER_HUB { DOCKER_HUB_HOST } else { registry }
}

fn parse(text: &str, directory: &Path, registry: &str) -> Result<Vec<Endpoint>, String> {
    #[derive(serde::Deserialize)]
    struct Mirrors {
        #[serde(default)]
        host: BTreeMap<Spanned<String>, Table>,
    }
    // The library's message would quote the line, which may hold a header with a secret.
    let explain = |error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        format!("line {}: {}", before.matches('\n').count() + 1, error.message())
    };
    let mut mirrors = Vec::from_iter(toml::from_str::<Mirrors>(text).map_err(explain)?.host);
    mirrors.stable_sort_by_key(|(url, _)| url.span().start);
    let mut all = mirrors
        .iter()
        .map(|(url, table)| endpoint(url.get_ref(), table, directory))
        .collect::<Result<Vec<_>, _>>()?;
    let mut own: Table = toml::from_str(text).map_err(explain)?;
    own.remove("host");
    let server = own.remove("server");
    let server =
        server.as_ref().map(|server| server.as_str().ok_or("server must be a string")).transpose()?;
    let server = server.filter(|server| !server.is_empty());
    let mut last = endpoint(server.unwrap_or(default_host(registry)), &own, directory)?;
    // As with containerd, a registry on this machine needs no settings.
    if server.is_none() && own.is_empty() && is_loopback(&last.url) {
        (last.skip_verify, last.may_be_plain) = (true, true);
    }
    all.push(last);
    Ok(all)
}

pub fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(url::Host::Domain(name)) => name == "localhost",
        Some(url::Host::Ipv4(address)) => address.is_loopback(),
        Some(url::Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

/// A string, or a list of strings.
fn strings(value: &Value) -> Option<Vec<&str>> {
    match value {
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        other => other.as_str().map(|one| vec![one]),
    }
}

fn endpoint(address: &str, settings: &Table, directory: &Path) -> Result<Endpoint, String> {
    let address = if address.contains("://") { address.to_owned() } else { format!("https://{address}") };
    let url = Url::parse(&address).map_err(|error| format!("a host's URL is invalid: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") || !url.username().is_empty() || url.password().is_some() {
        return Err("a host's URL must begin with http:// or https://, and have no credentials".into());
    }
    let mut endpoint = Endpoint {
        url,
        can_resolve: true,
        can_pull: true,
        ca_files: Vec::new(),
        client: None,
        skip_verify: false,
        headers: HeaderMap::new(),
        rewrites: Rewrites::default(),
        may_be_plain: false,
    };
    let mut override_path = false;
    for (key, value) in settings {
        let invalid = |expected: &str| format!("{key} of {address} must be {expected}");
        match key.as_str() {
            "skip_verify" => {
                endpoint.skip_verify = value.as_bool().ok_or_else(|| invalid("true or false"))?
            }
            "override_path" => override_path = value.as_bool().ok_or_else(|| invalid("true or false"))?,
            "ca" => {
                endpoint.ca_files = strings(value)
                    .ok_or_else(|| invalid("paths"))?
                    .iter()
                    .map(|path| directory.join(path))
                    .collect()
            }
            "client" => {
                let (certificate, key) =
                    client(value).ok_or_else(|| invalid("one file, or [[certificate, key]]"))?;
                endpoint.client = Some((directory.join(certificate), directory.join(key)));
            }
            "capabilities" => {
                let is_known = |name: &&str| {
                    ["pull", "resolve", "push", "referrers"]
                        .iter()
                        .any(|known| known.eq_ignore_ascii_case(name))
                };
                let names = strings(value).filter(|names| names.iter().all(is_known));
                let names = names.ok_or_else(|| invalid("a list of pull, resolve and push"))?;
                let has = |capability: &str| {
                    names.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(capability))
                };
                (endpoint.can_pull, endpoint.can_resolve) = (has("pull"), has("resolve"));
            }
            "header" => {
                endpoint.headers = headers(value).ok_or_else(|| invalid("a table of HTTP headers"))?
            }
            "rewrite" => {
                let rules: Option<Vec<_>> = value.as_table().and_then(|table| {
                    table.iter().map(|(pattern, to)| Some((pattern.as_str(), to.as_str()?))).collect()
                });
                endpoint.rewrites = Rewrites::new(rules.ok_or_else(|| invalid("a table of strings"))?)?;
            }
            _ => tracing::warn!(
                "{}/hosts.toml: {key} is not supported, and has no effect",
                directory.display()
            ),
        }
    }
    let path = endpoint.url.path().trim_end_matches('/').to_owned();
    endpoint.url.set_path(&if override_path || path.ends_with("/v2") { path } else { format!("{path}/v2") });
    Ok(endpoint)
}

/// A file that has no separate key holds both.
fn client(value: &Value) -> Option<(&str, &str)> {
    let one = match value.as_array().map(Vec::as_slice) {
        Some([one]) => one,
        Some(_) => return None,
        None => value,
    };
    match strings(one)?[..] {
        [both] | [both, ""] => Some((both, both)),
        [certificate, key] => Some((certificate, key)),
        _ => None,
    }
}

fn headers(table: &Value) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, values) in table.as_table()? {
        for value in strings(values)? {
            let mut value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
            value.set_sensitive(true);
            headers.append(HeaderName::try_from(name).ok()?, value);
        }
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_keep_their_order_and_the_registry_comes_last() {
        let text = r#"
            ca = "ca.pem"
            [host."http://z.test:5000/cache/"]
            capabilities = ["pull"]
            client = [["/c.pem", "/k.pem"]]
            [host."a.test/api"]
            override_path = true
            skip_verify = true
            header.x-team = ["a", "b"]
        "#;
        for text in [text.to_owned(), format!("\u{feff}{}", text.replace('\n', "\r\n"))] {
            let all = parse(&text, Path::new("/d"), DOCKER_HUB).unwrap();
            let urls = Vec::from_iter(all.iter().map(|endpoint| endpoint.url.as_str()));
            assert_eq!(
                urls,
                ["http://z.test:5000/cache/v2", "https://a.test/api", "https://registry-1.docker.io/v2"]
            );
            assert_eq!(
                (all[0].can_resolve, &all[0].client),
                (false, &Some(("/c.pem".into(), "/k.pem".into())))
            );
            assert_eq!((all[1].skip_verify, all[1].headers.len()), (true, 2));
            assert_eq!((all[2].skip_verify, &all[2].ca_files), (false, &vec!["/d/ca.pem".into()]));
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expect) in [
            ("\nserver = ", "line 2"),
            ("server = 1", "must be a string"),
            ("server = 'ftp://a'", "http://"),
            ("skip_verify = 'yes'", "true or false"),
            ("[host.a]\ncapabilities = ['pul']", "capabilities of https://a"),
            ("client = ['a', 'b']", "[[certificate, key]]"),
        ] {
            let error = parse(text, Path::new(""), "r.test").unwrap_err();
            assert!(error.contains(expect), "{text}: {error}");
        }
    }

    #[test]
    fn a_registrys_own_directory_comes_before_the_default() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("_default/hosts.toml", "[host.'m.test']"),
            ("a.test_1_/hosts.toml", "server = 'http://b.test'"),
            ("c.test/ca.crt", ""),
        ] {
            std::fs::create_dir(root.path().join(file).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(file), text).unwrap();
        }
        let last = |registry| {
            endpoints(&[root.path().to_owned()], registry)
                .map(|mut all| (all.len(), all.pop().unwrap()))
                .unwrap()
        };
        assert_eq!(
            (last("x.test").0, last("x.test").1.may_be_plain, last("localhost:1").1.may_be_plain),
            (2, false, true)
        );
        assert_eq!((last("a.test:1").0, last("a.test:1").1.url.as_str()), (1, "http://b.test/v2"));
        assert_eq!(last("c.test").1.ca_files, [root.path().join("c.test/ca.crt")]);
    }
}
