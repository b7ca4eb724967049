//! Parses flags as upstream's etcdctl does: anywhere after their command, as `--name value`, `--name=value`,
//! `-w value` or `-wvalue`. Long flags with one dash (`-keys-only`) are accepted too, for existing scripts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use go_compat::flags::{Error, read_pflag, split};

use crate::go;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Needs no value.
    Bool,
    Text,
    Int,
    Duration,
    /// Separated by commas.
    List,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: Kind,
    /// The default, in command-line syntax.
    pub default: &'static str,
    pub usage: &'static str,
}

impl Flag {
    pub(super) const fn new(
        name: &'static str,
        kind: Kind,
        default: &'static str,
        usage: &'static str,
    ) -> Flag {
        Flag { name, short: None, kind, default, usage }
    }

    pub(super) const fn short(self, short: char) -> Flag {
        Flag { short: Some(short), ..self }
    }

    fn check(&self, value: &str) -> Result<(), String> {
        let checked = match self.kind {
            Kind::Bool => parse_bool(value).map(drop),
            Kind::Int => go::parse_int(value, 10).map(drop),
            Kind::Duration => go::parse_duration(value).map(drop),
            Kind::Text | Kind::List => Ok(()),
        };
        checked.map_err(|what| {
            let short = self.short.map(|short| format!("-{short}, ")).unwrap_or_default();
            let value = go::quote(value.as_bytes());
            format!("invalid argument {value} for \"{short}--{}\" flag: {what}", self.name)
        })
    }
}

impl go_compat::flags::Flag for Flag {
    fn has_name(&self, name: &str) -> bool {
        self.name == name
    }

    fn short(&self) -> Option<char> {
        self.short
    }

    fn implicit(&self) -> Option<&'static str> {
        (self.kind == Kind::Bool).then_some("true")
    }
}

fn parse_bool(text: &str) -> Result<bool, String> {
    go_compat::parse_bool(text)
        .ok_or_else(|| format!("strconv.ParseBool: parsing {}: invalid syntax", go::quote(text.as_bytes())))
}

/// Flag values, validated when they are set.
#[derive(Debug, Default, Clone)]
pub(super) struct Values {
    known: BTreeMap<&'static str, &'static str>,
    set: BTreeMap<&'static str, String>,
}

impl Values {
    /// Registers these flags, with their default values.
    pub(super) fn know(&mut self, flags: impl IntoIterator<Item = &'static Flag>) {
        self.known.extend(flags.into_iter().map(|flag| (flag.name, flag.default)));
    }

    pub(super) fn set(&mut self, flag: &'static Flag, value: &str) -> Result<(), String> {
        flag.check(value)?;
        self.set.insert(flag.name, value.to_owned());
        Ok(())
    }

    /// Whether the flag was set explicitly.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Those of `flags` that were set, formatted as command-line arguments.
    pub(super) fn given(&self, flags: &[Flag]) -> Vec<String> {
        let given = flags.iter().filter(|flag| self.is_set(flag.name));
        let word = |flag: &Flag| match flag.kind {
            Kind::Bool => self.bool(flag.name).then(|| format!("--{}", flag.name)),
            _ => Some(format!("--{}={}", flag.name, self.text(flag.name))),
        };
        given.filter_map(word).collect()
    }

    /// A flag's value, or an empty string if the command has no such flag.
    pub(super) fn text(&self, name: &str) -> &str {
        match self.set.get(name) {
            Some(value) => value,
            None => self.known.get(name).copied().unwrap_or_default(),
        }
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        parse_bool(self.text(name)).unwrap_or(false)
    }

    pub(super) fn int(&self, name: &str) -> i64 {
        go::parse_int(self.text(name), 10).unwrap_or(0)
    }

    pub(super) fn duration(&self, name: &str) -> Duration {
        go::parse_duration(self.text(name)).unwrap_or_default()
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let items = self.text(name).split(',').map(|item| item.trim().to_owned());
        items.filter(|item| !item.is_empty()).collect()
    }
}

/// The kind of one command-line argument.
pub(super) enum Argument {
    /// A positional argument.
    Plain,
    /// A flag, now set. True if it also consumed the next argument.
    Flag(bool),
    /// The end of the flags: `--`.
    End,
    Help,
}

/// Parses one argument, and sets the flag if it is one. `next` is the following argument.
pub(super) fn take(
    argument: &Bytes,
    next: Option<&Bytes>,
    flags: &[&'static Flag],
    values: &mut Values,
) -> Result<Argument, String> {
    if argument == "--" {
        return Ok(Argument::End);
    }
    if !argument.starts_with(b"-") || argument == "-" {
        return Ok(Argument::Plain);
    }
    let mut word = String::from_utf8_lossy(argument).into_owned();
    if !word.starts_with("--") && flags.iter().any(|flag| flag.name == split(&word).0) {
        word.insert(0, '-');
    }
    let next = next.map(|next| String::from_utf8_lossy(next));
    let mut rest = next.as_deref().into_iter();
    match read_pflag(&word, &mut rest, flags) {
        Ok(read) => read.into_iter().try_for_each(|(position, value)| values.set(flags[position], value))?,
        Err(Error::Unknown(name)) if name == "help" => return Ok(Argument::Help),
        Err(Error::UnknownShorthand('h', _)) => return Ok(Argument::Help),
        Err(error) => return Err(error.to_string()),
    }
    Ok(Argument::Flag(next.is_some() && rest.next().is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    static FLAGS: [Flag; 4] = [
        Flag::new("write-out", Kind::Text, "simple", "").short('w'),
        Flag::new("keys-only", Kind::Bool, "false", ""),
        Flag::new("interactive", Kind::Bool, "false", "").short('i'),
        Flag::new("limit", Kind::Int, "0", ""),
    ];

    #[test]
    fn arguments() {
        let check = |line: &str, expected: Result<&str, &str>| {
            let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            let mut values = Values::default();
            values.know(&FLAGS);
            let flags: Vec<_> = FLAGS.iter().collect();
            let found = take(&words[0], words.get(1), &flags, &mut values).map(|argument| match argument {
                Argument::Plain => "plain".into(),
                Argument::End => "end".into(),
                Argument::Help => "help".into(),
                Argument::Flag(taken) => {
                    let set: Vec<_> =
                        values.set.iter().map(|(name, value)| format!("{name}={value}")).collect();
                    format!("{} {taken}", set.join(" "))
                }
            });
            assert_eq!(found.as_deref().map_err(String::as_str), expected, "{line}");
        };
        check("a", Ok("plain"));
        check("-", Ok("plain"));
        check("--", Ok("end"));
        check("--help", Ok("help"));
        check("-h", Ok("help"));
        for keys_only in ["--keys-only a", "-keys-only a", "--keys-only=true a"] {
            check(keys_only, Ok("keys-only=true false"));
        }
        for json in ["--write-out=json a", "-w=json a", "-wjson a", "-write-out=json a"] {
            check(json, Ok("write-out=json false"));
        }
        check("-w json", Ok("write-out=json true"));
        check("-iw json", Ok("interactive=true write-out=json true"));
        check("--limit", Err("flag needs an argument: --limit"));
        check("-w", Err("flag needs an argument: 'w' in -w"));
        check("--pref", Err("unknown flag: --pref"));
        check("-x", Err("unknown shorthand flag: 'x' in -x"));
        check(
            "--limit=x",
            Err(r#"invalid argument "x" for "--limit" flag: strconv.ParseInt: parsing "x": invalid syntax"#),
        );
    }
}
