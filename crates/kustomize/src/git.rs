//! Remote bases: parses their URLs, and clones them with the host's `git`.

use std::fs::Permissions;
use std::io::{ErrorKind, Read as _, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tempfile::TempDir;

use crate::{Context as _, Result};

/// For each command.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(27);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, PartialEq)]
pub struct Repository {
    pub url: String,
    /// Of the kustomization, within the repository.
    pub directory: String,
    /// Empty for the default branch.
    pub reference: String,
    timeout: Duration,
    has_submodules: bool,
}

fn strip_prefix_of_any_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.split_at_checked(prefix.len())
        .filter(|(start, _)| start.eq_ignore_ascii_case(prefix))
        .map(|(_, rest)| rest)
}

/// The start of a URL up to its path, and the path.
fn split_host(text: &str) -> Option<(String, &str)> {
    let text = strip_prefix_of_any_case(text, "git::").unwrap_or(text);
    let with_scheme = |scheme| Some((scheme, strip_prefix_of_any_case(text, scheme)?));
    let (scheme, text) =
        ["ssh://", "https://", "http://", "file://"].into_iter().find_map(with_scheme).unwrap_or(("", text));
    if scheme == "file://" {
        return Some((scheme.to_owned(), text));
    }
    let is_user = |user: &str| {
        user.starts_with(|c: char| c.is_ascii_alphabetic())
            && user.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let (user, text) =
        text.split_at(text.find('@').filter(|at| is_user(&text[..*at])).map_or(0, |at| at + 1));
    let is_github =
        strip_prefix_of_any_case(text, "github.com").is_some_and(|rest| rest.starts_with(['/', ':']));
    if scheme.is_empty() && user.is_empty() && !is_github {
        return None;
    }
    // Without a scheme, it has the form of scp: user@host:path.
    let separators: &[char] = if scheme.is_empty() { &['/', ':'] } else { &['/'] };
    let (host, path) = text.split_at(text.find(separators).map_or(text.len(), |at| at + 1));
    let start = match is_github {
        true if scheme == "ssh://" || !user.is_empty() => format!("{user}github.com:"),
        true => "https://github.com/".to_owned(),
        false => [scheme, user, host].concat(),
    };
    Some((start, path))
}

/// The path of the repository, and the directory in it.
fn split_repository(path: &str, is_file: bool) -> Option<(&str, &str)> {
    let segment_end = |from: usize| path[from..].find('/').map_or(path.len(), |at| from + at);
    let end = if let Some(at) = path.find("_git/") {
        segment_end(at + "_git/".len())
    } else if let Some(parts) = path.split_once("//") {
        return Some(parts);
    } else if let Some(at) = path.find(".git") {
        at + ".git".len()
    } else if is_file {
        path.len()
    } else {
        segment_end(path.find('/')? + 1)
    };
    Some(path.split_at(end))
}

impl Repository {
    /// `None` if the text is no URL of a repository.
    pub fn parse(text: &str) -> Option<Repository> {
        let (text, query) = text.split_once('?').unwrap_or((text, ""));
        let (host, path) = split_host(text)?;
        let (path, directory) =
            split_repository(path, host == "file://").filter(|(path, _)| !path.is_empty())?;
        let parameter = |name: &str| {
            let value = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
            Some(percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned())
                .filter(|it| !it.is_empty())
        };
        let timeout = parameter("timeout").and_then(|text| {
            let nanoseconds =
                go_compat::parse_duration(&text).or_else(|_| go_compat::parse_duration(&format!("{text}s")));
            u64::try_from(nanoseconds.ok()?).ok().filter(|nanoseconds| *nanoseconds > 0)
        });
        Some(Repository {
            url: host + path,
            directory: directory.trim_matches('/').to_owned(),
            reference: parameter("ref").or_else(|| parameter("version")).unwrap_or_default(),
            timeout: timeout.map_or(DEFAULT_TIMEOUT, Duration::from_nanos),
            has_submodules: parameter("submodules")
                .and_then(|text| go_compat::parse_bool(&text))
                .unwrap_or(true),
        })
    }

    pub fn check_out(&self) -> Result<TempDir> {
        let clone = tempfile::Builder::new()
            .prefix("kustomize-")
            // The repository may be private, and its URL may have a token.
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .within(|| "creating a temporary directory")?;
        let reference = if self.reference.is_empty() { "HEAD" } else { &self.reference };
        // After `--`, neither the URL nor the reference can be an option.
        let commands: [&[&str]; 5] = [
            &["init"],
            &["remote", "add", "--", "origin", &self.url],
            &["fetch", "--depth=1", "--", &self.url, reference],
            &["checkout", "FETCH_HEAD"],
            &["submodule", "update", "--init", "--recursive"],
        ];
        for arguments in &commands[..if self.has_submodules { 5 } else { 4 }] {
            self.run(clone.path(), arguments).within(|| format!("git {}", arguments[0]))?;
        }
        Ok(clone)
    }

    fn run(&self, directory: &Path, arguments: &[&str]) -> std::io::Result<()> {
        let mut log = tempfile::tempfile()?;
        let mut command = Command::new("git");
        command
            .args(arguments)
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.try_clone()?);
        // Within a git hook, these would point the commands at the user's own repository.
        for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_COMMON_DIR"] {
            command.env_remove(name);
        }
        let mut child = command.spawn().map_err(|error| match error.kind() {
            ErrorKind::NotFound => std::io::Error::other("remote bases need git, which is not on PATH"),
            _ => error,
        })?;
        for _ in 0..=self.timeout.as_nanos() / POLL_INTERVAL.as_nanos() {
            match child.try_wait()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => {
                    let mut output = Vec::new();
                    log.rewind().and_then(|()| log.take(4096).read_to_end(&mut output))?;
                    return Err(std::io::Error::other(format!(
                        "{status}: {}",
                        String::from_utf8_lossy(&output).trim()
                    )));
                }
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
        child.kill().and_then(|()| child.wait())?;
        Err(std::io::Error::other(format!(
            "no result after {:?}; allow more with ?timeout=120 in the URL",
            self.timeout
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_into_repository_directory_and_reference() {
        for (text, expected) in [
            ("https://example.test/org/repo/a/b?ref=v1", "https://example.test/org/repo a/b v1"),
            ("github.com/org/repo//a?version=x%2Fy&timeout=9", "https://github.com/org/repo a x/y"),
            ("git@github.com/org/repo.git/a", "git@github.com:org/repo.git a "),
            ("git::ssh://git@example.test:22/a/b/c.git//d/", "ssh://git@example.test:22/a/b/c.git d "),
            ("git@example.test:org/repo", "git@example.test:org/repo  "),
            ("https://example.test/org/project/_git/repo/a", "https://example.test/org/project/_git/repo a "),
            ("file:///srv/repo", "file:///srv/repo  "),
            ("https://example.test/only", ""),
            ("../base", ""),
            ("example.test/org/repo", ""),
        ] {
            let found =
                Repository::parse(text).map(|it| format!("{} {} {}", it.url, it.directory, it.reference));
            assert_eq!(found.unwrap_or_default(), expected);
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config {
            rng_seed: proptest::test_runner::RngSeed::Fixed(43),
            failure_persistence: None,
            ..Default::default()
        })]
        #[test]
        fn no_url_looks_like_an_option(text in "(git::|ssh://|file://|github.com|_git/|.git|[-a/:@?=&%é]){0,10}") {
            assert!(Repository::parse(&text).is_none_or(|repository| !repository.url.starts_with('-')));
        }
    }
}
