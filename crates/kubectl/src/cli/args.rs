//! The values of a parsed command line.

use std::time::Duration;

use go_compat::parse_bool;

use super::parse::{parse_csv, parse_int};
use super::{Flag, FlagKind};
use crate::{Error, error};

/// Values are checked when they are parsed, so reading them cannot fail. A flag that the command does not have
/// reads as false, zero or empty, which lets code be shared between commands.
#[derive(Clone, Default)]
pub struct Args {
    /// `kubectl create secret`.
    pub path: String,
    pub positional: Vec<String>,
    /// How many positional arguments come before `--`, if that is given.
    pub dash_at: Option<usize>,
    /// The command's own flags, then the global ones.
    pub(super) flags: Vec<&'static Flag>,
    pub(super) first_global: usize,
    /// Positions in `flags` with their values, in the order of the command line.
    pub(super) values: Vec<(usize, String)>,
}

impl Args {
    fn position(&self, name: &str) -> Option<usize> {
        self.flags.iter().position(|flag| flag.name == name)
    }

    fn values_of(&self, name: &str) -> impl DoubleEndedIterator<Item = &str> {
        let position = self.position(name);
        self.values.iter().filter(move |(flag, _)| Some(*flag) == position).map(|(_, value)| value.as_str())
    }

    /// Whether the command has this flag.
    pub fn has(&self, name: &str) -> bool {
        self.position(name).is_some()
    }

    /// Whether the flag is on the command line.
    pub fn is_set(&self, name: &str) -> bool {
        self.values_of(name).next().is_some()
    }

    pub fn string(&self, name: &str) -> &str {
        let default = || self.position(name).map_or("", |position| self.flags[position].default);
        self.values_of(name).next_back().unwrap_or_else(default)
    }

    pub fn bool(&self, name: &str) -> bool {
        parse_bool(self.string(name)).unwrap_or_default()
    }

    pub fn int(&self, name: &str) -> i64 {
        parse_int(self.string(name)).unwrap_or_default()
    }

    /// A duration in nanoseconds, which may be negative.
    pub fn nanoseconds(&self, name: &str) -> i64 {
        go_compat::parse_duration(self.string(name)).unwrap_or_default()
    }

    /// A negative duration reads as zero.
    pub fn duration(&self, name: &str) -> Duration {
        Duration::from_nanos(self.nanoseconds(name).try_into().unwrap_or_default())
    }

    /// All values of a [`Flag::list`] or [`Flag::array`].
    pub fn list(&self, name: &str) -> Vec<String> {
        if !self.is_set(name) {
            return parse_csv(self.string(name)).unwrap_or_default();
        }
        match self.position(name).map(|position| self.flags[position].kind) {
            Some(FlagKind::List) => self.values_of(name).filter_map(parse_csv).flatten().collect(),
            _ => self.values_of(name).map(str::to_owned).collect(),
        }
    }

    /// The names and values of the flags on the command line, in their order.
    pub fn given(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.values.iter().map(|(flag, value)| (self.flags[*flag].name, value.as_str()))
    }

    /// Only the global flags, also those that a flag of the command hides.
    pub fn globals(&self) -> Args {
        let values = self.values.iter();
        Args {
            path: self.path.clone(),
            flags: self.flags[self.first_global..].to_vec(),
            values: values
                .filter_map(|(flag, value)| Some((flag.checked_sub(self.first_global)?, value.clone())))
                .collect(),
            ..Args::default()
        }
    }

    /// Fails unless all of these flags are on the command line.
    pub fn require(&self, names: &[&str]) -> crate::Result<()> {
        let missing: Vec<&str> = names.iter().copied().filter(|name| !self.is_set(name)).collect();
        if missing.is_empty() {
            Ok(())
        } else {
            Err(error!("required flag(s) \"{}\" not set", missing.join("\", \"")))
        }
    }

    /// The message, and a line that points to the command's help (`UsageErrorf`).
    pub fn usage_error(&self, message: impl std::fmt::Display) -> Error {
        error!("{message}\nSee '{} -h' for help and examples", self.path)
    }
}
