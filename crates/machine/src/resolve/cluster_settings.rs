//! The settings of `corten config set`: which keys they can have, and their place below flags and the file.
//!
//! Every setting that a server takes and a worker does not is cluster-wide, unless [`refusal`] has a reason against it.

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Command, FromArgMatches as _};
use ordered::CollectOrdered;
use settings::config_file::{Entry, Value};
use settings::saved_settings::{self, FIXED};
use settings::{ClusterSettings, Settings, s3_secrets};

use super::arguments::{self, NOT_KEYS, Setting, Source};
use super::join_flags;
use super::up_flags::Flags;

/// The flags of `up`, and those of a worker.
struct Keys {
    of_server: Command,
    of_worker: Command,
}

impl Keys {
    fn new() -> Keys {
        let of_worker = arguments::command::<join_flags::Flags>("join");
        Keys { of_server: arguments::command::<Flags>("up"), of_worker }
    }

    /// The name of the flag, if the cluster can set it.
    fn cluster_wide(&self, written: &str) -> Result<&str> {
        let key = arguments::find(&self.of_server, written).and_then(|flag| flag.get_long());
        let key = key.ok_or_else(|| arguments::unknown_key(&self.of_server, written))?;
        match refusal(key, arguments::find(&self.of_worker, key).is_some()) {
            Some(reason) => bail!("{key} cannot be set for the cluster: {reason}"),
            None => Ok(key),
        }
    }
}

fn refusal(key: &str, is_taken_by_workers: bool) -> Option<&'static str> {
    Some(match key {
        "disable" | "enable" => return None,
        "upgrade-key" => "each machine verifies packages with the key in its own configuration file",
        _ if FIXED.contains(&key) => "it cannot change after the first start",
        _ if NOT_KEYS.contains(&key) || key == "detach" => "it is a flag of the command line only",
        _ if s3_secrets::is_secret(key) => {
            "it is a secret, which every snapshot would then contain; put it into each server's configuration file"
        }
        "secure-port" | "peer-port" => "the other machines know the servers by this port",
        "encryption-provider-config" => "give it to one server, which shares it with the others",
        _ if saved_settings::is_of_external_etcd(key) => {
            "a server needs it to find the store; put it into each server's configuration file"
        }
        _ if is_taken_by_workers
            || key.starts_with("write-kubeconfig")
            || ["advertise-address", "disable-agent"].contains(&key) =>
        {
            "it belongs to one machine; put it into that machine's configuration file"
        }
        _ => return None,
    })
}

/// Parses and validates `KEY=VALUE` words. A key that is repeated gets a list.
pub fn parse_assignments(words: &[String]) -> Result<ClusterSettings> {
    let (keys, mut changes) = (Keys::new(), ClusterSettings::new());
    for word in words {
        let (key, value) = word.split_once('=').ok_or_else(|| anyhow!("expected KEY=VALUE, not {word:?}"))?;
        changes.entry(keys.cluster_wide(key.trim())?.to_owned()).or_default().push(value.trim().to_owned());
    }
    for (key, values) in &mut changes {
        *values = checked_values(&keys.of_server, key, values)?;
    }
    Ok(changes)
}

/// The changes that return these keys to their defaults.
pub fn parse_removals(words: &[String]) -> Result<ClusterSettings> {
    let keys = Keys::new();
    let removal = |word: &String| {
        // Without the value, which may be a secret.
        let key = word.split('=').next().unwrap_or_default();
        ensure!(key == word, "expected a key without a value, such as {key}");
        Ok((keys.cluster_wide(key)?.to_owned(), Vec::new()))
    };
    words.iter().map(removal).try_collect_map()
}

fn checked_values(command: &Command, key: &str, values: &[String]) -> Result<Vec<String>> {
    let is_path = arguments::find(command, key).is_some_and(arguments::names_a_path);
    for value in values {
        ensure!(!value.contains(char::is_control), "{key}: a value cannot have a control character");
        ensure!(
            !is_path || value.is_empty() || value.starts_with('/'),
            "{key}: give the absolute path that each server has, not {value:?}"
        );
    }
    let value = match values {
        [one] => Value::One(one.clone()),
        all => Value::List(all.to_vec()),
    };
    let entry = Entry { key: key.to_owned(), append: false, value, file: "/".into(), line: 0 };
    arguments::read_entry(command, &entry).map(|(_, values)| values)
}

/// `flags`, with the cluster's settings for the keys that neither a flag nor the file has.
pub fn apply(flags: &Flags, layer: &ClusterSettings) -> Result<Flags> {
    let mut all = flags.clone();
    if layer.is_empty() {
        return Ok(all);
    }
    let (keys, mut words) = (Keys::new(), Vec::new());
    for (key, values) in layer.iter().filter(|(key, _)| !flags.sources.settings.contains_key(*key)) {
        // Checked on every machine, so that no store can set what a machine must decide itself.
        let key = keys.cluster_wide(key).context("the cluster's settings")?;
        if values.is_empty() {
            all.start.reset.push(key.to_owned());
            continue;
        }
        words.extend(values.iter().map(|value| format!("--{key}={value}")));
        all.sources
            .settings
            .insert(key.to_owned(), Setting { values: values.clone(), source: Source::Cluster });
    }
    // A default or a variable would replace what `flags` has.
    let command = keys.of_server.mut_args(|flag| flag.default_value(None).env(None)).no_binary_name(true);
    // Not as clap's error, which would print the usage and exit.
    let matches = command.try_get_matches_from(words).map_err(|error| {
        anyhow!("the cluster's settings: {}", error.to_string().lines().next().unwrap_or_default())
    })?;
    all.update_from_arg_matches(&matches)?;
    Ok(Flags { detach: flags.detach, join: flags.join.clone(), ..all })
}

/// The values that `settings` have for the cluster-wide keys, from whatever source. Defaults are left out.
pub fn effective(settings: &Settings) -> ClusterSettings {
    let keys = Keys::new();
    let all = keys.of_server.get_arguments().filter_map(|flag| flag.get_long());
    all.filter(|key| refusal(key, arguments::find(&keys.of_worker, key).is_some()).is_none())
        .filter_map(|key| Some((key.to_owned(), saved_settings::values(settings, key)?)))
        .collect_map()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use settings::data_dir::learned::Learned;

    use super::*;
    use crate::resolve::resolve;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn assignments_are_checked_and_no_secret_is_quoted() {
        for (line, expect) in [
            (
                "snapshot-retention=7 anonymous-auth=No",
                r#"{"anonymous-auth": ["false"], "snapshot-retention": ["7"]}"#,
            ),
            ("etcd-snapshot-retention=7", r#"{"snapshot-retention": ["7"]}"#),
            ("kube-apiserver-arg=a=b kube-apiserver-arg=c", r#"{"kube-apiserver-arg": ["a=b", "c"]}"#),
            ("snapshot-schedule=", r#"{"snapshot-schedule": [""]}"#),
            ("disable=metrics,dns backup-password-file=/p", r#"["/p"], "disable": ["metrics,dns"]}"#),
            ("snapshot-retention", "expected KEY=VALUE"),
            ("snapshot-retention=many", "invalid value 'many'"),
            ("snapshot-retention=1 snapshot-retention=2", "takes one value"),
            ("snapshot-retension=1", "the nearest known key is snapshot-retention"),
            ("snapshot-dir=here", "give the absolute path"),
            ("tls-san=a\u{1b}", "control character"),
            ("max-pods=3", "it belongs to one machine"),
            ("kubelet-arg=a", "it belongs to one machine"),
            ("runtime-handler=a=/bin/sh", "it belongs to one machine"),
            ("data-dir=/d", "it belongs to one machine"),
            ("write-kubeconfig=/k", "it belongs to one machine"),
            ("config=/c", "command line only"),
            ("service-cidr=10.1.0.0/16", "cannot change after the first start"),
            ("secure-port=7443", "know the servers by this port"),
            ("etcd-servers=http://a", "find the store"),
            ("upgrade-key=RW", "in its own configuration file"),
            ("etcd-s3-secret-key=hunter2", "it is a secret"),
        ] {
            let result = parse_assignments(&words(line));
            let text = result.map_or_else(|error| format!("{error:#}"), |changes| format!("{changes:?}"));
            assert!(text.contains(expect) && !text.contains("hunter2"), "{line}: {text}");
        }
        assert_eq!(parse_removals(&words("tls-san")).unwrap(), [("tls-san".to_owned(), vec![])].into());
        assert!(
            !parse_removals(&words("etcd-s3-secret-key=hunter2"))
                .unwrap_err()
                .to_string()
                .contains("hunter2")
        );
    }

    #[test]
    fn a_flag_beats_the_file_which_beats_the_cluster_which_beats_what_is_remembered() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().display();
        let start = |file: &str, line: &str, cluster: Option<&str>| {
            std::fs::write(temporary.path().join("c.yaml"), file).unwrap();
            let line =
                format!("--data-dir {root} --config {root}/c.yaml --node-name a --node-ip 192.0.2.1 {line}");
            let flags = Flags::parse(&Vec::from_iter(line.split_whitespace().map(OsString::from))).unwrap();
            let directory = flags.which.directory().unwrap();
            if let Some(cluster) = cluster {
                directory
                    .remember(Learned::ClusterSettings(parse_assignments(&words(cluster)).unwrap()))
                    .unwrap();
            }
            let settings = resolve(&directory, directory.settings().unwrap().as_ref(), &flags).unwrap();
            directory.save(&settings).unwrap();
            let value = |key| effective(&settings).get(key).map_or("-".to_owned(), |values| values.join(","));
            format!("{} {}", value("snapshot-retention"), value("disable"))
        };
        for (file, line, cluster, expect) in [
            ("", "--snapshot-retention 1 --disable dns", None, "1 dns"),
            ("", "", Some("snapshot-retention=2 disable=metrics"), "2 metrics"),
            ("snapshot-retention: 3\nenable: [metrics]", "", None, "3 -"),
            ("snapshot-retention: 3", "--snapshot-retention 4", None, "4 metrics"),
            ("", "", None, "2 metrics"),
            ("", "", Some("disable=metrics"), "- metrics"),
            ("", "--snapshot-retention 5", Some(""), "5 -"),
            ("", "", None, "5 -"),
        ] {
            assert_eq!(start(file, line, cluster), expect, "{file} {line} {cluster:?}");
        }
    }

    #[test]
    fn the_layer_changes_only_its_own_keys_and_never_one_of_the_machine() {
        let line =
            "--data-dir /d --config= --detach -v 3 --etcd-servers http://e --etcd-prefix /p --max-pods 9";
        let flags = Flags::parse(&Vec::from_iter(line.split_whitespace().map(OsString::from))).unwrap();
        let all = apply(&flags, &parse_assignments(&words("snapshot-retention=7")).unwrap()).unwrap();
        assert_eq!(all.snapshot_retention, Some(7));
        assert_eq!(all.sources.command_line(), flags.sources.command_line());
        let rest = Flags { snapshot_retention: None, sources: flags.sources.clone(), ..all };
        assert_eq!(format!("{rest:?}"), format!("{flags:?}"));
        for key in ["upgrade-key", "runtime-handler", "image-credential-provider-bin-dir"] {
            let error = apply(&flags, &[(key.to_owned(), words("x"))].into()).unwrap_err();
            assert!(format!("{error:#}").contains("cannot be set for the cluster"), "{error:#}");
        }
    }
}
