//! The two directories of a diff, and the program that compares them.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use go_compat::quote;
use tempfile::TempDir;

use crate::error::{os_message, path_error};
use crate::query::Item;
use crate::{Result, fail, output};

/// The live and the merged objects, one file each. Dropping removes them.
pub struct Directories([TempDir; 2]);

impl Directories {
    pub fn create() -> Result<Directories> {
        // Scripts strip `LIVE-[0-9]*` from the output, so the random part has only digits.
        let create = |name: &str| {
            let number = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), name) >> 32;
            let name = format!("{name}-{number}");
            let created = (tempfile::Builder::new().prefix(&name).rand_bytes(0))
                .permissions(Permissions::from_mode(0o700))
                .tempdir();
            created.map_err(|error| path_error("mkdir", std::env::temp_dir().join(&name), &error))
        };
        Ok(Directories([create("LIVE")?, create("MERGED")?]))
    }

    /// Writes the text of the live object, and that of the merged one if there is a second.
    pub fn write(&self, item: &Item, texts: &[String]) -> Result<()> {
        let Item { resource, namespace, name, .. } = item;
        let name =
            format!("{}.{}.{namespace}.{name}", resource.api_version(), resource.kind).replace('/', ".");
        self.0.iter().zip(texts).try_for_each(|(directory, text)| {
            let path = directory.path().join(&name);
            std::fs::write(&path, text).map_err(|error| path_error("open", &path, &error))
        })
    }

    /// Returns whether the program found differences.
    pub fn compare(&self) -> Result<bool> {
        let external = std::env::var("KUBECTL_EXTERNAL_DIFF").unwrap_or_default();
        let (program, before, after) = command_line(&external);
        output::flush();
        let directories = self.0.iter().map(TempDir::path);
        let status =
            Command::new(program).args(before).args(directories).args(after).stdin(Stdio::null()).status();
        let problem = match status.map(|status| (status.code(), status)) {
            Ok((Some(code @ (0 | 1)), _)) => return Ok(code == 1),
            Ok((Some(code), _)) => format!("exit status {code}"),
            Ok((None, status)) => status.to_string(),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                "executable file not found in $PATH".to_owned()
            }
            Err(error) => os_message(&error),
        };
        fail!("failed to run {}: {problem}", quote(program))
    }
}

/// The program, and its arguments before and after the directories. As upstream, an argument with other characters
/// than letters, digits, `-` and `=` is dropped.
fn command_line(external: &str) -> (&str, &'static [&'static str], Vec<&str>) {
    if external.is_empty() {
        return ("diff", &["-u", "-N"], Vec::new());
    }
    let (program, arguments) = external.split_once(' ').unwrap_or((external, ""));
    let is_plain = |word: &&str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-=".contains(&byte))
    };
    (program, &[], arguments.split(' ').filter(is_plain).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_plain_arguments_reach_the_program() {
        for (external, program, after) in [
            ("", "diff", vec![]),
            ("meld", "meld", vec![]),
            ("diff  -u --color=never a;b", "diff", vec!["-u", "--color=never"]),
        ] {
            let found = super::command_line(external);
            assert_eq!((found.0, found.2), (program, after));
        }
    }
}
