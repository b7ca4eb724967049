//! `cargo xtask release`, as a releaser runs it, with a few lines of C in place of Corten.

mod contents;
mod repositories;

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

const PROGRAM: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
int main(int count, char **words) {
    if (count == 3 && !strcmp(words[1], "man")) {
        char path[4096];
        snprintf(path, sizeof path, "%s/corten.1", words[2]);
        return fclose(fopen(path, "w"));
    }
#ifdef NEW_GLIBC
    arc4random();
#endif
    puts(count > 1 && !strcmp(words[1], "kubelet") ? "Kubernetes v1.37.0" : "corten " VERSION);
}
"#;

/// A directory with keys, in which scripts run.
struct Releaser(TempDir);

impl Releaser {
    fn new() -> Releaser {
        prerequisites::require_programs(&["minisign", "gpg", "rpmsign", "apt-ftparchive", "createrepo_c"]);
        let releaser = Releaser(tempfile::tempdir().unwrap());
        std::fs::write(releaser.path("program.c"), PROGRAM).unwrap();
        releaser.sh("chmod 755 .; mkdir -m 700 gnupg; minisign -G -W -p minisign.pub -s minisign.key");
        releaser.create_openpgp_key("releases@example.com");
        releaser
    }

    fn create_openpgp_key(&self, name: &str) {
        self.sh(&format!("gpg --batch --passphrase '' --quick-generate-key {name} rsa2048 sign never"));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// `$RELEASE` is the command with the keys. Both results have all that the script printed.
    fn try_sh(&self, script: &str) -> Result<String, String> {
        let (xtask, top) = (env!("CARGO_BIN_EXE_xtask"), self.0.path().display());
        let mut sh = Command::new("sh");
        sh.args(["-ec", &format!("exec 2>&1\n{script}")])
            .current_dir(&self.0)
            .env("GNUPGHOME", self.path("gnupg"));
        sh.env(
            "RELEASE",
            format!("{xtask} release --quick --sign-key {top}/minisign.key --gpg-key releases@example.com"),
        );
        let output = sh.env("XTASK", xtask).env("LC_ALL", "C").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        self.try_sh(script).unwrap_or_else(|printed| panic!("{script}\n{printed}"))
    }

    #[track_caller]
    fn assert_fails(&self, script: &str, message: &str) {
        let printed = self.try_sh(script).expect_err(script);
        assert!(printed.contains(message), "{script}\n{printed}");
    }

    /// Returns the option that names the program.
    fn compile(&self, machine: &str, version: &str, flags: &str) -> String {
        let (compiler, name) = (format!("{machine}-linux-gnu-gcc"), format!("{machine}-{version}{flags}"));
        prerequisites::require_programs(&[&compiler]);
        self.sh(&format!("{compiler} -DVERSION='\"{version}\"' {flags} program.c -o {name}"));
        format!("--program {}", self.path(&name).display())
    }
}

impl Drop for Releaser {
    fn drop(&mut self) {
        let _ = self.try_sh("gpgconf --kill gpg-agent");
    }
}

#[test]
fn two_releases_are_identical_and_say_what_is_in_them() {
    if !prerequisites::is_full_run() {
        return;
    }
    let releaser = Releaser::new();
    let programs = ["x86_64", "aarch64"].map(|machine| releaser.compile(machine, "1.2.0", "")).join(" ");
    // Others may commit meanwhile.
    let start = "export SOURCE_DATE_EPOCH=1700000000";
    releaser.sh(&format!("{start}; $RELEASE {programs} --output $PWD/first"));
    releaser.sh(&format!(
        "{start}; umask 077; mkdir elsewhere; touch x86_64-* aarch64-*; chmod 700 x86_64-* aarch64-*
         export TMPDIR=$PWD/elsewhere TZ=Asia/Tokyo LC_ALL=C.UTF-8 TAR_OPTIONS=--format=posix XZ_OPT=-1
         taskset --cpu-list $(taskset -pc $$ | sed 's/.* //; s/[,-].*//') \
             $RELEASE {programs} --output $PWD/second --debian-packages $PWD/first/1.2.0
         diff --recursive --brief first second"
    ));
    assert_eq!(releaser.sh("find second -mindepth 1 ! -perm -o=r"), "");
    releaser.sh("cd first/1.2.0; minisign -V -p ../minisign.pub -m SHA256SUMS; sha256sum --check SHA256SUMS");
    for (machine, architecture) in [("x86_64", "amd64"), ("aarch64", "arm64")] {
        contents::check(&releaser, Path::new("first/1.2.0"), machine, architecture);
    }
}

#[test]
fn bad_input_is_refused_before_anything_is_written() {
    let releaser = Releaser::new();
    let compile = |version, flags| releaser.compile(std::env::consts::ARCH, version, flags);
    let program = compile("1.2.0", "");
    for (command, message) in [
        (format!("$XTASK release {program}"), "give both --sign-key and --gpg-key"),
        (format!("$RELEASE {program} --unsigned"), "give both --sign-key and --gpg-key"),
        (
            format!("$RELEASE {program} --gpg-key other@example.com"),
            "finding the secret key other@example.com",
        ),
        (format!("$RELEASE {program} --debian-packages $PWD"), "has no corten-debian-packages"),
        (format!("$RELEASE {program} {program}"), "two programs are for"),
        (format!("$RELEASE {program} {}", compile("1.3.0", "")), "the versions 1.2.0 and 1.3.0"),
        (
            format!("$RELEASE {}", compile("1.2.0", "-DNEW_GLIBC")),
            "needs GLIBC_2.36, but a release must run with glibc 2.34",
        ),
    ] {
        releaser.assert_fails(&format!("{command} --output $PWD/site"), message);
        assert!(!releaser.path("site").exists());
    }
}
