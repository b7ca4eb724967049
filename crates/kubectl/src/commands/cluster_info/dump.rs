//! `kubectl cluster-info dump`.

use std::fs::{DirBuilder, File};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Component, Path};

use http::Method;
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::error::path_error;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::{Format, Printer};
use crate::rest::{Api, ListOptions, Request};
use crate::{Context, Result, fail, outln, output};

/// The file name, API version and plural of what is dumped from each namespace. Pods come last.
const NAMESPACED: [(&str, &str, &str); 7] = [
    ("events", "v1", "events"),
    ("replication-controllers", "v1", "replicationcontrollers"),
    ("services", "v1", "services"),
    ("daemonsets", "apps/v1", "daemonsets"),
    ("deployments", "apps/v1", "deployments"),
    ("replicasets", "apps/v1", "replicasets"),
    ("pods", "v1", "pods"),
];

pub static COMMAND: Command = Command {
    description: "Without flags, dumps kube-system and the current namespace to standard output.",
    examples: &[("Save everything for a bug report", "kubectl cluster-info dump -A --output-directory=dump")],
    flags: &[
        flags::OUTPUT,
        &[
            Flag::string("output-directory", "Write files below this directory"),
            Flag::list("namespaces", "Dump these namespaces"),
            Flag::bool("all-namespaces", "Dump all namespaces").short('A'),
            Flag::duration("pod-running-timeout", "")
                .default("20s")
                .unsupported("dump does not wait for pods"),
        ],
    ],
    run: Some(run),
    ..Command::new("dump", "Dump nodes, workloads, events and logs")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let (api, printer) = (context.api()?, Printer::with_default(args, DryRun::None, "json")?);
    let directory = Some(args.string("output-directory")).filter(|directory| !matches!(*directory, "" | "-"));
    let extension = match printer.format {
        Format::Json => "json",
        Format::Yaml => "yaml",
        _ => "txt",
    };
    let dump = |file: &str, api_version: &str, plural: &str, namespace: &str| -> Result<Value> {
        let list =
            api.json(Request::collection(Method::GET, &Resource::builtin(api_version, plural), namespace)?)?;
        write(directory, &format!("{file}.{extension}"), printer.render_typed(&list, "")?.as_bytes())?;
        Ok(list)
    };
    dump("nodes", "v1", "nodes", "")?;
    let namespaces = match args.list("namespaces") {
        _ if args.bool("all-namespaces") => {
            let all = api.list(&Resource::builtin("v1", "namespaces"), "", &ListOptions::default())?;
            all.iter().map(|namespace| namespace.name().to_owned()).collect()
        }
        none if none.is_empty() => vec!["kube-system".to_owned(), context.namespace()?.to_owned()],
        named => named,
    };
    for namespace in &namespaces {
        let mut last = Value::Null;
        for (file, api_version, plural) in NAMESPACED {
            last = dump(&format!("{namespace}/{file}"), api_version, plural, namespace)?;
        }
        for pod in last["items"].items() {
            write(directory, &format!("{namespace}/{}/logs.txt", pod.name()), &logs(api, pod)?)?;
        }
    }
    if let Some(directory) = directory {
        outln!("Cluster info dumped to {directory}");
    }
    Ok(())
}

fn logs(api: &Api, pod: &Value) -> Result<Vec<u8>> {
    let request =
        Request::object(Method::GET, &Resource::builtin("v1", "pods"), pod.namespace(), pod.name(), "log")?;
    let mut text = Vec::new();
    for container in ["initContainers", "containers"].iter().flat_map(|field| pod["spec"][*field].items()) {
        let name = container["name"].text();
        let marker = |word: &str| {
            format!("==== {word} logs for container {name} of pod {}/{} ====\n", pod.namespace(), pod.name())
        };
        let log = api.bytes(request.clone().query("container", name));
        text.extend(marker("START").bytes());
        text.extend(log.unwrap_or_else(|error| format!("Request log error: {error}\n").into()));
        text.extend(marker("END").bytes());
    }
    Ok(text)
}

/// The file's name comes from the server, and must stay inside the directory.
fn write(directory: Option<&str>, file: &str, content: &[u8]) -> Result<()> {
    let Some(directory) = directory else {
        output::write(content);
        return Ok(());
    };
    if !Path::new(file).components().all(|part| matches!(part, Component::Normal(_))) {
        fail!("refusing to write {} outside {directory}", go_compat::quote(file));
    }
    let path = Path::new(directory).join(file);
    let parent = path.parent().unwrap_or(&path);
    // Logs may hold secrets.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(parent)
        .map_err(|error| path_error("mkdir", parent, &error))?;
    let opened = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
    opened.and_then(|mut file| file.write_all(content)).map_err(|error| path_error("open", &path, &error))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_user_can_read_a_dump() {
        use std::os::unix::fs::MetadataExt as _;
        let directory = tempfile::tempdir().unwrap();
        super::write(directory.path().to_str(), "n/logs.txt", b"secret").unwrap();
        let mode = |name| directory.path().join(name).metadata().unwrap().mode() & 0o777;
        assert_eq!(["n", "n/logs.txt"].map(mode), [0o700, 0o600]);
    }
}
