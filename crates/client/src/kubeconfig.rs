//! Loads a server's address and credentials from a kubeconfig file or a pod's service account (client-go's
//! `clientcmd` and `rest.InClusterConfig`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use apimachinery::codec::yaml;
use apimachinery::percent;
use base64::Engine;
use http::{HeaderMap, HeaderName, HeaderValue};
use ordered::CollectOrdered;
use serde::Deserialize;

use crate::TransportError;
use crate::plugin::{Exec, Plugin};
use crate::transport::proxy;

/// The address, TLS settings and credentials for a server, like client-go's `rest.Config`.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// `https://host:port`, optionally with a path prefix.
    pub server: String,
    /// The CA certificates, in PEM, that verify the server. `None` means the system's CAs.
    pub certificate_authority: Option<Secret>,
    /// PEM chain of the client.
    pub client_certificate: Option<Secret>,
    /// PEM key of the client.
    pub client_key: Option<Secret>,
    /// Bearer token; a file is read again when it changes.
    pub token: Option<Secret>,
    /// Basic authentication, as old kubeconfig files have it.
    pub basic: Option<(String, String)>,
    /// An exec credential plugin, used if none of the credentials above is set.
    pub plugin: Option<Plugin>,
    /// The `Impersonate-*` headers.
    pub impersonation: Vec<(HeaderName, HeaderValue)>,
    /// The name that the server's certificate must have, if it is not the host's.
    pub tls_server_name: String,
    /// Do not verify the server's certificate.
    pub insecure_skip_tls_verify: bool,
    /// The proxy's URL; empty for none.
    pub proxy_url: String,
    /// The context's namespace, `default` if it names none.
    pub namespace: String,
}

/// Inline bytes, or a file that holds them and may change.
#[derive(Clone, PartialEq, Eq)]
pub enum Secret {
    /// The bytes.
    Inline(Vec<u8>),
    /// The file.
    File(PathBuf),
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Secret::Inline(_) => f.write_str("inline"),
            Secret::File(path) => write!(f, "{}", path.display()),
        }
    }
}

impl Secret {
    /// Reads the current bytes. `what` names them in errors.
    pub fn read(&self, what: &str) -> Result<Vec<u8>, TransportError> {
        match self {
            Secret::Inline(bytes) => Ok(bytes.clone()),
            Secret::File(path) => std::fs::read(path).map_err(|error| {
                TransportError::config(format!("reading {what} from {}", path.display()), error)
            }),
        }
    }
}

/// A file's modification time and size, to detect changes.
pub(crate) type Stamp = Option<(SystemTime, u64)>;

impl Access {
    /// The current context of a kubeconfig file, or the one named. Paths in it are relative to its directory.
    pub fn from_kubeconfig(path: &Path, context: Option<&str>) -> Result<Access, KubeconfigError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| KubeconfigError::Read { path: path.to_owned(), source })?;
        Access::from_kubeconfig_text(&text, path.parent().unwrap_or(Path::new("")), context)
    }

    /// As [`Access::from_kubeconfig`], from the file's text. Paths are relative to `directory`.
    pub fn from_kubeconfig_text(
        text: &str,
        directory: &Path,
        context: Option<&str>,
    ) -> Result<Access, KubeconfigError> {
        let config = Kubeconfig::parse(text)?;
        let missing =
            |kind: &'static str, name: &str| KubeconfigError::Missing { kind, name: name.to_owned() };
        let name = context.unwrap_or(&config.current_context);
        // An unnamed cluster or user needs no context.
        let unnamed = Context::default();
        let context = match config.contexts.iter().find(|c| c.name == name) {
            Some(named) => &named.context,
            None if name.is_empty() && config.clusters.iter().any(|c| c.name.is_empty()) => &unnamed,
            None => return Err(missing("context", name)),
        };
        let cluster = config.clusters.iter().find(|c| c.name == context.cluster);
        let cluster = &cluster.ok_or_else(|| missing("cluster", &context.cluster))?.cluster;
        let user = match config.users.iter().find(|u| u.name == context.user) {
            Some(user) => user.user.access(directory)?,
            // Webhook kubeconfigs often name a user even though they have no credentials.
            None => Access::default(),
        };
        let mut access = Access {
            server: cluster.server.clone(),
            certificate_authority: secret(
                "certificate-authority-data",
                &cluster.certificate_authority_data,
                &cluster.certificate_authority,
                directory,
            )?,
            tls_server_name: cluster.tls_server_name.clone(),
            insecure_skip_tls_verify: cluster.insecure_skip_tls_verify,
            proxy_url: cluster.proxy_url.clone(),
            namespace: if context.namespace.is_empty() {
                "default".into()
            } else {
                context.namespace.clone()
            },
            ..user
        };
        if let Some(plugin) = access.plugin.take() {
            access.plugin =
                Some(plugin.for_cluster(cluster.described(access.certificate_authority.as_ref())?));
        }
        Ok(access.by_url())
    }

    /// Adjusts the credentials to the server's URL. A user's token or password is never sent without TLS. A
    /// user name and password in the URL take precedence, and are removed from the URL because it appears in
    /// errors.
    pub fn by_url(mut self) -> Access {
        let Some((scheme, rest)) = self.server.split_once("://") else { return self };
        if !scheme.eq_ignore_ascii_case("https") {
            (self.token, self.basic, self.plugin) = (None, None, None);
        }
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if let Some((login, host)) = authority.rsplit_once('@') {
            let (name, password) = login.split_once(':').unwrap_or((login, ""));
            (self.token, self.plugin) = (None, None);
            self.basic = Some((percent::decode(name, false), percent::decode(password, false)));
            self.server = format!("{scheme}://{host}{path}");
        }
        self
    }

    /// The credentials of all users in a kubeconfig's text, by name, and the current context's user, if any.
    /// This is for callers that choose a user by another rule than the context. Only the credentials are set.
    pub fn users(
        text: &str,
        directory: &Path,
    ) -> Result<(BTreeMap<String, Access>, Option<String>), KubeconfigError> {
        let config = Kubeconfig::parse(text)?;
        let users = config.users.iter().map(|user| Ok((user.name.clone(), user.user.access(directory)?)));
        let current = config.contexts.iter().find(|context| context.name == config.current_context);
        Ok((users.try_collect_map()?, current.map(|current| current.context.user.clone())))
    }

    /// The in-cluster configuration of a pod, from the directory where the service account is mounted
    /// (`/var/run/secrets/kubernetes.io/serviceaccount`) and the values of `KUBERNETES_SERVICE_HOST` and
    /// `KUBERNETES_SERVICE_PORT`.
    pub fn in_cluster(directory: &Path, host: &str, port: &str) -> Access {
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let namespace = std::fs::read_to_string(directory.join("namespace")).unwrap_or_default();
        Access {
            server: format!("https://{host}:{port}"),
            certificate_authority: Some(Secret::File(directory.join("ca.crt"))),
            token: Some(Secret::File(directory.join("token"))),
            namespace: if namespace.trim().is_empty() { "default".into() } else { namespace.trim().into() },
            ..Access::default()
        }
    }

    /// Uses the proxy from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, unless one is already set. This is
    /// opt-in: on a `corten join` node the variables are meant for registries, and the control plane is on
    /// the same network.
    pub fn or_proxy_of_environment(mut self) -> Access {
        if self.proxy_url.is_empty() {
            let named = proxy::of_environment(&self.server, |name| std::env::var(name).ok());
            self.proxy_url = named.unwrap_or_default();
        }
        self
    }

    /// The same server, without credentials.
    pub fn anonymous(self) -> Access {
        Access {
            client_certificate: None,
            client_key: None,
            token: None,
            basic: None,
            plugin: None,
            impersonation: Vec::new(),
            ..self
        }
    }

    /// Adds the impersonation headers, if any, to a request.
    pub fn impersonate(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.impersonation {
            headers.append(name.clone(), value.clone());
        }
    }

    /// The `Authorization` header, from the current token.
    pub fn bearer(&self) -> Result<Option<HeaderValue>, TransportError> {
        let value = if let Some(token) = &self.token {
            let bytes = token.read("the token")?;
            format!("Bearer {}", String::from_utf8_lossy(&bytes).trim())
        } else if let Some((user, password)) = &self.basic {
            let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
            format!("Basic {pair}")
        } else {
            return Ok(None);
        };
        let mut value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|error| TransportError::config("using the token", error))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }

    /// The stamps of the credential files, to detect changes.
    pub(crate) fn stamps(&self) -> Vec<Stamp> {
        [&self.certificate_authority, &self.client_certificate, &self.client_key, &self.token]
            .into_iter()
            .map(|secret| match secret {
                Some(Secret::File(path)) => {
                    let about = std::fs::metadata(path).ok()?;
                    Some((about.modified().ok()?, about.len()))
                }
                _ => None,
            })
            .collect()
    }
}

/// Why a kubeconfig file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    /// The file cannot be read.
    #[error("reading kubeconfig {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is not a kubeconfig.
    #[error("parsing the kubeconfig: {what}")]
    Syntax {
        /// What is wrong with it.
        what: String,
    },
    /// It refers to an entry that it does not define.
    #[error("the kubeconfig has no {kind} {name:?}")]
    Missing {
        /// `context` or `cluster`.
        kind: &'static str,
        /// Its name.
        name: String,
    },
    /// A `*-data` field does not decode.
    #[error("decoding {field} of the kubeconfig: {what}")]
    Data {
        /// The field.
        field: &'static str,
        /// What is wrong with it.
        what: String,
    },
    /// A setting is invalid.
    #[error("the kubeconfig is invalid: {what}")]
    Invalid {
        /// The cause.
        what: String,
    },
    /// It uses a feature that is not supported.
    #[error("the kubeconfig uses {what}, which is not supported")]
    Unsupported {
        /// The feature.
        what: &'static str,
    },
}

fn invalid(what: impl std::fmt::Display) -> KubeconfigError {
    KubeconfigError::Invalid { what: what.to_string() }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Kubeconfig {
    current_context: String,
    clusters: Vec<NamedCluster>,
    contexts: Vec<NamedContext>,
    users: Vec<NamedUser>,
}

impl Kubeconfig {
    fn parse(text: &str) -> Result<Self, KubeconfigError> {
        let value =
            yaml::settings(text).map_err(|error| KubeconfigError::Syntax { what: error.to_string() })?;
        let read = tree::from_value::<Option<Self>>(value);
        read.map(Option::unwrap_or_default)
            .map_err(|error| KubeconfigError::Syntax { what: error.to_string() })
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Cluster {
    server: String,
    certificate_authority: String,
    certificate_authority_data: String,
    insecure_skip_tls_verify: bool,
    tls_server_name: String,
    proxy_url: String,
    disable_compression: bool,
    extensions: Vec<tree::Value>,
}

impl Cluster {
    /// The cluster as a credential plugin receives it in `spec.cluster`.
    fn described(&self, authority: Option<&Secret>) -> Result<tree::Value, KubeconfigError> {
        let authority =
            authority.map(|pem| pem.read("the certificate authority")).transpose().map_err(invalid)?;
        let config = self.extensions.iter().find(|one| one["name"] == "client.authentication.k8s.io/exec");
        let config: tree::Value = config.map(|one| one["extension"].clone()).unwrap_or_default();
        Ok(tree::json!({
            "server": self.server,
            "tls-server-name": self.tls_server_name,
            "insecure-skip-tls-verify": self.insecure_skip_tls_verify,
            "certificate-authority-data": base64::engine::general_purpose::STANDARD.encode(authority.unwrap_or_default()),
            "proxy-url": self.proxy_url,
            "disable-compression": self.disable_compression,
            "config": config,
        }))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedContext {
    name: String,
    context: Context,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: String,
    user: String,
    namespace: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct NamedUser {
    name: String,
    user: User,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct User {
    client_certificate: String,
    client_certificate_data: String,
    client_key: String,
    client_key_data: String,
    token: String,
    #[serde(rename = "tokenFile")]
    token_file: String,
    username: String,
    password: String,
    #[serde(rename = "as")]
    as_user: String,
    as_uid: String,
    as_groups: Vec<String>,
    as_user_extra: BTreeMap<String, Vec<String>>,
    exec: Option<Exec>,
    auth_provider: Option<tree::Value>,
}

impl User {
    /// The settings that come from the user entry.
    fn access(&self, directory: &Path) -> Result<Access, KubeconfigError> {
        if self.auth_provider.is_some() {
            return Err(KubeconfigError::Unsupported { what: "an auth-provider" });
        }
        let token = match (self.token_file.as_str(), self.token.as_str()) {
            ("", "") => None,
            ("", token) => Some(Secret::Inline(token.as_bytes().to_vec())),
            (file, _) => Some(Secret::File(directory.join(file))),
        };
        let (data, file) = (&self.client_certificate_data, &self.client_certificate);
        let access = Access {
            client_certificate: secret("client-certificate-data", data, file, directory)?,
            client_key: secret("client-key-data", &self.client_key_data, &self.client_key, directory)?,
            token,
            basic: (!self.username.is_empty()).then(|| (self.username.clone(), self.password.clone())),
            impersonation: self.impersonation()?,
            ..Access::default()
        };
        let plugin =
            self.exec.as_ref().map(|exec| Plugin::new(exec, directory)).transpose().map_err(invalid)?;
        // As upstream, static credentials take precedence over a plugin.
        let has_own = access.token.is_some() || access.basic.is_some() || access.client_certificate.is_some();
        Ok(Access { plugin: plugin.filter(|_| !has_own), ..access })
    }

    fn impersonation(&self) -> Result<Vec<(HeaderName, HeaderValue)>, KubeconfigError> {
        let single = [("user", &self.as_user), ("uid", &self.as_uid)];
        let mut entries: Vec<(String, &String)> = single
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        entries.extend(self.as_groups.iter().map(|group| ("group".to_owned(), group)));
        for (key, values) in &self.as_user_extra {
            // Escape `%` and every character that is invalid in a header name.
            let key = percent::encode(key.as_bytes(), const { &percent::all_except(b"!#$&'*+-.^_`|~") });
            entries.extend(values.iter().map(|value| (format!("extra-{key}"), value)));
        }
        if self.as_user.is_empty() && !entries.is_empty() {
            return Err(invalid("as-uid, as-groups and as-user-extra require the field \"as\""));
        }
        let mut headers = Vec::new();
        for (name, value) in entries {
            let name = HeaderName::from_bytes(format!("impersonate-{name}").as_bytes()).map_err(invalid)?;
            headers.push((name, HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?));
        }
        Ok(headers)
    }
}

fn secret(
    field: &'static str,
    data: &str,
    file: &str,
    directory: &Path,
) -> Result<Option<Secret>, KubeconfigError> {
    if !data.is_empty() {
        let bytes = base64::engine::general_purpose::STANDARD
            .decode(data.trim().replace(['\r', '\n'], ""))
            .map_err(|error| KubeconfigError::Data { field, what: error.to_string() })?;
        return Ok(Some(Secret::Inline(bytes)));
    }
    Ok((!file.is_empty()).then(|| Secret::File(directory.join(file))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "
apiVersion: v1
kind: Config
current-context: a
preferences: {}
clusters:
- name: c
  cluster: {server: 'https://127.0.0.1:6443', certificate-authority-data: UEVN, tls-server-name: kubernetes}
- name: d
  cluster: {server: 'https://127.0.0.1:6444', insecure-skip-tls-verify: true}
users:
- name: u
  user: {client-certificate: u.crt, client-key: /etc/u.key}
- name: t
  user: {token: abc, tokenFile: token}
contexts:
- {name: a, context: {cluster: c, user: u}}
- {name: b, context: {cluster: d, user: t, namespace: ns}}
";

    #[test]
    fn kubectl_writes_null_for_an_empty_list() {
        let text = "clusters: null\ncontexts: null\ncurrent-context: ''\nusers: null\n";
        assert!(Access::users(text, Path::new("")).unwrap().0.is_empty());
    }

    /// Upstream's API server (v1.36.2) starts with such files, and calls their webhooks.
    #[test]
    fn as_people_write_them() {
        let read = |text: &str| Access::from_kubeconfig_text(text, Path::new(""), None).unwrap();
        for (old, new) in [
            ("preferences: {}", "preferences: {}\npreferences: {}"),
            ("namespace: ns}}\n", "namespace: ns}}\n---\n"),
            ("user: {token: abc, tokenFile: token}", "user:"),
            ("token: abc", "token: null"),
            ("user: u}", "user: unlisted}"),
            ("clusters:\n", "clusters:\n- name: bare\n"),
            ("UEVN", r#""UE\r\nVN\n""#),
        ] {
            let authority = read(&TEXT.replace(old, new)).certificate_authority;
            assert_eq!(authority, Some(Secret::Inline(b"PEM".to_vec())), "{new}");
        }
        let unnamed = read("clusters:\n- cluster: {server: 'https://h'}\nusers:\n- user: {token: t}\n");
        assert_eq!(unnamed.token, Some(Secret::Inline(b"t".to_vec())));
    }

    #[test]
    fn the_url_has_a_say_in_the_credentials() {
        for (given, server, expect) in [
            ("https://h/a@b", "https://h/a@b", Some("Bearer t")),
            ("http://h", "http://h", None),
            ("https://a:b@h/x", "https://h/x", Some("Basic YTpi")),
            ("http://%61:b@h:1", "http://h:1", Some("Basic YTpi")),
        ] {
            let text = format!("clusters:\n- cluster: {{server: '{given}'}}\nusers:\n- user: {{token: t}}\n");
            let access = Access::from_kubeconfig_text(&text, Path::new(""), None).unwrap();
            assert_eq!(access.server, server);
            assert_eq!(access.bearer().unwrap(), expect.map(HeaderValue::from_static), "{given}");
        }
    }

    #[test]
    fn a_token_may_have_any_letter() {
        let text = "clusters:\n- cluster: {server: 'https://h'}\nusers:\n- user: {token: clé}\n";
        let access = Access::from_kubeconfig_text(text, Path::new(""), None).unwrap();
        assert_eq!(access.bearer().unwrap().unwrap().as_bytes(), "Bearer clé".as_bytes());
    }

    #[test]
    fn who_is_to_act_as_another_does_not_act_as_themselves() {
        let read = |user: &str| {
            Access::from_kubeconfig_text(&TEXT.replace("token: abc", user), Path::new(""), Some("b"))
        };
        let access = read("as: nobody").unwrap();
        assert_eq!(access.impersonation.len(), 1);
        assert!(access.anonymous().impersonation.is_empty());
        for user in ["as-uid: u", "as-groups: [g]", "as-user-extra: {k: [v]}", r#"as: "a\nb""#] {
            assert!(matches!(read(user), Err(KubeconfigError::Invalid { .. })), "{user}");
        }
    }

    #[test]
    fn an_auth_provider_is_refused() {
        let text = TEXT.replace("token: abc", "auth-provider: {name: oidc}");
        let refused = Access::from_kubeconfig_text(&text, Path::new(""), Some("b"));
        assert!(matches!(refused, Err(KubeconfigError::Unsupported { .. })));
    }

    #[test]
    fn contexts() {
        let dir = Path::new("/dir");
        let a = Access::from_kubeconfig_text(TEXT, dir, None).unwrap();
        assert_eq!(a.server, "https://127.0.0.1:6443");
        assert_eq!(a.certificate_authority, Some(Secret::Inline(b"PEM".to_vec())));
        assert_eq!(a.client_certificate, Some(Secret::File("/dir/u.crt".into())));
        assert_eq!(a.client_key, Some(Secret::File("/etc/u.key".into())));
        assert_eq!((a.tls_server_name.as_str(), a.namespace.as_str()), ("kubernetes", "default"));
        let b = Access::from_kubeconfig_text(TEXT, dir, Some("b")).unwrap();
        assert_eq!(b.token, Some(Secret::File("/dir/token".into())));
        assert!(b.insecure_skip_tls_verify);
        assert_eq!(b.namespace, "ns");
        let missing = Access::from_kubeconfig_text(TEXT, dir, Some("x")).unwrap_err();
        assert_eq!(missing.to_string(), "the kubeconfig has no context \"x\"");
    }

    #[test]
    fn a_clusters_proxy_comes_before_that_of_the_environment() {
        let text = TEXT.replace("tls-server-name: kubernetes", "proxy-url: 'http://p:3128'");
        let access = Access::from_kubeconfig_text(&text, Path::new(""), None).unwrap();
        assert_eq!(access.or_proxy_of_environment().proxy_url, "http://p:3128");
    }
}
