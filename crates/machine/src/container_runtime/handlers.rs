//! Runtime handlers: the OCI runtimes that a node offers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use ordered::CollectOrdered;
use settings::options::NodeOptions;
use settings::runtime_handlers::{GVISOR, WELL_KNOWN};

use super::config::given;

/// The programs of this node's handlers, by name.
pub fn find(node: &NodeOptions) -> Result<BTreeMap<String, PathBuf>> {
    plan(&node.runtime_handler, |program| linux::program::find(program))
}

/// The same for the built-in runtime. gVisor is left out: it needs its shim to put a pod's containers into one
/// sandbox.
pub fn find_for_builtin(node: &NodeOptions) -> Result<BTreeMap<String, PathBuf>> {
    plan(&node.runtime_handler, |program| linux::program::find(program).filter(|_| program != GVISOR))
}

/// A node of a test cluster sees its host's programs, which were not installed for it.
pub(crate) fn has_gvisor() -> bool {
    !crate::test_node::is_test_node() && linux::program::find(GVISOR).is_some()
}

fn plan(flags: &[String], find: impl Fn(&Path) -> Option<PathBuf>) -> Result<BTreeMap<String, PathBuf>> {
    let installed = |(name, program): (&str, &str)| Some((name.to_owned(), find(program.as_ref())?));
    let mut all: BTreeMap<_, _> =
        WELL_KNOWN.into_iter().chain([("runc", "runc")]).filter_map(installed).collect_map();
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
    handlers.get("crun").filter(|_| crate::preflight::can_use_crun()).or(handlers.get("runc"))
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
