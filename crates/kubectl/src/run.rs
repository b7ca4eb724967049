//! The program: from the command line to an exit code.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use go_compat::quote;

use crate::cli::{self, Args, Command};
use crate::commands::ROOT;
use crate::kuberc::{self, Kuberc};
use crate::{Context, Error, Result, completion, errln, error, fail, log, out, output, plugins};

/// Runs kubectl with the arguments that follow the program's name. `local_kubeconfig` is used if there is
/// neither `KUBECONFIG` nor `~/.kube/config`.
pub fn run(arguments: Vec<OsString>, local_kubeconfig: Option<PathBuf>) -> ExitCode {
    let result = words(arguments).and_then(|words| dispatch(&words, local_kubeconfig));
    output::flush();
    let Err(error) = result else { return ExitCode::SUCCESS };
    let report = error.report();
    if !report.is_empty() {
        errln!("{}", report.strip_suffix('\n').unwrap_or(&report));
    }
    error.exit_code().into()
}

fn words(arguments: Vec<OsString>) -> Result<Vec<String>> {
    let invalid = |argument: OsString| error!("the argument {} is not valid UTF-8", argument.display());
    arguments.into_iter().map(|argument| argument.into_string().map_err(invalid)).collect()
}

fn dispatch(words: &[String], local_kubeconfig: Option<PathBuf>) -> Result<()> {
    log::set_verbosity(
        kuberc::early_flag(words, &["-v", "--v"]).and_then(|level| level.parse().ok()).unwrap_or(0),
    );
    let preferences = Kuberc::load(words)?;
    let new_context = |args: &Args| {
        let mut context = Context::new(args.globals(), local_kubeconfig.clone());
        context.kubeconfig.plugin_policy = preferences.plugin_policy.clone();
        context.stdin_in_use.set(reads_stdin(args));
        context
    };
    if let [request, typed @ .., prefix] = words
        && let Some(with_descriptions) = completion::request(request)
    {
        let typed = preferences.expand(&ROOT, typed)?.words;
        completion::print(&ROOT, (&typed, prefix), with_descriptions, new_context);
        return Ok(());
    }
    let expansion = preferences.expand(&ROOT, words)?;
    plugins::exec_if_named(&ROOT, &expansion.words)?;
    let (path, rest) = cli::find(&ROOT, &expansion.words);
    if let Some(unknown) = rest.first().filter(|word| path.is_root() && !word.starts_with('-')) {
        return Err(unknown_command(&ROOT, unknown));
    }
    let mut args = cli::parse(&path, &rest)?;
    if !kuberc::is_enabled() && (args.is_set("kuberc") || args.path.starts_with("kubectl kuberc")) {
        fail!("kuberc is disabled by KUBECTL_KUBERC=false");
    }
    preferences.apply_options(&ROOT, &expansion, &mut args)?;
    log::set_verbosity(args.globals().int("v"));
    let run = match (path.run, args.positional.first()) {
        (_, Some(unknown)) if path.is_root() => return Err(unknown_command(&ROOT, unknown)),
        (Some(run), _) if !args.bool("help") => run,
        (None, Some(_)) if !args.bool("help") => {
            return Err(args.usage_error(format!("unknown command {}", quote(&args.positional.join(" ")))));
        }
        _ => {
            out!("{}", cli::help(&path));
            if path.is_root() {
                out!("{}", plugins::help(&ROOT));
            }
            return if args.bool("help") || path.is_root() { Ok(()) } else { Err(Error::silent(1)) };
        }
    };
    let context = new_context(&args);
    let result = run(&context, &args);
    context.remove_outdated_discovery();
    result?;
    match context.warning_count() {
        _ if !context.globals.bool("warnings-as-errors") => Ok(()),
        0 => Ok(()),
        1 => fail!("1 warning received"),
        count => fail!("{count} warnings received"),
    }
}

/// Known before the first request, which may start a credential plugin.
fn reads_stdin(args: &Args) -> bool {
    let has_dash = |words: &[String]| words.iter().any(|word| word == "-");
    has_dash(&args.list("filename"))
        || (args.path == "kubectl set env" && (has_dash(&args.positional) || has_dash(&args.list("env"))))
}

fn unknown_command(parent: &Command, name: &str) -> Error {
    let typed = name.to_lowercase();
    let synonym = match typed.as_str() {
        "list" | "ls" => "get",
        "rm" | "remove" => "delete",
        "inspect" => "describe",
        "stats" => "top",
        _ => "",
    };
    let is_similar =
        |name: &&str| strsim::levenshtein(&typed, name) <= 2 || name.starts_with(&typed) || *name == synonym;
    let visible = parent.subcommands.iter().filter(|command| !command.hidden);
    let similar: String =
        visible.map(|command| command.name).filter(is_similar).map(|name| format!("\t{name}\n")).collect();
    let heading = if similar.is_empty() { "" } else { "\n\nDid you mean this?\n" };
    error!("unknown command {} for \"kubectl\"{heading}{similar}", quote(name))
}
