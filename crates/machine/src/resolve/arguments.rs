//! Merges the command line of `up` or `join` with the configuration file. Every flag is also a key, and a
//! flag overrides its key.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail};
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches as _};
use settings::config_file::{self, Contents, Entry, Value};
use settings::error_list::ErrorList;
use settings::{K3sKey, k3s_key, s3_secrets};

use super::data_dir_flag::DataDirFlag;
use super::{k3s_flags, up_flags};

/// Flags that cannot be keys of the configuration file.
pub const NOT_KEYS: [&str; 3] = ["config", "reset", "help"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Flag,
    Environment,
    /// `FILE:LINE`, or several of them for a list that was appended to.
    File(String),
    /// `corten config set`.
    Cluster,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Paths are absolute.
    pub values: Vec<String>,
    pub source: Source,
}

/// The settings that were given, by key.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    pub settings: BTreeMap<String, Setting>,
    /// The configuration file, if it is not the default one.
    pub config: Option<PathBuf>,
    /// The keys of k3s that were given, and that are accepted without effect.
    pub without_effect: BTreeMap<String, Setting>,
}

impl Sources {
    pub(super) fn value_without_effect(&self, key: &str) -> Option<&str> {
        self.without_effect.get(key)?.values.last().map(String::as_str)
    }

    pub fn is_from_file(&self, key: &str) -> bool {
        self.settings.get(key).is_some_and(|setting| matches!(setting.source, Source::File(_)))
    }

    pub fn is_from_cluster(&self, key: &str) -> bool {
        self.settings.get(key).is_some_and(|setting| setting.source == Source::Cluster)
    }

    /// The command-line flags, in a form that is independent of the working directory and environment.
    pub fn command_line(&self) -> Vec<String> {
        let typed =
            self.settings.iter().filter(|(key, _)| !self.is_from_file(key) && !self.is_from_cluster(key));
        let typed = typed.filter(|(key, _)| !["detach", "reset"].contains(&key.as_str()));
        // All users can read a service's arguments. Secrets are saved in the data directory.
        let typed = typed.filter(|(key, _)| !s3_secrets::is_secret(key));
        typed
            .flat_map(|(key, setting)| setting.values.iter().map(move |value| format!("--{key}={value}")))
            .collect()
    }
}

/// The flags of `F` as a command of this name.
pub fn command<F: Args>(name: &'static str) -> Command {
    k3s_flags::with_aliases(F::augment_args(Command::new(name).max_term_width(100)))
}

/// Parses the arguments after the command's name, on top of the configuration file that applies to them. Leaves out
/// the entries that have an error, and returns those errors too.
///
/// # Errors
/// A [`clap::Error`] for the command line and for `--help`.
pub(super) fn parse_partly(command: Command, words: &[OsString]) -> Result<(ArgMatches, Sources, ErrorList)> {
    let command = k3s_flags::with_hidden_flags(command).no_binary_name(true);
    let typed = without_requirements(&command).try_get_matches_from(words)?;
    let mut settings = typed_settings(&command, &typed)?;
    let which = DataDirFlag::from_arg_matches(&typed)?;
    let reset = settings.get("reset").is_some_and(|reset| reset.values.iter().any(|key| key == "config"));
    let config = match settings.get("config").and_then(|config| config.values.first()) {
        Some(file) => (!file.is_empty()).then(|| PathBuf::from(file)),
        None if reset => None,
        None => which.directory()?.settings()?.and_then(|kept| kept.config),
    };
    let Contents { entries, mut errors } = match &config {
        Some(file) if !file.exists() && !settings.contains_key("config") => bail!(
            "the cluster's configuration file {} is missing: restore it, or give --reset config",
            file.display()
        ),
        Some(file) => Contents::of(file),
        None if which.directory()?.is_default() => Contents::of_default_file(),
        None => Contents::default(),
    };
    for (key, setting) in &settings {
        errors.keep(k3s_flags::check(key, &setting.values).map_err(|error| anyhow!("--{error}")));
    }
    let mut all: Vec<OsString> = Vec::new();
    for (key, setting) in file_settings(&command, &entries, &mut errors) {
        settings.entry(key).or_insert_with_key(|key| {
            if !k3s_flags::is_hidden_flag(key) {
                all.extend(as_words(&command, key, &setting.values).into_iter().map(OsString::from));
            }
            setting
        });
    }
    all.extend_from_slice(words);
    let (without_effect, settings) =
        settings.into_iter().partition(|(key, _)| k3s_flags::is_hidden_flag(key));
    // A key that another one requires may have been left out.
    let command = if errors.is_empty() { command } else { without_requirements(&command) };
    match command.try_get_matches_from(all) {
        Ok(matches) => Ok((matches, Sources { settings, config, without_effect }, errors)),
        Err(error) => errors.finish().and(Err(error.into())),
    }
}

/// Finds the errors of the default file's entries.
pub(super) fn check_default_file() -> Result<()> {
    let Contents { entries, mut errors } = Contents::of_default_file();
    file_settings(&k3s_flags::with_hidden_flags(command::<up_flags::Flags>("up")), &entries, &mut errors);
    errors.finish()
}

/// A flag that another one requires may be in the file.
fn without_requirements(command: &Command) -> Command {
    command.clone().mut_args(|arg| arg.requires(Resettable::<clap::Id>::Reset))
}

pub(super) fn names_a_path(flag: &Arg) -> bool {
    flag.get_value_names()
        .is_some_and(|names| names.iter().any(|name| ["FILE", "DIR", "D"].contains(&name.as_str())))
}

pub(super) fn find<'a>(command: &'a Command, key: &str) -> Option<&'a Arg> {
    let has_name = |flag: &&Arg| {
        flag.get_long() == Some(key) || flag.get_all_aliases().is_some_and(|all| all.contains(&key))
    };
    command.get_arguments().find(has_name)
}

fn typed_settings(command: &Command, typed: &ArgMatches) -> Result<BTreeMap<String, Setting>> {
    let mut settings = BTreeMap::new();
    for flag in command.get_arguments() {
        let (Some(key), id) = (flag.get_long(), flag.get_id().as_str()) else { continue };
        let source = match typed.value_source(id) {
            Some(ValueSource::CommandLine) => Source::Flag,
            // A template leaves a variable empty to say nothing.
            Some(ValueSource::EnvVariable)
                if typed.get_raw(id).into_iter().flatten().all(|it| it.is_empty()) =>
            {
                continue;
            }
            Some(ValueSource::EnvVariable) => Source::Environment,
            _ => continue,
        };
        let mut values = Vec::new();
        for value in typed.get_raw(id).into_iter().flatten() {
            let is_path = names_a_path(flag) && !value.is_empty();
            if is_path {
                // A shell leaves `--flag=~/x` as it is.
                config_file::literal_path(&value.to_string_lossy()).with_context(|| format!("--{key}"))?;
            }
            let value = if is_path { std::path::absolute(value)?.into_os_string() } else { value.to_owned() };
            values.push(value.to_string_lossy().into_owned());
        }
        settings.insert(key.to_owned(), Setting { values, source });
    }
    Ok(settings)
}

/// The settings from the entries. A later entry replaces an earlier one, or appends to it.
fn file_settings(command: &Command, entries: &[Entry], errors: &mut ErrorList) -> BTreeMap<String, Setting> {
    let mut settings: BTreeMap<String, Setting> = BTreeMap::new();
    let mut last_entries: BTreeMap<&str, &Entry> = BTreeMap::new();
    for entry in entries {
        let is_empty = entry.value == Value::One(String::new());
        let read = match (read_entry(command, entry), find(command, &entry.key).and_then(Arg::get_long)) {
            // As in k3s, whose users' templates write `node-ip: ""` for the default.
            (read, Some(key))
                if is_empty && (read.is_err() || k3s_flags::is_unset_when_empty(&entry.key)) =>
            {
                if !entry.append {
                    settings.remove(key);
                }
                continue;
            }
            (read, _) => read.with_context(|| entry.place()),
        };
        let Some((key, mut values)) = errors.keep(read) else { continue };
        if let Some(other) = last_entries.insert(key, entry)
            && (other.file == entry.file && !entry.append)
            && settings.get(key).is_some_and(|setting| setting.values != values)
        {
            let (place, written) = (entry.place(), &entry.key);
            errors.push(anyhow!(
                "{place}: {written} is already set in line {}, as {}",
                other.line,
                other.key
            ));
        }
        let mut place = entry.place();
        if let Some(Setting { values: earlier, source: Source::File(at) }) = settings.remove(key)
            && entry.append
        {
            values.splice(0..0, earlier);
            place = format!("{at}, {place}");
        }
        settings.insert(key.to_owned(), Setting { values, source: Source::File(place) });
    }
    settings
}

/// Returns the flag's canonical name and the entry's values, validated by the flag's parser.
pub(super) fn read_entry<'a>(command: &'a Command, entry: &Entry) -> Result<(&'a str, Vec<String>)> {
    let written = entry.key.as_str();
    if NOT_KEYS.contains(&written) {
        bail!("--{written} can only be given on the command line");
    }
    let flag = find(command, written).ok_or_else(|| unknown_key(command, written))?;
    let key = flag.get_long().unwrap_or_default();
    let is_list = matches!(flag.get_action(), ArgAction::Append) || k3s_flags::takes_one_for_each_family(key);
    let mut values = match &entry.value {
        Value::One(value) if is_list || !entry.append => vec![value.clone()],
        Value::List(values) if is_list => values.clone(),
        _ => bail!("{written} takes one value, not a list"),
    };
    k3s_flags::check(written, &values)?;
    let is_switch = matches!(flag.get_action(), ArgAction::SetTrue);
    for value in &mut values {
        if is_switch || flag.get_value_names().is_some_and(|names| names.iter().any(|name| name == "BOOL")) {
            *value = config_file::boolean(value).context(written.to_owned())?.to_string();
        } else if names_a_path(flag) && !value.is_empty() {
            *value = entry.path(value).context(written.to_owned())?.to_string_lossy().into_owned();
        }
    }
    let alone = without_requirements(command).mut_args(|arg| arg.required(false)).no_binary_name(true);
    if let Err(error) = alone.try_get_matches_from(as_words(command, key, &values)) {
        let text = error.to_string();
        let reason: Vec<&str> = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect();
        bail!("{}", reason.join(" ").trim_start_matches("error: "));
    }
    Ok((key, values))
}

fn as_words(command: &Command, key: &str, values: &[String]) -> Vec<String> {
    let is_switch = find(command, key).is_some_and(|flag| matches!(flag.get_action(), ArgAction::SetTrue));
    match values {
        [] => vec![format!("--reset={key}")],
        _ if k3s_flags::takes_one_for_each_family(key) => vec![format!("--{key}={}", values.join(","))],
        [value] if is_switch => (value == "true").then(|| format!("--{key}")).into_iter().collect(),
        _ => values.iter().map(|value| format!("--{key}={value}")).collect(),
    }
}

pub(super) fn unknown_key(own: &Command, key: &str) -> anyhow::Error {
    if find(&command::<up_flags::Flags>("up"), key).is_some() {
        return anyhow!("{key} is a setting of servers, and corten join takes it only with --control-plane");
    }
    match k3s_key(key) {
        K3sKey::AlwaysSo(reason) => anyhow!("{key} has no effect: {reason}"),
        K3sKey::Refused(advice) => anyhow!("{key} is not supported: {advice}"),
        K3sKey::Works | K3sKey::Unknown => {
            anyhow!("unknown key {key:?}; the nearest known key is {}", nearest(own, key))
        }
    }
}

/// The key that is most similar to `word`.
pub(crate) fn nearest(command: &Command, word: &str) -> String {
    let word = word.trim_start_matches('-').to_lowercase();
    let mut best = (0.0, "");
    for flag in command.get_arguments() {
        let Some(key) = flag.get_long().filter(|key| !NOT_KEYS.contains(key)) else { continue };
        for name in flag.get_all_aliases().unwrap_or_default().into_iter().chain([key]) {
            let likeness = strsim::normalized_damerau_levenshtein(&word, name);
            if likeness >= best.0 {
                best = (likeness, key);
            }
        }
    }
    best.1.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resolve::up_flags;

    fn resolve(files: &[&str], line: &str) -> Result<(up_flags::Flags, Sources, PathBuf)> {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        std::fs::create_dir(root.join("c.yaml.d")).unwrap();
        for (name, text) in ["c.yaml", "c.yaml.d/1.yaml"].iter().zip(files) {
            std::fs::write(root.join(name), text).unwrap();
        }
        let line = format!("--data-dir {0}/d --config {0}/c.yaml {line}", root.display());
        let words: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        let flags = up_flags::Flags::parse(&words)?;
        Ok((flags.clone(), flags.sources, root.to_owned()))
    }

    #[test]
    fn a_flag_beats_a_drop_in_which_beats_the_file() {
        let file = "max-pods: 1\nsecure-port: 1\ntls-san: [a]\nnode-label: a=1\nwrite-kubeconfig-mode: 0640\n\
                    anonymous-auth: No\nsnapshot-dir: backups\netcd-servers: https://e\ndetach: true\nnode-taint: []";
        let drop_in = "max-pods: 2\nhttps-listen-port: 2\ntls-san+: b\nnode-label: [b=2]\ndisable: [traefik]";
        let (flags, sources, root) = resolve(&[file, drop_in], "--max-pods 3 --etcd-cafile /ca").unwrap();
        assert_eq!((flags.node.max_pods, flags.secure_port), (Some(3), Some(2)));
        assert_eq!(flags.control_plane.tls_san, ["a", "b"]);
        assert_eq!(flags.node.node_label, ["b=2"]);
        assert_eq!(flags.control_plane.write_kubeconfig_mode.as_deref(), Some("0640"));
        assert_eq!((flags.anonymous_auth, flags.detach), (Some(false), true));
        assert_eq!(flags.snapshot_dir, Some(root.join("backups")));
        assert_eq!(flags.start.reset, ["node-taint"]);
        let root = root.display();
        let both = format!("{root}/c.yaml:3, {root}/c.yaml.d/1.yaml:3");
        assert_eq!(sources.settings["tls-san"].source, Source::File(both));
        assert_eq!(
            sources.command_line().join(" "),
            format!("--config={root}/c.yaml --data-dir={root}/d --etcd-cafile=/ca --max-pods=3")
        );
    }

    #[test]
    fn a_bad_entry_is_named_with_its_line() {
        for (text, expect) in [
            ("v: 1\ntls-sans: a", "c.yaml:2: unknown key \"tls-sans\"; the nearest known key is tls-san"),
            ("maxPods: 1", "the nearest known key is max-pods"),
            ("--node-name: a", "the nearest known key is node-name"),
            ("max-pods: many", "c.yaml:1: invalid value 'many' for '--max-pods <N>'"),
            ("max-pods: [1, 2]", "max-pods takes one value, not a list"),
            ("max-pods+: 1", "max-pods takes one value, not a list"),
            ("disable: [dsn]", "possible values: dns"),
            ("detach: maybe", "expected true or false"),
            ("snapshot-dir: ~/x", "c.yaml:1: snapshot-dir: ~/x: `~` and variables are not expanded"),
            ("data-dir: $HOME/x", "give the full path"),
            ("config: other.yaml", "can only be given on the command line"),
        ] {
            // Also if a flag overrides the entry.
            let error = format!("{:#}", resolve(&[text], "--max-pods 1").unwrap_err());
            assert!(error.contains(expect), "{error}");
        }
    }

    #[test]
    fn every_flag_of_join_is_one_of_up() {
        let up = command::<up_flags::Flags>("up");
        let join = command::<crate::resolve::join_flags::Flags>("join");
        for key in join.get_arguments().filter_map(Arg::get_long) {
            assert!(find(&up, key).is_some(), "{key}");
        }
        assert!(unknown_key(&join, "tls-san").to_string().contains("only with --control-plane"));
    }
}
