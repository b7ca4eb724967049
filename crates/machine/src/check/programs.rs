//! Checks the programs that a node runs, and their versions.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::{Finding, NEEDS_ROOT, Target};
use crate::preflight::{self, PackageManager, Requirement};

/// Generous: on a busy machine a large program may first have to be read from a slow disk.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The version of the CNI specification in our network configuration.
const CNI_VERSION: &str = "0.4.0";

/// The oldest supported versions: the first containerd with CRI `v1` and the runc that it shipped with, the
/// nft that upstream's proxy requires, and the first iptables whose `iptables-restore` waits for its lock.
const MINIMUM: [(&str, [u32; 3]); 5] = [
    ("containerd", [1, 6, 0]),
    ("ctr", [1, 6, 0]),
    ("runc", [1, 1, 0]),
    ("nft", [1, 0, 1]),
    ("iptables", [1, 6, 2]),
];

/// The programs whose version is checked at every start.
const QUICK: [&str; 2] = ["containerd", "nft"];

enum Observation {
    Missing,
    /// Installed, but not run.
    Present,
    Printed(String),
    Failed(String),
}

pub async fn examine(target: Target<'_>) -> Vec<Finding> {
    let manager = PackageManager::of_machine();
    let endpoint = target.settings.and_then(|settings| settings.container_runtime_endpoint.as_deref());
    let runtime =
        crate::container_runtime::expected(target.directory, target.settings, &Default::default(), None);
    let programs = preflight::required(runtime).into_iter().map(|required| async move {
        let observed = match linux::program::find(required.program) {
            None => Observation::Missing,
            Some(_) if target.is_quick && !QUICK.contains(&required.program) => Observation::Present,
            Some(path) => run(&path, &["--version"]).await,
        };
        program_finding(required, &observed, manager)
    });
    let plugins = async {
        if !preflight::needs_cni_plugins(runtime) {
            return None;
        }
        let directory = preflight::cni_directory();
        let observed = match &directory {
            None => Observation::Missing,
            Some(_) if target.is_quick => Observation::Present,
            // Without CNI_COMMAND a plugin prints its versions.
            Some(directory) => run(&directory.join("bridge"), &[]).await,
        };
        Some(plugins_finding(&directory.unwrap_or_default(), &observed, manager))
    };
    let (mut findings, plugins) = tokio::join!(futures::future::join_all(programs), plugins);
    findings.extend(plugins);
    findings.extend(endpoint.map(runtime_finding));
    findings
}

async fn run(program: &Path, args: &[&str]) -> Observation {
    let mut command = linux::program::command(program);
    let output =
        command.args(args).env_remove("CNI_COMMAND").stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(TIMEOUT, output).await {
        Ok(Ok(output)) => {
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
            match output.status.success() {
                true => Observation::Printed(text),
                false => Observation::Failed(format!(
                    "{}: {}",
                    output.status,
                    text.lines().next().unwrap_or_default()
                )),
            }
        }
        Ok(Err(error)) => Observation::Failed(error.to_string()),
        Err(_) => Observation::Failed(format!("it did not finish within {} s", TIMEOUT.as_secs())),
    }
}

/// The first word of the first line that starts like `1.6.20` or `v1.8`.
fn version(text: &str) -> Option<[u32; 3]> {
    text.lines().next()?.split(' ').find_map(|word| {
        let numbers = word.trim_start_matches('v').split(|c: char| !c.is_ascii_digit() && c != '.').next()?;
        let mut numbers = numbers.split('.').map(|number| number.parse().ok());
        Some([numbers.next()??, numbers.next()??, numbers.next().flatten().unwrap_or(0)])
    })
}

fn program_finding(
    required: Requirement,
    observed: &Observation,
    manager: Option<PackageManager>,
) -> Finding {
    let Requirement { program, purpose } = required;
    let install = || preflight::install_command(manager, &[program]);
    let show = |[major, minor, patch]: [u32; 3]| format!("{major}.{minor}.{patch}");
    let found = match observed {
        Observation::Missing => {
            return Finding::error(program, format!("not installed; it {purpose}"), install());
        }
        Observation::Failed(why) => {
            return Finding::error(program, format!("`{program} --version` fails: {why}"), "reinstall it")
                .blocking_if(["runc", "crun"].contains(&program));
        }
        Observation::Present => None,
        Observation::Printed(text) => version(text),
    };
    let minimum = MINIMUM.iter().find(|(name, _)| *name == program).map(|(_, minimum)| *minimum);
    match (found, minimum) {
        (Some(found), Some(minimum)) if found < minimum => Finding::warning(
            program,
            format!("version {} is not supported", show(found)),
            format!("upgrade it to {} or later", show(minimum)),
        ),
        (Some(found), _) => Finding::ok(program, show(found)),
        (None, _) => Finding::ok(program, "installed"),
    }
}

fn plugins_finding(directory: &Path, observed: &Observation, manager: Option<PackageManager>) -> Finding {
    const SUBJECT: &str = preflight::CNI;
    let (plugins, directory) = (preflight::CNI_PLUGINS.join(", "), directory.display());
    match observed {
        Observation::Missing => Finding::error(
            SUBJECT,
            format!("none of {} has all of {plugins}", preflight::CNI_DIRECTORIES.join(", ")),
            preflight::install_command(manager, &[preflight::CNI]),
        ),
        Observation::Failed(why) => {
            Finding::error(SUBJECT, format!("{directory}/bridge fails: {why}"), "reinstall them")
                .blocking_if(true)
        }
        // Older plugins do not print the list.
        Observation::Printed(text) if text.contains("versions supported") && !text.contains(CNI_VERSION) => {
            Finding::error(
                SUBJECT,
                format!("those in {directory} do not support version {CNI_VERSION} of the specification"),
                "install a current release of containernetworking/plugins",
            )
        }
        Observation::Printed(text) => {
            let version = version(text).map(|[major, minor, patch]| format!(" {major}.{minor}.{patch}"));
            Finding::ok(SUBJECT, format!("{plugins}{} in {directory}", version.unwrap_or_default()))
        }
        Observation::Present => Finding::ok(SUBJECT, format!("{plugins} in {directory}")),
    }
}

fn runtime_finding(endpoint: &str) -> Finding {
    const SUBJECT: &str = "container runtime";
    match preflight::check_runtime_endpoint(endpoint) {
        Ok(()) => Finding::ok(SUBJECT, format!("listens at {endpoint}")),
        Err(_) if !linux::is_root() => Finding::skipped(SUBJECT, NEEDS_ROOT),
        Err(error) => {
            Finding::error(SUBJECT, error.to_string(), "start it, or correct --container-runtime-endpoint")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::assert_findings;

    #[test]
    fn programs_and_their_versions() {
        let printed = |text: &str| Observation::Printed(text.into());
        for (program, observed, expect) in [
            (
                "containerd",
                printed("containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1"),
                "ok: containerd: 1.6.20",
            ),
            (
                "containerd",
                printed("containerd github.com/containerd/containerd/v2 v2.1.4 75cb2b7"),
                "ok: containerd: 2.1.4",
            ),
            (
                "containerd",
                printed("containerd containerd.io 1.4.13 9cc6152"),
                "warning: containerd: version 1.4.13 is not",
            ),
            ("runc", printed("runc version unknown\nspec: 1.0.2-dev"), "ok: runc: installed"),
            ("runc", printed("crun version 1.21"), "ok: runc: 1.21.0"),
            (
                "nft",
                printed("nftables v0.9.3 (Topsy)"),
                "warning: nft: version 0.9.3 is not supported\n  fix: upgrade it to 1.0.1",
            ),
            ("iptables", printed("iptables v1.8.10 (nf_tables)"), "ok: iptables: 1.8.10"),
            (
                "nft",
                Observation::Failed("Exec format error".into()),
                "error: nft: `nft --version` fails: Exec",
            ),
            (
                "ctr",
                Observation::Missing,
                "error: ctr: not installed; it imports images\n  fix: sudo apk add containerd-ctr",
            ),
        ] {
            let required = preflight::required(Some(settings::options::ContainerRuntime::Containerd))
                .into_iter()
                .find(|required| required.program == program)
                .unwrap();
            assert_findings(&[program_finding(required, &observed, Some(PackageManager::Apk))], &[expect]);
        }
    }

    #[test]
    fn cni_plugins() {
        let printed = |versions: &str| {
            Observation::Printed(format!(
                "CNI bridge plugin v1.5.1\nCNI protocol versions supported: {versions}"
            ))
        };
        for (observed, expect) in [
            (
                printed("0.3.1, 0.4.0, 1.0.0"),
                "ok: CNI plugins: bridge, host-local, loopback, portmap 1.5.1 in /cni",
            ),
            (printed("1.0.0"), "error: CNI plugins: those in /cni do not support"),
            (Observation::Missing, "error: CNI plugins: none of /opt/cni/bin"),
        ] {
            assert_findings(&[plugins_finding(Path::new("/cni"), &observed, None)], &[expect]);
        }
    }
}
