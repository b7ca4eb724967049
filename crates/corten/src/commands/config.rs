//! `corten config`: shows the settings that the next start would use, and changes those of the whole cluster.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Arg, Args, Subcommand};
use machine::resolve::arguments::{self, NOT_KEYS, Source, Sources};
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::resolve::{self, cluster_settings, up_flags};
use machine::service::Service;
use ordered::StableSort;
use rollout::model::{Change, Phase};
use rollout::preview::Preview;
use serde::Serialize;
use settings::{ClusterSettings, K3sKey, Settings, k3s_value, s3_secrets, saved_settings};

use super::Output;
use super::rollout::{RolloutFlags, Session, new_id};

#[derive(Subcommand)]
pub enum Command {
    /// Print each setting with its value and its source
    Show(Flags),
    /// Change settings on all servers, and restart them in turn; go back if one fails
    Set {
        /// Repeat a key to give it a list
        #[arg(value_name = "KEY=VALUE", required = true)]
        assignments: Vec<String>,
        #[command(flatten)]
        flags: RolloutFlags,
    },
    /// Return settings to their defaults on all servers, in the same way
    Unset {
        /// The settings' names
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        flags: RolloutFlags,
    },
    /// Validate the next start, for a rollout; other versions of Corten run this
    #[command(hide = true)]
    Preview {
        /// Use these instead of the saved ones
        #[arg(long, value_name = "JSON")]
        cluster_settings: Option<String>,
        /// The flags of `corten up`
        #[arg(last = true)]
        flags: Vec<OsString>,
    },
}

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    /// Use this configuration file, as `corten up --config` would
    #[arg(long, value_name = "FILE")]
    config: Option<String>,
    #[command(flatten)]
    output: Output,
    /// Flags of `corten up`, to see what they would change
    #[arg(value_name = "FLAGS", allow_hyphen_values = true, trailing_var_arg = true)]
    flags: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Row {
    key: String,
    values: Vec<String>,
    source: String,
}

/// The flags and settings that the next start would use.
pub struct NextStart {
    pub flags: up_flags::Flags,
    pub settings: Settings,
    /// The service whose flags these are.
    pub service: Option<Service>,
}

impl NextStart {
    /// Resolves these flags of `up`, or those of the installed service if there are none. Changes nothing.
    ///
    /// # Errors
    /// If that start would fail validation.
    pub fn of(which: &DataDirFlag, mut words: Vec<String>) -> Result<NextStart> {
        let service = Service::of(&which.directory()?).filter(|_| words.is_empty());
        match &service {
            Some(service) => words.clone_from(&service.arguments),
            None => words.extend(which.data_dir.iter().map(|root| format!("--data-dir={}", root.display()))),
        }
        let flags = up_flags::Flags::parse(&words.into_iter().map(OsString::from).collect::<Vec<_>>())?;
        let directory = flags.which.directory()?;
        let settings = resolve::resolve(&directory, directory.settings()?.as_ref(), &flags)?;
        Ok(NextStart { flags, settings, service })
    }
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Show(flags) => show(flags),
        Command::Set { assignments, flags } => {
            change(cluster_settings::parse_assignments(&assignments)?, &flags)
        }
        Command::Unset { keys, flags } => change(cluster_settings::parse_removals(&keys)?, &flags),
        Command::Preview { cluster_settings, flags } => preview(cluster_settings.as_deref(), &flags),
    }
}

fn change(changes: ClusterSettings, flags: &RolloutFlags) -> Result<ExitCode> {
    let session = Session::connect(&flags.which, "config")?;
    session.follow(session.begin(new_id(), Change::Settings(changes), flags)?, Phase::Done)
}

fn preview(of_cluster: Option<&str>, words: &[OsString]) -> Result<ExitCode> {
    let cluster_settings = of_cluster.map(serde_json::from_str).transpose()?;
    let flags = up_flags::Flags { cluster_settings, ..up_flags::Flags::parse(words)? };
    let directory = flags.which.directory()?;
    machine::container_runtime::builtin::refuse_obsolete_monitor(&directory)?;
    let settings = resolve::resolve(&directory, directory.settings()?.as_ref(), &flags)?;
    machine::preflight::check_machine(&settings)?;
    println!("{}", serde_json::to_string(&Preview::new(&settings, &flags.sources))?);
    Ok(ExitCode::SUCCESS)
}

fn show(own: Flags) -> Result<ExitCode> {
    let words = own.config.iter().map(|file| format!("--config={file}")).chain(own.flags).collect();
    let NextStart { flags, settings, service } = NextStart::of(&own.which, words)?;
    let directory = flags.which.directory()?;
    super::first_join::check(&directory, &flags)?;
    let flags = cluster_settings::apply(&flags, &settings.cluster_settings)?;
    let flag = if service.is_some() { "flag of the service" } else { "flag" };
    let mut rows = rows(&flags.sources, directory.settings_path().exists(), &settings, flag);
    if let Some(row) = rows.iter_mut().find(|row| row.key == "data-dir") {
        row.values = vec![directory.root.display().to_string()];
    }
    if own.output.is_json() {
        println!("{}", serde_json::to_string_pretty(&rows)?);
        return Ok(ExitCode::SUCCESS);
    }
    let keys = rows.iter().map(|row| row.key.len()).max().unwrap_or(0);
    let values = rows.iter().map(|row| row.values.join(",").len()).max().unwrap_or(0).min(40);
    println!("{:keys$}  {:values$}  SOURCE", "KEY", "VALUE");
    for row in &rows {
        let value = if row.values.is_empty() { "-".to_owned() } else { row.values.join(",") };
        println!("{:keys$}  {value:values$}  {}", row.key, row.source);
    }
    Ok(ExitCode::SUCCESS)
}

/// `flag` is how a value from the command line is labelled.
fn rows(sources: &Sources, exists: bool, requested: &Settings, flag: &str) -> Vec<Row> {
    let command = arguments::command::<up_flags::Flags>("up");
    let row = |arg: &Arg| {
        let key = arg.get_long().filter(|key| *key == "config" || !NOT_KEYS.contains(key))?;
        let (effective, default) = (saved_settings::values(requested, key), default_of(arg));
        let (values, source) = match (sources.settings.get(key), effective) {
            (Some(setting), effective) => {
                let source = match &setting.source {
                    Source::Flag => flag,
                    Source::Environment => "environment",
                    Source::File(place) => place,
                    Source::Cluster => "cluster",
                };
                // `--enable` can take an item out of the file's `disable`, and the other way round.
                let is_switch = ["enable", "disable"].contains(&key);
                let values = match effective {
                    _ if s3_secrets::is_secret(key) => vec![s3_secrets::HIDDEN.to_owned()],
                    effective if is_switch => effective.unwrap_or_default(),
                    _ => setting.values.clone(),
                };
                (values, source)
            }
            (None, Some(values)) if exists && values != default => (values, "data directory"),
            (None, effective) => (effective.unwrap_or(default), "default"),
        };
        Some(Row { key: key.to_owned(), values, source: source.to_owned() })
    };
    let mut rows: Vec<Row> = command.get_arguments().filter_map(row).collect();
    rows.extend(sources.without_effect.iter().filter_map(|(key, setting)| {
        let K3sKey::AlwaysSo(reason) = k3s_value(key, setting.values.last()?) else { return None };
        let place = if let Source::File(place) = &setting.source { place } else { flag };
        let source = format!("{place}; no effect: {reason}");
        Some(Row { key: key.clone(), values: setting.values.clone(), source })
    }));
    rows.stable_sort_by(|a, b| a.key.cmp(&b.key));
    rows
}

/// The flag's default value, or the `[default: …]` in its help.
fn default_of(arg: &Arg) -> Vec<String> {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    match help.split_once("[default: ") {
        Some((_, rest)) => {
            vec![rest.split([']', ';']).next().unwrap_or_default().trim_matches('"').to_owned()]
        }
        None => arg.get_default_values().iter().map(|value| value.to_string_lossy().into_owned()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn show_refuses_a_file_with_which_the_machine_cannot_join() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            flags: Flags,
        }
        let temporary = tempfile::tempdir().unwrap();
        let [file, data] = ["c.yaml", "d"].map(|name| temporary.path().join(name).display().to_string());
        for (keys, expected) in [
            ("", "needs a token"),
            ("token: a\ntls-san: [a]", "c.yaml:3: tls-san"),
            ("token: a\ncluster-init: true", "c.yaml:3: cluster-init"),
        ] {
            std::fs::write(&file, format!("server: https://192.0.2.1:6443\n{keys}")).unwrap();
            let line = <Line as clap::Parser>::parse_from(["show", "--config", &file, "--data-dir", &data]);
            let error = format!("{:#}", show(line.flags).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_default_eviction_thresholds_are_those_of_up() {
        let up = arguments::command::<up_flags::Flags>("up");
        let default =
            default_of(up.get_arguments().find(|arg| arg.get_long() == Some("eviction-hard")).unwrap());
        assert!(default[0].contains("500Mi") && !default[0].contains("15%"), "{default:?}");
    }
}
