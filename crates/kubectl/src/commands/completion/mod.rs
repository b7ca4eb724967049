//! `kubectl completion`: the scripts that connect a shell to [`crate::completion`].

use crate::cli::{Args, Command};
use crate::{Context, Result, fail, out};

pub static COMMAND: Command = Command {
    usage: "(bash | zsh | fish)",
    description: "The script completes commands, flags, resource types, names, containers and contexts for a\n\
        program or link named kubectl.",
    examples: &[
        ("bash: add this line to ~/.bashrc", "source <(kubectl completion bash)"),
        ("zsh: add this line to ~/.zshrc, after compinit", "source <(kubectl completion zsh)"),
        ("fish", "kubectl completion fish > ~/.config/fish/completions/kubectl.fish"),
    ],
    run: Some(run),
    ..Command::new("completion", "Print a completion script for bash, zsh or fish")
};

fn run(_: &Context, args: &Args) -> Result<()> {
    let shell = match args.positional.as_slice() {
        [] => return Err(args.usage_error("Shell not specified.")),
        [shell] => shell,
        _ => return Err(args.usage_error("Too many arguments. Expected only the shell type.")),
    };
    let script = match shell.as_str() {
        "bash" => include_str!("kubectl.bash"),
        "zsh" => include_str!("kubectl.zsh"),
        "fish" => include_str!("kubectl.fish"),
        "powershell" => fail!("completion for powershell is not supported"),
        _ => return Err(args.usage_error(format!("Unsupported shell type {}.", go_compat::quote(shell)))),
    };
    out!("{script}");
    Ok(())
}
