//! Checks the licences of the binary's dependencies, and writes the list that ships with it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::run::{cargo_packages, command, root};
use crate::{cross, web};

/// Licences that are compatible with Apache-2.0 in one binary.
const ALLOWED: &[&str] = &[
    "Apache-2.0",
    "MIT",
    "MIT-0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "0BSD",
    "ISC",
    "Zlib",
    "Unlicense",
    "CC0-1.0",
    "Unicode-3.0",
    "CDLA-Permissive-2.0",
    "BSL-1.0",
    // It binds only the library's own files, which are unchanged, and whose source the list names.
    "MPL-2.0",
    "Apache-2.0 WITH LLVM-exception",
];

const FILE: &str = "THIRD-PARTY.md";

/// Whether an SPDX expression can be met with allowed licences only.
fn allowed(expression: &str) -> bool {
    let expression = expression.replace('/', " OR ");
    // AND binds tighter than OR; parentheses occur only around OR in practice.
    expression
        .replace(['(', ')'], "")
        .split(" AND ")
        .all(|part| part.split(" OR ").any(|licence| ALLOWED.contains(&licence.trim())))
}

/// Cargo's metadata of the crates that are not ours.
fn crates() -> Result<Vec<Value>> {
    let packages = cargo_packages(command("cargo", &[]).current_dir(root()), cross::X86_64)?;
    Ok(packages.into_iter().filter(|package| !package["source"].is_null()).collect())
}

/// name and version → (licence, repository), of everything that the binary is built from.
fn third_party() -> Result<BTreeMap<String, (String, String)>> {
    let mut all = BTreeMap::new();
    for package in crates()? {
        let text = |field: &str| package[field].as_str().unwrap_or_default().to_owned();
        all.insert(format!("{} {}", text("name"), text("version")), (text("license"), text("repository")));
    }
    for library in web::libraries()? {
        all.insert(library.name_and_version, (library.licence, library.source));
    }
    Ok(all)
}

fn render(all: &BTreeMap<String, (String, String)>) -> String {
    let mut text = "# Third-party licences\n\nWhat Corten is built from besides its own code. Made by \
                    `cargo xtask licences`.\n\n| package | licence | source |\n| --- | --- | --- |\n"
        .to_owned();
    for (package, (licence, repository)) in all {
        text.push_str(&format!("| {package} | {licence} | {repository} |\n"));
    }
    text
}

/// The files that a package has about licences, by name. MIT and BSD require their notices to come with a binary, so
/// the list is followed by those of the libraries.
pub fn packaged() -> Result<[(&'static str, Vec<u8>); 2]> {
    let mut directories = vec![("the dashboard".to_owned(), web::directory().join("vendor"))];
    for package in crates()? {
        let text = |field: &str| package[field].as_str().unwrap_or_default();
        let directory = Path::new(text("manifest_path")).with_file_name("");
        directories.push((format!("{} {}", text("name"), text("version")), directory));
    }
    let mut users: BTreeMap<Vec<u8>, BTreeSet<&str>> = BTreeMap::new();
    for (name, directory) in &directories {
        // A C library is one level down.
        for file in notices_in(directory, 1)? {
            users.entry(std::fs::read(file)?).or_default().insert(name);
        }
    }
    let mut list = std::fs::read(root().join(FILE)).with_context(|| format!("reading {FILE}"))?;
    for (notice, names) in users {
        list.extend(format!("\n## {}\n\n`````\n", Vec::from_iter(names).join(", ")).bytes());
        list.extend(notice);
        list.extend(b"\n`````\n");
    }
    Ok([("LICENSE", std::fs::read(root().join("LICENSE"))?), (FILE, list)])
}

fn notices_in(directory: &Path, depth: u32) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| format!("listing {}", directory.display()))? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().to_uppercase());
        let is_notice =
            ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|word| name.contains(word));
        if !path.is_dir() {
            files.extend((is_notice && !name.ends_with(".RS")).then_some(path));
        } else if let Some(depth) = depth.checked_sub(1) {
            files.extend(notices_in(&path, depth)?);
        }
    }
    Ok(files)
}

pub fn write() -> Result<()> {
    std::fs::write(root().join(FILE), render(&third_party()?)).with_context(|| format!("writing {FILE}"))
}

/// # Errors
/// A licence that is not allowed, or a list that is not up to date.
pub fn check() -> Result<()> {
    let all = third_party()?;
    let refused: Vec<String> = all
        .iter()
        .filter(|(_, (licence, _))| !allowed(licence))
        .map(|(package, (licence, _))| format!("{package}: {licence:?}"))
        .collect();
    if !refused.is_empty() {
        bail!("licences that are not on the list in xtask/src/licences.rs:\n{}", refused.join("\n"));
    }
    let there = std::fs::read_to_string(root().join(FILE)).unwrap_or_default();
    if there != render(&all) {
        bail!("{FILE} is not up to date: run `cargo xtask licences`");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_has_the_notices_of_crates_c_libraries_and_scripts() {
        let [_, (_, list)] = packaged().unwrap();
        let list = String::from_utf8_lossy(&list);
        for holder in ["Tokio Contributors", "Jason Evans", "The xterm.js authors"] {
            assert!(list.contains(holder), "{holder}");
        }
    }

    #[test]
    fn expressions() {
        for (expression, expect) in [
            ("MIT OR Apache-2.0", true),
            ("MIT/Apache-2.0", true),
            ("Apache-2.0 AND ISC", true),
            ("(MIT OR Apache-2.0) AND Unicode-3.0", true),
            ("GPL-3.0", false),
            ("MIT AND GPL-3.0", false),
            ("GPL-2.0 OR MIT", true),
            ("", false),
        ] {
            assert_eq!(allowed(expression), expect, "{expression}");
        }
    }
}
