//! `kubectl config`.

mod contexts;
mod delete;
mod list;
mod property;
mod set_cluster;
mod set_credentials;
mod view;

use std::path::Path;

use tree::Value;

use crate::cli::{self, Args, Command};
use crate::error::path_error;
use crate::kubeconfig::{self, KubeconfigFiles};
use crate::settings::schema::encode_base64;
use crate::settings::{self, paths};
use crate::{Context, Error, Result, error, fail, out};

pub static COMMAND: Command = Command {
    description: "The file is that of --kubeconfig, or else the merged files of the list $KUBECONFIG, or else\n\
        ~/.kube/config, or else the local cluster's. In a list, an entry is changed in the file that defines it,\n\
        and created in the first file that exists.",
    examples: &[
        ("List the contexts", "kubectl config get-contexts"),
        ("Change the default namespace", "kubectl config set-context --current --namespace dev"),
    ],
    subcommands: &[
        &contexts::CURRENT,
        &delete::CLUSTER,
        &delete::CONTEXT,
        &delete::USER,
        &list::CLUSTERS,
        &list::CONTEXTS,
        &list::USERS,
        &contexts::RENAME,
        &property::SET,
        &set_cluster::COMMAND,
        &contexts::SET,
        &set_credentials::COMMAND,
        &property::UNSET,
        &contexts::USE,
        &view::COMMAND,
    ],
    ..Command::new("config", "Show and change kubeconfig files")
};

/// The files that a command changes. A user who may not read the local cluster's can still create their own.
fn writable_files(context: &Context) -> KubeconfigFiles {
    kubeconfig::files(context).without_unreadable_fallback()
}

fn print_help(args: &Args) {
    let words: Vec<String> = args.path.split(' ').skip(1).map(String::from).collect();
    out!("{}", cli::help(&cli::find(&super::ROOT, &words).0));
}

/// Prints the help, and returns the error for a wrong number of arguments.
fn unexpected_arguments(args: &Args) -> Error {
    print_help(args);
    error!("Unexpected args: [{}]", args.positional.join(" "))
}

/// Copies the string flags that are given into the fields of the same names.
fn copy_flags(args: &Args, names: &[&str], entry: &mut Value) {
    for name in names.iter().filter(|name| args.is_set(name)) {
        entry[*name] = args.string(name).into();
    }
}

/// A certificate or key that a flag names, as a path or, with `--embed-certs`, as its contents.
struct FileSetting {
    flag: &'static str,
    value: String,
    is_embedded: bool,
}

impl FileSetting {
    fn from_flag(args: &Args, flag: &'static str) -> Result<Option<FileSetting>> {
        let (path, is_embedded) = (args.string(flag), args.bool("embed-certs"));
        let value = match path {
            _ if !args.is_set(flag) => return Ok(None),
            "" => String::new(),
            _ if !is_embedded => paths::absolute(Path::new(path)).to_string_lossy().into_owned(),
            _ => match std::fs::metadata(path) {
                Ok(_) => encode_base64(&std::fs::read(path).map_err(|why| path_error("read", path, &why))?),
                Err(why) => fail!("could not stat {flag} file {path}: {}", path_error("stat", path, &why)),
            },
        };
        Ok(Some(FileSetting { flag, value, is_embedded }))
    }

    fn apply(&self, entry: &mut Value) {
        let data = format!("{}-data", self.flag);
        settings::remove(entry, &[self.flag, &data]);
        entry[if self.is_embedded { &data } else { self.flag }] = self.value.as_str().into();
    }
}
