//! `cargo xtask compare-kustomize`: builds each kustomization below a folder with `corten kubectl kustomize` and
//! with upstream's `kustomize`, compares the output byte for byte, and times both.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::run::{command, output, remove_directory, target};

const USAGE: &str = "usage: cargo xtask compare-kustomize FOLDER --program CORTEN --upstream KUSTOMIZE";

pub fn run(words: &[String]) -> Result<()> {
    let (folder, program, upstream) = match Vec::from_iter(words.iter().map(String::as_str))[..] {
        [folder, "--program", program, "--upstream", upstream]
        | [folder, "--upstream", upstream, "--program", program] => (folder, program, upstream),
        _ => bail!(USAGE),
    };
    let differences = target().join("compare-kustomize");
    remove_directory(&differences)?;
    let (mut equal, mut refused, mut different) = (Vec::new(), 0, 0);
    for directory in kustomizations(folder)? {
        let (theirs, their_time) = build(&[upstream, "build"], &directory)?;
        let (ours, our_time) = build(&[program, "kubectl", "kustomize"], &directory)?;
        match (ours.status.code(), theirs.status.success()) {
            (Some(0), true) if ours.stdout == theirs.stdout => equal.push([our_time, their_time]),
            (Some(1), false) => refused += 1,
            _ => {
                different += 1;
                std::fs::create_dir_all(&differences)?;
                for (side, output) in [("corten", ours), ("upstream", theirs)] {
                    let text = if output.status.success() { output.stdout } else { output.stderr };
                    std::fs::write(differences.join(format!("{different}.{side}")), text)?;
                }
                println!("{different}: {} differs", directory.display());
            }
        }
    }
    println!("{} have the same output, both refuse {refused}, and {different} differ", equal.len());
    ensure!(!equal.is_empty(), "no kustomization below {folder} was built by both");
    let [ours, theirs] = [0, 1].map(|side| equal.iter().map(|times| times[side].as_secs_f64()).sum::<f64>());
    let mut ratios: Vec<f64> = equal.iter().map(|[ours, theirs]| ours.div_duration_f64(*theirs)).collect();
    ratios.sort_by(f64::total_cmp);
    println!(
        "those with the same output took {ours:.2} s with Corten and {theirs:.2} s with upstream: {:.3} x \
         (median {:.3} x, worst {:.3} x)",
        ours / theirs,
        ratios[ratios.len() / 2],
        ratios[ratios.len() - 1]
    );
    ensure!(different == 0, "the outputs that differ are in {}", differences.display());
    Ok(())
}

fn kustomizations(folder: &str) -> Result<Vec<PathBuf>> {
    let names =
        "( -name kustomization.yaml -o -name kustomization.yml -o -name Kustomization ) -printf %h\\0";
    let found = output(command("find", &[folder]).args(names.split(' ')))?;
    let mut directories: Vec<PathBuf> = found.split_terminator('\0').map(PathBuf::from).collect();
    directories.sort();
    directories.dedup();
    Ok(directories)
}

/// A corpus names hosts of any kind. So there is no git on PATH, and downloads go to a proxy that does not exist.
fn build(words: &[&str], directory: &Path) -> Result<(Output, Duration)> {
    let mut build = command(words[0], &words[1..]);
    build.arg(directory).env_clear().env("PATH", "/nonexistent").stdin(Stdio::null());
    build.envs(["HTTP_PROXY", "HTTPS_PROXY"].map(|name| (name, "http://127.0.0.1:0")));
    let begin = Instant::now();
    let output = build.output().with_context(|| format!("starting {}", words[0]))?;
    Ok((output, begin.elapsed()))
}
