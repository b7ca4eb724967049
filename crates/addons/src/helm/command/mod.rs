//! Builds Helm's command lines, and the files that they name. They are the same on the host and in a Job.
//!
//! Users' text is in a file, after the `=` of a flag, or after `--`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use apimachinery::percent;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ordered::CollectOrdered;
use tree::{Value, json};
use url::Url;

use super::inputs::Inputs;
use super::objects::HelmChart;
use super::plan::Operation;
use super::release::Location;
use super::source::Source;
use super::values::{self, SetValue};

/// The folder of an [`Invocation`]'s files.
pub const INPUT: &str = "/input";
/// The only folder in which Helm may write.
pub const SCRATCH: &str = "/tmp";
pub const ARCHIVE: &str = "chart.tgz";
/// This file must also be in [`SCRATCH`], which is Helm's cache of repositories.
pub const INDEX: &str = "source-index.yaml";
/// The name of the only repository that Helm knows.
const REPOSITORY: &str = "source";
/// The only key under which Helm looks for Docker Hub's credentials.
const DOCKER_HUB_LOGIN: &str = "https://index.docker.io/v1/";

/// Helm runs as this ServiceAccount, which is a cluster administrator. It is not in the HelmChart's namespace, as it
/// is in k3s, where every user who can create a pod there can use it.
pub const ACCOUNT_NAMESPACE: &str = "kube-system";
pub const ACCOUNT: &str = "corten-helm";

/// Helm gets these from Corten's environment, in either case.
const PROXY_VARIABLES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

pub struct Request<'a> {
    pub chart: &'a HelmChart,
    pub inputs: &'a Inputs,
    pub operation: Operation,
    pub location: &'a Location,
    pub timeout: Duration,
    /// Helm 3 lacks it.
    pub has_server_side_apply: bool,
    /// Whether the release's last revision used it.
    pub was_server_side: bool,
}

#[derive(Default)]
pub struct Invocation {
    /// By their names in [`INPUT`].
    pub files: BTreeMap<String, Vec<u8>>,
    pub environment: BTreeMap<String, String>,
    /// The arguments of each run of Helm. A failure ends the sequence.
    pub commands: Vec<Vec<String>>,
    /// When Helm is killed. Its own timeout applies to each hook separately.
    pub deadline: Duration,
}

impl Invocation {
    /// Returns the file's path.
    pub fn add_file(&mut self, name: &str, content: impl Into<Vec<u8>>) -> String {
        self.files.insert(name.to_owned(), content.into());
        format!("{INPUT}/{name}")
    }
}

pub fn proxy_environment() -> BTreeMap<String, String> {
    let value = |name: &str| {
        [name, &name.to_lowercase()]
            .into_iter()
            .find_map(|it| std::env::var(it).ok().filter(|it| !it.is_empty()))
    };
    PROXY_VARIABLES.into_iter().filter_map(|name| Some((name.to_owned(), value(name)?))).collect_map()
}

/// Without a source, the release is uninstalled. A static chart must have been read.
pub fn build(request: &Request, source: Option<Source>) -> Result<Invocation> {
    let environment = [
        ("HELM_DRIVER", request.location.driver.name().to_owned()),
        ("HELM_REPOSITORY_CONFIG", format!("{INPUT}/repositories.yaml")),
        ("HELM_REGISTRY_CONFIG", format!("{INPUT}/registries.json")),
        ("HELM_REPOSITORY_CACHE", SCRATCH.to_owned()),
        ("HELM_CACHE_HOME", format!("{SCRATCH}/cache")),
        ("HELM_CONFIG_HOME", format!("{SCRATCH}/config")),
        ("KUBECACHEDIR", format!("{SCRATCH}/kube")),
    ];
    let mut invocation = Invocation {
        environment: environment.into_iter().map(|(name, value)| (name.to_owned(), value)).collect_map(),
        deadline: 6 * request.timeout + Duration::from_secs(600),
        ..Invocation::default()
    };
    let verb: &[&str] = match request.operation {
        // After a first install has failed, an upgrade would skip the install hooks. `--replace` deletes nothing.
        Operation::Install => &["install", "--replace"],
        // Without any values, Helm would keep those of the last revision.
        Operation::Upgrade => &["upgrade", "--reset-values"],
        Operation::Uninstall => &["uninstall", "--wait"],
    };
    let mut arguments = Vec::from_iter(verb.iter().map(|word| (*word).to_owned()));
    arguments.push(format!("--namespace={}", request.location.namespace));
    arguments.push(format!("--timeout={}", go_compat::format_std_duration(request.timeout)));
    let mut operands = vec!["--".to_owned(), request.chart.name().to_owned()];
    if let Some(source) = source {
        arguments.extend(apply_flags(request));
        arguments.extend(values_flags(request, &mut invocation)?);
        operands.push(add_source(request, source, &mut invocation, &mut arguments)?);
    }
    invocation.commands.push([arguments, operands].concat());
    Ok(invocation)
}

fn apply_flags(request: &Request) -> impl Iterator<Item = String> {
    let (spec, is_install) = (&request.chart.spec, request.operation == Operation::Install);
    let mode = request.inputs.server_side(spec);
    let is_server_side = mode == "true" || (mode == "auto" && (is_install || request.was_server_side));
    let (is_possible, forces) = (request.has_server_side_apply, request.inputs.forces_conflicts(spec));
    let flags = [
        ("--create-namespace", spec.create_namespace && is_install),
        ("--take-ownership", spec.take_ownership),
        ("--server-side=true", is_possible && mode == "true"),
        ("--server-side=false", is_possible && mode == "false"),
        // Helm refuses it with client-side apply, which has no conflicts.
        ("--force-conflicts", is_possible && is_server_side && forces),
    ];
    given(flags)
}

fn given<const N: usize>(flags: [(&'static str, bool); N]) -> impl Iterator<Item = String> {
    flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag.to_owned())
}

fn values_flags(request: &Request, invocation: &mut Invocation) -> Result<Vec<String>> {
    let mut flags = Vec::new();
    for (index, file) in values::files(request.chart, request.inputs)?.into_iter().enumerate() {
        let path = invocation.add_file(&format!("{index}-{}", file.origin), file.text);
        flags.push(format!("--values={path}"));
    }
    for (index, (key, value)) in request.chart.spec.set.iter().enumerate() {
        flags.push(match values::set_value(key, value)? {
            SetValue::Typed(value) => format!("--set={key}={value}"),
            SetValue::List(list) => format!("--set-string={key}={list}"),
            SetValue::Text(text) => {
                format!("--set-file={key}={}", invocation.add_file(&format!("set-{index}"), text))
            }
        });
    }
    Ok(flags)
}

/// Returns Helm's argument for the chart.
fn add_source(
    request: &Request,
    source: Source,
    invocation: &mut Invocation,
    flags: &mut Vec<String>,
) -> Result<String> {
    let spec = &request.chart.spec;
    let version = Some(spec.version.trim()).filter(|it| !it.is_empty()).map(|it| format!("--version={it}"));
    match source {
        Source::Archive(archive) => Ok(invocation.add_file(ARCHIVE, archive)),
        Source::Static(path) => bail!("{} has not been read", path.display()),
        Source::OfImage(chart) => {
            flags.extend(version);
            Ok(chart)
        }
        Source::Registry(url) => {
            let access = Access::of(request, url, invocation)?;
            invocation.add_file("registries.json", access.registry_config(request)?.to_string());
            flags.extend(version.into_iter().chain(access.flags(request)));
            Ok(access.url.into())
        }
        Source::Repository { url, chart } => {
            // `--repo` would need the password as an argument.
            let access = Access::of(request, url, invocation)?;
            access.add_repository(request, invocation)?;
            invocation.commands.push(vec!["repo".to_owned(), "update".to_owned()]);
            flags.extend(version.into_iter().chain(access.flags(request)));
            Ok(format!("{REPOSITORY}/{chart}"))
        }
        Source::Download(url) => {
            // As the only chart of a repository, the URL gets the credentials, and its query is in no argument.
            let access = Access::of(request, url, invocation)?;
            access.add_repository(request, invocation)?;
            let entry = json!({"apiVersion": "v2", "name": "chart", "version": "1.0.0", "urls": [access.url.as_str()]});
            invocation
                .add_file(INDEX, json!({"apiVersion": "v1", "entries": {"chart": [entry]}}).to_string());
            flags.extend(access.flags(request));
            Ok(format!("{REPOSITORY}/chart"))
        }
    }
}

/// How Helm reaches a server.
struct Access {
    /// Without a user and password.
    url: Url,
    login: Option<(String, String)>,
    /// The paths of files, by Helm's flags for them.
    tls_files: BTreeMap<&'static str, String>,
}

impl Access {
    fn of(request: &Request, mut url: Url, invocation: &mut Invocation) -> Result<Access> {
        let (chart, inputs) = (request.chart, request.inputs);
        let mut login = url_login(&url);
        // Both fail only for a URL without a host.
        let _ = (url.set_username(""), url.set_password(None));
        let mut tls_files = BTreeMap::new();
        let name = &chart.spec.auth_secret.name;
        if !name.is_empty() {
            let secret = inputs.secret(chart, name).context("authSecret")?;
            let pair = |first, second| anyhow::Ok(secret.text(first)?.zip(secret.text(second)?));
            let context = || format!("authSecret: the Secret {name}");
            let (basic, tls) = (pair("username", "password"), pair("tls.crt", "tls.key"));
            let (basic, tls) = (basic.with_context(context)?, tls.with_context(context)?);
            if basic.is_none() && tls.is_none() {
                bail!("{} needs the keys username and password, or tls.crt and tls.key", context());
            }
            login = basic.map(|(user, password)| (one_line(&user), one_line(&password))).or(login);
            if let Some((certificate, key)) = tls {
                tls_files.insert("--cert-file", invocation.add_file("tls.crt", certificate));
                tls_files.insert("--key-file", invocation.add_file("tls.key", key));
            }
        }
        let cas = trusted_cas(request)?;
        if !cas.trim().is_empty() {
            tls_files.insert("--ca-file", invocation.add_file("repo-ca.pem", cas));
        }
        Ok(Access { url, login, tls_files })
    }

    fn flags(&self, request: &Request) -> Vec<String> {
        let spec = &request.chart.spec;
        let switches = [
            ("--insecure-skip-tls-verify", spec.insecure_skip_tls_verify),
            ("--plain-http", spec.plain_http),
        ];
        self.tls_files.iter().map(|(flag, path)| format!("{flag}={path}")).chain(given(switches)).collect()
    }

    fn add_repository(&self, request: &Request, invocation: &mut Invocation) -> Result<()> {
        let (spec, (username, password)) = (&request.chart.spec, self.login.clone().unwrap_or_default());
        let file = |flag| self.tls_files.get(flag).cloned().unwrap_or_default();
        let repository = json!({
            "name": REPOSITORY, "url": self.url.as_str(), "username": username, "password": password,
            "caFile": file("--ca-file"), "certFile": file("--cert-file"), "keyFile": file("--key-file"),
            "insecure_skip_tls_verify": spec.insecure_skip_tls_verify,
            "pass_credentials_all": spec.auth_pass_credentials,
        });
        invocation.add_file("repositories.yaml", json!({"repositories": [repository]}).to_string());
        // A repository's index may point into a registry.
        invocation.add_file("registries.json", json!({"auths": docker_logins(request)?}).to_string());
        Ok(())
    }

    fn registry_config(&self, request: &Request) -> Result<Value> {
        let mut logins = docker_logins(request)?;
        if let Some((user, password)) = &self.login {
            let server = match self.url.authority() {
                "docker.io" | "registry-1.docker.io" => DOCKER_HUB_LOGIN,
                server => server,
            };
            logins[server] = json!({"auth": STANDARD.encode(format!("{user}:{password}"))});
        }
        Ok(json!({"auths": logins}))
    }
}

pub fn url_login(url: &Url) -> Option<(String, String)> {
    let [user, password] = [url.username(), url.password().unwrap_or_default()].map(percent::decode_or_keep);
    (!user.is_empty() || !password.is_empty()).then_some((user, password))
}

/// A file from which a Secret was created mostly ends with a line break.
pub fn one_line(text: &str) -> String {
    text.trim_end_matches(['\r', '\n']).to_owned()
}

fn trusted_cas(request: &Request) -> Result<String> {
    let (spec, namespace) = (&request.chart.spec, request.chart.namespace());
    let (mut cas, name) = (vec![spec.repo_ca.clone()], &spec.repo_ca_config_map.name);
    if !name.is_empty() {
        let Some(map) = &request.inputs.ca_config_map else {
            bail!("repoCAConfigMap: there is no ConfigMap {name:?} in {namespace}");
        };
        for key in map.0.keys() {
            cas.extend(map.text(key).with_context(|| format!("repoCAConfigMap: the ConfigMap {name}"))?);
        }
    }
    Ok(cas.join("\n"))
}

/// Only the `auths` of a Docker configuration: its other keys name programs that Helm would run.
fn docker_logins(request: &Request) -> Result<Value> {
    let name = &request.chart.spec.docker_registry_secret.name;
    if name.is_empty() {
        return Ok(json!({}));
    }
    let secret = request.inputs.secret(request.chart, name).context("dockerRegistrySecret")?;
    let text = secret.text(".dockerconfigjson").ok().flatten().unwrap_or_default();
    let logins = text.parse::<Value>().unwrap_or_default()["auths"].clone();
    Some(logins).filter(Value::is_object).with_context(|| {
        format!(
            "dockerRegistrySecret: the Secret {name} needs a key .dockerconfigjson with `auths`; create it with \
             `kubectl create secret docker-registry`"
        )
    })
}

#[cfg(test)]
mod tests;
