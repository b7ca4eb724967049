//! `kubectl __complete WORD... PREFIX`, cobra's protocol for shell completion.
//!
//! The output is one candidate per line, optionally with a tab and a description, and then `:DIRECTIVE`.
//! Failures give no candidates, because a shell has nowhere to show them.

mod arguments;
mod objects;

use std::collections::BTreeSet;

use ordered::{CollectOrdered, StableSort};

use crate::cli::{self, Args, Command, CommandPath, Flag, FlagKind};
use crate::settings::paths;
use crate::{Context, errln, outln, plugins};

const NO_SPACE: u32 = 2;
const NO_FILES: u32 = 4;
/// The candidates are the extensions of the files to offer.
const FILE_EXTENSIONS: u32 = 8;
const DIRECTIVE_NAMES: [&str; 6] =
    ["Error", "NoSpace", "NoFileComp", "FilterFileExt", "FilterDirs", "KeepOrder"];

/// The default offers files.
#[derive(Debug, Default, PartialEq)]
struct Completions {
    candidates: Vec<String>,
    directive: u32,
}

impl Completions {
    /// The candidates that start with `prefix`, and no files.
    fn matching(prefix: &str, candidates: impl IntoIterator<Item = impl Into<String>>) -> Completions {
        let candidates =
            candidates.into_iter().map(Into::into).filter(|one: &String| one.starts_with(prefix));
        Completions { candidates: candidates.collect(), directive: NO_FILES }
    }

    fn none() -> Completions {
        Completions { candidates: Vec::new(), directive: NO_FILES }
    }

    fn without_space(self) -> Completions {
        Completions { directive: self.directive | NO_SPACE, ..self }
    }
}

/// Whether a command line's first word asks for completions, and if so, whether with descriptions.
pub fn request(word: &str) -> Option<bool> {
    let is_needed = || {
        std::env::var("KUBECTL_COMPLETION_DESCRIPTIONS").ok().and_then(|value| go_compat::parse_bool(&value))
    };
    match word {
        "__complete" => Some(is_needed().unwrap_or(true)),
        "__completeNoDesc" => Some(false),
        _ => None,
    }
}

/// Prints the completions of `prefix`, which follows `words`.
pub fn print(
    root: &'static Command,
    (words, prefix): (&[String], &str),
    with_descriptions: bool,
    new_context: impl Fn(&Args) -> Context,
) {
    let Completions { candidates, directive } = complete(root, words, prefix, new_context);
    for candidate in &candidates {
        let (value, description) = candidate.split_once('\t').unwrap_or((candidate, ""));
        // Names come from the server, and end up on the user's command line.
        if !value.contains(char::is_control) {
            let description = description.lines().next().filter(|_| with_descriptions).unwrap_or_default();
            outln!("{}", format!("{value}\t{description}").trim());
        }
    }
    outln!(":{directive}");
    let names = (0..).zip(DIRECTIVE_NAMES).filter(|(bit, _)| directive & (1 << bit) != 0);
    let names: Vec<_> = names.map(|(_, name)| name).collect();
    let names = if names.is_empty() { "Default".into() } else { names.join(", ShellCompDirective") };
    errln!("Completion ended with directive: ShellCompDirective{names}");
}

fn complete(
    root: &'static Command,
    words: &[String],
    prefix: &str,
    new_context: impl Fn(&Args) -> Context,
) -> Completions {
    let (path, mut rest) = cli::find(root, words);
    if path.name == "help" {
        let (topic, unknown) = cli::find(root, &rest);
        return Completions::matching(prefix, subcommands(&topic).into_iter().filter(|_| unknown.is_empty()));
    }
    let is_extensible = path.is_root() || path.full_name() == "kubectl create";
    if is_extensible && rest.first().is_some_and(|word| !word.starts_with('-')) {
        return complete_plugin(words, prefix, words.len() - rest.len() + 1);
    }
    let is_after_dashes = rest.iter().any(|word| word == "--");
    let pending = if is_after_dashes { None } else { flag_value(&path, &mut rest, prefix) };
    let Ok(args) = cli::parse(&path, &rest) else { return Completions::default() };
    if args.bool("help") {
        return Completions::none();
    }
    let context = new_context(&args);
    if let Some((flag, prefix)) = pending {
        return arguments::flag_value(&context, &args, flag.name, prefix);
    }
    if prefix.starts_with('-') && !is_after_dashes {
        return Completions::matching(prefix, flag_names(&path, &args));
    }
    let has_own_flag = path.own_flags().any(|flag| args.is_set(flag.name));
    if !path.subcommands.is_empty() && args.positional.is_empty() && !has_own_flag {
        let mut names = subcommands(&path);
        if is_extensible {
            let added =
                plugins::subcommands(words).into_iter().filter(|name| path.subcommand(name).is_none());
            names.extend(added.map(describe_plugin));
        }
        return Completions::matching(prefix, names);
    }
    arguments::positional(&context, &args, prefix)
}

fn subcommands(command: &Command) -> BTreeSet<String> {
    let visible = command.subcommands.iter().filter(|command| !command.hidden);
    visible.map(|command| format!("{}\t{}", command.name, command.summary)).collect_set()
}

/// The flag whose value is being typed, and that value so far. Removes the flag from `words`.
fn flag_value<'a>(
    path: &CommandPath,
    words: &mut Vec<String>,
    prefix: &'a str,
) -> Option<(&'static Flag, &'a str)> {
    let named = |word: &str| match word.strip_prefix("--") {
        Some(name) => path.all_flags().find(|flag| flag.name == name),
        None => {
            // In a group such as `-itc`, only the last flag can take the next word.
            let flags = word
                .strip_prefix('-')?
                .chars()
                .map(|short| path.all_flags().find(|it| it.short == Some(short)));
            let flags = flags.collect::<Option<Vec<_>>>()?;
            let (last, others) = flags.split_last()?;
            others.iter().all(|flag| flag.implicit.is_some()).then_some(*last)
        }
    };
    if prefix.starts_with('-') {
        let (name, value) = prefix.split_once('=')?;
        return Some((named(name)?, value));
    }
    let flag = named(words.last()?).filter(|flag| flag.implicit.is_none())?;
    words.pop();
    Some((flag, prefix))
}

/// The flags that can still be given: the global ones, then the command's.
fn flag_names(path: &CommandPath, args: &Args) -> Vec<String> {
    let is_own = |name| path.own_flags().any(|flag| flag.name == name);
    let mut flags: Vec<_> = path.all_flags().collect();
    flags.stable_sort_by_key(|flag| (is_own(flag.name), flag.name));
    flags.dedup_by_key(|flag| flag.name);
    flags.retain(|flag| !flag.hidden || flag.name == "help");
    flags.retain(|flag| !args.is_set(flag.name) || matches!(flag.kind, FlagKind::List | FlagKind::Array));
    let spellings = |flag: &Flag| {
        let short = flag.short.map(|short| format!("-{short}\t{}", flag.help));
        std::iter::once(format!("--{}\t{}", flag.name, flag.help)).chain(short)
    };
    flags.into_iter().flat_map(spellings).collect()
}

fn describe_plugin(name: String) -> String {
    format!("{name}\t{}", plugins::summary(&name))
}

/// The plugins with longer names, and what the program `kubectl_complete-NAME` prints.
fn complete_plugin(words: &[String], prefix: &str, shortest: usize) -> Completions {
    let mut all = Completions::matching(prefix, plugins::subcommands(words).into_iter().map(describe_plugin));
    let ask = || {
        let (_, count) = plugins::find(words, shortest)?;
        let program =
            paths::find_program(&format!("kubectl_complete-{}", plugins::file_suffix(&words[..count])))?;
        let output = std::process::Command::new(program).args(&words[count..]).arg(prefix).output().ok()?;
        output.status.success().then(|| parse_response(&String::from_utf8_lossy(&output.stdout)))
    };
    let own = ask().unwrap_or_default();
    all.candidates.extend(own.candidates);
    Completions { directive: own.directive, ..all }
}

fn parse_response(text: &str) -> Completions {
    let mut candidates: Vec<String> =
        text.lines().filter(|line| !line.is_empty()).map(String::from).collect();
    let directive = candidates.last().and_then(|line| line.strip_prefix(':')?.parse().ok());
    candidates.truncate(candidates.len() - usize::from(directive.is_some()));
    Completions { candidates, directive: directive.unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::ROOT;

    #[test]
    fn commands_and_flags_need_no_cluster() {
        for (line, expect) in [
            ("config get-c", "get-clusters get-contexts :4"),
            ("-n a config use", "use-context :4"),
            ("help config ren", "rename-context :4"),
            ("config view --raw --minify --m", "--match-server-version --merge :4"),
            ("config set-context --names", "--namespace :4"),
            ("config view -o y", "yaml :4"),
            ("config view --output=jsonpath-", "jsonpath-as-json jsonpath-file :4"),
            ("config view --kubeconfig ", ":0"),
            ("config view --unknown ", ":0"),
            ("completion z", "zsh :4"),
            ("completion zsh ", ":4"),
        ] {
            let mut words: Vec<String> = line.split(' ').map(String::from).collect();
            let prefix = words.pop().unwrap();
            let found = complete(&ROOT, &words, &prefix, |args| Context::new(args.globals(), None));
            let values = found.candidates.iter().filter_map(|candidate| candidate.split('\t').next());
            assert_eq!(
                values.map(|value| format!("{value} ")).collect::<String>()
                    + &format!(":{}", found.directive),
                expect
            );
        }
    }

    #[test]
    fn a_plugin_may_end_with_a_directive() {
        for (text, candidates, directive) in
            [("a\n\nb\n:6\n", vec!["a", "b"], 6), ("a\n:x", vec!["a", ":x"], 0), ("", vec![], 0)]
        {
            let parsed = parse_response(text);
            assert_eq!((parsed.candidates.join(" "), parsed.directive), (candidates.join(" "), directive));
        }
    }
}
