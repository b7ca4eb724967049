//! Command lines, parsed as cobra and pflag parse them.
//!
//! Commands and flags are static tables, so starting costs nothing. clap cannot be used: it does not take a
//! command's flags before the command, or report errors in pflag's words.

mod args;
mod help;
mod parse;

use std::ops::Deref;

pub use args::Args;
pub use help::{global_options, help};
pub use parse::{find, first_positional, parse, parse_csv, set_flag};

use crate::{Context, Result};

pub type Run = fn(&Context, &Args) -> Result<()>;

pub struct Command {
    pub name: &'static str,
    pub summary: &'static str,
    pub aliases: &'static [&'static str],
    /// What follows the command's name in the usage line.
    pub usage: &'static str,
    pub description: &'static str,
    /// Pairs of an explanation and a command line.
    pub examples: &'static [(&'static str, &'static str)],
    /// Groups of flags, so that commands can share some.
    pub flags: &'static [&'static [Flag]],
    /// Flags that the subcommands have too.
    pub inherited_flags: &'static [Flag],
    pub subcommands: &'static [&'static Command],
    /// `None` for a command that only groups its subcommands.
    pub run: Option<Run>,
    /// Makes the error for a flag that cannot be parsed, if the command has its own.
    pub flag_error: Option<fn(&Args, &str) -> crate::Error>,
    pub hidden: bool,
}

impl Command {
    pub const fn new(name: &'static str, summary: &'static str) -> Command {
        Command {
            name,
            summary,
            aliases: &[],
            usage: "",
            description: "",
            examples: &[],
            flags: &[],
            inherited_flags: &[],
            subcommands: &[],
            run: None,
            flag_error: None,
            hidden: false,
        }
    }

    pub fn subcommand(&self, name: &str) -> Option<&'static Command> {
        self.subcommands
            .iter()
            .copied()
            .find(|command| command.name == name || command.aliases.contains(&name))
    }
}

/// A command and its ancestors, the root first.
#[derive(Clone)]
pub struct CommandPath(Vec<&'static Command>);

impl Deref for CommandPath {
    type Target = Command;

    fn deref(&self) -> &Command {
        self.0[self.0.len() - 1]
    }
}

impl CommandPath {
    pub fn is_root(&self) -> bool {
        self.0.len() == 1
    }

    /// `kubectl create secret`.
    pub fn full_name(&self) -> String {
        self.0.iter().map(|command| command.name).collect::<Vec<_>>().join(" ")
    }

    /// The flags that are not global.
    pub fn own_flags(&self) -> impl Iterator<Item = &'static Flag> {
        let inherited = self.0[1..].iter().rev().flat_map(|command| command.inherited_flags);
        self.flags.iter().copied().flatten().chain(inherited)
    }

    pub fn global_flags(&self) -> &'static [Flag] {
        self.0[0].inherited_flags
    }

    /// A flag hides those of the same name that come after it.
    pub fn all_flags(&self) -> impl Iterator<Item = &'static Flag> {
        self.own_flags().chain(self.global_flags())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FlagKind {
    Bool,
    String,
    Int,
    Duration,
    /// Repeatable, and each value is a line of CSV (pflag's `StringSlice`).
    List,
    /// Repeatable, and each value is taken whole (pflag's `StringArray`).
    Array,
}

#[derive(Clone, Copy)]
pub struct Flag {
    pub name: &'static str,
    pub help: &'static str,
    pub kind: FlagKind,
    pub short: Option<char>,
    pub default: &'static str,
    /// The value of the flag when it is given without `=VALUE`. Such a flag never takes the next word.
    pub implicit: Option<&'static str>,
    pub hidden: bool,
    /// The advice that is printed when a deprecated flag is used.
    pub deprecated: Option<&'static str>,
    /// Why the flag is refused when it has another value than its default.
    pub unsupported: Option<&'static str>,
}

impl Flag {
    const fn new(kind: FlagKind, name: &'static str, default: &'static str, help: &'static str) -> Flag {
        Flag {
            name,
            help,
            kind,
            short: None,
            default,
            implicit: None,
            hidden: false,
            deprecated: None,
            unsupported: None,
        }
    }

    pub const fn bool(name: &'static str, help: &'static str) -> Flag {
        Flag::new(FlagKind::Bool, name, "false", help).implicit("true")
    }

    pub const fn string(name: &'static str, help: &'static str) -> Flag {
        Flag::new(FlagKind::String, name, "", help)
    }

    pub const fn int(name: &'static str, help: &'static str) -> Flag {
        Flag::new(FlagKind::Int, name, "0", help)
    }

    pub const fn duration(name: &'static str, help: &'static str) -> Flag {
        Flag::new(FlagKind::Duration, name, "0s", help)
    }

    pub const fn list(name: &'static str, help: &'static str) -> Flag {
        Flag::new(FlagKind::List, name, "", help)
    }

    pub const fn array(name: &'static str, help: &'static str) -> Flag {
        Flag::new(FlagKind::Array, name, "", help)
    }

    pub const fn short(self, short: char) -> Flag {
        Flag { short: Some(short), ..self }
    }

    pub const fn default(self, default: &'static str) -> Flag {
        Flag { default, ..self }
    }

    pub const fn implicit(self, value: &'static str) -> Flag {
        Flag { implicit: Some(value), ..self }
    }

    pub const fn hidden(self) -> Flag {
        Flag { hidden: true, ..self }
    }

    pub const fn deprecated(self, advice: &'static str) -> Flag {
        Flag { deprecated: Some(advice), ..self.hidden() }
    }

    pub const fn unsupported(self, why: &'static str) -> Flag {
        Flag { unsupported: Some(why), ..self.hidden() }
    }
}
