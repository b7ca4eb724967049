//! Which container runtime a node uses.

use settings::options::{ContainerRuntime, NodeOptions};
use settings::{Directory, Settings};

use super::config::{drop_in_files, given};

/// The runtime of a new node without `--runtime`: containerd if anything is set up for it, or needs it.
pub fn default_for_new_node(directory: &Directory, node: &NodeOptions) -> ContainerRuntime {
    let has_files = directory.containerd().join("root").exists()
        || !drop_in_files(directory).is_ok_and(|all| all.is_empty());
    plan_default(has_files || super::handlers::has_gvisor() || is_kernel_too_old(), node)
}

/// The built-in runtime needs `openat2`, of Linux 5.6.
fn is_kernel_too_old() -> bool {
    use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
    openat2(CWD, "/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::empty()).is_err()
}

fn plan_default(machine_needs_containerd: bool, node: &NodeOptions) -> ContainerRuntime {
    if machine_needs_containerd || containerd_flag(node).is_some() {
        ContainerRuntime::Containerd
    } else {
        ContainerRuntime::Builtin
    }
}

/// A flag that is set, and that only containerd can follow.
pub(super) fn containerd_flag(node: &NodeOptions) -> Option<&'static str> {
    let is_other = |name: &str| super::builtin::snapshotter(Some(name)).is_none();
    let snapshotter = given(&node.snapshotter).filter(|name| is_other(name)).map(|_| "snapshotter");
    snapshotter.or(given(&node.pause_image).map(|_| "pause-image"))
}

/// The runtime that a start with these flags will run, before its settings are resolved. `None` for an
/// external one, and for a witness.
pub fn expected(
    directory: &Directory,
    kept: Option<&Settings>,
    flags: &NodeOptions,
    endpoint: Option<&str>,
) -> Option<ContainerRuntime> {
    let without_flag = match kept {
        Some(kept) => kept.own_runtime(),
        None => Some(default_for_new_node(directory, flags)),
    };
    flags.runtime.or(without_flag).filter(|_| endpoint.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_containerd_until_it_is_reconfigured() {
        let kept = settings::example();
        let directory = Directory::new("/nowhere".as_ref()).unwrap();
        for (runtime, endpoint, expect) in [
            (None, None, Some(ContainerRuntime::Containerd)),
            (Some(ContainerRuntime::Builtin), None, Some(ContainerRuntime::Builtin)),
            (None, Some("unix:///run/crio/crio.sock"), None),
        ] {
            let flags = NodeOptions { runtime, ..NodeOptions::default() };
            assert_eq!(expected(&directory, Some(&kept), &flags, endpoint), expect);
        }
    }

    #[test]
    fn a_node_that_is_set_up_for_containerd_gets_it() {
        let node = |snapshotter: &str, pause_image: &str| NodeOptions {
            snapshotter: Some(snapshotter.into()),
            pause_image: Some(pause_image.into()),
            ..NodeOptions::default()
        };
        for (has_files, node, expect) in [
            (false, node("", ""), ContainerRuntime::Builtin),
            (false, node("native", ""), ContainerRuntime::Builtin),
            (true, node("", ""), ContainerRuntime::Containerd),
            (false, node("btrfs", ""), ContainerRuntime::Containerd),
            (false, node("", "pause:3"), ContainerRuntime::Containerd),
        ] {
            assert_eq!(plan_default(has_files, &node), expect, "{has_files} {node:?}");
        }
    }
}
