//! `kubectl plugin list`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use go_compat::quote;

use super::ROOT;
use crate::cli::{self, Args, Command, Flag};
use crate::error::path_error;
use crate::settings::paths;
use crate::{Context, Result, errln, fail, outln, plugins};

pub static COMMAND: Command = Command {
    description: "A plugin is a program on PATH whose name starts with \"kubectl-\".\n\
        \"kubectl backup list-all\" runs kubectl-backup-list_all, or else kubectl-backup with the argument list-all.",
    subcommands: &[&LIST],
    ..Command::new("plugin", "Work with plugins")
};

static LIST: Command = Command {
    description: "Warns about plugins that cannot run, and then fails.",
    examples: &[
        ("List the plugins' paths", "kubectl plugin list"),
        ("Only their names", "kubectl plugin list --name-only"),
    ],
    flags: &[&[Flag::bool("name-only", "Print the file names without their directories")]],
    run: Some(list),
    ..Command::new("list", "List the plugins on PATH")
};

fn list(_: &Context, args: &Args) -> Result<()> {
    let files = plugins::files(|directory, why| {
        let (name, why) = (quote(&directory.to_string_lossy()), path_error("open", directory, why));
        errln!("Unable to read directory {name} from your PATH: {why}. Skipping...");
    });
    if files.is_empty() {
        fail!("unable to find any kubectl plugins in your PATH");
    }
    outln!("The following compatible plugins are available:\n");
    let (mut first_by_name, mut count) = (HashMap::new(), 0);
    for file in &files {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        outln!("{}", if args.bool("name-only") { name.clone() } else { file.to_string_lossy() });
        let first = *first_by_name.entry(name.clone()).or_insert(file);
        for problem in problems(file, &name, Some(first).filter(|first| !std::ptr::eq(*first, file))) {
            errln!("  - {problem}");
            count += 1;
        }
    }
    match count {
        0 => Ok(()),
        1 => fail!("one plugin warning was found"),
        _ => fail!("{count} plugin warnings were found"),
    }
}

/// `earlier` is a file of the same name that comes first on `PATH`.
fn problems(file: &Path, name: &str, earlier: Option<&PathBuf>) -> Vec<String> {
    let (path, mut problems) = (file.display(), Vec::new());
    match file.metadata() {
        Err(why) => problems.push(format!(
            "error: unable to identify {path} as an executable file: {}",
            path_error("stat", file, &why)
        )),
        Ok(_) if paths::is_executable(file) => {}
        Ok(_) => {
            problems.push(format!("warning: {path} identified as a kubectl plugin, but it is not executable"))
        }
    }
    if let Some(earlier) = earlier {
        problems.push(format!(
            "warning: {path} is overshadowed by a similarly named plugin: {}",
            earlier.display()
        ));
    }
    let (command, _) = cli::find(&ROOT, &name.split('-').skip(1).map(String::from).collect::<Vec<_>>());
    if !command.is_root() {
        problems
            .push(format!("warning: {name} overwrites existing command: {}", quote(&command.full_name())));
    }
    problems
}
