//! Holds the code, the manual and the program to the sizes in `budgets.toml`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::packaging::Program;
use crate::run::{command, output, root};

const FILE: &str = "budgets.toml";

/// The pages for users. `docs/reference` is generated, and the other directories are for developers.
const MANUAL_DIRECTORIES: [&str; 2] = ["docs", "docs/compatibility"];

/// The structs of k8s-openapi that have large decoders: docs/decisions/0009-size.md.
const LARGE_STRUCTS: [&str; 7] =
    ["Container", "NodeStatus", "PersistentVolumeSpec", "PodSpec", "PodStatus", "ServiceSpec", "Volume"];

/// `api` compiles those decoders, the program has the symbols of all crates, and the test kit is no part of it.
const CRATES_WITH_DECODERS: [&str; 3] = ["api", "corten", "testkit"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Budgets {
    manual_words: u64,
    program_mb: u64,
    code_kb: BTreeMap<String, u64>,
}

fn read() -> Result<Budgets> {
    let text = std::fs::read_to_string(root().join(FILE)).with_context(|| format!("reading {FILE}"))?;
    toml::from_str(&text).with_context(|| format!("reading {FILE}"))
}

fn report(excesses: &[String]) -> Result<()> {
    ensure!(
        excesses.is_empty(),
        "{}\nRemove as much as you have added, or raise the number in {FILE}, in a commit that says why.",
        excesses.join("\n")
    );
    Ok(())
}

fn excess(what: &str, size: u64, budget: u64, unit: &str) -> Option<String> {
    (size > budget).then(|| format!("{what} has {size} {unit}, and its budget is {budget}"))
}

pub fn check_manual() -> Result<()> {
    let mut words = 0;
    for directory in MANUAL_DIRECTORIES {
        for entry in std::fs::read_dir(root().join(directory))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "md") {
                words += std::fs::read_to_string(path)?.split_whitespace().count() as u64;
            }
        }
    }
    println!("    {words} words");
    report(excess("the manual", words, read()?.manual_words, "words").as_slice())
}

/// For a program that is linked as for a package.
pub fn check_program(program: &Program) -> Result<()> {
    let megabytes = program.path.metadata()?.len().div_ceil(1_000_000);
    println!("    {megabytes} MB");
    report(excess("the program", megabytes, read()?.program_mb, "MB").as_slice())
}

/// `files` has each crate's library as the tests' build leaves it, and the program.
pub fn check_code(files: &BTreeMap<String, PathBuf>) -> Result<()> {
    let (mut kilobytes, mut decoders) = (BTreeMap::new(), Vec::new());
    for (name, file) in files {
        let listing = symbols(file)?;
        kilobytes.insert(name.clone(), functions(&listing).map(|(size, _)| size).sum::<u64>().div_ceil(1000));
        let mut decoded = functions(&listing).filter_map(|(_, symbol)| decoded_struct(symbol));
        let decoder = decoded.find(|name| LARGE_STRUCTS.contains(&name.as_str()));
        if name == "api" {
            ensure!(decoder.is_some(), "decoders are no longer recognized by their symbols");
        } else if !CRATES_WITH_DECODERS.contains(&name.as_str()) {
            decoders.extend(decoder.map(|decoded| format!("{name} has a decoder of its own for {decoded}")));
        }
    }
    ensure!(decoders.is_empty(), "{}\nUse api::Read, which compiles each decoder once.", decoders.join("\n"));
    if !cfg!(target_arch = "x86_64") {
        println!("    the budgets are for x86-64, so the sizes are not compared");
        return Ok(());
    }
    report(&code_excesses(&kilobytes, &read()?.code_kb))
}

fn code_excesses(kilobytes: &BTreeMap<String, u64>, budgets: &BTreeMap<String, u64>) -> Vec<String> {
    let over = kilobytes.iter().filter_map(|(name, size)| {
        excess(&format!("the crate {name}"), *size, budgets.get(name).copied().unwrap_or(0), "kB of code")
    });
    let unknown = budgets.keys().filter(|name| !kilobytes.contains_key(*name));
    over.chain(unknown.map(|name| format!("{name} has a budget, but is not a crate"))).collect()
}

fn symbols(file: &Path) -> Result<String> {
    let mut nm = command("nm", &["--defined-only", "--print-size", "--no-sort", "--radix=d"]);
    output(nm.arg(file).env("LC_ALL", "C"))
}

/// The size and the symbol of each function in a listing of `nm`.
fn functions(listing: &str) -> impl Iterator<Item = (u64, &str)> {
    listing.lines().filter_map(|line| match Vec::from_iter(line.split(' '))[..] {
        [_, size, "t" | "T" | "W", symbol] => Some((size.parse().ok()?, symbol)),
        _ => None,
    })
}

/// The struct of k8s-openapi whose `Deserialize` this symbol belongs to.
fn decoded_struct(symbol: &str) -> Option<String> {
    // Demangling every symbol would take long.
    if !symbol.contains("k8s_openapi") || !symbol.contains("visit_map") {
        return None;
    }
    let name = format!("{:#}", rustc_demangle::demangle(symbol));
    let (decoded, rest) = name.strip_prefix("<<k8s_openapi::")?.split_once(" as ")?;
    rest.contains("de::Deserialize>::deserialize::Visitor")
        .then(|| decoded.rsplit("::").next().unwrap_or(decoded).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_crate_needs_a_budget_that_it_keeps() {
        let table =
            |rows: &[(&str, u64)]| rows.iter().map(|(name, size)| ((*name).to_owned(), *size)).collect();
        let sizes = table(&[("exact", 10), ("grown", 11), ("new", 1)]);
        assert_eq!(
            code_excesses(&sizes, &table(&[("exact", 10), ("gone", 10), ("grown", 10)])),
            [
                "the crate grown has 11 kB of code, and its budget is 10",
                "the crate new has 1 kB of code, and its budget is 0",
                "gone has a budget, but is not a crate",
            ]
        );
    }

    #[test]
    fn only_functions_count() {
        let listing = "\nlib.o:\n0000 0012 T a\n0000 0030 t b\n0000 0100 r table\n0000 T no_size\n";
        assert_eq!(Vec::from_iter(functions(listing)), [(12, "a"), (30, "b")]);
    }
}
