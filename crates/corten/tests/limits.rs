//! What the program makes of the limits that it is started with.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn the_soft_limit_of_open_files_is_raised() {
    let mut child = Command::new("sh")
        .args(["-c", r#"ulimit -Sn 100 && exec "$0" --version"#, env!("CARGO_BIN_EXE_corten")])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    std::io::read_to_string(child.stdout.take().unwrap()).unwrap();
    // They can be read until it is waited for.
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", child.id()));
    assert!(child.wait().unwrap().success());
    let limits = limits.unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    assert!(files.split_whitespace().next().unwrap().parse::<u64>().unwrap() > 100, "{files}");
}

#[test]
fn a_log_on_a_full_disk_ends_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let url = format!("http://{address}");
    let mut child = Command::new(env!("CARGO_BIN_EXE_corten"))
        .args(["etcd", "--listen-peer-urls", "http://127.0.0.1:0"])
        .args(["--listen-client-urls", &url, "--advertise-client-urls", &url, "--data-dir"])
        .arg(directory.path())
        .stderr(std::fs::File::options().write(true).open("/dev/full").unwrap())
        .spawn()
        .unwrap();
    let ask = || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n")?;
        std::io::read_to_string(stream)
    };
    let settled = (0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        child.try_wait().unwrap().is_some() || ask().is_ok_and(|answer| answer.contains(" 200 "))
    });
    // It logs that it serves when it does so already.
    std::thread::sleep(Duration::from_millis(200));
    let again = ask();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(settled && again.as_ref().is_ok_and(|answer| answer.contains(" 200 ")), "{again:?}");
}
