//! Volumes that the kubelet cannot set up, or that the runtime cannot mount into a container.

use tree::Value;

use super::containers::Container;
use super::{nodes, owners};
use crate::fields::Fields;
use crate::report::{Cause, Problem};
use crate::text::between;

/// Phrases of runc and crun about the container's command. Its path may be in a volume, or have any word.
const COMMAND_PHRASES: [&str; 4] = ["exec: ", "executable", "exec container process", "chdir"];

/// For the message of an event such as `FailedMount`.
pub fn of_event(pod: &Value, message: &str) -> Problem {
    let finding = format!("ContainerCreating on {}", pod.text("spec.nodeName"));
    let problem =
        Problem::new(Cause::VolumeMount, pod, finding, "a volume cannot be mounted").detail(message);
    with_known_fix(problem.clone(), pod, message).unwrap_or_else(|| {
        problem.fix("correct the volume, or check its driver on the node").command_on("describe", pod)
    })
}

/// The fix for an error of the kubelet's volume plugins.
fn with_known_fix(problem: Problem, pod: &Value, message: &str) -> Option<Problem> {
    let (node, lower) = (pod.text("spec.nodeName"), message.to_lowercase());
    let nfs_server = between(message, "mount -t nfs", "\n")
        .and_then(|line| line.split(' ').find_map(|word| Some(word.split_once(":/")?.0)));
    Some(if let Some(path) = between(message, "hostPath type check failed: ", " is not a") {
        let problem = problem.fix("create the path on the node, or correct the volume's hostPath");
        match message.rsplit(" is not ").next() {
            Some("a directory") => problem.host_command(node, "mkdir -p {}", &[path]),
            Some("a file") => problem.host_command(node, "cp FILE {}", &[path]),
            _ => problem.host_command(node, "ls -ld {}", &[path]),
        }
    } else if let Some(disk) = between(message, "the disk at ", " is not mounted") {
        problem.fix("mount the volume's disk").host_command(node, "mount {}", &[disk])
    } else if let Some(path) = between(message, "path \"", "\"").filter(|_| lower.contains("does not exist"))
    {
        problem
            .fix("mount the volume's disk, or restore its directory; if the volume is new, create that")
            .host_command(node, "ls -ld {}; findmnt --real", &[path])
    } else if lower.contains("mount.nfs is missing")
        || nfs_server.is_some() && lower.contains("helper program")
    {
        problem
            .fix("install the NFS client; outside Debian and Ubuntu its package is nfs-utils")
            .host_command(node, "apt-get install nfs-common", &[])
    } else if let Some(server) = nfs_server {
        problem
            .fix(format!("check that the NFS server {server} is up, and exports the path to this node"))
            .host_command(node, "showmount -e {}", &[server])
    } else if let Some(driver) = between(message, "driver name ", " not found in the list") {
        let fix = format!("install the CSI driver {driver}, or see why its pod on {node} does not run");
        problem.fix(fix).command("", "get pods -A --field-selector=spec.nodeName={}", &[node])
    } else if lower.contains("no space left") {
        nodes::free_disk_space(problem, node)
    } else if message.contains("Waiting for detach") || message.contains("Multi-Attach") {
        problem.fix("stop the pod that uses the volume on another node").command(
            "",
            "get volumeattachments",
            &[],
        )
    } else {
        return None;
    })
}

/// The container's mount that an error names. crun leaves out the leading slash.
fn named_mount<'a>(container: &Container<'a>, message: &str) -> Option<&'a Value> {
    let is_named = |mount: &&Value| {
        let path = mount.text("mountPath").trim_matches('/');
        let forms = [
            format!("volumeMount \"{}\"", mount.text("name")),
            format!("rootfs at \"/{path}\""),
            format!("to `{path}`"),
            format!("`/{path}`"),
        ];
        forms.iter().any(|form| message.contains(form))
    };
    container.spec.items("volumeMounts").iter().find(is_named)
}

/// For the error of a container's start, if that is about a mount.
pub fn of_start(container: &Container, finding: &str, message: &str) -> Option<Problem> {
    let Container { pod, title, .. } = container;
    if COMMAND_PHRASES.iter().any(|phrase| message.contains(phrase)) {
        return None;
    }
    let problem = |summary: String| Problem::new(Cause::VolumeMount, *pod, finding, summary).detail(message);
    let Some(mount) = named_mount(container, message) else {
        return with_known_fix(problem(format!("a volume of {title} cannot be mounted")), pod, message)
            .filter(|_| !message.to_lowercase().contains("no space left"));
    };
    let (name, target) = (mount.text("name"), mount.text("mountPath"));
    let problem = problem(format!("the volume {name} cannot be mounted at {target} in {title}"));
    let lower = message.to_lowercase();
    if !lower.contains("not a directory") && !lower.contains("is a directory") {
        let change = if lower.contains("read-only file system") {
            "mount the volume outside the read-only one, or create its mount point in that one"
        } else {
            "correct the volume's mountPath or subPath"
        };
        return Some(owners::change_spec(problem, pod, change));
    }
    let problem = problem.detail("a directory cannot be mounted onto a file, nor a file onto a directory");
    let volume = pod.items("spec.volumes").iter().find(|volume| volume.text("name") == name)?;
    let (host_path, sub_path) = (volume.text("hostPath.path"), mount.text("subPath"));
    Some(if !sub_path.is_empty() {
        let problem = problem.detail("a subPath that the volume does not have is created as a directory");
        owners::change_spec(problem, pod, &format!("correct the subPath {sub_path}, or the mountPath"))
    } else if host_path.is_empty() {
        owners::change_spec(problem, pod, "to mount one file of the volume, name it in subPath")
    } else if matches!(volume.text("hostPath.type"), "" | "DirectoryOrCreate") {
        problem
            .detail(format!("if the node had no {host_path}, that was created as an empty directory"))
            .fix(format!("put a file at the hostPath {host_path}; if it is one, correct the mountPath"))
            .host_command(pod.text("spec.nodeName"), "rmdir {} && cp FILE {}", &[host_path, host_path])
    } else {
        owners::change_spec(problem, pod, "correct the volume's hostPath or mountPath")
    })
}
