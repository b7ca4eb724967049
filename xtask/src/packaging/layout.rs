//! The file layout of the packages and archives.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::Program;
use super::reproducible::tool;
use crate::run::{output, run};

/// When invoked under one of these names, `corten` acts as that program.
pub const COMPONENTS: &[&str] = &[
    "etcd",
    "etcdctl",
    "etcdutl",
    "kind",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-proxy",
    "kube-scheduler",
    "kubeadm",
    "kubectl",
    "kubelet",
];

pub const ZSH: &str = "share/zsh/site-functions/_corten";
pub const ZSH_ON_DEBIAN: &str = "share/zsh/vendor-completions/_corten";

/// Fills a prefix such as `/usr`. The components' links are outside `PATH`, where upstream's packages have those names.
pub fn corten(program: &Program, prefix: &Path, zsh_completion: &str) -> Result<()> {
    copy(&program.path, &prefix.join("bin/corten"))?;
    for name in COMPONENTS {
        link("../../../bin/corten", &prefix.join("lib/corten/bin").join(name))?;
    }
    for (shell, file) in [
        ("bash", "share/bash-completion/completions/corten"),
        ("fish", "share/fish/vendor_completions.d/corten.fish"),
        ("zsh", zsh_completion),
    ] {
        write(&prefix.join(file), output(&mut program.command(&["completion", shell]))?)?;
    }
    let manual = prefix.join("share/man/man1");
    std::fs::create_dir_all(&manual)?;
    output(program.command(&["man"]).arg(&manual))?;
    ensure!(manual.join("corten.1").exists(), "`corten man` wrote no corten.1");
    run(tool("gzip", &["-9n", "--"]).args(names(&manual)?).current_dir(&manual))?;
    let more = "A node also needs nftables, and crun or runc.\n";
    documents(program, more, &prefix.join("share/doc/corten"))
}

/// Fills a directory as upstream's etcd archives do.
pub fn etcd(program: &Program, directory: &Path) -> Result<()> {
    copy(&program.path, &directory.join("etcd"))?;
    link("etcd", &directory.join("etcdctl"))?;
    link("etcd", &directory.join("etcdutl"))?;
    documents(program, "", directory)
}

fn documents(program: &Program, more_requirements: &str, directory: &Path) -> Result<()> {
    let system = format!("Corten needs Linux on {} with glibc {} or newer.", program.machine, program.glibc);
    write(&directory.join("REQUIREMENTS"), format!("{system}\n{more_requirements}"))?;
    licences(directory)
}

pub fn licences(directory: &Path) -> Result<()> {
    crate::licences::packaged()?.iter().try_for_each(|(name, text)| write(&directory.join(name), text))
}

/// The sorted names in a directory.
pub fn names(directory: &Path) -> Result<Vec<String>> {
    let mut names: Vec<String> = std::fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.file_name().display().to_string())).collect())
        .with_context(|| format!("listing {}", directory.display()))?;
    names.sort();
    Ok(names)
}

pub fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    create(path, || std::fs::write(path, content))
}

pub fn write_script(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    write(path, content)?;
    Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?)
}

pub fn copy(from: &Path, to: &Path) -> Result<()> {
    create(to, || std::fs::copy(from, to).map(drop)).with_context(|| format!("copying {}", from.display()))
}

fn link(target: &str, path: &Path) -> Result<()> {
    create(path, || std::os::unix::fs::symlink(target, path))
}

fn create(path: &Path, act: impl FnOnce() -> std::io::Result<()>) -> Result<()> {
    let parent = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    parent.and_then(|()| act()).with_context(|| format!("writing {}", path.display()))
}
