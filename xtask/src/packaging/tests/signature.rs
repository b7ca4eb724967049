//! `install.sh` with signed packages. Without OpenSSL on its `PATH`, it verifies with awk.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::*;

impl Release {
    fn key(&self, name: &str) -> SigningKey {
        prerequisites::require_programs(&["minisign"]);
        let files = ["-G", "-W", "-p", &format!("{name}.pub"), "-s", name];
        output(command("minisign", &files).current_dir(&self.temporary)).unwrap();
        SigningKey::read(&self.temporary.path().join(name)).unwrap()
    }

    fn signed() -> (Release, SigningKey) {
        let release = Release::new();
        let key = release.key("key");
        seal(&release.packages, Some(&key)).unwrap();
        (release, key)
    }

    fn add_openssl(&self) {
        prerequisites::require_programs(&["openssl"]);
        let openssl = crate::packages::find("openssl").unwrap();
        std::os::unix::fs::symlink(openssl, self.temporary.path().join("openssl")).unwrap();
        write_script(&self.temporary.path().join("awk"), "#!/bin/sh\nexit 1");
    }

    fn source(&self) -> &str {
        self.packages.to_str().unwrap()
    }

    #[track_caller]
    fn assert_refused(&self, args: &[&str], message: &str) {
        assert_has(&self.install(args).unwrap_err(), &[message]);
        assert!(!self.prefix().exists(), "{args:?}");
    }

    #[track_caller]
    fn assert_installed(&self, args: &[&str]) {
        self.install(args).unwrap();
        assert!(self.prefix().join("bin/corten").exists());
        std::fs::remove_dir_all(self.prefix()).unwrap();
    }

    /// Changes a file while `act` runs.
    fn with_changed(&self, name: &str, change: impl FnOnce(&str) -> String, act: impl FnOnce()) {
        let path = self.packages.join(name);
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, change(&text)).unwrap();
        act();
        std::fs::write(&path, text).unwrap();
    }
}

fn accepts_only_the_keys_signature(release: &Release, key: &SigningKey) {
    let (source, url) = (release.source(), serve(release.packages.clone()));
    let is_refused = || release.assert_refused(&[source], "is not signed by the key");
    release.assert_installed(&[&url]);
    release.with_changed(CHECKSUMS, |sums| format!("{sums}\n"), is_refused);
    for text in ["", "<html>\nSign in\n</html>"] {
        release.with_changed("SHA256SUMS.minisig", |_| text.to_owned(), is_refused);
    }
    // The algorithm, the key's ID, R and S.
    for position in [1, 5, 20, 50] {
        let flip = |text: &str| {
            let line = text.lines().nth(1).unwrap();
            let mut bytes = BASE64_STANDARD.decode(line).unwrap();
            bytes[position] ^= 0x20;
            text.replace(line, &BASE64_STANDARD.encode(bytes))
        };
        release.with_changed("SHA256SUMS.minisig", flip, is_refused);
    }

    let foreign = release.key("foreign");
    foreign.sign(&release.packages.join(CHECKSUMS)).unwrap();
    is_refused();
    let [mut forged, own] = [&foreign, key].map(|key| BASE64_STANDARD.decode(key.public()).unwrap());
    forged[10..].copy_from_slice(&own[10..]);
    release.assert_refused(&[source, "--key", &BASE64_STANDARD.encode(forged)], "is not signed by the key");

    let legacy = ["-S", "-l", "-s", "../foreign", "-m", CHECKSUMS];
    output(command("minisign", &legacy).current_dir(&release.packages)).unwrap();
    release.assert_installed(&[source, "--key", foreign.public()]);

    std::fs::remove_file(release.packages.join("SHA256SUMS.minisig")).unwrap();
    for source in [source, &url] {
        release.assert_refused(&[source], "SHA256SUMS.minisig, the signature");
    }
    release.assert_installed(&[source, "--unsigned"]);
}

#[test]
fn openssl_accepts_only_the_keys_signature() {
    let (release, key) = Release::signed();
    release.add_openssl();
    accepts_only_the_keys_signature(&release, &key);
}

#[test]
fn awk_accepts_only_the_keys_signature() {
    let (release, key) = Release::signed();
    accepts_only_the_keys_signature(&release, &key);
}

/// Half of all points need the second square root, and half have an odd x.
#[test]
fn awk_accepts_the_signatures_of_many_keys() {
    if !prerequisites::is_full_run() {
        return;
    }
    let release = Release::new();
    for number in 0..30 {
        seal(&release.packages, Some(&release.key(&format!("key-{number}")))).unwrap();
        release.assert_installed(&[release.source()]);
    }
}

#[test]
fn a_signed_package_of_another_version_or_architecture_is_refused() {
    let (release, key) = Release::signed();
    release.add_openssl();
    let source = release.source();
    release.assert_installed(&[source, "--version", "v1.2.0-rc.1"]);
    release.assert_refused(&[source, "--version", "1.2.0"], "not version 1.2.0.");
    // A mirror that serves an earlier release to a later one's script.
    let later = |script: &str| script.replace("release_version='1.2.0~rc.1'", "release_version='1.3.0'");
    release.with_changed("install.sh", later, || release.assert_refused(&[source], "not version 1.3.0."));

    let (own, other) =
        (release.archive("corten"), release.packages.join("corten-1.2.0~rc.1-linux-riscv64.tar.gz"));
    std::fs::copy(release.archive("corten-etcd"), &other).unwrap();
    seal(&release.packages, Some(&key)).unwrap();
    std::fs::copy(&other, &own).unwrap();
    release.assert_refused(&[source], "does not match SHA256SUMS");
    std::fs::remove_file(own).unwrap();
    seal(&release.packages, Some(&key)).unwrap();
    release.assert_refused(&[source], "lists no tar package");
}

#[test]
fn a_script_without_a_key_asks_for_one() {
    let (release, key) = Release::signed();
    release.add_openssl();
    layout::copy(&root().join("install.sh"), &release.packages.join("install.sh")).unwrap();
    release.assert_refused(&[release.source()], "Give the publisher's with --key");
    release.assert_installed(&[release.source(), "--key", key.public()]);
}

#[test]
fn no_variable_turns_the_check_off() {
    let (release, _) = Release::signed();
    std::fs::remove_file(release.packages.join("SHA256SUMS.minisig")).unwrap();
    let mut sh = command("sh", &[]);
    sh.arg(release.packages.join("install.sh")).arg("--prefix").arg(release.prefix()).arg(&release.packages);
    assert_has(&output(sh.env("CORTEN_NO_RESTART", "1")).unwrap_err().to_string(), &["the signature"]);
    output(sh.arg("--unsigned")).unwrap();
    assert!(release.prefix().join("bin/corten").exists());
}

#[test]
fn the_key_may_be_its_whole_file_and_what_a_killed_run_has_left_is_removed() {
    let (release, _) = Release::signed();
    let script = std::fs::read_to_string(release.packages.join("install.sh")).unwrap();
    let key = script.lines().find_map(|line| line.strip_prefix("release_key='")?.strip_suffix('\'')).unwrap();
    let debris = release.prefix().join("bin/.corten-install.abcdef");
    layout::write(&debris.join("part"), "").unwrap();
    let mut sh = command("sh", &[]);
    sh.arg(root().join("install.sh")).arg("--prefix").arg(release.prefix()).arg(&release.packages);
    output(sh.arg(format!("--key=untrusted comment: a key\r\n{key}\r\n"))).unwrap();
    assert!(release.prefix().join("bin/corten").exists() && !debris.exists());
}

#[test]
fn an_installation_that_is_cut_off_changes_nothing() {
    let (release, _) = Release::signed();
    release.add_openssl();
    let length = release.packages.join("install.sh").metadata().unwrap().len() as usize;
    for end in (0..length).step_by(211).chain(length - 10..length - 1) {
        let cut = |script: &str| script[..end].to_owned();
        release.with_changed("install.sh", cut, || drop(release.install(&[release.source()])));
        assert!(!release.prefix().exists(), "after {end} bytes");
    }

    // The signal arrives when the archive has been unpacked.
    let (installed, tar) = (release.prefix().join("bin/corten"), crate::packages::find("tar").unwrap());
    write_script(&installed, "the old one");
    write_script(
        &release.temporary.path().join("tar"),
        &format!("#!/bin/sh\n{} \"$@\"\nkill $PPID", tar.display()),
    );
    release.install(&[release.source()]).unwrap_err();
    assert_eq!(std::fs::read_to_string(installed).unwrap(), "the old one");
    assert_eq!(layout::names(&release.prefix()).unwrap(), ["bin"]);
    assert_eq!(layout::names(&release.prefix().join("bin")).unwrap(), ["corten"]);
}

#[test]
fn minisign_verifies_the_checksums_and_the_offline_archive() {
    let (release, key) = Release::signed();
    let error = SigningKey::read(&release.temporary.path().join("key.pub")).err().unwrap();
    assert_has(&format!("{error:#}"), &["key.pub"]);
    let offline = release.program.file_name("corten-offline", ".tar");
    let verify = |name: &str| {
        output(command("minisign", &["-V", "-p", "../key.pub", "-m", name]).current_dir(&release.packages))
    };
    // As when the packages of another architecture are added.
    layout::write(&release.packages.join("more"), "").unwrap();
    seal(&release.packages, Some(&key)).unwrap();
    verify(CHECKSUMS).and_then(|_| verify(&offline)).unwrap();
    let checked = output(command("sha256sum", &["--check", CHECKSUMS]).current_dir(&release.packages));
    assert_has(&checked.unwrap(), &["more: OK", "install.sh: OK"]);
    finish(&release.packages).unwrap();
    assert!(!layout::names(&release.packages).unwrap().iter().any(|name| name.ends_with(".minisig")));
}
