//! What the program makes of the limits that it is started with.

use std::process::{Command, Stdio};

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
