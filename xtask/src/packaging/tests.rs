//! Tests of the packages and `install.sh`, with a script in place of the binary. `cargo xtask test --vm`
//! tests the real one.

pub mod engine;
mod offline;
mod signature;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::*;
use crate::run::{output, root, run as execute};

const PROGRAM: &str = r#"#!/bin/sh
case $1 in
completion) echo "complete $2" ;;
man) echo .TH >"$2/corten.1" ;;
*) printf '[%s]' "${0##*/}" "$@"; echo ;;
esac
"#;

/// The `corten` that was built with this test, or the one that `CORTEN` names.
pub fn built_program() -> PathBuf {
    // Cargo puts the test into `PROFILE/build/PACKAGE/HASH/out`.
    let built = || std::env::current_exe().unwrap().ancestors().nth(5).unwrap().join("corten");
    std::env::var_os("CORTEN").map_or_else(built, PathBuf::from)
}

pub fn eventually(mut attempt: impl FnMut() -> Result<String>) -> String {
    let begin = Instant::now();
    loop {
        match attempt() {
            Ok(printed) => return printed,
            Err(error) => assert!(begin.elapsed() < Duration::from_secs(120), "{error:#}"),
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

fn write_script(path: &Path, text: &str) {
    layout::write(path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700)).unwrap();
}

struct Release {
    temporary: TempDir,
    packages: PathBuf,
    program: Program,
}

impl Release {
    fn new() -> Release {
        let temporary = tempfile::tempdir().unwrap();
        let program = Program {
            path: temporary.path().join("program"),
            version: "1.2.0~rc.1".to_owned(),
            architecture: oci::archive::architecture(),
            machine: std::env::consts::ARCH,
            glibc: "2.34".to_owned(),
        };
        write_script(&program.path, PROGRAM);
        let packages = temporary.path().join("the packages");
        let release = Release { temporary, packages, program };
        release.pack();
        release
    }

    fn pack(&self) {
        write_packages(&self.program, Compression::Small, &self.packages, |_| Ok(())).unwrap();
        finish(&self.packages).unwrap();
    }

    fn archive(&self, name: &str) -> PathBuf {
        self.packages.join(format!("{name}-1.2.0~rc.1-linux-{}.tar.gz", self.program.architecture))
    }

    fn deb(&self) -> PathBuf {
        self.packages.join(format!("corten_1.2.0~rc.1_{}.deb", self.program.architecture))
    }

    fn rpm(&self) -> PathBuf {
        self.packages.join(format!("corten-1.2.0~rc.1-1.{}.rpm", self.program.machine))
    }

    fn prefix(&self) -> PathBuf {
        self.temporary.path().join("the prefix")
    }

    /// Runs `install.sh` for [`Release::prefix`]. An error has what it printed to standard error.
    fn install(&self, args: &[&str]) -> Result<String, String> {
        let mut sh = Command::new("sh");
        sh.arg(self.packages.join("install.sh")).arg("--prefix").arg(self.prefix()).args(args);
        sh.env("PATH", path_without_kubectl(self.temporary.path()));
        output(sh.env("no_proxy", "127.0.0.1")).map_err(|error| error.to_string())
    }
}

/// Runs `install.sh` as root would, with these scripts in place of the package managers.
fn install_with(release: &Release, format: &str, managers: &[(&str, &str)]) -> String {
    let top = release.temporary.path();
    for (name, text) in managers.iter().chain(&[("id", "echo 0")]) {
        write_script(&top.join(name), &format!("#!/bin/sh\n{text}"));
    }
    let mut sh = Command::new("sh");
    sh.arg(release.packages.join("install.sh")).args(["--format", format]).arg(&release.packages);
    output(sh.env("PATH", path_without_kubectl(top))).unwrap()
}

/// A `PATH` with the programs that the scripts use, and those in `top`.
fn path_without_kubectl(top: &Path) -> String {
    let tools = top.join("tools");
    if std::fs::create_dir(&tools).is_ok() {
        let names = "sh awk b2sum base64 basenc cat chmod cp curl cut grep gzip head id ln mkdir mktemp mv od readlink rm \
             sha256sum sha512sum tail tar tr uname wc";
        for name in names.split(' ') {
            std::os::unix::fs::symlink(crate::packages::find(name).unwrap(), tools.join(name)).unwrap();
        }
    }
    format!("{}:{}", top.display(), tools.display())
}

/// Runs a package script with `top` in place of the root directory.
fn run_package_script(top: &Path, script: &str, action: &str) -> String {
    let mut text = std::fs::read_to_string(root().join("packaging").join(script)).unwrap();
    for start in [" /usr/", " /etc/", ":/usr/", ":/snap/"] {
        text = text.replace(start, &format!("{}{}{}", &start[..1], top.display(), &start[1..]));
    }
    output(command("sh", &["-c", &text, script, action]).env("PATH", path_without_kubectl(top))).unwrap()
}

/// Serves a directory over HTTP on loopback until the test ends.
fn serve(directory: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let body = std::fs::read(directory.join(&head[0].split(' ').nth(1).unwrap()[1..]));
            write!(stream, "HTTP/1.0 {}\r\n\r\n", if body.is_ok() { "200 OK" } else { "404 Not Found" })
                .unwrap();
            stream.write_all(&body.unwrap_or_default()).unwrap();
        }
    });
    url
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part} is not in:\n{text}");
    }
}

#[test]
fn packages_have_their_files_and_clash_with_no_other() {
    let release = Release::new();
    let checked = output(command("sha256sum", &["--check", "SHA256SUMS"]).current_dir(&release.packages));
    assert_eq!(checked.unwrap().lines().count(), 5);

    let deb = |flag: &str| output(command("dpkg-deb", &[flag]).arg(release.deb())).unwrap();
    let rpm = |flag: &str| {
        let mut rpm = command("rpm", &["-qp", flag, "--dbpath"]);
        output(rpm.arg(release.temporary.path().join("db")).arg(release.rpm())).unwrap()
    };
    let tar = output(command("tar", &["-tvf"]).arg(release.archive("corten"))).unwrap();
    for listing in [deb("--contents"), rpm("-lv"), tar] {
        let files = ["man1/corten.1.gz", "completions/corten", "/_corten", "corten.fish", "THIRD-PARTY.md"];
        assert_has(&listing, &files);
        for name in COMPONENTS {
            assert_has(&listing, &[&format!("/lib/corten/bin/{name} -> ../../../bin/corten")]);
        }
        let program = listing.lines().find(|line| line.ends_with("/bin/corten") && !line.contains("->"));
        assert!(program.unwrap().starts_with("-rwxr-xr-x"), "{listing}");
        let foreign =
            |line: &&str| !line.starts_with('d') && !line.rsplit(' ').next().unwrap().contains("corten");
        assert_eq!(listing.lines().find(foreign), None);
    }
    let control = deb("--field");
    assert_has(&control, &["libc6 (>= 2.34)", "containerd | containerd.io", "runc | containerd.io"]);
    assert!(!["Conflicts", "Replaces", "Breaks", "@"].iter().any(|it| control.contains(it)), "{control}");
    assert_has(&deb("--info"), &["postinst", "prerm"]);
    assert_has(&rpm("--requires"), &["glibc >= 2.34", "(runc or containerd.io"]);
    assert_has(&rpm("--scripts"), &["corten restart", "corten uninstall"]);

    let mut unpack = command("tar", &["--strip-components=1", "-xf"]);
    execute(unpack.arg(release.archive("corten-etcd")).current_dir(&release.temporary)).unwrap();
    for name in ["etcd", "etcdctl", "etcdutl"] {
        assert_eq!(
            output(&mut Command::new(release.temporary.path().join(name))).unwrap(),
            format!("[{name}]\n")
        );
    }
}

#[test]
fn the_installer_takes_a_directory_or_a_url_and_passes_arguments_on() {
    let release = Release::new();
    let first = release.install(&[release.packages.to_str().unwrap()]).unwrap();
    assert_has(&first, &["glibc 2.34", "the prefix/bin/corten install"]);
    assert!(!first.contains("[install]"), "{first}");
    let url = serve(release.packages.clone());
    let again =
        release.install(&["--unsigned", &url, "install", "--node-label", "a=b c", "--prefix"]).unwrap();
    assert_has(&again, &["[corten][install][--node-label][a=b c][--prefix]"]);
    let kubelet = output(&mut Command::new(release.prefix().join("lib/corten/bin/kubelet")));
    assert_eq!(kubelet.unwrap(), "[kubelet]\n");
    assert_eq!(layout::names(&release.prefix().join("bin")).unwrap(), ["corten", "kubectl"]);
    assert!(release.prefix().join("share/man/man1/corten.1.gz").exists());
}

#[test]
fn the_installer_refuses_bad_input_and_installs_nothing() {
    let release = Release::new();
    let (directory, url) = (release.packages.to_str().unwrap(), serve(release.packages.clone()));
    let refuses = |args: &[&str], message: &str| {
        assert_has(&release.install(args).unwrap_err(), &[message]);
        assert!(!release.prefix().exists(), "{args:?}");
    };
    refuses(&[], "give the directory or URL");
    refuses(&[directory, "--tls-san", "a"], "unknown option --tls-san");
    refuses(&[directory, "uninstall"], "unexpected argument");
    refuses(&[directory, "--format"], "--format needs a value");
    refuses(&[directory, "--format=zip"], "not zip");
    refuses(&[directory, "--format", "deb"], "--prefix works only");
    refuses(&[directory, "--key", "minisign.pub"], "the second line of minisign.pub");
    refuses(&[directory, "--key=RW", "--unsigned"], "not both");
    refuses(&[&format!("{url}missing")], "cannot get");
    refuses(&[&url], "has no key to verify");

    let mut archive = std::fs::File::options().append(true).open(release.archive("corten")).unwrap();
    archive.write_all(b"\0").unwrap();
    refuses(&[directory], "does not match SHA256SUMS");
    refuses(&["--unsigned", &url], "does not match SHA256SUMS");

    let path = release.packages.join("SHA256SUMS");
    let sums = std::fs::read_to_string(&path).unwrap();
    for (text, message) in [
        (format!("{sums}{}", sums.replace("1.2.0", "1.3.0")), "lists several"),
        (sums.replace("  corten", "  ../corten"), "lists no tar package"),
        ("<html>Sign in</html>".to_owned(), "lists no tar package"),
    ] {
        std::fs::write(&path, text).unwrap();
        refuses(&[directory], message);
    }
}

#[test]
fn needrestart_does_not_restart_the_service_that_installs() {
    let apt = [("apt-get", r#"echo "$1, suspended: $NEEDRESTART_SUSPEND""#)];
    assert_eq!(install_with(&Release::new(), "deb", &apt), "install, suspended: 1\n");
}

#[test]
fn an_rpm_is_upgraded_without_repositories_unless_it_lacks_a_dependency() {
    let release = Release::new();
    for (is_installed, lacks_nothing, expected) in [
        (true, true, "rpm --upgrade --replacepkgs\n"),
        (true, false, "dnf install\n"),
        (false, true, "dnf install\n"),
    ] {
        let rpm = format!(
            "case $1 in --query) {is_installed} ;; --test) {lacks_nothing} ;; *) echo rpm $1 $2 ;; esac"
        );
        assert_eq!(install_with(&release, "rpm", &[("rpm", &rpm), ("dnf", "echo dnf $1")]), expected);
    }
}

#[test]
fn a_program_that_does_not_run_here_replaces_nothing() {
    let release = Release::new();
    write_script(&release.program.path, &PROGRAM.replace("*) printf", "*) exit 1; printf"));
    release.pack();
    let installed = release.prefix().join("bin/corten");
    write_script(&installed, "the old one");
    assert_has(
        &release.install(&[release.packages.to_str().unwrap()]).unwrap_err(),
        &["glibc 2.34 or newer"],
    );
    assert_eq!(std::fs::read_to_string(installed).unwrap(), "the old one");
    assert_eq!(layout::names(&release.prefix().join("bin")).unwrap(), ["corten"]);
}

#[test]
fn package_scripts_touch_only_a_service_of_this_program() {
    const HINT: &str = "Corten is installed. To start a cluster as a service: sudo corten install\n";
    let (own, other) = (Some("usr/bin/corten"), Some("usr/local/bin/corten"));
    for (script, actions, service, running, expected) in [
        ("postinst", ["configure", "1"], None, false, HINT),
        ("postinst", ["configure", "2"], own, true, "[corten][restart]\n"),
        ("postinst", ["configure", "2"], own, false, ""),
        ("postinst", ["configure", "1"], other, true, HINT),
        ("prerm", ["remove", "0"], own, true, "[corten][uninstall]\n"),
        ("prerm", ["upgrade", "1"], own, true, ""),
        ("prerm", ["remove", "0"], other, true, ""),
        ("prerm", ["remove", "0"], None, false, ""),
    ] {
        let machine = tempfile::tempdir().unwrap();
        let top = machine.path().display();
        write_script(&machine.path().join("usr/bin/corten"), PROGRAM);
        for manager in ["systemctl", "rc-service"] {
            write_script(&machine.path().join(manager), &format!("#!/bin/sh\n{running}"));
        }
        if let Some(program) = service {
            let unit = machine.path().join("etc/systemd/system/corten.service");
            layout::write(&unit, format!("ExecStart={top}/{program} up\n")).unwrap();
        }
        for action in actions {
            let printed = run_package_script(machine.path(), script, action);
            assert_eq!(printed, expected, "{script} {action} with {service:?}");
        }
    }
}

#[test]
fn kubectl_is_linked_only_where_there_is_none() {
    for other in [None, Some("kubectl"), Some("usr/local/bin/kubectl")] {
        let machine = tempfile::tempdir().unwrap();
        let (top, link) = (machine.path(), machine.path().join("usr/bin/kubectl"));
        write_script(&top.join("usr/bin/corten"), PROGRAM);
        other.iter().for_each(|path| write_script(&top.join(path), PROGRAM));
        run_package_script(top, "postinst", "configure");
        run_package_script(top, "postinst", "configure");
        assert_eq!(link.exists(), other.is_none(), "{other:?}");
        run_package_script(top, "prerm", "remove");
        assert!(!link.is_symlink());

        write_script(&link, "another package's");
        run_package_script(top, "prerm", "remove");
        assert!(link.exists());
    }
    let release = Release::new();
    write_script(&release.temporary.path().join("kubectl"), PROGRAM);
    release.install(&[release.packages.to_str().unwrap()]).unwrap();
    assert_eq!(layout::names(&release.prefix().join("bin")).unwrap(), ["corten"]);
}
