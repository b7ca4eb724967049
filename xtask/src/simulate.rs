//! `cargo xtask simulate`: runs the simulated control plane or etcd cluster, and checks that the simulation's
//! invariants catch planted bugs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::run::{command, output, root, run as execute, step, target};

/// The system under simulation.
struct Subject {
    /// The directory of bugs to plant. Each file has a description, the source file, the original line (`- `)
    /// and its replacement (`+ `). All bugs are built into one program: `PLANTED` in a replacement is true
    /// while that bug is enabled.
    bugs: &'static str,
    /// Cargo's build arguments, and the path of the resulting program.
    build: [&'static str; 4],
    program: &'static str,
    /// The program's first arguments.
    subcommand: &'static [&'static str],
}

const CONTROL_PLANE: Subject = Subject {
    bugs: "crates/testkit/bugs",
    build: ["--package", "testkit", "--bin", "testkit"],
    program: "debug/testkit",
    subcommand: &["simulate"],
};
const ETCD: Subject = Subject {
    bugs: "crates/etcd/bugs",
    build: ["--package", "etcd", "--example", "simulate"],
    program: "debug/examples/simulate",
    subcommand: &[],
};

/// The binary that real etcd members run.
const CORTEN: Subject = Subject {
    bugs: "",
    build: ["--package", "corten", "--bin", "corten"],
    program: "debug/corten",
    subcommand: &[],
};

/// The environment variable that selects the enabled bug.
const CHOICE: &str = "PLANTED";
/// A planted bug must be caught within this many seeds.
const SEEDS: &str = "700";

/// `[etcd] [--seeds N] [--from SEED] [--seconds S]` and `--seed SEED` are passed to the simulator. With `etcd
/// --real` the members are processes, and `corten` is built for them unless `--corten FILE` is given. `--bug
/// NN` or `--bug all` plants bugs in a copy of the tree, and fails unless they are caught.
pub fn run(args: &[String]) -> Result<()> {
    let (subject, args) = match args {
        [first, rest @ ..] if first == "etcd" => (ETCD, rest),
        _ => (CONTROL_PLANE, args),
    };
    if args.first().is_some_and(|first| first == "--bug") {
        let bug_number = args.get(1).context("--bug needs a number, or all")?;
        return subject.catch_all(bug_number);
    }
    let program = subject.build(&root())?;
    let mut simulate = Command::new(program);
    simulate.args(subject.subcommand).args(args);
    let has = |flag: &str| args.iter().any(|arg| arg.split('=').next() == Some(flag));
    if has("--real") && !has("--corten") {
        simulate.arg("--corten").arg(CORTEN.build(&root())?);
    }
    execute(&mut simulate)
}

/// A bug that replaces one source line.
#[derive(Debug)]
struct Bug {
    /// The name of its file, which starts with its number.
    name: String,
    file: String,
    line: String,
    planted: String,
}

impl Bug {
    fn number(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }
}

fn bugs(folder: &str) -> Result<Vec<Bug>> {
    let mut bugs = Vec::new();
    for entry in std::fs::read_dir(root().join(folder)).with_context(|| format!("listing {folder}"))? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "txt") {
            continue;
        }
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
        let part = |start: &str| text.lines().find_map(|line| line.strip_prefix(start));
        let (Some(file), Some(line), Some(planted)) = (part("crates/"), part("- "), part("+ ")) else {
            bail!("{name} needs a file path, a `- ` line and a `+ ` line");
        };
        let (file, line, planted) = (format!("crates/{file}"), line.to_owned(), planted.to_owned());
        bugs.push(Bug { name, file, line, planted });
    }
    bugs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(bugs)
}

/// The new contents of each file that changes when all bugs are planted.
fn plant(bugs: &[Bug]) -> Result<BTreeMap<String, String>> {
    let read =
        |file: &str| std::fs::read_to_string(root().join(file)).with_context(|| format!("reading {file}"));
    let mut files: BTreeMap<String, String> = BTreeMap::new();
    for bug in bugs {
        let text = files.remove(&bug.file).map_or_else(|| read(&bug.file), Ok)?;
        let at: Vec<&str> = text.lines().filter(|line| line.trim() == bug.line).collect();
        let [line] = at[..] else {
            bail!("{} has {} lines for {}, not one", bug.file, at.len(), bug.name);
        };
        let planted = bug.planted.replace(CHOICE, &format!("crate::planted({:?})", bug.number()));
        let text = text.replace(line, &planted);
        files.insert(bug.file.clone(), text);
        let library = bug.file.split_inclusive('/').take(3).chain(["lib.rs"]).collect::<String>();
        if !files.get(&library).is_some_and(|text| text.contains("fn planted")) {
            let switch = format!(
                "\npub(crate) fn planted(bug: &str) -> bool {{\n    \
                     static CHOSEN: std::sync::OnceLock<Option<std::ffi::OsString>> = std::sync::OnceLock::new();\n    \
                     CHOSEN.get_or_init(|| std::env::var_os({CHOICE:?})).as_ref().is_some_and(|chosen| chosen == bug)\n}}\n"
            );
            let text = files.remove(&library).map_or_else(|| read(&library), Ok)?;
            files.insert(library, text + &switch);
        }
    }
    // Change the version, or cargo would mistake the copy's artifacts for the tree's.
    let manifest = read("Cargo.toml")?;
    files.insert("Cargo.toml".to_owned(), manifest.replacen("version = \"", "version = \"0.0.0-", 1));
    Ok(files)
}

/// Syncs the copy with the tree, except for the planted bugs. Unchanged files are not touched, so that little
/// is rebuilt.
fn copy(tree: &Path, planted: &BTreeMap<String, String>) -> Result<()> {
    let listed = output(&mut command("git", &["ls-files", "-co", "--exclude-standard"]))?;
    for name in listed.lines().filter(|name| *name != "Cargo.lock" || !tree.join(name).exists()) {
        let to = tree.join(name);
        let bug_number = match planted.get(name) {
            Some(text) => text.clone().into_bytes(),
            None => match std::fs::read(root().join(name)) {
                Ok(bytes) => bytes,
                Err(_) => continue,
            },
        };
        if std::fs::read(&to).is_ok_and(|there| there == bug_number) {
            continue;
        }
        std::fs::create_dir_all(to.parent().unwrap_or(tree))?;
        std::fs::write(&to, bug_number).with_context(|| format!("writing {}", to.display()))?;
    }
    Ok(())
}

impl Subject {
    /// Builds with the dev profile and light optimization, because running the seeds dominates the time.
    /// Dependencies are unaffected, and are not rebuilt.
    fn build(&self, tree: &Path) -> Result<PathBuf> {
        let mut cargo = command("cargo", &["build", "--quiet"]);
        cargo.args(self.build).current_dir(tree);
        execute(cargo.env("CARGO_TARGET_DIR", target()).env("CARGO_PROFILE_DEV_OPT_LEVEL", "1"))?;
        Ok(target().join(self.program))
    }

    fn catch_all(&self, bug_number: &str) -> Result<()> {
        let bugs = bugs(self.bugs)?;
        let tree = target().join("simulated");
        copy(&tree, &plant(&bugs)?)?;
        let program = step("planting", || self.build(&tree))?;
        let mut chosen =
            bugs.iter().filter(|bug| bug_number == "all" || bug.name.starts_with(bug_number)).peekable();
        if chosen.peek().is_none() {
            bail!("unknown bug {bug_number}: see {}", self.bugs);
        }
        let mut missed = Vec::new();
        for bug in chosen {
            match step(&bug.name, || catch(&program, self.subcommand, bug))? {
                Some(what) => println!("    caught: {what}"),
                None => missed.push(bug.name.as_str()),
            }
        }
        if !missed.is_empty() {
            bail!("not caught: {}", missed.join(", "));
        }
        Ok(())
    }
}

/// Runs seeds until one fails, then repeats that seed. Returns the violated invariant, if any.
fn catch(program: &Path, subcommand: &[&str], bug: &Bug) -> Result<Option<String>> {
    let play = |args: [&str; 2]| -> Result<String> {
        let output = Command::new(program).args(subcommand).args(args).env(CHOICE, bug.number()).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let output = play(["--seeds", SEEDS])?;
    let Some((seed, what)) = verdict(&output) else { return Ok(None) };
    let again = play(["--seed", seed])?;
    if verdict(&again) != Some((seed, what)) {
        bail!("seed {seed} is not reproducible: {what}\n{:?}", verdict(&again));
    }
    Ok(Some(format!("seed {seed}: {what}")))
}

fn verdict(text: &str) -> Option<(&str, &str)> {
    text.lines().find_map(|line| line.strip_prefix("seed ")?.split_once(" breaks a rule: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_can_be_planted() {
        for subject in [CONTROL_PLANE, ETCD] {
            let bugs = bugs(subject.bugs).unwrap();
            let planted = plant(&bugs).unwrap();
            for bug in &bugs {
                let switch = format!("crate::planted({:?})", bug.number());
                assert_eq!(planted[&bug.file].matches(&switch).count(), 1, "{}", bug.name);
            }
        }
    }
}
