//! Runtime handlers: the OCI runtimes that a node offers, and their RuntimeClasses.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use api::core::v1::Node;
use api::meta::v1::ObjectMeta;
use api::node::v1::RuntimeClass;
use client::{Client, Informer};

use super::config::given;
use crate::cluster::options::NodeOptions;
use crate::wiring::node::Parts;

/// The handlers that are looked for on `PATH`, with k3s's names, and their programs.
const WELL_KNOWN: [(&str, &str); 3] =
    [("crun", "crun"), ("nvidia", "nvidia-container-runtime"), ("runsc", GVISOR)];
const GVISOR: &str = "runsc";
const RETRY: Duration = Duration::from_secs(5);

/// The programs of this node's handlers, by name.
pub fn find(node: &NodeOptions) -> Result<BTreeMap<String, PathBuf>> {
    plan(&node.runtime_handler, |program| linux::program::find(program))
}

/// The same for the built-in runtime. gVisor is left out: it needs its shim to put a pod's containers into one
/// sandbox.
pub fn find_for_builtin(node: &NodeOptions) -> Result<BTreeMap<String, PathBuf>> {
    plan(&node.runtime_handler, |program| linux::program::find(program).filter(|_| program != GVISOR))
}

pub fn has_gvisor() -> bool {
    linux::program::find(GVISOR).is_some()
}

fn plan(flags: &[String], find: impl Fn(&Path) -> Option<PathBuf>) -> Result<BTreeMap<String, PathBuf>> {
    let installed = |(name, program): (&str, &str)| Some((name.to_owned(), find(program.as_ref())?));
    let mut all: BTreeMap<_, _> =
        WELL_KNOWN.into_iter().chain([("runc", "runc")]).filter_map(installed).collect();
    for flag in flags.iter().filter(|flag| !flag.is_empty()) {
        let is_name = |(name, _): &(&str, &str)| apimachinery::names::is_dns1123_label(name).is_empty();
        let Some((name, program)) = flag.split_once('=').filter(is_name) else {
            bail!("--runtime-handler {flag}: expected NAME=PROGRAM, with a DNS label as the name");
        };
        let program = Path::new(program);
        if program.is_relative() && program.components().count() != 1 {
            bail!("--runtime-handler {flag}: give an absolute path, or the name of a program on PATH");
        }
        let Some(path) = find(program) else { bail!("--runtime-handler {flag}: there is no such program") };
        all.insert(name.to_owned(), path);
    }
    Ok(all)
}

/// The handler that `--default-runtime` names. `is_known` tells the handlers that exist.
pub fn requested_default(node: &NodeOptions, is_known: impl Fn(&str) -> bool) -> Result<Option<&str>> {
    match given(&node.default_runtime) {
        Some(name) if !is_known(name) => bail!(
            "--default-runtime {name}: this node has no such handler; install its program, or name that with \
             --runtime-handler {name}=PROGRAM"
        ),
        name => Ok(name),
    }
}

/// crun starts a container faster than runc.
pub fn fastest(handlers: &BTreeMap<String, PathBuf>) -> Option<&PathBuf> {
    handlers.get("crun").filter(|_| crate::cluster::preflight::can_use_crun()).or(handlers.get("runc"))
}

/// Creates a RuntimeClass for each well-known handler that this server has, or that any node reports. A class
/// that exists is left as it is.
pub fn create_classes(own: Vec<String>, nodes: &Informer<Node>, admin: Client, parts: &Parts) {
    let (sender, mut wanted) = tokio::sync::mpsc::unbounded_channel();
    let mut seen = BTreeSet::new();
    let mut offer = move |name: &str| {
        if WELL_KNOWN.iter().any(|(known, _)| *known == name) && seen.insert(name.to_owned()) {
            let _ = sender.send(name.to_owned());
        }
    };
    own.iter().for_each(|name| offer(name));
    nodes.add_handler(move |event| {
        let reported =
            event.object().status.iter().flat_map(|status| status.runtime_handlers.iter().flatten());
        reported.filter_map(|handler| handler.name.as_deref()).for_each(&mut offer);
    });
    parts.tracker.spawn(parts.shutdown.clone().run_until_cancelled_owned(async move {
        while let Some(handler) = wanted.recv().await {
            let metadata = ObjectMeta { name: Some(handler.clone()), ..ObjectMeta::default() };
            let class = RuntimeClass { metadata, handler, ..RuntimeClass::default() };
            while let Err(error) = admin.create(&class).await
                && !error.is_already_exists()
            {
                tracing::warn!("creating the RuntimeClass {}: {}", class.handler, error.chain());
                tokio::time::sleep(RETRY).await;
            }
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handlers_are_found_on_path_or_named_by_a_flag() {
        let installed = ["runc", "nvidia-container-runtime", "/opt/youki"].map(Path::new);
        let find = |program: &Path| installed.contains(&program).then(|| Path::new("/bin").join(program));
        for (flag, expect) in [
            ("", Ok("nvidia=/bin/nvidia-container-runtime runc=/bin/runc")),
            ("nvidia=/opt/youki", Ok("nvidia=/opt/youki runc=/bin/runc")),
            ("a=runc", Ok("a=/bin/runc nvidia=/bin/nvidia-container-runtime runc=/bin/runc")),
            ("a=kata", Err("no such program")),
            ("a=./runc", Err("absolute path")),
            ("A/b=runc", Err("expected NAME=PROGRAM")),
            ("runc", Err("expected NAME=PROGRAM")),
        ] {
            match (plan(&[flag.to_owned()], find), expect) {
                (Ok(all), Ok(expect)) => {
                    let all = all.iter().map(|(name, program)| format!("{name}={}", program.display()));
                    assert_eq!(Vec::from_iter(all).join(" "), expect);
                }
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{flag}: {error}"),
                (got, _) => panic!("{flag}: {got:?}"),
            }
        }
    }
}
