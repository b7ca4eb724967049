//! A command line as `/flagz` shows it.

use std::{collections::BTreeMap, ffi::OsStr};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

/// Flattened into a component's flags, this adds none and keeps what all the others were given.
pub struct Given(ArgMatches);

impl Given {
    /// The flags of `F` by name, with their defaults. Lists are in brackets, as Go prints them.
    pub fn by_name<F: Args>(&self) -> BTreeMap<String, String> {
        let shown = |flag: &Arg| {
            let values = self.0.get_raw(flag.get_id().as_str()).into_iter().flatten();
            let text = values.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(",");
            let text = match (flag.is_hide_set(), flag.get_action()) {
                // Hidden ones set nothing here, so they have no default to show.
                (true, _) if text.is_empty() => return None,
                (false, ArgAction::Append) => format!("[{text}]"),
                _ => text,
            };
            Some((flag.get_long()?.to_owned(), text))
        };
        F::augment_args(Command::new("")).get_arguments().filter_map(shown).collect()
    }
}

impl FromArgMatches for Given {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = matches.clone();
        Ok(())
    }
}

impl Args for Given {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::Given;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        given: Given,
        #[arg(long, default_value_t = 1)]
        secure_port: u16,
        #[arg(long)]
        names: Vec<String>,
    }

    #[test]
    fn values_and_defaults() {
        let flags = Flags::parse_from(["x", "--names=a", "--names=b"]);
        assert_eq!((flags.secure_port, flags.names.len()), (1, 2));
        assert_eq!(
            format!("{:?}", flags.given.by_name::<Flags>()),
            r#"{"names": "[a,b]", "secure-port": "1"}"#
        );
    }
}
