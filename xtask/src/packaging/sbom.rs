//! The software bill of materials of one architecture, in CycloneDX's JSON.
//!
//! It lists what is shipped: the crates that are linked, without build tools, macros and tests; the C libraries in
//! them; the dashboard's JavaScript; and the Debian packages in the images and the tar archive.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::debian::Package;
use super::selection::needed_libraries;
use super::{Program, layout, reproducible};
use crate::run::{cargo_packages, command, output, root};
use crate::web;

/// Components and their dependencies, by `bom-ref`.
#[derive(Default)]
struct Graph {
    components: BTreeMap<String, Value>,
    dependencies: BTreeMap<String, BTreeSet<String>>,
}

impl Graph {
    /// Returns the component's reference: its package URL, or else its name.
    fn add(&mut self, parent: Option<&str>, mut component: Value) -> String {
        let reference =
            component["purl"].as_str().or(component["name"].as_str()).unwrap_or_default().to_owned();
        component["bom-ref"] = json!(reference);
        self.components.entry(reference.clone()).or_insert(component);
        self.dependencies.entry(reference.clone()).or_default();
        if let Some(parent) = parent {
            self.dependencies.entry(parent.to_owned()).or_default().insert(reference.clone());
        }
        reference
    }
}

/// `archives` has the name of each file that has Debian's files in it, and their packages.
pub fn write(program: &Program, archives: &[(String, Vec<&Package>)], directory: &Path) -> Result<()> {
    let mut graph = Graph::default();
    let corten = add_crates(&mut graph, &format!("{}-unknown-linux-gnu", program.machine))?;
    for script in web::libraries()? {
        let (name, version) = script.name_and_version.split_once(' ').context("a library has no version")?;
        graph.add(Some(&corten), library("npm", name, version, &script.licence));
    }
    let compilers = compilers(&program.path)?;
    if let Some(version) =
        compilers.iter().find_map(|it| it.strip_prefix("rustc version ")?.split(' ').next())
    {
        graph.add(Some(&corten), library("generic", "rust-std", version, "MIT OR Apache-2.0"));
    }
    for name in needed_libraries(&program.path)? {
        let description = "Linked dynamically. The machine provides it.";
        graph.add(Some(&corten), json!({ "type": "library", "name": name, "description": description }));
    }
    // Scanners match a package against the advisories of its distribution's release.
    let distribution = (os_release("ID", "debian"), os_release("VERSION_ID", "sid"));
    graph.add(None, json!({ "type": "operating-system", "name": distribution.0, "version": distribution.1 }));
    for (name, packages) in archives {
        let hashes = hashes_of(&std::fs::read(directory.join(name))?);
        let archive = graph.add(None, json!({ "type": "file", "name": name, "hashes": hashes }));
        graph.dependencies.entry(archive.clone()).or_default().insert(corten.clone());
        packages.iter().for_each(|package| add_debian_package(&mut graph, &archive, &distribution, package));
    }

    let mut subject = graph.components.remove(&corten).context("cargo lists no corten")?;
    subject["type"] = json!("application");
    subject["hashes"] = hashes_of(&std::fs::read(&program.path)?);
    let tools = Vec::from_iter(compilers.iter().map(|name| json!({ "type": "application", "name": name })));
    let dependencies = graph.dependencies.iter().map(|(from, to)| json!({ "ref": from, "dependsOn": to }));
    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {
            "timestamp": reproducible::date("+%FT%TZ")?,
            "component": subject,
            "tools": { "components": tools },
        },
        "components": Vec::from_iter(graph.components.values()),
        "dependencies": Vec::from_iter(dependencies),
    });
    layout::write(&directory.join(program.file_name("corten", ".cdx.json")), format!("{document:#}\n"))
}

/// Returns the reference of `corten`.
fn add_crates(graph: &mut Graph, target: &str) -> Result<String> {
    let cargo = |args: &[&str]| {
        output(command("cargo", args).args(["--locked", "--color=never"]).current_dir(root()))
    };
    let packages = cargo_packages(command("cargo", &[]).current_dir(root()), target)?;
    let lock = std::fs::read_to_string(root().join("Cargo.lock"))?;
    // The metadata has the features of the whole workspace, and so more crates than the program.
    let tree = cargo(&[
        "tree",
        "-p",
        "corten",
        "--target",
        target,
        "--edges=normal,no-proc-macro",
        "--prefix=depth",
    ])?;
    let mut path: Vec<String> = Vec::new();
    for line in tree.lines() {
        let (depth, name, version) =
            parse_tree_line(line).with_context(|| format!("cargo tree printed {line:?}"))?;
        let package = packages
            .iter()
            .find(|it| it["name"] == name && it["version"] == version)
            .with_context(|| format!("cargo's metadata lacks {name} {version}"))?;
        // Scanners would take a crate of the workspace for the registry's of that name.
        let (kind, full_name) = match (package["source"].is_null(), name) {
            (true, "corten") => ("generic", name.to_owned()),
            (true, _) => ("generic", format!("corten/{name}")),
            (false, _) => ("cargo", name.to_owned()),
        };
        let licence =
            package["license"].as_str().unwrap_or_default().replace(" / ", "/").replace('/', " OR ");
        let mut component = library(kind, &full_name, version, &licence);
        if let Some(checksum) = checksum(&lock, name, version) {
            component["hashes"] = sha256(checksum);
        }
        path.truncate(depth);
        let reference = graph.add(path.last().map(String::as_str), component);
        if let Some(library) = c_library(name, version, package)? {
            graph.add(Some(&reference), library);
        }
        path.push(reference);
    }
    path.into_iter().next().context("cargo tree printed nothing")
}

fn parse_tree_line(line: &str) -> Option<(usize, &str, &str)> {
    let (depth, rest) = line.split_at(line.find(|it: char| !it.is_ascii_digit())?);
    let mut words = rest.split(' ');
    Some((depth.parse().ok()?, words.next()?, words.next()?.strip_prefix('v')?))
}

fn checksum<'a>(lock: &'a str, name: &str, version: &str) -> Option<&'a str> {
    let start = format!("\nname = \"{name}\"\nversion = \"{version}\"\nsource = ");
    let (_, entry) = lock.split_once(&start)?;
    entry.lines().nth(1)?.strip_prefix("checksum = \"")?.strip_suffix('"')
}

/// The C library whose source a crate has, and compiles into the program.
fn c_library(name: &str, version: &str, package: &Value) -> Result<Option<Value>> {
    let mut dependencies = package["dependencies"].as_array().into_iter().flatten();
    let compiles_c =
        dependencies.any(|it| it["name"] == "cc" && it["kind"] == "build" && it["target"].is_null());
    let upstream = || {
        version.split_once('+').map(|(_, it)| it).with_context(|| format!("{name} names no upstream version"))
    };
    Ok(Some(match name {
        "tikv-jemalloc-sys" => library("generic", "jemalloc", upstream()?, "BSD-2-Clause"),
        "zstd-sys" => library("generic", "zstd", upstream()?.trim_start_matches("zstd."), "BSD-3-Clause"),
        "libsqlite3-sys" => {
            let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
            let header = std::fs::read_to_string(manifest.with_file_name("sqlite3/sqlite3.h"))?;
            let version = header
                .lines()
                .find_map(|line| line.strip_prefix("#define SQLITE_VERSION ")?.split('"').nth(1));
            library("generic", "sqlite", version.context("sqlite3.h has no version")?, "blessing")
        }
        // Their C code is their own: ring maintains what it once took from BoringSSL.
        "ring" | "corten" => return Ok(None),
        _ if compiles_c => {
            bail!("{name} can compile C code; name its library in xtask/src/packaging/sbom.rs")
        }
        _ => return Ok(None),
    }))
}

fn add_debian_package(
    graph: &mut Graph,
    parent: &str,
    (vendor, release): &(String, String),
    package: &Package,
) {
    let component = |name: &str, version: &str, qualifiers: String| {
        let purl = format!(
            "pkg:deb/{vendor}/{}@{}?{qualifiers}&distro={vendor}-{release}",
            encode(name),
            encode(version)
        );
        json!({ "type": "library", "name": name, "version": version, "purl": purl })
    };
    let mut binary = component(&package.name, &package.version, format!("arch={}", package.architecture));
    binary["hashes"] = hashes_of(&package.deb);
    let reference = graph.add(Some(parent), binary);
    for (name, version) in &package.sources {
        graph.add(Some(&reference), component(name, version, "arch=source".to_owned()));
    }
}

/// The packages come from the build machine's apt sources.
fn os_release(key: &str, default: &str) -> String {
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let value = release.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    value.unwrap_or(default).trim_matches('"').to_owned()
}

/// What the compilers and the linker have written about themselves into the program.
fn compilers(program: &Path) -> Result<BTreeSet<String>> {
    let dump = output(reproducible::tool("readelf", &["--string-dump=.comment"]).arg(program))?;
    Ok(dump.lines().filter_map(|line| Some(line.split_once("]  ")?.1.to_owned())).collect())
}

fn library(kind: &str, name: &str, version: &str, licence: &str) -> Value {
    let purl = format!("pkg:{kind}/{}@{}", encode(name), encode(version));
    json!({ "type": "library", "name": name, "version": version, "purl": purl, "licenses": [{ "expression": licence }] })
}

/// For a package URL. Names and versions have no other special characters.
fn encode(text: &str) -> String {
    text.replace('@', "%40").replace('+', "%2B")
}

fn hashes_of(content: &[u8]) -> Value {
    sha256(&hex::encode(Sha256::digest(content)))
}

fn sha256(digest: &str) -> Value {
    json!([{ "alg": "SHA-256", "content": digest }])
}
