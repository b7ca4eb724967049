//! `cargo xtask simulate`: runs the simulated control plane, or the simulated cluster of stores, and shows that its rules
//! catch what they are there for.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::run::{command, output, root, run as execute, step, target};

/// What is simulated.
struct Subject {
    /// Bugs to plant, a file for each: what is wrong, then the file that has it, the line as it is (`- `) and as it is
    /// to be (`+ `). All are built into one program: `PLANTED` in such a line is true while this bug is at work.
    bugs: &'static str,
    /// How cargo builds the program, and where it is then.
    build: [&'static str; 4],
    program: &'static str,
}

const CONTROL_PLANE: Subject = Subject {
    bugs: "crates/testkit/bugs",
    build: ["--package", "testkit", "--bin", "simulate"],
    program: "debug/simulate",
};
const ETCD: Subject = Subject {
    bugs: "crates/etcd/bugs",
    build: ["--package", "etcd", "--example", "simulate"],
    program: "debug/examples/simulate",
};

/// What real members run.
const CORTEN: Subject =
    Subject { bugs: "", build: ["--package", "corten", "--bin", "corten"], program: "debug/corten" };

/// The variable that says which bug is at work.
const CHOICE: &str = "PLANTED";
/// Within so many seeds a planted bug must be caught.
const SEEDS: &str = "500";

/// `[etcd] [--seeds N] [--from SEED] [--seconds S]`, `--seed SEED`: what the program takes; with `etcd --real` members are
/// processes, for which the program is built, unless `--corten FILE` names one. `--bug NN` or `--bug all`:
/// plants bugs in a copy of the tree, and wants them caught.
pub fn run(args: &[String]) -> Result<()> {
    let (subject, args) = match args {
        [first, rest @ ..] if first == "etcd" => (ETCD, rest),
        _ => (CONTROL_PLANE, args),
    };
    if args.first().is_some_and(|first| first == "--bug") {
        let wanted = args.get(1).context("--bug needs a number, or all")?;
        return subject.catch_all(wanted);
    }
    let program = subject.build(&root())?;
    let mut simulate = Command::new(program);
    simulate.args(args);
    let has = |flag: &str| args.iter().any(|arg| arg.split('=').next() == Some(flag));
    if has("--real") && !has("--corten") {
        simulate.arg("--corten").arg(CORTEN.build(&root())?);
    }
    execute(&mut simulate)
}

/// One line that becomes another.
#[derive(Debug)]
struct Bug {
    /// As its file is called, with the number first.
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
            bail!("{name} does not say which line becomes which");
        };
        let (file, line, planted) = (format!("crates/{file}"), line.to_owned(), planted.to_owned());
        bugs.push(Bug { name, file, line, planted });
    }
    bugs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(bugs)
}

/// What is other than in the tree once all bugs are planted, by file.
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
    // Under a version of its own, or what is built of it would pass for what is built of the tree.
    let manifest = read("Cargo.toml")?;
    files.insert("Cargo.toml".to_owned(), manifest.replacen("version = \"", "version = \"0.0.0-", 1));
    Ok(files)
}

/// Brings the copy to the state of the tree, bugs aside. Files that are the same are left alone, so that little is built
/// again.
fn copy(tree: &Path, planted: &BTreeMap<String, String>) -> Result<()> {
    let listed = output(&mut command("git", &["ls-files", "-co", "--exclude-standard"]))?;
    for name in listed.lines().filter(|name| *name != "Cargo.lock" || !tree.join(name).exists()) {
        let to = tree.join(name);
        let wanted = match planted.get(name) {
            Some(text) => text.clone().into_bytes(),
            None => match std::fs::read(root().join(name)) {
                Ok(bytes) => bytes,
                Err(_) => continue,
            },
        };
        if std::fs::read(&to).is_ok_and(|there| there == wanted) {
            continue;
        }
        std::fs::create_dir_all(to.parent().unwrap_or(tree))?;
        std::fs::write(&to, wanted).with_context(|| format!("writing {}", to.display()))?;
    }
    Ok(())
}

impl Subject {
    /// As for development, but optimised a little: it is the seeds that take the time. What the workspace depends on is
    /// the same and is not built again.
    fn build(&self, tree: &Path) -> Result<PathBuf> {
        let mut cargo = command("cargo", &["build", "--quiet"]);
        cargo.args(self.build).current_dir(tree);
        execute(cargo.env("CARGO_TARGET_DIR", target()).env("CARGO_PROFILE_DEV_OPT_LEVEL", "1"))?;
        Ok(target().join(self.program))
    }

    fn catch_all(&self, wanted: &str) -> Result<()> {
        let bugs = bugs(self.bugs)?;
        let tree = target().join("simulated");
        copy(&tree, &plant(&bugs)?)?;
        let program = step("planting", || self.build(&tree))?;
        let mut chosen = bugs.iter().filter(|bug| wanted == "all" || bug.name.starts_with(wanted)).peekable();
        if chosen.peek().is_none() {
            bail!("no bug is called {wanted}: see {}", self.bugs);
        }
        let mut missed = Vec::new();
        for bug in chosen {
            match step(&bug.name, || catch(&program, bug))? {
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

/// Runs seeds until one fails, and that one again. What was violated; `None` if nothing was.
fn catch(program: &Path, bug: &Bug) -> Result<Option<String>> {
    let play = |args: [&str; 2]| -> Result<String> {
        let told = Command::new(program).args(args).env(CHOICE, bug.number()).output()?;
        Ok(String::from_utf8_lossy(&told.stdout).into_owned())
    };
    let told = play(["--seeds", SEEDS])?;
    let Some((seed, what)) = verdict(&told) else { return Ok(None) };
    let again = play(["--seed", seed])?;
    if verdict(&again) != Some((seed, what)) {
        bail!("seed {seed} does not do the same again: {what}\n{:?}", verdict(&again));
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
