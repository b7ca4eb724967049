//! `kubectl auth`.

mod can_i;
mod reconcile;
mod whoami;

use crate::cli::Command;

pub static COMMAND: Command = Command {
    subcommands: &[&can_i::COMMAND, &reconcile::COMMAND, &whoami::COMMAND],
    ..Command::new("auth", "Check your identity and permissions")
};
