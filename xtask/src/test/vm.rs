//! `cargo xtask test --vm`: the `.deb` on a machine with systemd and cgroup v2, from installation to removal.
//!
//! The machine is emulated (`tests/vm/testvm`) and slow, so no step asserts a time. Each step sets up the cluster that it
//! needs, so any of them can be run alone.

mod arm64;
mod bare_cluster;
mod builtin_runtime;
mod cluster;
mod guest;
mod isolation;
mod kubeadm;
mod machines;
mod memory_pressure;
mod nfs;
mod pod_network;
mod policy;
mod proxy;
mod pulls;
mod quotas;
mod registry;
mod removal;
mod rootless;
mod selinux;
mod service;
mod shutdown;
mod small_machines;
mod upgrade;
mod wireguard;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use self::guest::Guest;
use super::build;
use crate::packaging::{self, Compression, Program};
use crate::run::{command, output, remove_directory, root, run as execute, step, target};
use crate::{cross, packages, sample};

type Step = (&'static str, &'static str, fn(&Scenario) -> Result<()>);

const STEPS: &[Step] = &[
    ("guestbook", "`corten install` starts a service, and the sample answers", service::guestbook),
    ("status", "`status` and `logs` work under the service", service::status_and_logs),
    ("limits", "memory and CPU limits are enforced with the systemd driver", service::limits),
    ("network", "a pod cannot forge its address, and ports outlast a reload", pod_network::protections),
    ("sctp", "NetworkPolicy filters SCTP", policy::sctp),
    ("proxy", "every proxy mode passes the table of behaviours, with IPVS and SCTP", proxy::behaviours),
    ("restart", "a restart, a crash and a package upgrade restart no container", service::restart),
    ("stop", "`corten stop` keeps containers", service::stop),
    ("reboot", "preStop runs, and systemd neither waits for a container nor kills one", shutdown::reboot),
    ("power-cut", "the cluster comes back with all that it acknowledged", shutdown::power_cut),
    ("cgroupfs", "limits, restart and reboot with the cgroupfs driver", service::cgroupfs),
    ("uninstall", "`uninstall` keeps volumes, and with --purge-all leaves nothing", removal::uninstall),
    ("wireguard", "pods reach a node behind NAT, also after keys are rotated", wireguard::behind_nat),
    ("upgrade", "pods, objects and a volume of the previous release stay", upgrade::from_previous_release),
    ("down", "no new cluster follows `down --purge`", removal::down),
    ("remove", "removing the package removes the service and keeps volumes", removal::remove_package),
    // These follow the steps that look for leftovers, since their servers and runtimes have files of their own.
    ("rootless", "a test cluster of two nodes, without root and with it", rootless::two_nodes),
    ("machines", "end-to-end tests with several machines pass on cgroup v2", machines::end_to_end_tests),
    ("nfs", "NFS volumes are mounted, and a silent server does not hold up a purge", nfs::volumes),
    ("quotas", "project quotas limit local volumes on XFS and ext4", quotas::enforced_sizes),
    ("resources", "OOM scores, huge pages and LimitedSwap", isolation::resources),
    ("userns", "pods get user namespaces of their own under containerd 2", isolation::user_namespaces),
    ("rt-systemd", "the built-in runtime: limits, restart and reboot", builtin_runtime::with_systemd_driver),
    ("rt-cgroupfs", "the same with the cgroupfs driver", builtin_runtime::with_cgroupfs_driver),
    (
        "rt-confine",
        "the built-in runtime enforces AppArmor and user namespaces, and signals pass",
        builtin_runtime::confinement,
    ),
    ("rt-pulls", "after a power cut during a pull, an image is absent or whole", pulls::power_cuts),
    ("kubeadm", "upstream's kubeadm and Corten's work with their defaults", kubeadm::with_defaults),
    ("selinux", "with SELinux enforcing, each pod has its own labels in both runtimes", selinux::labels),
];

const USAGE: &str = "\
cargo xtask test --vm [--program FILE] [--previous FILE] [--runtime NAME] [--new-guest] [STEP...]
cargo xtask test --vm --arch arm64 [--program FILE] [--server-program FILE] [STEP...]
cargo xtask test --vm --memory [--help]

  --program FILE    test this corten instead of building one with the profile ci
  --previous FILE   upgrade from this corten instead of building the previous release
  --runtime NAME    run the guestbook on this container runtime instead of the default
  --new-guest       run the named steps in a new guest, and delete it if they pass
  --memory          run the checks for guests with little memory
  --arch arm64      cross-build the program, and run the steps for arm64 in such a guest
  --server-program FILE   the corten for x86-64 that an arm64 worker joins, instead of building one

Without steps, all run in a new guest. Named steps use the guest that an earlier run has left.
TESTVMS is the directory for images and guests (default: target/vms).
";

struct Scenario {
    guest: Guest,
    program: Program,
    previous: Option<PathBuf>,
    server_program: Option<PathBuf>,
}

#[derive(Debug, Default, PartialEq)]
struct Options {
    program: Option<PathBuf>,
    previous: Option<PathBuf>,
    runtime: Option<String>,
    is_arm64: bool,
    wants_new_guest: bool,
    server_program: Option<PathBuf>,
    steps: Vec<String>,
}

impl Options {
    fn parse(args: &[String]) -> Result<Options> {
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            let mut file = || args.next().map(PathBuf::from).with_context(|| format!("{arg} needs a file"));
            match arg.as_str() {
                "--vm" => {}
                "--new-guest" => options.wants_new_guest = true,
                "--program" => options.program = Some(file()?),
                "--previous" => options.previous = Some(file()?),
                "--runtime" => options.runtime = Some(args.next().context("--runtime needs a name")?.clone()),
                "--server-program" => options.server_program = Some(file()?),
                "--arch" => match args.next().map(String::as_str) {
                    Some(name @ ("amd64" | "arm64")) => options.is_arm64 = name == "arm64",
                    _ => bail!("--arch takes amd64 or arm64"),
                },
                _ => options.steps.push(arg.clone()),
            }
        }
        match options.steps.iter().find(|name| options.all_steps().iter().all(|step| step.0 != *name)) {
            Some(other) => bail!("{other} is neither a flag nor a step\n\n{}", help()),
            None => Ok(options),
        }
    }

    fn all_steps(&self) -> &'static [Step] {
        if self.is_arm64 { arm64::STEPS } else { STEPS }
    }
}

fn help() -> String {
    let list = |steps: &[Step]| {
        Vec::from_iter(steps.iter().map(|(name, what, _)| format!("  {name:<11} {what}"))).join("\n")
    };
    format!("{USAGE}\nSteps:\n{}\n\nSteps for arm64:\n{}", list(STEPS), list(arm64::STEPS))
}

pub fn run(args: &[String]) -> Result<()> {
    if args.iter().any(|arg| arg == "--memory") {
        return small_machines::run(args);
    }
    if args.iter().any(|arg| arg == "--help") {
        println!("{}", help());
        return Ok(());
    }
    let options = Options::parse(args)?;
    ensure!(packages::is_root()?, "guests need root, for their network");
    packages::find("kubectl").context("the steps use kubectl")?;
    packages::install(&[packages::SAMPLE, packages::BUSYBOX, packages::CURL, packages::PACKAGING])?;
    let (work, steps) = (target().join("vm-test"), options.all_steps());
    let path = match options.program {
        Some(path) => path,
        None if options.is_arm64 => cross::build(cross::ARM64, "ci", "corten")?,
        None => build::all_targets()?.program("corten")?,
    };
    let program = Program::inspect(&path)?;
    ensure!(
        (program.architecture == "arm64") == options.is_arm64,
        "{} is for {1}, so it needs --arch {1}",
        path.display(),
        program.architecture
    );
    let mut guest = if options.is_arm64 { arm64::guest(&work) } else { Guest::new(&work) };
    guest.runtime = options.runtime;
    let files = work.join(if options.is_arm64 { "files-arm64" } else { "files" });
    let scenario =
        Scenario { guest, program, previous: options.previous, server_program: options.server_program };
    let (guest, all) = (&scenario.guest, options.steps.is_empty());
    let is_new_guest = all || options.wants_new_guest;
    // It needs only a guest of its own.
    if options.steps == ["selinux"] {
        return selinux::labels(&scenario);
    }
    step("the guest", || {
        if is_new_guest {
            guest.delete()?;
        }
        guest.start()
    })?;
    let done = install(&scenario.program, &files, &scenario).and_then(|()| {
        let mut chosen = steps.iter().filter(|step| all || options.steps.iter().any(|name| name == step.0));
        chosen.try_for_each(|(name, what, act)| {
            step(&format!("{name}: {what}"), || act(&scenario)).with_context(|| format!("step {name}"))
        })
    });
    if done.is_err() {
        let log = scenario.guest.sh("journalctl --unit corten --lines 30 --no-pager");
        println!("{}", log.unwrap_or_else(|error| format!("no log: {error}")));
    }
    if is_new_guest && done.is_ok() {
        return scenario.guest.delete();
    }
    println!("{}", scenario.guest.how_to_enter());
    done
}

/// Installs the package, unless the guest has this program from an earlier run.
fn install(program: &Program, files: &Path, scenario: &Scenario) -> Result<()> {
    let guest = &scenario.guest;
    unless_installed(guest, program, files, || {
        step("the package and the images", || {
            write_files(program, files)?;
            guest.put(files, guest::FILES)
        })?;
        step("install: the package starts nothing", || service::install_package(scenario))
    })
}

fn unless_installed(
    guest: &Guest,
    program: &Program,
    files: &Path,
    install: impl FnOnce() -> Result<()>,
) -> Result<()> {
    const DIGEST: &str = "/root/installed";
    let digest = output(command("sha256sum", &[]).stdin(std::fs::File::open(&program.path)?))?;
    if !files.exists()
        || guest.expect(&format!("test -e /usr/bin/corten; cat {DIGEST}"), digest.trim()).is_err()
    {
        install()?;
        guest.sh(&format!("echo '{}' >{DIGEST}; sync", digest.trim()))?;
    }
    Ok(())
}

/// Replaces `files` with a directory that has only the package.
fn write_package(program: &Program, files: &Path) -> Result<()> {
    let packages = files.join("packages");
    remove_directory(files)?;
    std::fs::create_dir_all(&packages)?;
    packaging::write_deb(program, Compression::Quick, &packages)?;
    packaging::finish(&packages)
}

fn write_images(directory: &Path) -> Result<()> {
    sample::write_images(&build::all_targets()?.program("guestbook")?, directory)?;
    let busybox = oci::Image::new("test.local/busybox:1").busybox(&packages::find("busybox")?)?;
    Ok(busybox.write_to(&directory.join("busybox.tar"))?)
}

/// All that is copied into the guest.
fn write_files(program: &Program, files: &Path) -> Result<()> {
    write_package(program, files)?;
    let [images, manifests] = ["images", "manifests"].map(|name| files.join(name));
    [&images, &manifests].into_iter().try_for_each(std::fs::create_dir_all)?;
    if program.architecture == "arm64" { arm64::write_images(&images) } else { write_images(&images) }?;
    for path in sample::manifests()?.into_iter().chain([root().join("tests/vm/witness.yaml")]) {
        // An emulated CPU would do little else than run the sample's probes.
        let relaxed = "periodSeconds: 20\n          timeoutSeconds: 20";
        let text = std::fs::read_to_string(&path)?.replace("periodSeconds: 2", relaxed);
        let text =
            text.replace("tcpSocket: {port: http}", "tcpSocket: {port: http}\n          timeoutSeconds: 20");
        std::fs::write(manifests.join(path.file_name().unwrap_or_default()), text)?;
    }
    execute(command("cp", &["tests/vm/machine-state"]).arg(files))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::parts::{PARTS, Work};

    #[test]
    fn each_step_is_in_one_part_of_the_full_run() {
        let mut in_parts = Vec::new();
        for part in PARTS {
            if let Work::Guest(words) = part.work {
                in_parts.extend(words.split(' ').filter(|word| !word.starts_with("--")));
            }
        }
        let mut steps = Vec::from_iter(STEPS.iter().map(|step| step.0));
        in_parts.sort_unstable();
        steps.sort_unstable();
        assert_eq!(in_parts, steps);
    }

    #[test]
    fn steps_are_chosen_by_name() {
        let parse = |line: &str| Options::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let expected =
            Options { program: Some("a".into()), steps: vec!["reboot".to_owned()], ..Options::default() };
        assert_eq!(parse("--vm reboot --program a").unwrap(), expected);
        assert!(parse("--vm boot").unwrap_err().to_string().contains("power-cut"));
        assert!(parse("--vm mixed --arch arm64").unwrap().is_arm64);
        assert!(parse("--vm mixed").is_err() && parse("--vm --arch arm64 nfs").is_err());
        assert!(parse("--vm --arch riscv64").unwrap_err().to_string().contains("amd64 or arm64"));
        assert!(parse("--vm --previous").unwrap_err().to_string().contains("needs a file"));
    }
}
