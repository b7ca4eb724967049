//! Generates the `hosts.toml` files, which configure containerd's registry mirrors and TLS. containerd reads
//! them at each pull.
//!
//! **Invariant.** A file that does not begin with [`HEADER`] belongs to the user, and is neither replaced nor
//! removed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Error;

const HEADER: &str =
    "# Corten replaces or removes this file at every start. Delete this line to keep your changes.\n";
const FILE: &str = "hosts.toml";

/// The mirrors and TLS settings of one registry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hosts {
    /// The mirrors, in the order in which they are tried. The registry itself is tried last.
    pub mirrors: Vec<Endpoint>,
    /// The registry's own URL, if it differs from containerd's default.
    pub server: Option<String>,
    /// TLS settings for the registry itself.
    pub tls: Tls,
}

/// A mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub url: String,
    /// The URL's path is the root of the registry API. Otherwise containerd appends `/v2`.
    pub override_path: bool,
    pub tls: Tls,
    /// Replacements in repository names, by regular expression. Only the built-in runtime and k3s's containerd
    /// apply them.
    pub rewrites: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    pub ca_file: Option<PathBuf>,
    /// The client's certificate and key.
    pub client: Option<(PathBuf, PathBuf)>,
    pub skip_verify: bool,
}

impl Hosts {
    /// Renders the file line by line, because the order of the tables determines the order of the mirrors.
    pub fn toml(&self) -> String {
        let mut text = HEADER.to_owned();
        if let Some(server) = &self.server {
            let _ = writeln!(text, "server = {}", quote(server));
        }
        self.tls.write(&mut text);
        if self.mirrors.is_empty() {
            // containerd 1.6 ignores a file without this table.
            text.push_str("\n[host]\n");
        }
        for mirror in &self.mirrors {
            let _ = writeln!(text, "\n[host.{}]\ncapabilities = [\"pull\", \"resolve\"]", quote(&mirror.url));
            if mirror.override_path {
                text.push_str("override_path = true\n");
            }
            mirror.tls.write(&mut text);
            if !mirror.rewrites.is_empty() {
                let _ = writeln!(text, "[host.{}.rewrite]", quote(&mirror.url));
            }
            for (pattern, replacement) in &mirror.rewrites {
                let _ = writeln!(text, "{} = {}", quote(pattern), quote(replacement));
            }
        }
        text
    }
}

impl Tls {
    fn write(&self, text: &mut String) {
        let path = |path: &Path| quote(&path.to_string_lossy());
        if let Some(ca) = &self.ca_file {
            let _ = writeln!(text, "ca = {}", path(ca));
        }
        if let Some((certificate, key)) = &self.client {
            let _ = writeln!(text, "client = [[{}, {}]]", path(certificate), path(key));
        }
        if self.skip_verify {
            text.push_str("skip_verify = true\n");
        }
    }
}

/// Writes a file for each registry (`docker.io`, `registry.local:5000`, or `_default` for all others) and
/// removes the files generated earlier for other registries. Returns the registries for which the user's own
/// file takes precedence.
pub fn write_hosts(
    certs_dir: &Path,
    registries: &BTreeMap<String, Hosts>,
) -> Result<Vec<(String, PathBuf)>, Error> {
    let failed = |doing, path: &Path, source| Error::Io { doing, path: path.to_owned(), source };
    for entry in fs::read_dir(certs_dir).into_iter().flatten().flatten() {
        let file = entry.path().join(FILE);
        if !registries.contains_key(entry.file_name().to_string_lossy().as_ref()) && is_generated(&file) {
            fs::remove_file(&file).map_err(|source| failed("removing", &file, source))?;
            // containerd ignores `_default` for a registry that has a directory. The removal fails if other
            // files are in it.
            let _ = fs::remove_dir(entry.path());
        }
    }
    let mut overridden = Vec::new();
    for (registry, hosts) in registries {
        let file = certs_dir.join(registry).join(FILE);
        // containerd looks for `host_port_` before `host:port`.
        let preferred =
            registry.rsplit_once(':').map(|(host, port)| certs_dir.join(format!("{host}_{port}_")));
        let own = (file.exists() && !is_generated(&file)).then(|| file.clone());
        if let Some(users) = preferred.filter(|directory| directory.exists()).or(own) {
            overridden.push((registry.clone(), users));
            continue;
        }
        replace(&file, &hosts.toml()).map_err(|source| failed("writing", &file, source))?;
    }
    Ok(overridden)
}

/// An empty file counts as generated, because a power loss can truncate a generated one.
fn is_generated(file: &Path) -> bool {
    fs::read(file).is_ok_and(|bytes| bytes.is_empty() || bytes.starts_with(HEADER.as_bytes()))
}

/// Writes a file that only root can read, and returns whether its content changed.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<bool> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    linux::file::update_unsynced(path, text.as_bytes(), 0o600)
}

/// A basic TOML string, which is a valid key too.
fn quote(s: &str) -> String {
    let mut out = String::with_capacity(s.len() + 2);
    out.push('"');
    for c in s.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            c if c.is_control() => {
                let _ = write!(out, "\\u{:04X}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted() {
        for (input, expect) in [("a", r#""a""#), ("a\"b\\c", r#""a\"b\\c""#), ("a\nb", r#""a\u000Ab""#)] {
            assert_eq!(quote(input), expect);
        }
    }

    #[test]
    fn generated_files_come_and_go_and_the_users_stay() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        for name in ["mine.test", "port.test_5000_"] {
            fs::create_dir(dir.join(name)).unwrap();
            fs::write(dir.join(name).join(FILE), "# mine").unwrap();
        }
        let write = |names: &[&str]| {
            let all = names.iter().map(|name| ((*name).to_owned(), Hosts::default())).collect();
            write_hosts(dir, &all).unwrap().into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        assert_eq!(
            write(&["a.test", "b.test", "mine.test", "port.test:5000"]),
            ["mine.test", "port.test:5000"]
        );
        assert!(dir.join("a.test").exists());
        assert!(write(&["b.test"]).is_empty());
        assert!(!dir.join("a.test").exists() && is_generated(&dir.join("b.test").join(FILE)));
        assert_eq!(fs::read_to_string(dir.join("mine.test").join(FILE)).unwrap(), "# mine");
    }
}
