//! The house rules: which crate and module may depend on which, limits on files, and refused words and names.

mod formats;
mod layers;
mod names;
mod targets;
mod words;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::run::root;

/// The workspace crates that each crate may depend on, as drawn in ARCHITECTURE.md. `life`, `testkit` and `xtask` may use any.
const MAY_DEPEND: &[(&str, &str)] = &[
    ("prerequisites", ""),
    ("ordered", ""),
    ("tree", ""),
    ("clock", ""),
    ("go-compat", ""),
    ("exposition", ""),
    ("tasks", "clock exposition"),
    ("tls", ""),
    ("pki", "go-compat linux tls"),
    ("http-plumbing", ""),
    ("shedding", ""),
    ("oci", ""),
    ("systemd", "clock"),
    ("unix-grpc", ""),
    ("plugin-api", ""),
    ("apimachinery", "clock go-compat tree"),
    ("linux", "clock"),
    ("streaming", "apimachinery tree"),
    ("cel", "apimachinery go-compat tree"),
    ("apiextensions", "apimachinery cel tree"),
    ("upstream", "apimachinery"),
    ("api", "apimachinery go-compat tree"),
    ("kinds", "api apiextensions apimachinery cel go-compat tree"),
    ("etcd", "clock exposition go-compat http-plumbing linux shedding tls"),
    ("usage", "etcd"),
    ("etcd-cli", "etcd go-compat linux tls"),
    ("client", "api apimachinery go-compat http-plumbing linux tasks tls tree"),
    ("component-base", "api apimachinery client exposition http-plumbing shedding tasks tls"),
    ("helm-storage", "apimachinery tree"),
    ("kustomize", "apimachinery go-compat tree"),
    ("process", "apimachinery linux tasks"),
    ("kubeconfig", "apimachinery go-compat pki tree"),
    ("settings", "api apimachinery go-compat kinds linux pki process s3 tree"),
    ("drain", "apimachinery go-compat tree"),
    ("kubectl", "api apimachinery client drain go-compat kubeconfig kustomize linux streaming tls tree"),
    ("history", "apimachinery client tree"),
    ("diagnosis", "api apimachinery client go-compat history kinds network scheduler tree"),
    (
        "dashboard",
        "apimachinery client diagnosis drain helm-storage history linux pki shedding streaming tasks tls tree",
    ),
    ("cri", "clock linux oci"),
    ("s3", "client clock linux"),
    ("backup", "api cri go-compat kinds s3"),
    ("image-store", "client cri go-compat linux oci tls"),
    ("runtime", "apimachinery cri image-store linux oci shedding streaming systemd tasks tree unix-grpc"),
    ("network", "api apimachinery client exposition go-compat linux shedding tasks tls tree"),
    ("ingress", "api apimachinery client exposition go-compat http-plumbing shedding tasks tls tree"),
    ("traffic", "clock go-compat ingress linux network shedding tasks tls"),
    ("proxy", "api apimachinery client exposition linux network shedding tasks tree"),
    (
        "apiserver",
        "api apiextensions apimachinery cel client etcd exposition go-compat http-plumbing kinds linux shedding streaming tasks tls tree usage",
    ),
    ("controllers", "api apimachinery client exposition go-compat kinds tasks tree"),
    ("kubeadm", "api apimachinery client cri etcd go-compat history kubeconfig linux oci pki settings tree"),
    ("hollow", "api apimachinery client go-compat kinds tasks tree"),
    ("test-machine", "linux"),
    ("scheduler", "api apimachinery client kinds tasks tree"),
    (
        "kubelet",
        "api apimachinery client component-base cri exposition go-compat http-plumbing kinds linux plugin-api shedding streaming systemd tasks tls tree unix-grpc",
    ),
];

/// Stands in for parts of the standard library, so `MAY_DEPEND` does not repeat it.
const FOR_EVERY_CRATE: &str = "ordered";

/// The crates that assemble the others, from top to bottom. Each may depend on any crate except those before it.
const ASSEMBLY: [&str; 15] = [
    "corten",
    "kind",
    "test-cluster",
    "simulated-cluster",
    "import",
    "supervisor",
    "administration",
    "membership",
    "rollout",
    "cluster-backup",
    "replication",
    "node-link",
    "addons",
    "machine",
    "components",
];

/// Large crates that no other crate but `corten` may depend on, so that an edit of one rebuilds little.
const ONLY_FOR_COMMANDS: [&str; 2] = ["kubectl", "dashboard"];

const LONGEST_FILE: usize = 1000;

/// One message for each violation.
fn violations() -> Result<Vec<String>> {
    let mut found = [
        formats::violations()?,
        layers::violations()?,
        names::violations()?,
        targets::violations()?,
        words::violations()?,
    ]
    .concat();
    let rules: BTreeMap<&str, &str> = MAY_DEPEND.iter().copied().collect();
    let own: Vec<String> = crates()?;
    for name in &own {
        let manifest = root().join("crates").join(name).join("Cargo.toml");
        let text =
            std::fs::read_to_string(&manifest).with_context(|| format!("reading {}", manifest.display()))?;
        if let Some(allowed) = rules.get(name.as_str()) {
            for dependency in dependencies(&text) {
                let is_allowed =
                    dependency == FOR_EVERY_CRATE || allowed.split(' ').any(|name| name == dependency);
                if own.contains(&dependency) && !is_allowed {
                    found.push(format!("crates/{name} must not depend on {dependency}"));
                }
            }
        } else if let Some(position) = ASSEMBLY.iter().position(|listed| listed == name) {
            for dependency in dependencies(&text) {
                let is_for_commands = name != "corten" && ONLY_FOR_COMMANDS.contains(&dependency.as_str());
                if is_for_commands || ASSEMBLY[..position].contains(&dependency.as_str()) {
                    found.push(format!("crates/{name} must not depend on {dependency}"));
                }
            }
        } else if !["life", "testkit"].contains(&name.as_str()) {
            found.push(format!("crates/{name} is not in the code map (xtask/src/house.rs, ARCHITECTURE.md)"));
        }
        if name != "linux" && !text.contains("[lints]\nworkspace = true") {
            found.push(format!("crates/{name}/Cargo.toml must take the workspace's lints"));
        }
        for forbidden in ["utils.rs", "common.rs", "helpers.rs", "manager.rs"] {
            for file in files(&root().join("crates").join(name).join("src"))? {
                if file.file_name().is_some_and(|file| file == forbidden) {
                    found.push(format!("{} has a name that says nothing", short(&file)));
                }
            }
        }
    }
    for file in files(&root().join("crates"))?.into_iter().chain(files(&root().join("xtask"))?) {
        let generated = file
            .components()
            .any(|part| ["tests", "benches", "generated"].iter().any(|name| part.as_os_str() == *name))
            || file.file_name().is_some_and(|name| name == "tests.rs");
        let text = std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))?;
        if !generated && text.lines().count() > LONGEST_FILE {
            found.push(format!("{} has more than {LONGEST_FILE} lines", short(&file)));
        }
        if !file.starts_with(root().join("crates/linux")) && file_name(&file) != "house.rs" {
            for (number, line) in text.lines().enumerate() {
                if line.contains("unsafe {") || line.contains("unsafe fn") || line.contains("unsafe impl") {
                    found.push(format!("{}:{} is unsafe outside linux", short(&file), number + 1));
                }
                if line.contains("#[ignore") {
                    found.push(format!("{}:{} ignores a test", short(&file), number + 1));
                }
            }
        }
        if file_name(&file) == "lib.rs" && !text.starts_with("//!") {
            found.push(format!("{} does not open with what the crate is for", short(&file)));
        }
    }
    Ok(found)
}

/// The names under `[dependencies]`; dev and build dependencies are not restricted.
fn dependencies(manifest: &str) -> Vec<String> {
    let mut section = "";
    let mut names = Vec::new();
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            section = line;
        } else if section == "[dependencies]"
            && let Some(name) = line.split(['.', ' ', '=']).next().filter(|name| !name.is_empty())
        {
            names.push(name.to_owned());
        }
    }
    names
}

fn crates() -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(root().join("crates")).context("listing crates/")? {
        let entry = entry?;
        if entry.path().join("Cargo.toml").exists() {
            names.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    names.sort();
    Ok(names)
}

/// All `.rs` files below a directory.
fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if !directory.is_dir() {
        return Ok(found);
    }
    for entry in std::fs::read_dir(directory).with_context(|| format!("listing {}", directory.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn short(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).display().to_string()
}

/// # Errors
/// Every violation, one per line.
pub fn check() -> Result<()> {
    let violations = violations()?;
    if violations.is_empty() {
        return Ok(());
    }
    bail!("house rules are violated:\n{}", violations.join("\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_house_rules_hold() {
        super::check().unwrap();
    }

    #[test]
    fn manifests_are_read() {
        let text = "[package]\nname = \"a\"\n[dependencies]\napi.workspace = true\nhttp = \"1\"\n[dev-dependencies]\netcd.workspace = true\n";
        assert_eq!(super::dependencies(text), ["api", "http"]);
    }
}
