//! The Debian packages from which the images and the tar archive get other programs than Corten's.
//!
//! They are read from `.deb` files, not from the build machine. So any architecture can be packaged, each file has a
//! known package, and the same packages give the same bytes everywhere.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::selection::Selection;
use crate::packages::apt::{self, Apt};
use crate::run::{command, output, remove_directory, target};

/// What a release takes files from. `base-files` has the licence texts that the others refer to.
pub const RELEASED: &[&str] = &[
    "base-files",
    "busybox-static",
    "ca-certificates",
    "iptables",
    "libgcc-s1",
    "nftables",
    "passt",
    "runc",
    "tini",
];
const MAX_LINKS: usize = 16;

pub struct Package {
    pub name: String,
    pub version: String,
    pub architecture: String,
    /// Name and version of its source package, then of those that it links statically.
    pub sources: Vec<(String, String)>,
    pub deb: Vec<u8>,
}

enum Entry {
    File { package: usize, content: Vec<u8> },
    Link(String),
}

pub struct Debian {
    /// `x86_64` or `aarch64`.
    pub machine: &'static str,
    pub packages: Vec<Package>,
    entries: BTreeMap<PathBuf, Entry>,
}

/// Debian's name for `x86_64` or `aarch64`.
pub fn architecture(machine: &str) -> &'static str {
    if machine == "aarch64" { "arm64" } else { "amd64" }
}

impl Debian {
    /// The packages that [`Debian::download`] has kept under this label. Downloads them if there are none.
    pub fn cached(machine: &'static str, label: &str, names: &[&str]) -> Result<Debian> {
        Debian::fetch(machine, label, names, false)
    }

    /// The versions that the machine's apt sources have now, with their dependencies.
    pub fn download(machine: &'static str, label: &str, names: &[&str]) -> Result<Debian> {
        Debian::fetch(machine, label, names, true)
    }

    fn fetch(machine: &'static str, label: &str, names: &[&str], refresh: bool) -> Result<Debian> {
        let (cache, architecture) = (target().join("debian"), architecture(machine));
        let directory = cache.join(format!("{label}-{architecture}"));
        std::fs::create_dir_all(&cache)?;
        // Tests run in parallel.
        let lock = std::fs::File::create(directory.with_extension("lock"))?;
        lock.lock()?;
        let list = names.join("\n");
        if refresh || std::fs::read_to_string(directory.join("list")).ok().as_ref() != Some(&list) {
            let stage = tempfile::tempdir_in(&cache)?;
            Apt::new(architecture, &[])
                .and_then(|apt| apt.download_with_dependencies(names, stage.path()))
                .with_context(|| format!("downloading Debian's packages for {architecture}"))?;
            std::fs::write(stage.path().join("list"), list)?;
            remove_directory(&directory)?;
            std::fs::rename(stage.keep(), &directory)?;
        }
        Debian::read(machine, &directory)
    }

    pub fn read(machine: &'static str, directory: &Path) -> Result<Debian> {
        let mut debian = Debian { machine, packages: Vec::new(), entries: BTreeMap::new() };
        for file in apt::debs_in(directory)? {
            debian.add(&file).with_context(|| format!("reading {}", file.display()))?;
        }
        Ok(debian)
    }

    fn add(&mut self, file: &Path) -> Result<()> {
        let package = describe(file)?;
        let expected = architecture(self.machine);
        ensure!([expected, "all"].contains(&package.architecture.as_str()), "it is not for {expected}");
        let files = command("dpkg-deb", &["--fsys-tarfile"]).arg(file).output()?;
        ensure!(files.status.success(), "{}", String::from_utf8_lossy(&files.stderr));
        for entry in tar::Archive::new(files.stdout.as_slice()).entries()? {
            let mut entry = entry?;
            let (path, kind) = (key(&entry.path()?), entry.header().entry_type());
            if let Some(target) = entry.link_name()? {
                // Such as /lib, which leads to /usr/lib.
                if path.iter().count() == 2 && key(&target) == path {
                    continue;
                }
                let from = if kind.is_hard_link() { "/" } else { "" };
                self.entries.insert(path, Entry::Link(format!("{from}{}", target.display())));
            } else if kind.is_file() {
                let mut content = Vec::new();
                entry.read_to_end(&mut content)?;
                self.entries.insert(path, Entry::File { package: self.packages.len(), content });
            }
        }
        self.packages.push(package);
        Ok(())
    }

    pub fn select(&self) -> Selection<'_> {
        Selection::new(self, &self.library_directory())
    }

    pub fn library_directory(&self) -> String {
        format!("/lib/{}-linux-gnu", self.machine)
    }

    /// The content of a file and the package that has it, after links are followed.
    pub fn file(&self, path: &str) -> Result<(&[u8], &Package)> {
        let mut current = key(Path::new(path));
        for _ in 0..MAX_LINKS {
            match current.ancestors().find_map(|start| self.entries.get_key_value(start)) {
                Some((start, Entry::File { package, content })) if *start == current => {
                    return Ok((content, &self.packages[*package]));
                }
                Some((start, Entry::Link(target))) => {
                    current = key(&start.with_file_name(target).join(current.strip_prefix(start)?));
                }
                _ => break,
            }
        }
        bail!("none of the distribution's packages for {} has {path}", self.machine)
    }

    /// The sorted names of the files and links in a directory.
    pub fn list(&self, directory: &str) -> Vec<String> {
        let directory = key(Path::new(directory));
        let inside = self.entries.keys().filter(|path| path.parent() == Some(&directory));
        inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect()
    }
}

/// A relative path without `.` and `..`, in which `/lib` and `/usr/lib` are one directory, as are the `bin` ones.
fn key(path: &Path) -> PathBuf {
    let mut key = PathBuf::new();
    for part in path {
        match part.to_str() {
            Some("/" | ".") => {}
            Some("..") => drop(key.pop()),
            _ => key.push(part),
        }
    }
    let is_merged = ["bin", "sbin", "lib", "lib64"].iter().any(|top| key.starts_with(top));
    if is_merged { Path::new("usr").join(key) } else { key }
}

fn describe(file: &Path) -> Result<Package> {
    let format = "--showformat=${Package}\n${Version}\n${Architecture}\n\
                  ${source:Package} (= ${source:Version}), ${Built-Using}, ${Static-Built-Using}";
    let fields = output(command("dpkg-deb", &["--show", format]).arg(file))?;
    let [name, version, architecture, sources] = fields.splitn(4, '\n').collect::<Vec<_>>()[..] else {
        bail!("dpkg-deb printed {fields:?}");
    };
    let source = |text: &str| {
        let (name, version) = text.trim().strip_suffix(')')?.split_once(" (= ")?;
        Some((name.to_owned(), version.to_owned()))
    };
    Ok(Package {
        name: name.to_owned(),
        version: version.to_owned(),
        architecture: architecture.to_owned(),
        sources: sources.split(',').filter_map(source).collect(),
        deb: std::fs::read(file)?,
    })
}
