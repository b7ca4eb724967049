//! `corten kubectl`, or a link named `kubectl` to this binary.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::{admin_kubeconfig, kubeconfigs};

/// Only for `corten --help` and the reference: [`own_arguments`] takes the command line before clap sees it.
#[derive(Args)]
pub struct Flags {
    /// The kubectl command and its flags
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    pub arguments: Vec<OsString>,
}

/// kubectl's arguments, if the command line is one for kubectl.
pub fn own_arguments(mut words: impl Iterator<Item = OsString>) -> Option<Vec<OsString>> {
    let is_link = Path::new(&words.next()?).file_name().is_some_and(|name| name == "kubectl");
    (is_link || words.next()? == "kubectl").then(|| words.collect())
}

pub fn run(arguments: Vec<OsString>) -> ExitCode {
    kubectl::run(arguments, local_kubeconfig())
}

/// The administrator's kubeconfig of this machine's cluster. kubectl must work with other clusters even if this
/// one's settings are damaged or unreadable, so errors only mean that there is none.
///
/// A copy of its entries in `~/.kube/config` takes precedence, so that copy is brought up to date.
pub(super) fn local_kubeconfig() -> Option<PathBuf> {
    let directory = local_directory(None)?;
    let Ok(Some(settings)) = directory.settings() else { return Some(directory.admin_conf()) };
    let (copy, name) =
        (kubeconfig::in_kube_directory("config"), admin_kubeconfig::name(&directory, &settings));
    if std::env::var_os("KUBECONFIG").is_none_or(|list| list.is_empty()) {
        match kubeconfigs::refresh_copy(
            &copy,
            &directory.admin_conf(),
            &name,
            admin_kubeconfig::server(&settings),
        ) {
            Ok(false) => {}
            Ok(true) => eprintln!("Updated the credentials of {name} in {}", copy.display()),
            Err(error) => {
                eprintln!("Warning: the credentials of {name} in {} are outdated: {error:#}", copy.display())
            }
        }
    }
    Some(settings.kubeconfig.unwrap_or_else(|| directory.admin_conf()))
}

/// The data directory of this machine's cluster.
pub(super) fn local_directory(given: Option<PathBuf>) -> Option<settings::Directory> {
    let data_dir = given.or_else(|| std::env::var_os("CORTEN_DATA_DIR").map(PathBuf::from));
    DataDirFlag { data_dir }.or_service().ok()?.directory().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_command_line_is_passed_on_whole() {
        for (line, expected) in [
            ("/usr/bin/corten kubectl exec a -- ls", Some("exec a -- ls")),
            ("/usr/bin/kubectl kubectl", Some("kubectl")),
            ("kubectl", Some("")),
            ("corten status kubectl", None),
            ("corten", None),
        ] {
            let own = super::own_arguments(line.split(' ').map(Into::into));
            assert_eq!(own.map(|words| words.join(" ".as_ref())), expected.map(Into::into), "{line}");
        }
    }
}
