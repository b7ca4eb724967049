//! Parses the v2 etcdctl's command line: flags with one or two dashes, also after the arguments, up to `--`.

use std::collections::HashMap;
use std::time::Duration;

use crate::go;

/// A flag: its names, and whether a value follows.
pub(super) struct Flag {
    pub names: &'static [&'static str],
    pub takes_value: bool,
}

pub(super) const fn switch(names: &'static [&'static str]) -> Flag {
    Flag { names, takes_value: false }
}

pub(super) const fn value(names: &'static [&'static str]) -> Flag {
    Flag { names, takes_value: true }
}

/// The parsed arguments, and the flags by their first names.
#[derive(Debug, Default)]
pub(super) struct Args {
    pub plain: Vec<String>,
    flags: HashMap<&'static str, String>,
}

impl Args {
    /// Parses `args`. With `first_only`, stops at the first positional argument, which starts a command, and
    /// returns the rest.
    pub(super) fn read(
        args: &[String],
        known: &[Flag],
        first_only: bool,
    ) -> Result<(Args, Vec<String>), String> {
        let mut read = Args::default();
        let mut args = args.iter().map(String::as_str);
        let find = |name: &str| known.iter().find(|flag| flag.names.contains(&name));
        while let Some(arg) = args.next() {
            let is_flag = arg.len() > 1 && arg.starts_with('-') && !arg.starts_with("---");
            if arg == "--" {
                read.plain.extend(args.by_ref().map(str::to_owned));
            } else if is_flag {
                let flag = go_compat::flags::read_flag(arg, &mut args, |name| Some(!find(name)?.takes_value));
                let (name, value) = flag.map_err(|error| error.to_string())?;
                read.flags.extend(find(name).map(|flag| (flag.names[0], value.to_owned())));
            } else if first_only {
                return Ok((read, std::iter::once(arg).chain(args).map(str::to_owned).collect()));
            } else {
                read.plain.push(arg.to_owned());
            }
        }
        Ok((read, Vec::new()))
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.flags.get(name).map(String::as_str).unwrap_or_default()
    }

    pub(super) fn is(&self, name: &str) -> bool {
        go_compat::parse_bool(self.text(name)) == Some(true)
    }

    pub(super) fn number(&self, name: &str) -> Result<u64, String> {
        match self.text(name) {
            "" => Ok(0),
            text => text.parse().map_err(|_| format!("invalid value {text:?} for flag -{name}: parse error")),
        }
    }

    /// A flag's value as a Go duration, such as `1m30s` or `500ms`.
    pub(super) fn duration(&self, name: &str, default: Duration) -> Result<Duration, String> {
        let text = self.text(name);
        if text.is_empty() {
            return Ok(default);
        }
        go::parse_duration(text).map_err(|_| format!("invalid value {text:?} for flag -{name}: parse error"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: &[Flag] = &[switch(&["recursive", "r"]), value(&["ttl"]), value(&["output", "o"])];

    fn strings(text: &str) -> Vec<String> {
        text.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn flags_stand_anywhere() {
        let (args, rest) =
            Args::read(&strings("/a -r value --ttl=5 -- -x --ttl"), KNOWN, false).expect("sound");
        assert_eq!(args.plain, ["/a", "value", "-x", "--ttl"]);
        assert!(args.is("recursive") && rest.is_empty());
        assert_eq!(args.number("ttl"), Ok(5));
        let (args, rest) = Args::read(&strings("--output json get -r /a"), KNOWN, true).expect("sound");
        assert_eq!((args.text("output"), rest), ("json", strings("get -r /a")));
    }

    #[test]
    fn faults() {
        let fault = |text| Args::read(&strings(text), KNOWN, false).expect_err(text);
        assert_eq!(fault("--bogus"), "flag provided but not defined: -bogus");
        assert_eq!(fault("--ttl"), "flag needs an argument: -ttl");
        let (args, _) = Args::read(&strings("--ttl x"), KNOWN, false).expect("sound");
        assert!(args.number("ttl").is_err() && args.duration("ttl", Duration::ZERO).is_err());
    }
}
