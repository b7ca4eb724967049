//! Finds out what a machine's next start would do. That runs in a process of its own, which may be another program.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use machine::resolve::arguments::{Source, Sources};
use machine::resolve::cluster_settings;
use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};
use settings::{ClusterSettings, Settings};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(120);

/// The output of `corten config preview`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Preview {
    pub version: String,
    /// The values of the cluster-wide keys.
    pub settings: ClusterSettings,
    /// For each key that the machine sets itself, where it does.
    pub own_keys: BTreeMap<String, String>,
    pub upgrade_keys: Vec<String>,
}

impl Preview {
    pub fn new(settings: &Settings, sources: &Sources) -> Preview {
        let place = |key: &str, source: &Source| match source {
            Source::Flag => Some(format!("the flag --{key}")),
            Source::Environment => Some("the environment".to_owned()),
            Source::File(place) => Some(place.clone()),
            Source::Cluster => None,
        };
        let own =
            sources.settings.iter().filter_map(|(key, it)| Some((key.clone(), place(key, &it.source)?)));
        Preview {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            settings: cluster_settings::effective(settings),
            own_keys: own.collect_map(),
            upgrade_keys: settings.node.upgrade_key.clone(),
        }
    }

    /// Asks `program` about a start with these flags of `up`.
    ///
    /// # Errors
    /// If that start would fail validation.
    pub(super) async fn of(
        program: &Path,
        arguments: &[String],
        of_cluster: Option<&ClusterSettings>,
    ) -> Result<Preview> {
        let mut command = Command::new(program);
        command.args(["config", "preview"]);
        if let Some(values) = of_cluster {
            command.arg(format!("--cluster-settings={}", serde_json::to_string(values)?));
        }
        let output = run(command.arg("--").args(arguments), TIMEOUT).await?;
        serde_json::from_str(&output).context("it does not respond as corten does")
    }
}

/// Returns what a program prints. An error has the end of its standard error.
pub(super) async fn run(command: &mut Command, timeout: Duration) -> Result<String> {
    const MAX_ERROR_LINES: usize = 6;
    const MAX_ERROR_CHARS: usize = 2000;
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    command.stdin(Stdio::null()).kill_on_drop(true);
    let attempts = async {
        loop {
            match command.output().await {
                // Another thread has forked while the program was being written.
                Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                output => return output,
            }
        }
    };
    let output = tokio::time::timeout(timeout, attempts).await;
    let output =
        output.ok().with_context(|| format!("{program} has not ended within {} s", timeout.as_secs()))?;
    let output = output.with_context(|| format!("running {program}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let lines = Vec::from_iter(errors.lines().map(|line| line.trim_start_matches("corten: ")));
        let end = lines[lines.len().saturating_sub(MAX_ERROR_LINES)..].join("; ");
        match String::from_iter(end.chars().take(MAX_ERROR_CHARS)) {
            end if end.is_empty() => bail!("{program} has failed ({})", output.status),
            end => bail!(end),
        }
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
