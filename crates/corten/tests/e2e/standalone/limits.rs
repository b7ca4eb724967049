//! Tests the binary's resource limits and link settings, and its behaviour on a failing disk.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

#[test]
fn output_that_cannot_be_written_ends_a_command_without_a_panic() {
    let version = |stdout: Stdio| {
        let output =
            Command::new(env!("CARGO_BIN_EXE_corten")).arg("version").stdout(stdout).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    // Unlike a pipe's end, a socket's stays shut if another test's child inherits it for a moment.
    let (writer, _reader) = std::os::unix::net::UnixStream::pair().unwrap();
    writer.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(version(std::os::fd::OwnedFd::from(writer).into()), (Some(141), String::new()));
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let message = "corten: failed printing to stdout: No space left on device (os error 28)\n";
    assert_eq!(version(full.into()), (Some(1), message.to_owned()));
}

#[test]
fn the_soft_limit_of_open_files_is_raised() {
    let mut child = Command::new("sh")
        .args(["-c", r#"ulimit -Sn 100 && exec "$0" --version"#, env!("CARGO_BIN_EXE_corten")])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    std::io::read_to_string(child.stdout.take().unwrap()).unwrap();
    // They stay readable until the child is reaped.
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", child.id()));
    assert!(child.wait().unwrap().success());
    let limits = limits.unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    assert!(files.split_whitespace().next().unwrap().parse::<u64>().unwrap() > 100, "{files}");
}

/// One flag of `.cargo/config.toml` would leave them writable without the other
/// (docs/decisions/0016-calls.md).
#[test]
fn the_addresses_of_libraries_functions_are_read_only() {
    let read =
        Command::new("readelf").args(["--dynamic", "--segments", env!("CARGO_BIN_EXE_corten")]).output();
    let text = String::from_utf8(read.expect("readelf comes with the linker").stdout).unwrap();
    assert!(text.contains("GNU_RELRO") && text.contains("BIND_NOW"), "{text}");
}

/// `cargo install` does not read `.cargo/config.toml`, which gives the same settings to the benchmarks.
#[test]
fn the_allocator_settings_are_in_the_program_itself() {
    let cargo_config = include_str!("../../../../../.cargo/config.toml");
    let settings =
        cargo_config.lines().find_map(|line| line.strip_prefix("JEMALLOC_SYS_WITH_MALLOC_CONF = ")).unwrap();
    let mut corten = Command::new(env!("CARGO_BIN_EXE_corten"));
    let output = corten.arg("--version").env("_RJEM_MALLOC_CONF", "confirm_conf:true").output().unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    let own = report.lines().find(|line| line.contains("the global variable malloc_conf)"));
    assert!(own.is_some_and(|line| line.ends_with(settings)), "{report}");
    assert!(!report.contains("Invalid conf"), "{report}");
}

/// Starts `corten etcd`, and returns once it responds or has exited.
fn etcd(data: &Path, log: impl Into<Stdio>) -> (Child, SocketAddr) {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let url = format!("http://{address}");
    let mut child = Command::new(env!("CARGO_BIN_EXE_corten"))
        .args(["etcd", "--listen-peer-urls", "http://127.0.0.1:0"])
        .args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--data-dir"])
        .arg(data)
        .stderr(log)
        .spawn()
        .unwrap();
    wait_until(|| child.try_wait().unwrap().is_some() || is_served(address, "GET /version", ""));
    (child, address)
}

/// Returns after a timeout too, and the following assertion then fails.
fn wait_until(mut is_so: impl FnMut() -> bool) {
    for _ in 0..600 {
        if is_so() {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn is_served(address: SocketAddr, head: &str, body: &str) -> bool {
    let ask = || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let request = format!("{head} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes())?;
        std::io::read_to_string(stream)
    };
    ask().is_ok_and(|response| response.contains(" 200 "))
}

#[test]
fn a_log_on_a_full_disk_ends_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let (mut child, address) = etcd(directory.path(), full);
    // It logs that it serves only after it has started to.
    std::thread::sleep(Duration::from_millis(200));
    let again = is_served(address, "GET /version", "");
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(again);
}

#[test]
fn an_etcd_whose_disk_has_failed_ends_with_a_failure() {
    let directory = tempfile::tempdir().unwrap();
    let (mut child, address) = etcd(directory.path(), Stdio::piped());
    // Blocks the path of the log's next segment.
    std::fs::create_dir(directory.path().join("segment.tmp")).unwrap();
    let put = format!(r#"{{"key": "YQ==", "value": "{}"}}"#, "A".repeat(1 << 20));
    let refused = (0..100).any(|_| !is_served(address, "POST /v3/kv/put", &put));
    wait_until(|| child.try_wait().unwrap().is_some());
    child.kill().unwrap();
    let ended = child.wait_with_output().unwrap();
    let log = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{log}");
    assert!(refused && log.contains("corten: the store has failed"), "{log}");
}
