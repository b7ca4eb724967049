//! Runs a credential provider plugin, and checks its response.
//!
//! **Invariant.** No error repeats the plugin's output, because errors become events.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

use ordered::StableSort;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

use super::config::{GoDuration, ProviderConfig};

const MAX_RESPONSE_BYTES: u64 = 1 << 20;
const MAX_STDERR_BYTES: u64 = 16 << 10;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Request<'a> {
    pub kind: &'static str,
    pub api_version: &'a str,
    pub image: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub service_account_token: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub service_account_annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Response {
    kind: String,
    api_version: String,
    pub cache_key_type: CacheKeyType,
    pub cache_duration: Option<GoDuration>,
    /// Logins by image pattern.
    pub auth: Option<BTreeMap<String, Login>>,
}

/// The images for which a response is reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize)]
pub enum CacheKeyType {
    Image,
    Registry,
    Global,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Login {
    pub username: String,
    pub password: String,
}

/// Kills a plugin and its children when the call fails, times out or is cancelled.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // A child that has been reaped has no ID.
        self.0.id().into_iter().for_each(linux::process::kill_group);
    }
}

/// The caller sets the timeout.
pub async fn run(program: &Path, config: &ProviderConfig, request: &Request<'_>) -> Result<Response, String> {
    let input = serde_json::to_vec(request).map_err(|error| error.to_string())?;
    let mut command = Command::new(program);
    command.args(&config.args).envs(config.env.iter().map(|variable| (&variable.name, &variable.value)));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut group = ProcessGroup(command.spawn().map_err(|error| format!("starting it: {error}"))?);
    let child = &mut group.0;
    let (Some(mut stdin), Some(stdout), Some(mut stderr)) =
        (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err("its pipes are missing".into());
    };
    let (mut output, mut complaint) = (Vec::new(), Vec::new());
    let write = async move {
        // A plugin need not read its request.
        let _ = stdin.write_all(&input).await;
        Ok(())
    };
    let read = async {
        match stdout.take(MAX_RESPONSE_BYTES + 1).read_to_end(&mut output).await {
            Ok(length) if length as u64 <= MAX_RESPONSE_BYTES => Ok(()),
            Ok(_) => Err(format!("its response is longer than {MAX_RESPONSE_BYTES} bytes")),
            Err(error) => Err(format!("reading its response: {error}")),
        }
    };
    let drain = async {
        let _ = (&mut stderr).take(MAX_STDERR_BYTES).read_to_end(&mut complaint).await;
        let _ = tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await;
        Ok(())
    };
    tokio::try_join!(write, read, drain)?;
    let status = child.wait().await.map_err(|error| format!("waiting for it: {error}"))?;
    if !status.success() {
        let secrets =
            config.env.iter().map(|variable| &variable.value).chain(&config.args).map(String::as_str);
        let text = redact(&complaint, secrets.chain([request.service_account_token]));
        tracing::debug!(provider = config.name, "a credential provider failed: {text}");
        return Err(format!("it ended with {status}; the kubelet logs its error output with -v 2"));
    }
    decode(&output, request.api_version)
}

/// Removes what the kubelet gave to the plugin from its error output.
fn redact<'a>(output: &[u8], secrets: impl Iterator<Item = &'a str>) -> String {
    let mut text = String::from_utf8_lossy(output).into_owned();
    if output.len() as u64 == MAX_STDERR_BYTES {
        // The cut may have gone through a secret.
        text.truncate(text.rfind('\n').unwrap_or_default());
    }
    let mut secrets: Vec<&str> = secrets.filter(|secret| !secret.is_empty()).collect();
    secrets.stable_sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets.iter().fold(text, |text, secret| text.replace(secret, "***"))
}

fn decode(output: &[u8], api_version: &str) -> Result<Response, String> {
    let response: Response = serde_json::from_slice(output).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        format!("its response is not a valid CredentialProviderResponse (line {line}, column {column})")
    })?;
    if response.kind != "CredentialProviderResponse" || response.api_version != api_version {
        return Err(format!("its response is not a CredentialProviderResponse of {api_version}"));
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_output_loses_its_secrets() {
        assert_eq!(
            redact(b"bad token abc.def, key b", ["b", "", "abc.def"].into_iter()),
            "***ad token ***, key ***"
        );
        let cut = format!("first\n{}abc.", "x".repeat(MAX_STDERR_BYTES as usize - 10));
        assert_eq!(redact(cut.as_bytes(), ["abc.def"].into_iter()), "first");
    }
}
