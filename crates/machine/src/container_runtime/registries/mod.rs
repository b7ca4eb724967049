//! Registry mirrors, credentials and CAs: `registries.yaml` in k3s's format, and `--registry-mirror`.
//!
//! **Invariant.** No error or problem quotes a password.

mod containerd_rewrites;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use apimachinery::codec::yaml::{self, Scalars};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use cri::containerd::{Config, Credentials, Endpoint, Hosts, Tls};
use ordered::CollectOrdered;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use settings::options::NodeOptions;
use settings::problems::Problem;
use settings::{Directory, config_file};
use tree::Value;

pub use self::containerd_rewrites::replace_rewrites;

const SYSTEM_FILE: &str = "/etc/corten/registries.yaml";
/// containerd's name for every registry without an entry of its own.
const DEFAULT: &str = "_default";
const DOCKER_HUB: &str = "docker.io";
/// The host that containerd asks for Docker Hub's images.
const DOCKER_HUB_HOST: &str = "registry-1.docker.io";
/// To k3s, an endpoint with this name is a mirror.
const DOCKER_HUB_ALIAS: &str = "index.docker.io";

// Any key may be left without a value, as in k3s's examples.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "`key: value`")]
struct RegistriesFile {
    mirrors: Option<BTreeMap<String, Value>>,
    configs: Option<BTreeMap<String, Value>>,
    /// The deprecated place of `configs.*.auth`.
    auths: Option<BTreeMap<String, Value>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "`key: value`")]
struct MirrorEntry {
    endpoint: Option<Vec<String>>,
    rewrite: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "`key: value`")]
struct ConfigEntry {
    auth: Option<AuthEntry>,
    tls: Option<TlsEntry>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "`key: value`")]
struct AuthEntry {
    username: Option<String>,
    password: Option<String>,
    auth: Option<String>,
    identity_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "`key: value`")]
struct TlsEntry {
    ca_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    insecure_skip_verify: Option<String>,
}

/// The registry configuration for containerd.
#[derive(Debug)]
pub struct Registries {
    pub hosts: BTreeMap<String, Hosts>,
    pub credentials: BTreeMap<String, Credentials>,
}

/// The settings of all sources, by [`registry_name`].
#[derive(Default)]
struct Entries {
    mirrors: BTreeMap<String, Vec<MirrorUrl>>,
    tls: BTreeMap<String, Tls>,
    credentials: BTreeMap<String, Credentials>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Mirrors,
    Configs,
    Auths,
}

impl Section {
    fn name(self) -> &'static str {
        match self {
            Section::Mirrors => "mirrors",
            Section::Configs => "configs",
            Section::Auths => "auths",
        }
    }
}

struct MirrorUrl {
    url: String,
    registry: String,
    override_path: bool,
    rewrites: BTreeMap<String, String>,
}

/// The `registries.yaml` of this cluster, if it has one.
pub fn file(directory: &Directory, node: &NodeOptions) -> Result<Option<PathBuf>> {
    match node.private_registry.clone().filter(|path| !path.as_os_str().is_empty()) {
        None if directory.is_default() => config_file::with_either_extension(Path::new(SYSTEM_FILE)),
        given => Ok(given),
    }
}

/// Reads and checks everything. The warnings are about the file's credentials.
pub fn load(
    directory: &Directory,
    node: &NodeOptions,
    flags: &[String],
) -> Result<(Registries, Vec<Problem>)> {
    let mut entries = Entries::default();
    for flag in flags {
        entries.add_flag(flag).context("--registry-mirror")?;
    }
    let mut warnings = Vec::new();
    if let Some(path) = file(directory, node)? {
        let (text, shown) = (process::text::read(&path)?, path.display());
        entries.add_file(&text, path.parent().unwrap_or(&path)).with_context(|| shown.to_string())?;
        if !entries.credentials.is_empty()
            && path.metadata().is_ok_and(|it| it.permissions().mode() & 0o004 != 0)
        {
            let message = format!("{shown} holds credentials, and is world-readable");
            warnings.push(Problem::warning("registry credentials", message, format!("chmod 600 {shown}")));
        }
        if entries.credentials.contains_key(DEFAULT) {
            let message = format!("{shown}: as in k3s, these credentials are sent to no registry");
            let remedy = "put them under the name of each registry or mirror that should get them";
            warnings.push(Problem::warning("registry credentials for \"*\"", message, remedy));
        }
    }
    Ok((entries.plan(), warnings))
}

/// Updates the `hosts.toml` files, and reports the user's own files that take precedence.
pub fn write(directory: &Directory, hosts: &BTreeMap<String, Hosts>) -> Result<Vec<Problem>> {
    let overridden = cri::containerd::write_hosts(&certs_dir(directory), hosts)?;
    let problem = |(registry, path): (String, PathBuf)| {
        Problem::warning(
            format!("registry {registry}"),
            format!("its mirrors and TLS settings are not used, since you have written {}", path.display()),
            "remove that, or take the registry out of registries.yaml and --registry-mirror",
        )
    };
    Ok(overridden.into_iter().map(problem).collect())
}

fn certs_dir(directory: &Directory) -> PathBuf {
    Config::below(&directory.containerd()).certs_dir()
}

impl Entries {
    /// `docker.io=http://127.0.0.1:5000`.
    fn add_flag(&mut self, flag: &str) -> Result<()> {
        let (registry, url) = flag.split_once('=').context("give REGISTRY=URL")?;
        let mut mirror = mirror_url(url)?;
        // As in hosts.toml, a path is a prefix of `/v2`, unless it has that already.
        mirror.override_path &= mirror.url.contains("/v2/");
        self.mirrors.entry(registry_name(registry)?).or_default().push(mirror);
        Ok(())
    }

    /// Relative paths in the text are taken from `base`. The error has a line for each entry that is wrong.
    fn add_file(&mut self, text: &str, base: &Path) -> Result<()> {
        let mut errors = Vec::new();
        for document in yaml::documents(text, Scalars::AsTyped)? {
            if let Some(duplicates) = &document.duplicates {
                bail!("{}", yaml::as_warnings(duplicates).join("; "));
            }
            errors.extend(self.add_document(decode(&document.value)?, base));
        }
        let lines = Vec::from_iter(errors.iter().map(|error| format!("{error:#}")));
        ensure!(lines.is_empty(), "{}", lines.join("\n"));
        Ok(())
    }

    fn add_document(&mut self, file: RegistriesFile, base: &Path) -> Vec<anyhow::Error> {
        let mut errors = Vec::new();
        let sections = [
            (Section::Mirrors, file.mirrors),
            (Section::Configs, file.configs),
            (Section::Auths, file.auths),
        ];
        for (section, entries) in sections {
            for (key, entry) in entries.unwrap_or_default() {
                errors.extend(self.add_entry(section, &key, &entry, base).err());
            }
        }
        errors
    }

    fn add_entry(&mut self, section: Section, key: &str, entry: &Value, base: &Path) -> Result<()> {
        // k3s's manual has a URL here for Docker Hub.
        let is_url = section != Section::Mirrors && key.contains("://");
        let registry = if is_url { mirror_url(key).map(|it| it.registry) } else { registry_name(key) };
        let registry = registry.context(section.name())?;
        match section {
            Section::Mirrors => decode(entry).and_then(|entry| self.add_mirrors(registry, entry)),
            Section::Configs => decode(entry).and_then(|entry| self.add_config(&registry, entry, base)),
            Section::Auths => decode(entry).and_then(AuthEntry::credentials).map(|credentials| {
                if let Some(credentials) = credentials {
                    self.credentials.entry(registry).or_insert(credentials);
                }
            }),
        }
        .with_context(|| format!("{}: {key}", section.name()))
    }

    fn add_mirrors(&mut self, registry: String, entry: MirrorEntry) -> Result<()> {
        // k3s pastes a pattern into TOML, so its users double each backslash. No name has one to match.
        let unescape = |(pattern, to): (String, String)| (pattern.replace(r"\\", r"\"), to);
        let rewrites = ordered::btree_map(entry.rewrite.into_iter().flatten().map(unescape));
        let rules = rewrites.iter().map(|(pattern, to)| (pattern.as_str(), to.as_str()));
        image_store::Rewrites::new(rules).map_err(|why| anyhow!("rewrite: {why}"))?;
        let mirror = |url: &String| Ok(MirrorUrl { rewrites: rewrites.clone(), ..mirror_url(url)? });
        let mut mirrors: Vec<MirrorUrl> =
            entry.endpoint.iter().flatten().map(mirror).collect::<Result<_>>()?;
        // As in k3s, a last endpoint that is the registry's default one is not a mirror.
        let is_alias =
            entry.endpoint.iter().flatten().last().is_some_and(|url| url.contains(DOCKER_HUB_ALIAS));
        let default = format!("https://{}", host_of(&registry));
        if let Some(last) = mirrors.last_mut().filter(|it| it.url == default && !is_alias) {
            last.rewrites.clear();
        }
        self.mirrors.entry(registry).or_default().extend(mirrors);
        Ok(())
    }

    fn add_config(&mut self, registry: &str, entry: ConfigEntry, base: &Path) -> Result<()> {
        let tls = entry.tls.map(|tls| tls.check(base)).transpose().context("tls")?.unwrap_or_default();
        let credentials = entry.auth.map(AuthEntry::credentials).transpose().context("auth")?.flatten();
        let is_same = |old: &Tls| *old == tls && self.credentials.get(registry) == credentials.as_ref();
        ensure!(
            self.tls.get(registry).is_none_or(is_same),
            "another entry is for {registry} too; keep one of them"
        );
        self.tls.insert(registry.to_owned(), tls);
        self.credentials.extend(credentials.map(|credentials| (registry.to_owned(), credentials)));
        Ok(())
    }

    /// `"*"` counts for a registry that has no entry in the same section.
    fn plan(self) -> Registries {
        let tls_of =
            |registry: &str| self.tls.get(registry).or(self.tls.get(DEFAULT)).cloned().unwrap_or_default();
        let hosts_of = |registry: &str| {
            let mut seen = BTreeSet::new();
            let urls = self.mirrors.get(registry).or(self.mirrors.get(DEFAULT)).into_iter().flatten();
            let mirrors = urls.filter(|mirror| seen.insert(&mirror.url)).map(|mirror| Endpoint {
                url: mirror.url.clone(),
                override_path: mirror.override_path,
                rewrites: mirror.rewrites.clone(),
                // With TLS settings containerd would try HTTPS first.
                tls: if mirror.url.starts_with("https:") { tls_of(&mirror.registry) } else { Tls::default() },
            });
            // By default containerd talks to loopback without TLS, or without verifying it.
            let has_own_tls =
                registry != DEFAULT && self.tls.get(registry).is_some_and(|tls| *tls != Tls::default());
            let server = has_own_tls.then(|| format!("https://{}", host_of(registry)));
            Hosts { mirrors: mirrors.collect(), server, tls: tls_of(registry) }
        };
        let fallback = hosts_of(DEFAULT);
        let mut hosts: BTreeMap<String, Hosts> = self
            .mirrors
            .keys()
            .chain(self.tls.keys())
            .map(|name| (name.clone(), hosts_of(name)))
            .collect_map();
        hosts.retain(
            |name, hosts| if name == DEFAULT { *hosts != Hosts::default() } else { *hosts != fallback },
        );
        // Those of "*" would go to public mirrors, and to any registry that a pod names.
        let named = self.credentials.iter().filter(|(name, _)| *name != DEFAULT);
        let credentials = named.map(|(name, it)| (host_of(name).to_owned(), it.clone())).collect_map();
        Registries { hosts, credentials }
    }
}

impl AuthEntry {
    fn credentials(self) -> Result<Option<Credentials>> {
        let given = [self.username, self.password, self.auth, self.identity_token];
        Ok(match given.map(|value| value.filter(|value| !value.is_empty())) {
            [None, None, None, None] => None,
            // This is containerd's order of preference.
            [Some(username), Some(password), _, _] => Some(Credentials::Password { username, password }),
            [_, None, _, Some(token)] => Some(Credentials::IdentityToken(token)),
            [_, _, Some(auth), None] => {
                let bytes = STANDARD_NO_PAD.decode(auth.replace(['=', ' ', '\n'], "")).ok();
                let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
                // `echo USER:PASSWORD | base64` adds a newline.
                let (username, password) = text
                    .trim_end_matches('\n')
                    .split_once(':')
                    .context("auth must be USER:PASSWORD in base64")?;
                Some(Credentials::Password { username: username.to_owned(), password: password.to_owned() })
            }
            _ => bail!("give username and password, or auth, or identity_token"),
        })
    }
}

impl TlsEntry {
    fn check(self, base: &Path) -> Result<Tls> {
        // containerd would only fail at the next pull.
        let pem = |key: &str, given: &str, label: &str| {
            let path = base.join(given);
            let bytes = std::fs::read(&path).with_context(|| format!("{key}: reading {}", path.display()))?;
            let is_begin = |line: &str| line.starts_with("-----BEGIN ") && line.contains(label);
            ensure!(
                String::from_utf8_lossy(&bytes).lines().any(is_begin),
                "{key}: {} holds no {} in PEM format (plain text without a byte order mark)",
                path.display(),
                label.to_lowercase()
            );
            Ok(path)
        };
        let [ca, certificate, key] =
            [self.ca_file, self.cert_file, self.key_file].map(|file| file.filter(|file| !file.is_empty()));
        let client = match (certificate, key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => {
                Some((pem("cert_file", &certificate, "CERTIFICATE")?, pem("key_file", &key, "PRIVATE KEY")?))
            }
            _ => bail!("give both cert_file and key_file"),
        };
        let ca_file = ca.map(|ca| pem("ca_file", &ca, "CERTIFICATE")).transpose()?;
        let skip_verify = self.insecure_skip_verify.as_deref().map_or(Ok(false), config_file::boolean);
        Ok(Tls { ca_file, client, skip_verify: skip_verify.context("insecure_skip_verify")? })
    }
}

/// The error quotes no value, which may be a password. So may a key, if the space after its colon is missing.
fn decode<T: DeserializeOwned + Default>(value: &Value) -> Result<T> {
    tree::from_value::<Option<T>>(value).map(Option::unwrap_or_default).map_err(|error| {
        let message = error.to_string();
        let (found, expected) = message.rsplit_once(", expected ").unwrap_or((&message, "another value"));
        let Some(key) = found.strip_prefix("unknown field `") else { return anyhow!("expected {expected}") };
        match key.find([':', '=', ' ']) {
            Some(end) => anyhow!("unknown field `{}…`, expected {expected}", &key[..=end]),
            None => anyhow!("{message}"),
        }
    })
}

/// A host with an optional port, as image names begin. All names of Docker Hub are one, and `*` is
/// [`DEFAULT`].
fn registry_name(given: &str) -> Result<String> {
    let port = given.rsplit_once(':').map(|(_, port)| port).filter(|port| !port.ends_with(']'));
    let is_host = given.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
        && given.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]".contains(c))
        && port.is_none_or(|port| port.parse::<u16>().is_ok());
    match given {
        "*" | DEFAULT => Ok(DEFAULT.to_owned()),
        DOCKER_HUB_ALIAS | DOCKER_HUB_HOST => Ok(DOCKER_HUB.to_owned()),
        _ if is_host => Ok(given.to_owned()),
        _ if given.contains('@') => {
            bail!("credentials cannot be part of an address; give them as auth in registries.yaml")
        }
        _ => bail!(
            "{given:?} is not a registry; give a host and its port, such as registry.example:5000, or \"*\""
        ),
    }
}

fn host_of(registry: &str) -> &str {
    if registry == DOCKER_HUB { DOCKER_HUB_HOST } else { registry }
}

/// As in k3s, the scheme may be left out, and a path is the root of the registry API.
fn mirror_url(given: &str) -> Result<MirrorUrl> {
    ensure!(
        !given.contains('@'),
        "credentials cannot be part of a URL; give them as auth in registries.yaml"
    );
    let (scheme, rest) = given.split_once("://").map_or((None, given), |(scheme, rest)| (Some(scheme), rest));
    let (host, path) = rest.trim_end_matches('/').split_once('/').unwrap_or((rest.trim_end_matches('/'), ""));
    let is_plain_loopback = host.rsplit_once(':').is_some_and(|(name, port)| {
        let address = name.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
        port != "443" && (name == "localhost" || address.is_ok_and(|address| address.is_loopback()))
    });
    let scheme = scheme.unwrap_or(if is_plain_loopback { "http" } else { "https" }).to_lowercase();
    let is_valid = ["http", "https"].contains(&scheme.as_str())
        && path.chars().all(|c| c.is_ascii_graphic() && !"?#\\\"".contains(c));
    let Some(registry) = registry_name(host).ok().filter(|registry| is_valid && registry != DEFAULT) else {
        bail!("{given:?} is not the URL of a registry, such as https://registry.example:5000");
    };
    let override_path = !["", "v2"].contains(&path);
    let path = if override_path { format!("/{path}") } else { String::new() };
    Ok(MirrorUrl {
        url: format!("{scheme}://{}{path}", host_of(&registry)),
        registry,
        override_path,
        rewrites: BTreeMap::new(),
    })
}
