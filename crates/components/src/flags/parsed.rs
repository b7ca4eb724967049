//! The parsed command line of a component: for `/flagz`, and to let flags override a configuration file.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use ordered::CollectOrdered;

/// A component's flags, and the matches that they were built from.
pub struct WithParsedFlags<F>(pub F, pub ParsedFlags);

/// A copy of clap's matches, which also tells which flags were set explicitly.
#[derive(Default)]
pub struct ParsedFlags(ArgMatches);

impl ParsedFlags {
    /// Whether the flag of this field is absent from the command line, even if it has a default.
    pub fn lacks(&self, field: &str) -> bool {
        let mut ids = self.0.ids().map(|id| id.as_str());
        !ids.any(|id| id == field && self.0.value_source(id) == Some(ValueSource::CommandLine))
    }

    /// Like [`ParsedFlags::by_name`], but only the flags on the command line.
    pub(crate) fn on_command_line<F: Args>(&self) -> BTreeMap<String, String> {
        self.shown::<F>(|flag| !self.lacks(flag.get_id().as_str()))
    }

    /// The flags of `F` by name, with their defaults. Lists are in brackets, as Go prints them.
    pub(crate) fn by_name<F: Args>(&self) -> BTreeMap<String, String> {
        self.shown::<F>(|_| true)
    }

    fn shown<F: Args>(&self, predicate: impl Fn(&Arg) -> bool) -> BTreeMap<String, String> {
        let shown = |flag: &Arg| {
            let values = self.0.get_raw(flag.get_id().as_str()).into_iter().flatten();
            let text = values.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(",");
            let text = match (flag.is_hide_set(), flag.get_action()) {
                // Hidden flags are unsupported, so they have no default to show.
                (true, _) if text.is_empty() => return None,
                (false, ArgAction::Append) => format!("[{text}]"),
                _ => text,
            };
            Some((flag.get_long()?.to_owned(), text))
        };
        F::augment_args(Command::new(""))
            .get_arguments()
            .filter(|flag| predicate(flag))
            .filter_map(shown)
            .collect_map()
    }
}

impl<F: FromArgMatches> FromArgMatches for WithParsedFlags<F> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(F::from_arg_matches(matches)?, ParsedFlags(matches.clone())))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.1 = ParsedFlags(matches.clone());
        self.0.update_from_arg_matches(matches)
    }
}

impl<F: Args> Args for WithParsedFlags<F> {
    fn augment_args(command: Command) -> Command {
        F::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        F::augment_args_for_update(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Args)]
    struct Flags {
        #[arg(long, default_value_t = 1)]
        secure_port: u16,
        #[arg(long)]
        names: Vec<String>,
    }

    #[test]
    fn values_and_defaults() {
        let matches =
            Flags::augment_args(Command::new("x")).get_matches_from(["x", "--names=a", "--names=b"]);
        let WithParsedFlags(flags, given) = WithParsedFlags::<Flags>::from_arg_matches(&matches).unwrap();
        assert!(given.lacks("secure_port") && !given.lacks("names"));
        assert_eq!((flags.secure_port, flags.names.len()), (1, 2));
        assert_eq!(format!("{:?}", given.by_name::<Flags>()), r#"{"names": "[a,b]", "secure-port": "1"}"#);
    }
}
