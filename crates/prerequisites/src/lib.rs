//! What tests need from the machine, and the only way to skip a test or a part of one.
//!
//! **Invariant.** No skip is silent. It is appended to the file that [`SKIP_LIST`] names, which `cargo xtask test`
//! prints at its end. Without that file, `cargo test` shows it at once. nextest hides all output of a test that
//! passes, so there the test fails.
//!
//! This crate has no dependencies, so that the tests of every crate can use it.

pub mod external_store;

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

/// The variable that names the file of skips. Each line is `PACKAGE TEST: needs WHAT`.
pub const SKIP_LIST: &str = "CORTEN_SKIP_LIST";

/// The variable that is set if the tests run under qemu-user.
pub const EMULATED: &str = "CORTEN_TEST_EMULATED";

/// The variable that is set in the parts of `cargo xtask test --full`.
pub const FULL_RUN: &str = "CORTEN_FULL_TESTS";

/// What a test needs, in the file of skips, if [`is_full_run`] was false.
pub const NEEDS_FULL_RUN: &str = "--full";

/// The variable that lists more versions of upstream's kubectl, oldest first, in the form of `PATH`.
pub const OTHER_KUBECTLS: &str = "CORTEN_TEST_OTHER_KUBECTLS";

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some()
}

/// Records a skip for something that no installation provides, such as a feature of the kernel.
#[track_caller]
pub fn skip_unsupported(what: &str) {
    // libtest names each test's thread. nextest's variable also holds on the threads that the test starts.
    let thread = std::thread::current();
    let test = std::env::var("NEXTEST_TEST_NAME").ok();
    let test = test.as_deref().or(thread.name()).unwrap_or("(a thread of a test)");
    let package = std::env::var("CARGO_PKG_NAME").unwrap_or_default();
    let line = format!("{package} {test}: needs {what}\n");
    if let Some(list) = std::env::var_os(SKIP_LIST) {
        let file = OpenOptions::new().create(true).append(true).open(&list);
        // One write, so that the lines of concurrent tests do not mix.
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        return written.unwrap_or_else(|error| panic!("recording a skip in {}: {error}", list.display()));
    }
    assert!(
        !is_set("NEXTEST"),
        "this test needs {what}. To skip it, use `cargo xtask test`, or name a file for the skips in {SKIP_LIST}"
    );
    // libtest captures `eprintln!`, but not this.
    std::io::stderr().write_all(format!("\nSKIPPED {line}").as_bytes()).expect("writing to stderr");
}

/// Records a skip for something that the developer has to provide. If `CI` is set, the test fails instead.
#[track_caller]
pub fn skip_missing(what: &str) {
    assert!(!is_set("CI"), "this test needs {what}, and CI must provide that");
    skip_unsupported(what);
}

/// Fails the test unless something that `cargo xtask test` installs is there.
#[track_caller]
pub fn require_installed(what: &str, is_installed: bool) {
    assert!(is_installed, "this test needs {what}, which `cargo xtask test` installs");
}

/// Fails the test unless these programs, given by name or absolute path, are installed.
#[track_caller]
pub fn require_programs(programs: &[&str]) {
    for program in programs {
        require_installed(program, find(program).is_some());
    }
}

/// The program of this name on `PATH` or in an `sbin` directory.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .map(|dir| dir.join(program))
        .find(|file| file.is_file())
}

/// Whether the test runs as root. If not, a skip is recorded.
#[track_caller]
pub fn has_root() -> bool {
    let is_root = std::fs::metadata("/proc/self").expect("/proc is mounted").uid() == 0;
    if !is_root {
        skip_missing("root");
    }
    is_root
}

/// Whether upstream's kubectl is on `PATH`. If not, a skip is recorded.
#[track_caller]
pub fn has_kubectl() -> bool {
    let is_found = find("kubectl").is_some();
    if !is_found {
        skip_missing("upstream's kubectl on PATH");
    }
    is_found
}

/// The programs in [`OTHER_KUBECTLS`]. Without any, a skip is recorded.
#[track_caller]
pub fn other_kubectls() -> Vec<PathBuf> {
    let Some(list) = std::env::var_os(OTHER_KUBECTLS) else {
        // Also in CI: Debian replaces its newest kubectl at some time.
        skip_unsupported(&format!("other versions of kubectl, in {OTHER_KUBECTLS}"));
        return Vec::new();
    };
    std::env::split_paths(&list).collect()
}

/// Whether this is `cargo xtask test --full`. If not, a skip is recorded.
#[track_caller]
pub fn is_full_run() -> bool {
    let is_full = is_set(FULL_RUN);
    if !is_full {
        skip_unsupported(NEEDS_FULL_RUN);
    }
    is_full
}

/// Whether the kernel itself runs the test. Under qemu-user, which lacks `what`, a skip is recorded.
#[track_caller]
pub fn is_native(what: &str) -> bool {
    let is_emulated = is_set(EMULATED);
    if is_emulated {
        skip_unsupported(&format!("{what}, which qemu-user lacks"));
    }
    !is_emulated
}

/// Whether the tests use the built-in store. In the repeats over an external etcd, a skip is recorded.
#[track_caller]
pub fn has_builtin_store() -> bool {
    let is_external = is_set(external_store::SERVERS) || is_set(external_store::KIND);
    if is_external {
        skip_unsupported("the built-in store, so it is not repeated over an external etcd");
    }
    !is_external
}

/// The value of a variable that `cargo xtask test` sets. Without it, a skip is recorded.
#[track_caller]
pub fn variable(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name);
    if value.is_none() {
        skip_missing(&format!("the variable {name}"));
    }
    value
}
