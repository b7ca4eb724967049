//! Reads etcd's settings from the command line (in Go's syntax) and the environment, or from a configuration
//! file that replaces both.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, bail, ensure};
use go_compat::flags::read_flag;
use go_compat::parse_bool;
use settings::flag_values::duration;
use tree::Value;

use super::flags::{Effect, FLAGS, Flag, Kind, find};

/// The settings that were set, by flag name.
#[derive(Debug, Default)]
pub struct EtcdSettings {
    texts: BTreeMap<&'static str, String>,
    /// `ETCD_*` variables that name no flag.
    pub unknown_variables: Vec<String>,
}

impl EtcdSettings {
    /// The flag's value, or its default.
    pub fn get(&self, name: &str) -> &str {
        match self.texts.get(name) {
            Some(text) => text,
            None => find(name).map_or("", |flag| flag.default),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.texts.contains_key(name)
    }

    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<T> {
        let text = self.get(name);
        text.parse().ok().with_context(|| format!("--{name} {text:?} is out of range"))
    }

    pub fn switch(&self, name: &str) -> bool {
        parse_bool(self.get(name)).unwrap_or(false)
    }

    pub fn duration(&self, name: &str) -> Result<std::time::Duration> {
        duration(self.get(name)).ok().with_context(|| format!("--{name} is not a duration"))
    }

    /// The flag's comma-separated values.
    pub fn list(&self, name: &str) -> Vec<String> {
        let parts = self.get(name).split(',').map(str::trim);
        parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    /// The flags that were set and are ignored.
    pub fn ignored(&self) -> impl Iterator<Item = &'static Flag> {
        self.texts.keys().filter_map(|name| find(name)).filter(|flag| flag.effect == Effect::Ignored)
    }

    fn set(&mut self, flag: &'static Flag, text: String) -> Result<()> {
        let name = flag.name;
        let fits = match flag.kind {
            Kind::Text => true,
            Kind::Number => text.parse::<i64>().is_ok(),
            Kind::Duration => duration(&text).is_ok(),
            Kind::Switch => parse_bool(&text).is_some(),
        };
        if !fits {
            bail!("invalid value {text:?} for {name}: {:?} is expected", flag.kind);
        }
        let off = text.is_empty()
            || text == flag.default
            || parse_bool(&text) == Some(false) && flag.kind == Kind::Switch;
        if flag.effect == Effect::Unsupported && !off {
            bail!("{name} is not supported ({}): leave it out", flag.about);
        }
        self.texts.insert(name, text);
        Ok(())
    }
}

/// What the command line requests.
#[derive(Debug)]
pub enum Invocation {
    Run(EtcdSettings),
    /// Read all settings from this file.
    File(String),
    Version,
    Help,
}

/// Reads flags with one dash or two, `name=value` or `name value`, and then the environment.
pub fn read(args: &[String], environment: impl IntoIterator<Item = (String, String)>) -> Result<Invocation> {
    let (mut given, mut file) = (EtcdSettings::default(), None);
    let mut args = args.iter().map(String::as_str);
    let is_boolean = |name: &str| match name {
        "version" | "h" | "help" => Some(true),
        "config-file" => Some(false),
        _ => Some(find(name)?.kind == Kind::Switch),
    };
    while let Some(arg) = args.next() {
        ensure!(arg.starts_with('-') && !["-", "--"].contains(&arg), "{arg:?} is not a valid flag");
        let (name, value) =
            read_flag(arg, &mut args, is_boolean).map_err(|error| anyhow!("{error} (--help lists all)"))?;
        match (name, find(name)) {
            ("version", _) => return Ok(Invocation::Version),
            ("h" | "help", _) => return Ok(Invocation::Help),
            (_, Some(flag)) => given.set(flag, value.to_owned())?,
            (_, None) => file = Some(value.to_owned()),
        }
    }
    for (variable, value) in environment {
        let Some(name) = variable.strip_prefix("ETCD_") else { continue };
        let name = name.to_lowercase().replace('_', "-");
        match find(&name) {
            _ if name == "config-file" => file = file.or(Some(value)),
            // As in etcd, an empty variable is ignored.
            Some(_) if value.is_empty() => {}
            Some(flag) if given.has(flag.name) => {
                bail!("{variable} is set, and --{name} too: unset one of them");
            }
            Some(flag) => given.set(flag, value).with_context(|| format!("reading {variable}"))?,
            None => given.unknown_variables.push(variable),
        }
    }
    Ok(file.filter(|file| !file.is_empty()).map_or(Invocation::Run(given), Invocation::File))
}

/// Parses a configuration file. An unknown field is an error.
pub fn file(text: &str) -> Result<EtcdSettings> {
    let value = apimachinery::codec::yaml::settings(text).context("decoding it")?;
    let mut given = EtcdSettings::default();
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Null => return Ok(given),
        _ => bail!("the file is not a YAML mapping"),
    };
    for (name, value) in fields {
        match name.as_str() {
            "client-transport-security" => security(&mut given, &name, "", value)?,
            "peer-transport-security" => security(&mut given, &name, "peer-", value)?,
            _ => field(&mut given, &name, &name, value)?,
        }
    }
    Ok(given)
}

/// Parses a TLS section. Clients and peers have one each, with the same field names.
fn security(given: &mut EtcdSettings, group: &str, prefix: &str, value: Value) -> Result<()> {
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Null => return Ok(()),
        _ => bail!("{group} is not a mapping"),
    };
    for (name, value) in fields {
        let flag = match (prefix, name.as_str()) {
            ("", "allowed-hostname") => "client-cert-allowed-hostname".to_owned(),
            ("peer-", "allowed-cn" | "allowed-hostname") => format!("peer-cert-{name}"),
            _ => format!("{prefix}{name}"),
        };
        field(given, &format!("{group}.{name}"), &flag, value)?;
    }
    Ok(())
}

fn field(given: &mut EtcdSettings, at: &str, name: &str, value: Value) -> Result<()> {
    let flag = find(name).with_context(|| format!("{at} is not a field of etcd's configuration"))?;
    let text = match value {
        Value::Null => return Ok(()),
        Value::String(text) => text.into(),
        Value::Number(number) if flag.kind == Kind::Duration => format!("{number}ns"),
        Value::Array(items) => {
            let texts = items.iter().map(|item| item.as_str().map(str::to_owned)).collect::<Option<Vec<_>>>();
            texts.with_context(|| format!("{at} is not a list of strings"))?.join(",")
        }
        Value::Object(_) => bail!("{at} is not a single value"),
        other => other.to_string(),
    };
    given.set(flag, text).with_context(|| format!("reading {at}"))
}

/// The text of `--help`.
pub fn help() -> String {
    let mut text = String::from(
        "An etcd server on Corten's store, with etcd's flags. Each can also be set as a variable such \
         as ETCD_NAME, or all in --config-file.\n\nUsage: corten etcd [flags]\n\nFlags:\n \
         --config-file ''\n      a YAML file with all settings, instead of flags and variables\n",
    );
    for flag in FLAGS.iter().filter(|flag| flag.effect == Effect::Supported) {
        text += &format!("  --{} '{}'\n      {}\n", flag.name, flag.default, flag.about);
    }
    text += "\nAccepted and ignored:\n ";
    for flag in FLAGS.iter().filter(|flag| flag.effect == Effect::Ignored) {
        text += &format!(" --{}", flag.name);
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(args: &[&str], environment: &[(&str, &str)], expect: Result<&[(&str, &str)], &str>) {
        let args: Vec<String> = args.iter().map(|arg| (*arg).into()).collect();
        let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        match (read(&args, environment), expect) {
            (Ok(Invocation::Run(given)), Ok(expect)) => {
                for (name, value) in expect {
                    assert_eq!(given.get(name), *value, "{args:?} {name}");
                }
            }
            (Err(error), Err(words)) => assert!(format!("{error:#}").contains(words), "{args:?}: {error:#}"),
            (got, _) => panic!("{args:?}: {got:?}"),
        }
    }

    #[test]
    fn flags_and_variables() {
        let defaults = [("name", "default"), ("listen-client-urls", "http://localhost:2379")];
        check(&[], &[], Ok(&defaults));
        check(&["--name", "a", "-data-dir=/x=y"], &[], Ok(&[("name", "a"), ("data-dir", "/x=y")]));
        check(&["--client-cert-auth", "--name=b"], &[], Ok(&[("client-cert-auth", "true"), ("name", "b")]));
        check(&["--client-cert-auth=false"], &[], Ok(&[("client-cert-auth", "false")]));
        check(
            &[],
            &[("ETCD_MAX_TXN_OPS", "7"), ("HOME", "/"), ("ETCD_WHAT", "1")],
            Ok(&[("max-txn-ops", "7")]),
        );
        check(&["--name=b"], &[("ETCD_NAME", "a")], Err("unset one"));
        check(&["--nam=b"], &[], Err("not defined: -nam"));
        check(&["name"], &[], Err("not a valid flag"));
        check(&["--name"], &[], Err("needs an argument"));
        check(&["--max-txn-ops=many"], &[], Err("invalid value"));
        check(&["--force-new-cluster"], &[], Err("not supported"));
        check(&["--force-new-cluster=false", "--discovery="], &[], Ok(&[]));
    }

    #[test]
    fn files() {
        let text = "name: m1\nmax-txn-ops: 9\nclient-transport-security:\n  cert-file: /c\n  client-cert-auth: true\n\
                    peer-transport-security: {cert-file: /p}\ngrpc-keepalive-interval: 3000000000\ncipher-suites: [A, B]\n";
        let given = file(text).unwrap();
        for (name, value) in [
            ("name", "m1"),
            ("max-txn-ops", "9"),
            ("cert-file", "/c"),
            ("client-cert-auth", "true"),
            ("peer-cert-file", "/p"),
            ("cipher-suites", "A,B"),
            ("log-level", "info"),
        ] {
            assert_eq!(given.get(name), value, "{name}");
        }
        assert_eq!(given.duration("grpc-keepalive-interval").unwrap().as_secs(), 3);
        for (text, words) in [
            ("nam: x", "nam is not a field"),
            ("name: {a: b}", "not a single value"),
            ("- a", "not a YAML mapping"),
        ] {
            let error = file(text).unwrap_err();
            assert!(format!("{error:#}").contains(words), "{text}: {error:#}");
        }
    }

    /// The arguments that kubeadm writes into etcd's static pod.
    #[test]
    fn as_kubeadm_starts_it() {
        let args = [
            "--advertise-client-urls=https://10.0.0.1:2379",
            "--cert-file=/etc/kubernetes/pki/etcd/server.crt",
            "--client-cert-auth=true",
            "--data-dir=/var/lib/etcd",
            "--feature-gates=InitialCorruptCheck=true",
            "--initial-advertise-peer-urls=https://10.0.0.1:2380",
            "--initial-cluster=one=https://10.0.0.1:2380",
            "--key-file=/etc/kubernetes/pki/etcd/server.key",
            "--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379",
            "--listen-metrics-urls=http://127.0.0.1:2381",
            "--listen-peer-urls=https://10.0.0.1:2380",
            "--name=one",
            "--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt",
            "--peer-client-cert-auth=true",
            "--peer-key-file=/etc/kubernetes/pki/etcd/peer.key",
            "--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
            "--snapshot-count=10000",
            "--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
            "--watch-progress-notify-interval=5s",
        ];
        check(&args, &[], Ok(&[("name", "one")]));
    }
}
