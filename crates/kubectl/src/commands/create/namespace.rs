//! `kubectl create namespace`.

use tree::json;

use super::generator::{self, create, object};
use crate::cli::Command;
use crate::flags;

pub static COMMAND: Command = Command {
    aliases: &["ns"],
    usage: "NAME",
    examples: &[
        ("Create a namespace", "kubectl create namespace dev"),
        (
            "Create it unless it exists",
            "kubectl create namespace dev --dry-run=client -o yaml | kubectl apply -f -",
        ),
    ],
    flags: &[generator::FLAGS, flags::OUTPUT],
    run: Some(|context, args| {
        create(context, args, "", |_, name| Ok(object("v1", "Namespace", name, json!({}))))
    }),
    ..Command::new("namespace", "Create a Namespace")
};
