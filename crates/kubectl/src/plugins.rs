//! Programs named `kubectl-*` on `PATH`, which add commands.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use ordered::CollectOrdered;

use crate::cli::{self, Command};
use crate::error::os_message;
use crate::settings::paths;
use crate::{Error, Result, output};

const PREFIX: &str = "kubectl-";

/// The part of a plugin's file name after the prefix: `kubectl a b-c` runs `kubectl-a-b_c`.
pub fn file_suffix(words: &[String]) -> String {
    words.iter().map(|word| word.replace('-', "_")).collect::<Vec<_>>().join("-")
}

/// The plugin that the most leading words name, at least `shortest`, and the number of those words.
pub fn find(words: &[String], shortest: usize) -> Option<(PathBuf, usize)> {
    let longest = words.iter().take_while(|word| !word.starts_with('-') && !word.contains('/')).count();
    let program =
        |count| Some((paths::find_program(&format!("{PREFIX}{}", file_suffix(&words[..count])))?, count));
    (shortest..=longest).rev().find_map(program)
}

/// How many words a plugin's name must have, if the command line is not for a built-in command. Only the
/// root and `create` can be extended.
fn shortest_name(root: &'static Command, words: &[String]) -> Option<usize> {
    let (path, rest) = cli::find(root, words);
    match path.full_name().as_str() {
        "kubectl" => cli::first_positional(&path, &rest).map(|_| 1),
        "kubectl create" => rest.first().filter(|word| !word.starts_with('-')).map(|_| 2),
        _ => None,
    }
}

/// Replaces this process with the plugin that the command line is for. Returns `Ok` if there is none.
pub fn exec_if_named(root: &'static Command, words: &[String]) -> Result<()> {
    let failure = |why: String| Err(Error::Exit { code: 1, message: format!("Error: {why}") });
    let Some(shortest) = shortest_name(root, words) else { return Ok(()) };
    if let Some(flag) = words.first().filter(|word| word.starts_with('-')) {
        return failure(format!("flags cannot be placed before plugin name: {flag}"));
    }
    let Some((program, count)) = find(words, shortest) else { return Ok(()) };
    output::flush();
    let mut plugin = std::process::Command::new(program);
    plugin.args(&words[count..]).env_remove("KUBECTL_PATH");
    let own_name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    plugin.envs(kubectl_path(&own_name).map(|path| ("KUBECTL_PATH", path)));
    failure(os_message(&plugin.exec()))
}

/// The program that a plugin should run as kubectl. Links are not resolved, since this program is kubectl only
/// under that name. For `corten kubectl`, it is the one on `PATH`.
fn kubectl_path(own_name: &Path) -> Option<PathBuf> {
    let name = own_name.to_str().filter(|_| own_name.ends_with("kubectl")).unwrap_or("kubectl");
    std::path::absolute(paths::find_program(name)?).ok()
}

/// The files that are named like plugins, in the order of `PATH`. `unreadable` gets the directories that fail.
pub fn files(mut unreadable: impl FnMut(&Path, &std::io::Error)) -> Vec<PathBuf> {
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    for directory in paths::search_path() {
        if directory.to_string_lossy().trim().is_empty() || !seen.insert(directory.clone()) {
            continue;
        }
        let Ok(entries) = directory.read_dir().inspect_err(|why| unreadable(&directory, why)) else {
            continue;
        };
        let entries =
            entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
        let entries = entries.filter(|entry| !entry.file_type().is_ok_and(|kind| kind.is_dir()));
        found.extend(entries.map(|entry| paths::clean(&entry.path())).collect_set());
    }
    found
}

/// The words after `kubectl` that run a plugin's file.
pub fn command_words(file: &Path) -> Vec<String> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.split('-').skip(1).map(|word| word.replace('_', "-")).collect()
}

/// The words that plugins add after these words.
pub fn subcommands(words: &[String]) -> BTreeSet<String> {
    let next = |file: PathBuf| command_words(&file).strip_prefix(words)?.first().cloned();
    files(|_, _| {}).into_iter().filter_map(next).collect_set()
}

pub fn summary(name: &str) -> String {
    format!("The command {name} is a plugin installed by the user")
}

/// The section of `kubectl help` that lists the plugins.
pub fn help(root: &Command) -> String {
    let names = subcommands(&[]).into_iter().filter(|name| root.subcommand(name).is_none());
    let lines: String = names.map(|name| format!("  {name:<15} {}\n", summary(&name))).collect();
    if lines.is_empty() { lines } else { format!("\nSubcommands provided by plugins:\n{lines}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    static CREATE: Command =
        Command { subcommands: &[&Command::new("job", "")], ..Command::new("create", "") };
    static ROOT: Command =
        Command { subcommands: &[&CREATE, &Command::new("get", "")], ..Command::new("kubectl", "") };

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn a_plugin_cannot_replace_a_command() {
        for (line, expect) in [
            ("other a", Some(1)),
            ("create other", Some(2)),
            ("create job", None),
            ("create -f other", None),
            ("get other", None),
            ("--help", None),
            ("", None),
        ] {
            assert_eq!(shortest_name(&ROOT, &words(line)), expect, "{line}");
        }
    }

    #[test]
    fn dashes_in_a_command_are_underscores_in_the_file_name() {
        assert_eq!(file_suffix(&words("view-secret all")), "view_secret-all");
        assert_eq!(command_words(Path::new("/bin/kubectl-view_secret-all")), words("view-secret all"));
    }

    #[test]
    fn a_plugin_gets_the_link_and_not_its_target() {
        let directory = tempfile::tempdir().unwrap();
        let (link, program) = (directory.path().join("kubectl"), std::env::current_exe().unwrap());
        std::os::unix::fs::symlink(&program, &link).unwrap();
        assert_eq!(kubectl_path(&link), Some(link));
        assert_ne!(kubectl_path(&program), Some(program));
    }
}
