//! `cargo xtask test`: what CI runs, and the parts of `--full`.

pub mod build;
mod emulated;
mod nextest;
mod options;
mod parts;
mod previous_release;
mod skips;
mod tools;
mod vm;

use std::time::Instant;

use anyhow::{Result, ensure};
use prerequisites::FULL_RUN;
use prerequisites::external_store::{self, ExternalStore, StoreKind};
use tempfile::NamedTempFile;

use self::nextest::UserArgs;
use self::options::Options;
use self::parts::{Part, Work};
use self::tools::Variables;
use crate::run::{command, root, run as execute, step, target};
use crate::{budgets, check, packages, packaging};

pub fn run(args: &[String]) -> Result<()> {
    let has = |flag: &str| args.iter().any(|arg| arg == flag);
    if has("--vm") {
        return vm::run(args);
    }
    if has("--help") || has("-h") {
        print!("{}", options::help());
        return Ok(());
    }
    if has("--arch") {
        return skips::listed(|skip_list| emulated::run(args, skip_list));
    }
    let options = Options::parse(args)?;
    ensure!(
        packages::is_root()?,
        "the tests start containers, so run this as root. `cargo test -p CRATE` needs no root"
    );
    announce(&options);
    let mut variables = Variables::new();
    tools::install(tools::BASIC, &mut variables)?;

    let mut outcomes = Vec::new();
    if options.runs_short_tests {
        outcomes.push(Outcome::of("the short tests", || run_short_tests(&options.nextest, &variables)));
    }
    for part in options.parts {
        println!("\n======== {}: {}", part.name, part.what);
        outcomes.push(Outcome::of(part.name, || run_part(part, &options.nextest, variables.clone())));
    }
    println!();
    outcomes.iter().for_each(Outcome::print);
    ensure!(outcomes.iter().all(|outcome| outcome.has_passed), "not all tests have passed");
    Ok(())
}

fn announce(options: &Options) {
    println!(
        "On two cores, a first run takes up to an hour, and each part of --full up to 30 minutes more, besides its builds."
    );
    let of_parts = options.parts.iter().flat_map(|part| part.tools);
    tools::announce(&Vec::from_iter(tools::BASIC.iter().chain(of_parts).copied()));
}

struct Outcome {
    name: &'static str,
    has_passed: bool,
    minutes: f64,
}

impl Outcome {
    /// A failure does not keep the next part from running.
    fn of(name: &'static str, act: impl FnOnce() -> Result<()>) -> Outcome {
        let begin = Instant::now();
        let result = act().inspect_err(|error| println!("error: {error:#}"));
        Outcome { name, has_passed: result.is_ok(), minutes: begin.elapsed().as_secs_f64() / 60.0 }
    }

    fn print(&self) {
        println!(
            "{} {:5.1} min  {}",
            if self.has_passed { "passed" } else { "FAILED" },
            self.minutes,
            self.name
        );
    }
}

/// With arguments for nextest, only its tests run.
fn run_short_tests(args: &UserArgs, variables: &Variables) -> Result<()> {
    let is_whole = args.is_empty();
    if is_whole {
        check::sources()?;
    }
    let artifacts = build::all_targets()?;
    if is_whole {
        step("the code's budgets", || budgets::check_code(&artifacts.own_code()))?;
    }
    let skip_list = NamedTempFile::new()?;
    let result =
        step("tests", || nextest::run_tests(&parts::short_tests(), args, variables, skip_list.path()));
    let skips = std::fs::read_to_string(&skip_list)?;
    let (long_forms, other_skips) = skips::split_long_forms(&skips);
    print!("{}", skips::summary(&other_skips));
    result?;
    if !is_whole {
        return Ok(());
    }
    step("every long form is in a part of --full", || {
        let in_parts = nextest::list(&parts::long_forms(), variables)?;
        let left_out = Vec::from_iter(long_forms.into_iter().filter(|test| !in_parts.contains(*test)));
        ensure!(left_out.is_empty(), "add these tests to xtask/src/test/parts.rs:\n{}", left_out.join("\n"));
        Ok(())
    })?;
    // nextest does not run them.
    step("examples in the documentation", || {
        execute(build::cargo(&["test", "--doc", "--quiet"]).env("RUSTDOC", root().join(".ci/rustdoc")))
    })
}

fn run_part(part: &Part, args: &UserArgs, mut variables: Variables) -> Result<()> {
    tools::install(part.tools, &mut variables)?;
    let run_tests = |filter: &str, args: &UserArgs, variables: &Variables| {
        step("tests", || skips::listed(|skip_list| nextest::run_tests(filter, args, variables, skip_list)))
    };
    if !matches!(part.work, Work::Guest(_)) {
        build::all_targets()?;
    }
    match part.work {
        Work::Tests { moved, long_forms } => {
            variables.insert(FULL_RUN, "1".into());
            run_tests(&nextest::any_of(moved.iter().chain(long_forms)), args, &variables)
        }
        Work::ClustersOver(kind) => {
            variables.insert(external_store::KIND, kind.name().into());
            run_tests(&parts::cluster_tests(), args, &variables)
        }
        Work::ApiServerOverStores => {
            // The tests share the store's revisions, which some of them compare.
            let others = [&args.others[..], &["--test-threads=1".to_owned()]].concat();
            let args = UserArgs { filters: args.filters.clone(), others };
            StoreKind::ALL.into_iter().try_for_each(|kind| {
                let store = ExternalStore::start(kind, &target().join("ci/corten"))?;
                variables.insert(external_store::SERVERS, store.urls().into());
                run_tests("package(apiserver) and kind(test)", &args, &variables)
            })
        }
        Work::Guest(words) => {
            ensure!(args.is_empty(), "a guest's steps take no filter; see cargo xtask test --vm --help");
            // Under emulation, an unoptimized program would lose its leases.
            let program = packaging::build("release")?;
            let mut xtask = command(&std::env::current_exe()?.to_string_lossy(), &["test", "--vm"]);
            execute(xtask.args(words.split(' ')).arg("--program").arg(program).envs(variables))
        }
    }
}
