//! Finds the missing system packages that the tasks need, and installs them without disturbing the machine.

pub mod apt;
pub mod conda;
mod enablement;
pub mod kubectl;
mod service_policy;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use self::enablement::EnabledServices;
use self::service_policy::ServicePolicy;
use crate::run::{command, output, run};

/// Searched after `PATH`, which lacks the `sbin` directories for most users.
const SYSTEM_PATH: &[&str] = &["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// Where `corten up` looks for the CNI plugins.
const CNI_DIRECTORIES: &[&str] = &["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];
const CNI_PACKAGE: &str = "containernetworking-plugins";

/// Programs that a task needs, and the Debian package that has them. Programs from any other source do as well.
pub struct Package {
    name: &'static str,
    programs: &'static [&'static str],
    why: &'static str,
}

const fn package(name: &'static str, programs: &'static [&'static str], why: &'static str) -> Package {
    Package { name, programs, why }
}

/// The packages for a cluster on the built-in runtime.
pub const BUILTIN_RUNTIME: &[Package] = &[
    package("runc", &["runc"], "starts each container"),
    package("nftables", &["nft"], "Service addresses and masquerading"),
];

/// The packages for a cluster on either runtime.
pub const CLUSTER: &[Package] = &[
    package("containerd", &["containerd", "ctr"], "runs the containers"),
    package("runc", &["runc"], "starts each container"),
    package(CNI_PACKAGE, &["bridge", "host-local", "loopback", "portmap"], "CNI plugins for the pod network"),
    package("nftables", &["nft"], "Service addresses and masquerading"),
    package("iptables", &["iptables"], "host ports of pods"),
];

/// The packages that the sample application's images are built from.
pub const SAMPLE: &[Package] =
    &[package("redis-server", &["redis-server", "redis-cli"], "the sample's second tier")];

/// The test images have a shell.
pub const BUSYBOX: &[Package] = &[package("busybox-static", &["busybox"], "a shell in the tests' images")];

/// The programs that the tests use and compare with.
pub const TESTS: &[Package] = &[
    package("iproute2", &["ip"], "network namespaces for the tests"),
    package("crun", &["crun"], "the built-in runtime's default, which is compared with containerd"),
    package("etcd-server", &["etcd"], "the API server over upstream's etcd"),
    package("etcd-client", &["etcdctl"], "comparison with upstream's etcdctl"),
    package("docker-registry", &["docker-registry"], "a registry for the tests of pulls"),
    package("e2fsprogs", &["mkfs.ext4"], "disks for the tests of images and volumes"),
    package("pebble", &["pebble", "pebble-challtestsrv"], "an ACME server for the Ingress's tests"),
    package("openssl", &["openssl"], "keys and certificates for kubectl's tests"),
    package("procps", &["ps", "pgrep"], "finds the tests' processes"),
    package("sqlite3", &["sqlite3"], "writes kine's table for the test of an import"),
    package("bind9-dnsutils", &["dig"], "queries the cluster's DNS"),
    package("strace", &["strace"], "counts etcd's syncs"),
    package("uidmap", &["newuidmap", "newgidmap"], "test clusters of a user other than root"),
    package("dbus-daemon", &["dbus-daemon"], "a private bus for the test of node shutdown"),
];

/// For the data directory of a k3s.
pub const IMPORT: &[Package] = &[
    package("etcd-server", &["etcd"], "upstream's API server stores the objects in it"),
    package("openssl", &["openssl"], "k3s's CAs"),
    package("sqlite3", &["sqlite3"], "writes kine's table"),
];

/// For the machines of the life test.
pub const LIFE: &[Package] = &[
    package("iproute2", &["ip"], "the network of the life test"),
    package("e2fsprogs", &["mkfs.ext4"], "the disks of the life test"),
    package("xfsprogs", &["xfs_io"], "shuts a file system down, as a power cut does"),
];

/// For `cargo xtask order`.
pub const PATCHELF: &[Package] = &[package("patchelf", &["patchelf"], "adds the tracer to the program")];

/// For `cargo xtask bench idle`.
pub const IDLE: &[Package] = &[
    package("iproute2", &["ip"], "the machines' network"),
    package("e2fsprogs", &["mkfs.ext4"], "the machines' disks"),
];

/// For `cargo xtask bench traffic`.
pub const TRAFFIC: &[Package] = &[
    package("nginx-light", &["nginx"], "the backend, and a proxy to compare with"),
    package("nghttp2-client", &["h2load"], "sends the requests"),
    package("dnsperf", &["dnsperf"], "sends the DNS queries"),
    package("iperf3", &["iperf3"], "measures throughput between pods"),
];

/// For `cargo xtask bench growth`.
pub const GROWTH: &[Package] = &[
    package("iproute2", &["ip"], "the benchmark's network"),
    package("docker-registry", &["docker-registry"], "serves the images"),
    package("dnsperf", &["dnsperf"], "sends the DNS queries"),
];

/// What `cargo xtask package` runs.
pub const PACKAGING: &[Package] = &[
    package("dpkg", &["dpkg-deb"], "builds the .deb"),
    package("rpm", &["rpm", "rpmbuild"], "builds the .rpm"),
    package("binutils", &["readelf"], "finds the glibc version that the program needs"),
];

pub const MINISIGN: &[Package] = &[package("minisign", &["minisign"], "signs the checksums")];

/// What `cargo xtask release` runs besides.
pub const RELEASE: &[Package] = &[
    package("apt-utils", &["apt-ftparchive"], "writes the apt repository's indexes"),
    package("createrepo-c", &["createrepo_c"], "writes the rpm repository's index"),
    package("gnupg", &["gpg", "gpg-agent"], "signs the repositories"),
];

/// What the tests of a release run besides.
pub const RELEASE_TESTS: &[Package] = &[
    package("dnf", &["dnf"], "installs from the release's rpm repository"),
    package("python3-pip", &["pip3"], "installs the SBOM's validator"),
    package("qemu-user-static", &["qemu-aarch64-static", "qemu-x86_64-static"], "runs the pause programs"),
];

pub const TEST_CLUSTERS: &[Package] = &[
    package("passt", &["pasta"], "connects a test cluster to the outside"),
    package("ca-certificates", &["update-ca-certificates"], "the CAs of public registries"),
];

/// For programs of another architecture than the machine's.
pub const CROSS_ARM64: &[Package] = &[
    package("gcc-aarch64-linux-gnu", &["aarch64-linux-gnu-gcc"], "compiles C for arm64, and links"),
    package("libc6-dev-arm64-cross", &["/usr/aarch64-linux-gnu/lib/crt1.o"], "arm64's C library"),
    package("qemu-user-static", &["qemu-aarch64-static"], "runs arm64 programs"),
];
pub const CROSS_X86_64: &[Package] = &[
    package("gcc-x86-64-linux-gnu", &["x86_64-linux-gnu-gcc"], "compiles C for x86-64, and links"),
    package("libc6-dev-amd64-cross", &["/usr/x86_64-linux-gnu/lib/crt1.o"], "x86-64's C library"),
    package("qemu-user-static", &["qemu-x86_64-static"], "runs x86-64 programs"),
];

/// The tools need Node 26 or later.
pub const NODE: &[Package] =
    &[package("npm", &["node", "npm"], "checks and tests the dashboard's JavaScript")];

pub const BROWSER: &[Package] =
    &[package("chromium-headless-shell", &["chromium-headless-shell"], "runs the dashboard's tests")];

pub const NGINX: &[Package] =
    &[package("nginx-light", &["nginx"], "a reverse proxy in front of the dashboard")];

pub const FIREFOX: &[Package] = &[package("firefox-esr", &["firefox-esr"], "repeats the dashboard's tests")];

pub const SHELLCHECK: &[Package] = &[package("shellcheck", &["shellcheck"], "checks the shell scripts")];

/// For plain HTTP requests, as a user sends them.
pub const CURL: &[Package] = &[package("curl", &["curl"], "sends the tests' HTTP requests")];

pub const RESTIC: &[Package] = &[package("restic", &["restic"], "checks and restores backups")];

pub const TIME: &[Package] = &[package("time", &["time"], "measures a command's CPU time and memory")];

/// Finds programs.
struct SearchPath {
    programs: Vec<PathBuf>,
    cni: Vec<PathBuf>,
}

impl SearchPath {
    fn of_this_machine() -> SearchPath {
        let path = std::env::var_os("PATH").unwrap_or_default();
        SearchPath {
            programs: std::env::split_paths(&path).chain(SYSTEM_PATH.iter().map(PathBuf::from)).collect(),
            cni: CNI_DIRECTORIES.iter().map(PathBuf::from).collect(),
        }
    }

    fn find(&self, program: &str) -> Option<PathBuf> {
        self.programs.iter().map(|directory| directory.join(program)).find(|path| path.is_file())
    }

    fn has(&self, package: &Package) -> bool {
        if package.name == CNI_PACKAGE {
            self.cni.iter().any(|cni| package.programs.iter().all(|plugin| cni.join(plugin).is_file()))
        } else {
            package.programs.iter().all(|program| self.find(program).is_some())
        }
    }

    fn missing<'a>(&self, lists: &[&'a [Package]]) -> Vec<&'a Package> {
        let mut names = HashSet::new();
        let packages = lists.iter().copied().flatten();
        packages.filter(|package| !self.has(package) && names.insert(package.name)).collect()
    }
}

/// The path of an installed program.
pub fn find(program: &str) -> Result<PathBuf> {
    SearchPath::of_this_machine().find(program).with_context(|| format!("{program} is not on PATH"))
}

/// Prints what [`install`] would install.
pub fn announce(lists: &[&[Package]]) {
    let missing = SearchPath::of_this_machine().missing(lists);
    if !missing.is_empty() {
        println!(
            "It installs these with apt, and leaves none of their services enabled:\n{}",
            describe(&missing)
        );
    }
}

/// Installs the missing packages of these lists. No package is removed, and no service is started or left enabled.
pub fn install(lists: &[&[Package]]) -> Result<()> {
    let search = SearchPath::of_this_machine();
    let missing = search.missing(lists);
    if missing.is_empty() {
        return Ok(());
    }
    let table = describe(&missing);
    if search.find("apt-get").is_none() || search.find("dpkg").is_none() {
        bail!("these programs are missing; install them with your package manager and try again:\n{table}");
    }
    let names: Vec<&str> = missing.iter().map(|package| package.name).collect();
    if !is_root()? {
        bail!(
            "these programs are missing:\n{table}\nrun this as root, or first: sudo apt-get install --no-remove \
             --no-install-recommends {}",
            names.join(" ")
        );
    }
    run(command("apt-get", &["update", "-qq"]).stdout(Stdio::null()))
        .unwrap_or_else(|error| println!("    {error:#}; using the package lists as they are"));
    let plan = output(apt_install(&names).arg("--simulate"))
        .context("apt cannot add these packages, or only by removing others; nothing was changed")?;
    println!("    apt will install or upgrade: {}", planned(&plan).join(" "));
    let enabled = EnabledServices::list(Path::new("/etc"))?;
    let policy = ServicePolicy::deny_starts(Path::new("/usr/sbin/policy-rc.d"))?;
    let installed = run(policy.apply_to(&mut apt_install(&names)).stdout(Stdio::null()));
    let (restored, disabled) = (policy.restore(), enabled.disable_new_ones());
    installed.and(restored).and(disabled)?;
    let missing = search.missing(lists);
    ensure!(missing.is_empty(), "still missing after the installation:\n{}", describe(&missing));
    Ok(())
}

pub fn is_root() -> Result<bool> {
    Ok(output(&mut command("id", &["-u"]))?.trim() == "0")
}

fn apt_install(names: &[&str]) -> Command {
    let mut apt = command("apt-get", &["install", "-y", "-qq", "--no-remove", "--no-install-recommends"]);
    apt.args(names).env("DEBIAN_FRONTEND", "noninteractive");
    // Ubuntu's needrestart would restart the services whose libraries were upgraded.
    apt.env("NEEDRESTART_SUSPEND", "1");
    apt
}

fn describe(missing: &[&Package]) -> String {
    let line = |package: &&Package| {
        format!("      {}: {} (Debian package {})", package.programs.join(", "), package.why, package.name)
    };
    missing.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The packages in the output of `apt-get --simulate`.
fn planned(simulation: &str) -> Vec<&str> {
    simulation.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing_beside(files: &[&str]) -> Vec<&'static str> {
        let root = tempfile::tempdir().unwrap();
        for file in files {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let below = |directories: &[&str]| directories.iter().map(|it| root.path().join(&it[1..])).collect();
        let search = SearchPath { programs: below(SYSTEM_PATH), cni: below(CNI_DIRECTORIES) };
        search.missing(&[CLUSTER]).iter().map(|package| package.name).collect()
    }

    #[test]
    fn dockers_containerd_and_runc_are_not_replaced() {
        let docker = ["usr/bin/containerd", "usr/bin/ctr", "usr/bin/runc", "usr/sbin/iptables"];
        assert_eq!(missing_beside(&docker), [CNI_PACKAGE, "nftables"]);
    }

    #[test]
    fn cni_plugins_count_only_in_a_cni_directory() {
        let plugins =
            |directory: &str| CLUSTER[2].programs.iter().map(|it| format!("{directory}/{it}")).collect();
        for (directory, missing) in [("opt/cni/bin", false), ("usr/libexec/cni", false), ("usr/sbin", true)] {
            let files: Vec<String> = plugins(directory);
            let files: Vec<&str> = files.iter().map(String::as_str).collect();
            assert_eq!(missing_beside(&files).contains(&CNI_PACKAGE), missing, "{directory}");
        }
    }

    #[test]
    fn apt_may_remove_nothing_and_its_plan_is_read() {
        assert!(apt_install(&["runc"]).get_args().any(|arg| arg == "--no-remove"));
        let plan = "Inst libjansson4 (2.14-2 Debian:12/stable [amd64])\nInst nftables (1.0.6 Debian [amd64])\n\
                    Conf nftables (1.0.6 Debian [amd64])\n";
        assert_eq!(planned(plan), ["libjansson4", "nftables"]);
    }
}
