//! Runs exec credential plugins, with the terminal if they ask for it, and within the kuberc's policy.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use client::{ExecCredentials, Plugin};
use futures::FutureExt as _;
use go_compat::{is_print, quote};
use tree::{Value, json};

use crate::error::path_error;
use crate::settings::{self, items, paths, text, texts};
use crate::{Result, fail};

const VERSIONS: [&str; 2] = ["client.authentication.k8s.io/v1", "client.authentication.k8s.io/v1beta1"];

/// What limits a plugin in this command.
#[derive(Default)]
pub struct PluginRules {
    pub policy: PluginPolicy,
    /// The command reads its input from standard input, so a plugin must not.
    pub is_stdin_in_use: bool,
}

/// Which credential plugins may run.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum PluginPolicy {
    #[default]
    AllowAll,
    DenyAll,
    /// Names or paths of programs.
    Allowlist(Vec<String>),
}

impl PluginPolicy {
    /// `found` is where `command` is, if it exists.
    fn check(&self, command: &str, found: Option<&Path>) -> Result<(), String> {
        let entries = match self {
            PluginPolicy::AllowAll => return Ok(()),
            PluginPolicy::DenyAll => {
                return Err(format!("plugin {} not allowed: policy set to \"DenyAll\"", quote(command)));
            }
            PluginPolicy::Allowlist(entries) => entries,
        };
        let permits =
            |entry: &String| entry == command || (found.is_some() && find(entry).as_deref() == found);
        match found {
            _ if entries.iter().any(permits) => Ok(()),
            Some(path) => Err(format!(
                "plugin path {} is not permitted by the credential plugin allowlist",
                quote(&path.to_string_lossy())
            )),
            None => Err(format!(
                "plugin path {0} cannot be resolved for credential plugin allowlist check: exec: {0}: \
                 executable file not found in $PATH",
                quote(command)
            )),
        }
    }
}

/// As in Go, a name is not found through a relative entry of `PATH`.
fn find(command: &str) -> Option<PathBuf> {
    paths::find_program(command).filter(|path| command.contains('/') || path.is_absolute())
}

/// The plugin for a user's `exec` section. `cluster` is the value for `spec.cluster`.
pub fn plugin(exec: &Value, cluster: Value, rules: PluginRules) -> Result<Plugin> {
    let version = text(exec, "apiVersion");
    if !VERSIONS.contains(&version) {
        fail!("exec plugin: invalid apiVersion {}", quote(version));
    }
    let program = Arc::new(Program { exec: exec.clone(), cluster, rules });
    Ok(Plugin::with_runner(move || program.clone().run().boxed()))
}

struct Program {
    exec: Value,
    cluster: Value,
    rules: PluginRules,
}

impl Program {
    async fn run(self: Arc<Self>) -> Result<ExecCredentials, String> {
        let exec = &self.exec;
        let (name, version) = (text(exec, "command"), text(exec, "apiVersion"));
        let (is_terminal, is_in_use) = (std::io::stdin().is_terminal(), self.rules.is_stdin_in_use);
        let is_interactive = is_interactive(text(exec, "interactiveMode"), is_terminal, is_in_use)
            .map_err(|why| format!("exec plugin cannot support interactive mode: {why}"))?;
        let found = find(name);
        self.rules.policy.check(name, found.as_deref())?;
        let path = found.or_else(|| name.contains('/').then(|| name.into()));
        let path = path.ok_or_else(|| not_found(name, text(exec, "installHint")))?;

        let mut request =
            json!({"kind": "ExecCredential", "apiVersion": version, "spec": {"interactive": is_interactive}});
        if exec["provideClusterInfo"] == true {
            request["spec"]["cluster"] = self.cluster.clone();
        }
        let failed = |why| format!("exec: {}", path_error("fork/exec", &path, &why));
        let child = tokio::process::Command::new(&path)
            .args(texts(exec, "args"))
            .envs(items(exec, "env").iter().map(|variable| (text(variable, "name"), text(variable, "value"))))
            .env("KUBERNETES_EXEC_INFO", request.to_string())
            .stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() })
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let output = child.wait_with_output().await.map_err(failed)?;
        if !output.status.success() {
            let code = output.status.code().unwrap_or(-1);
            return Err(format!("exec: executable {name} failed with exit code {code}"));
        }
        let status = read_status(&output.stdout, version)?;
        ExecCredentials::from_status(&status).map_err(|why| format!("exec plugin {why}"))
    }
}

fn is_interactive(mode: &str, is_terminal: bool, is_in_use: bool) -> Result<bool, &'static str> {
    match mode {
        "Always" if !is_terminal => Err("standard input is not a terminal"),
        "Always" if is_in_use => Err("standard input is unavailable: used by stdin resource manifest reader"),
        _ => Ok(mode != "Never" && is_terminal && !is_in_use),
    }
}

fn not_found(name: &str, hint: &str) -> String {
    let mut message = format!(
        "exec: executable {name} not found\n\n\
         It looks like you are trying to use a client-go credential plugin that is not installed.\n\n\
         To learn more about this feature, consult the documentation available at:\n      \
         https://kubernetes.io/docs/reference/access-authn-authz/authentication/#client-go-credential-plugins"
    );
    if !hint.is_empty() {
        message.push_str("\n\n");
    }
    for character in hint.chars() {
        if is_print(character) || character.is_whitespace() {
            message.push(character);
        } else {
            message.push_str(&format!("U+{:04X}", u32::from(character)));
        }
    }
    message
}

/// The `status` of what a plugin printed.
fn read_status(printed: &[u8], version: &str) -> Result<Value, String> {
    let response = settings::parse(printed).map_err(|why| format!("decoding stdout: {why}"))?;
    let (kind, returned, status) =
        (text(&response, "kind"), text(&response, "apiVersion"), &response["status"]);
    if !["", "ExecCredential"].contains(&kind) {
        return Err(format!(
            "decoding stdout: no kind {} is registered for version {}",
            quote(kind),
            quote(returned)
        ));
    }
    if returned.is_empty() {
        return Err("decoding stdout: Object 'apiVersion' is missing".into());
    }
    if returned != version {
        return Err(format!(
            "exec plugin is configured to use API version {version}, plugin returned version {returned}"
        ));
    }
    let problem =
        match ["token", "clientCertificateData", "clientKeyData"].map(|it| text(status, it).is_empty()) {
            _ if status.is_null() => "didn't return a status field",
            [true, true, true] => "didn't return a token or cert/key pair",
            [_, true, false] | [_, false, true] => "returned only certificate or key, not both",
            _ => return Ok(status.clone()),
        };
    Err(format!("exec plugin {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_gets_the_terminal_only_if_it_is_free() {
        for (mode, is_terminal, is_in_use, expect) in [
            ("Never", true, false, Some(false)),
            ("IfAvailable", true, false, Some(true)),
            ("IfAvailable", true, true, Some(false)),
            ("IfAvailable", false, false, Some(false)),
            ("Always", true, false, Some(true)),
            ("Always", true, true, None),
            ("Always", false, false, None),
        ] {
            assert_eq!(is_interactive(mode, is_terminal, is_in_use).ok(), expect, "{mode}");
        }
    }

    #[test]
    fn an_allowlist_matches_a_name_or_where_it_is_found() {
        let shell = find("sh").unwrap();
        for (entry, command, found, is_allowed) in [
            ("sh", "sh", Some(shell.as_path()), true),
            ("sh", shell.to_str().unwrap(), Some(&shell), true),
            (shell.to_str().unwrap(), "sh", Some(&shell), true),
            ("sh", "/elsewhere/sh", Some(Path::new("/elsewhere/sh")), false),
            ("no-such-program", "nor-this-one", None, false),
        ] {
            let policy = PluginPolicy::Allowlist(vec![entry.into()]);
            assert_eq!(policy.check(command, found).is_ok(), is_allowed, "{entry} {command}");
        }
        assert!(PluginPolicy::DenyAll.check("sh", Some(&shell)).is_err());
    }

    #[test]
    fn errors_about_the_output_do_not_repeat_it() {
        for (printed, expect) in [
            ("secret", "json parse error"),
            ("status: {token: secret}", "'apiVersion' is missing"),
            ("{apiVersion: w, status: {token: secret}}", "plugin returned version w"),
            ("apiVersion: v", "didn't return a status field"),
            ("{apiVersion: v, status: {}}", "didn't return a token"),
            ("{apiVersion: v, status: {clientKeyData: secret}}", "not both"),
        ] {
            let error = read_status(printed.as_bytes(), "v").unwrap_err();
            assert!(error.contains(expect) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn an_install_hint_cannot_control_the_terminal() {
        assert!(not_found("a", "one\n\u{1b}[2J").ends_with("\n\none\nU+001B[2J"));
    }
}
