//! `kubectl help` and `kubectl options`.

use super::ROOT;
use crate::cli::{self, Args, Command};
use crate::{Context, Result, fail, out};

pub static COMMAND: Command = Command {
    usage: "[COMMAND...]",
    examples: &[("Show how to create a Secret", "kubectl help create secret generic")],
    run: Some(run),
    ..Command::new("help", "Show the help of a command")
};

pub static OPTIONS: Command =
    Command { run: Some(options), ..Command::new("options", "List the options that all commands have") };

fn run(_: &Context, args: &Args) -> Result<()> {
    let (path, rest) = cli::find(&ROOT, &args.positional);
    if path.is_root() && !rest.is_empty() {
        fail!(
            "unknown help topic {}; \"kubectl help\" lists the commands",
            go_compat::quote(&rest.join(" "))
        );
    }
    out!("{}", cli::help(&path));
    Ok(())
}

fn options(_: &Context, _: &Args) -> Result<()> {
    out!("{}", cli::global_options(ROOT.inherited_flags));
    Ok(())
}
