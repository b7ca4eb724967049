//! Gives a test a machine of its own, so that it shares no port, firewall, path or cgroup with other tests or with
//! the host. `/tmp` and `/dev` stay the host's.
//!
//! **Invariant.** Every process that the test starts exits with it.

use std::process::{Command, Stdio};

use crate::isolation::{MachineCgroups, PRIVATE_MOUNTS};

/// Set on the test's machine. It names a file that the test creates, since libtest also succeeds if a name matches no test.
const STARTED_FILE: &str = "CORTEN_TEST_STARTED_FILE";

const PREPARE: &str = r#"
working_directory=$PWD
unified=$(find /sys/fs/cgroup -maxdepth 1 -name unified)
mount -t tmpfs tmpfs /dev/shm
mkdir /dev/shm/machine
cd /dev/shm/machine
"#;

/// The machine has hybrid cgroups if the host has, since Corten chooses between runc and crun by that. Its link has no
/// uplink. Corten warns of a host without a name server, so it has one, to which queries fail at once. The shell stays
/// as PID 1, and reaps orphans.
const RUN_TEST: &str = r#"
if [ -n "$unified" ]; then mkdir "$unified"; mount -t cgroup2 cgroup2 "$unified"; fi
ip link add eth0 up type bridge
ip address add 192.168.78.2/24 dev eth0
ip route add default via 192.168.78.1
echo nameserver 192.168.78.53 > /etc/resolv.conf
ip route add unreachable 192.168.78.53
unset HTTP_PROXY HTTPS_PROXY ALL_PROXY http_proxy https_proxy all_proxy
cd "$working_directory"
"${@:2}"
[ -e "$CORTEN_TEST_STARTED_FILE" ] || { echo "the test did not run: ${*:2}" >&2; exit 1; }
"#;

/// Runs the calling test again, from its start, on a new machine. Needs root.
///
/// Returns `true` on that machine, where the test goes on. Returns `false` once it has passed there, and the caller
/// must then return.
///
/// # Panics
///
/// If the test has failed there, or if the first call is not on the test's own thread.
#[must_use]
pub fn enter() -> bool {
    if let Some(file) = std::env::var_os(STARTED_FILE) {
        std::fs::write(file, "").expect("recording the test's start");
        return true;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("libtest names the test's own thread after the test");
    let cgroups =
        MachineCgroups::create(&format!("test-{}", nix::unistd::gettid())).expect("creating cgroups");
    let boot = cgroups.boot_command(&[PREPARE, PRIVATE_MOUNTS, RUN_TEST].concat());
    // It outlives a Ctrl-C or a timeout long enough to clean up.
    let script = format!("trap : INT TERM; \"$@\"; status=$?; {}; exit $status", cgroups.removal_script());
    let mut keeper = Command::new("sh");
    keeper.args(["-c", &script, "sh"]).arg(boot.get_program()).args(boot.get_args());
    keeper.arg(std::env::current_exe().expect("the test's program")).args(["--exact", test, "--quiet"]);
    keeper.args(std::env::args().filter(|arg| ["--nocapture", "--no-capture"].contains(&arg.as_str())));
    let status =
        keeper.env(STARTED_FILE, "/run/test-started").stdin(Stdio::null()).status().expect("starting sh");
    assert!(status.success(), "{test} has failed on its machine; its output is above");
    false
}
