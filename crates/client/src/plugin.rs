//! Exec credential plugins (`client.authentication.k8s.io`): programs that a kubeconfig names under `exec`,
//! and that print a token or a certificate.
//!
//! **Invariant:** one run serves all waiting requests, and outlives them up to a timeout. A plugin's output,
//! arguments and environment never appear in an error. With [`Plugin::with_runner`], the timeout and the
//! errors are the caller's.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use apimachinery::clock::Clock as _;
use apimachinery::time;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use jiff::Timestamp;
use linux::time::SystemClock;
use rustls::client::ResolvesClientCert;
use serde::Deserialize;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tree::{Value, json};

use crate::transport::tls;
use crate::{Access, Secret, TransportError};

const V1: &str = "client.authentication.k8s.io/v1";
const V1BETA1: &str = "client.authentication.k8s.io/v1beta1";
const KIND: &str = "ExecCredential";
/// A run that takes longer is killed, because all requests wait for it and no other run starts.
const RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum output of a plugin, in bytes.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// The `exec` section of a kubeconfig user.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Exec {
    api_version: String,
    command: String,
    args: Vec<String>,
    env: Vec<Variable>,
    install_hint: String,
    provide_cluster_info: bool,
    interactive_mode: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Variable {
    name: String,
    value: String,
}

impl Exec {
    fn check(&self) -> Result<(), String> {
        let (version, mode) = (self.api_version.as_str(), self.interactive_mode.as_str());
        if self.command.is_empty() {
            return Err("exec needs a command".to_owned());
        }
        if self.env.iter().any(|variable| variable.name.is_empty()) {
            return Err("an environment variable of exec has no name".to_owned());
        }
        match (version, mode) {
            (V1 | V1BETA1, "Never" | "IfAvailable") | (V1BETA1, "") => Ok(()),
            (V1 | V1BETA1, _) => {
                Err(format!("interactiveMode of exec must be Never or IfAvailable, not {mode:?}"))
            }
            _ => Err(format!("apiVersion of exec must be {V1} or {V1BETA1}, not {version:?}")),
        }
    }
}

/// A plugin and its cached credentials. Clones share both.
#[derive(Clone)]
pub struct Plugin {
    source: Source,
    last: Arc<Mutex<Option<Run>>>,
}

#[derive(Clone)]
enum Source {
    Program(Arc<Program>),
    Runner(Arc<dyn Fn() -> BoxFuture<'static, Result<ExecCredentials, String>> + Send + Sync>),
}

/// Holds `None` until the program has exited.
type Run = watch::Receiver<Option<Result<Arc<ExecCredentials>, String>>>;

impl std::fmt::Debug for Plugin {
    /// Arguments and variables may be secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.source {
            Source::Program(program) => write!(f, "{}", program.path.display()),
            Source::Runner(_) => f.write_str("runner"),
        }
    }
}

impl Plugin {
    /// A command with a slash is relative to `directory`; others are looked for in `PATH`.
    pub(crate) fn new(exec: &Exec, directory: &Path) -> Result<Plugin, String> {
        exec.check()?;
        let path = if exec.command.contains('/') {
            directory.join(&exec.command)
        } else {
            PathBuf::from(&exec.command)
        };
        Ok(Plugin {
            source: Source::Program(Arc::new(Program { exec: exec.clone(), path, cluster: None })),
            last: Arc::default(),
        })
    }

    /// A plugin that the caller runs, whenever there are no valid credentials. There is no timeout, so that
    /// `runner` can wait for a user to log in.
    pub fn with_runner(
        runner: impl Fn() -> BoxFuture<'static, Result<ExecCredentials, String>> + Send + Sync + 'static,
    ) -> Plugin {
        Plugin { source: Source::Runner(Arc::new(runner)), last: Arc::default() }
    }

    /// The plugin for one server; `cluster` is the value for `spec.cluster`. With `provideClusterInfo` the
    /// credentials may be specific to that server, so the result does not share this plugin's cache.
    pub fn for_cluster(&self, mut cluster: Value) -> Plugin {
        let program = match &self.source {
            Source::Program(program) if program.exec.provide_cluster_info => program,
            _ => return self.clone(),
        };
        if let Some(fields) = cluster.as_object_mut() {
            fields.retain(|_, field| field.as_str() != Some("") && field.as_bool() != Some(false));
        }
        let program = Program { cluster: Some(cluster), ..Program::clone(program) };
        Plugin { source: Source::Program(Arc::new(program)), last: Arc::default() }
    }

    /// Credentials for a request: the cached ones while they are valid, or else those of a new run, which all
    /// waiters share.
    pub async fn credentials(&self) -> Result<Arc<ExecCredentials>, TransportError> {
        let mut run = self.run();
        let outcome = run.wait_for(Option::is_some).await.ok().and_then(|outcome| (*outcome).clone());
        let outcome = outcome.unwrap_or_else(|| Err("was cancelled".to_owned()));
        let outcome = outcome.map_err(|why| match self.source {
            Source::Program(_) => format!("exec: executable {self:?} {why}"),
            Source::Runner(_) => why,
        });
        outcome.map_err(|why| TransportError::config("getting credentials", why))
    }

    fn run(&self) -> Run {
        let counts = |run: &&Run| match &*run.borrow() {
            None => run.has_changed().is_ok(),
            // An external program uses the system clock, not the injected one.
            Some(outcome) => outcome.as_ref().is_ok_and(|issued| issued.is_good(SystemClock.now())),
        };
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = last.as_ref().filter(counts) {
            return run.clone();
        }
        let (sender, run) = watch::channel(None);
        let source = self.source.clone();
        // The run outlives the request. Otherwise a plugin that is slower than the request timeout would
        // never succeed.
        tasks::spawn(async move {
            let issued = match source {
                Source::Program(program) => program.credentials().await,
                Source::Runner(runner) => runner().await,
            };
            sender.send_replace(Some(issued.map(Arc::new)));
        });
        last.insert(run).clone()
    }
}

#[derive(Clone)]
struct Program {
    exec: Exec,
    path: PathBuf,
    cluster: Option<Value>,
}

impl Program {
    async fn credentials(&self) -> Result<ExecCredentials, String> {
        let printed = tokio::time::timeout(RUN_TIMEOUT, self.output()).await;
        let printed = printed.map_err(|_| format!("did not exit within {} s", RUN_TIMEOUT.as_secs()))??;
        ExecCredentials::read(&printed, &self.exec.api_version)
    }

    /// Runs the plugin and returns its stdout. It inherits our stderr.
    async fn output(&self) -> Result<Vec<u8>, String> {
        let mut info =
            json!({"kind": KIND, "apiVersion": self.exec.api_version, "spec": {"interactive": false}});
        if let Some(cluster) = &self.cluster {
            info["spec"]["cluster"] = cluster.clone();
        }
        let mut command = Command::new(&self.path);
        command.args(&self.exec.args).stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0);
        command.envs(self.exec.env.iter().map(|variable| (&variable.name, &variable.value)));
        command.env("KUBERNETES_EXEC_INFO", info.to_string());
        let failed = |error: std::io::Error| match (error.kind(), self.exec.install_hint.trim()) {
            (ErrorKind::NotFound, "") => "not found".to_owned(),
            (ErrorKind::NotFound, hint) => format!("not found: {hint}"),
            _ => format!("failed: {error}"),
        };
        let mut running = ProcessGroupGuard(command.spawn().map_err(failed)?);
        let mut printed = Vec::new();
        if let Some(stdout) = running.0.stdout.take() {
            stdout.take(MAX_OUTPUT_BYTES + 1).read_to_end(&mut printed).await.map_err(failed)?;
        }
        if printed.len() as u64 > MAX_OUTPUT_BYTES {
            return Err(format!("printed more than {MAX_OUTPUT_BYTES} bytes"));
        }
        match running.0.wait().await.map_err(failed)?.code() {
            Some(0) => Ok(printed),
            Some(code) => Err(format!("failed with exit code {code}")),
            None => Err("was killed by a signal".to_owned()),
        }
    }
}

/// A child whose whole process group is killed on drop, because many plugins are scripts.
struct ProcessGroupGuard(Child);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        // The child has a PID only until it is reaped, and until then the PID cannot be reused.
        if let Some(leader) = self.0.id() {
            linux::process::kill_group(leader);
        }
    }
}

/// The credentials from one run of a plugin.
pub struct ExecCredentials {
    bearer: Option<HeaderValue>,
    identity: Option<Arc<dyn ResolvesClientCert>>,
    expires: Option<Timestamp>,
    refused: AtomicBool,
}

impl ExecCredentials {
    fn read(printed: &[u8], version: &str) -> Result<ExecCredentials, String> {
        let credential = serde_json::from_slice::<Value>(printed).map_err(|_| "printed no JSON")?;
        if credential["apiVersion"].as_str() != Some(version)
            || credential["kind"].as_str().is_some_and(|kind| kind != KIND)
        {
            return Err(format!("printed no {KIND} of {version}"));
        }
        ExecCredentials::from_status(&credential["status"])
    }

    /// Reads the `status` of an `ExecCredential`. The error says what the plugin printed, without its values.
    pub fn from_status(status: &Value) -> Result<ExecCredentials, String> {
        let field_text = |field: &str| status[field].as_str().filter(|text| !text.is_empty());
        let identity = match (field_text("clientCertificateData"), field_text("clientKeyData")) {
            (Some(certificate), Some(key)) => {
                let identity = tls::identity(certificate.as_bytes(), key.as_bytes());
                Some(identity.map_err(|_| "printed a certificate and a key that cannot be used")?)
            }
            (None, None) if field_text("token").is_some() => None,
            _ => return Err("printed neither a token nor a certificate with its key".to_owned()),
        };
        let token = field_text("token").map(|token| Secret::Inline(token.as_bytes().to_vec()));
        let bearer = Access { token, ..Access::default() }.bearer();
        let bearer = bearer.map_err(|_| "printed a token that is not a valid header value")?;
        let expires = match &status["expirationTimestamp"] {
            Value::Null => None,
            at => {
                Some(at.as_str().and_then(time::timestamp).ok_or("printed an invalid expirationTimestamp")?)
            }
        };
        Ok(ExecCredentials { bearer, identity, expires, refused: AtomicBool::new(false) })
    }

    fn is_good(&self, now: Timestamp) -> bool {
        !self.refused.load(Ordering::Relaxed) && self.expires.is_none_or(|at| now <= at)
    }

    /// Puts the token, if there is one, into a request's headers.
    pub fn authorize(&self, headers: &mut HeaderMap) {
        if let Some(bearer) = &self.bearer {
            headers.insert(header::AUTHORIZATION, bearer.clone());
        }
    }

    /// The client certificate, if there is one.
    pub fn identity(&self) -> Option<&Arc<dyn ResolvesClientCert>> {
        self.identity.as_ref()
    }

    /// Records the status of a response to these credentials. After a 401 they are not used again.
    pub fn record_status(&self, status: StatusCode) {
        if status == StatusCode::UNAUTHORIZED {
            self.refused.store(true, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_kubeconfig_may_say() {
        for (exec, expect) in [
            (json!({"apiVersion": V1, "command": "a", "interactiveMode": "Never"}), Some("a")),
            (json!({"apiVersion": V1, "command": "/a", "interactiveMode": "IfAvailable"}), Some("/a")),
            (json!({"apiVersion": V1BETA1, "command": "bin/a", "args": ["secret"]}), Some("/dir/bin/a")),
            (json!({"apiVersion": V1, "command": "a"}), None),
            (json!({"apiVersion": V1BETA1, "command": "a", "interactiveMode": "Always"}), None),
            (json!({"apiVersion": V1BETA1, "command": "a", "env": [{"value": "v"}]}), None),
            (json!({"apiVersion": V1BETA1}), None),
            (json!({"apiVersion": "client.authentication.k8s.io/v1alpha1", "command": "a"}), None),
        ] {
            let read: Exec = tree::from_value(&exec).unwrap();
            let shown = Plugin::new(&read, Path::new("/dir")).ok().map(|plugin| format!("{plugin:?}"));
            assert_eq!(shown.as_deref(), expect, "{exec}");
        }
    }

    #[test]
    fn what_a_plugin_may_print() {
        let now = time::timestamp("2030-01-01T00:00:00Z").unwrap();
        let check = |credential: Value, is_good: Option<bool>| {
            let read = ExecCredentials::read(credential.to_string().as_bytes(), V1);
            assert_eq!(read.as_ref().ok().map(|issued| issued.is_good(now)), is_good, "{credential}");
            assert!(!read.err().unwrap_or_default().contains("secret"), "{credential}");
        };
        for (status, is_good) in [
            (json!({"token": "secret", "expirationTimestamp": null}), Some(true)),
            (json!({"token": "secret", "expirationTimestamp": "2030-01-01T00:00:00Z"}), Some(true)),
            (json!({"token": "secret", "expirationTimestamp": "2030-01-01T00:59:59+01:00"}), Some(false)),
            (json!({"token": "secret", "expirationTimestamp": "secret"}), None),
            (json!({"token": "secret\nsecret"}), None),
            (json!({"token": "secret", "clientKeyData": "secret"}), None),
            (json!({"clientCertificateData": "secret", "clientKeyData": "secret"}), None),
            (json!({"token": ""}), None),
            (json!("secret"), None),
        ] {
            check(json!({"apiVersion": V1, "kind": KIND, "status": status}), is_good);
        }
        check(json!({"apiVersion": V1BETA1, "kind": KIND, "status": {"token": "secret"}}), None);
        check(json!({"apiVersion": V1, "kind": "Pod", "status": {"token": "secret"}}), None);
    }
}
