use std::os::unix::fs::PermissionsExt as _;

use nix::sys::signal::Signal;
use traffic::{Section, entry};

use crate::node::{Node, resolves, signal, until};

#[test]
fn the_last_configuration_is_served_after_a_boot_until_a_stop() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let (root, file) = (node.start(), node.path("data/traffic.json"));
    let dns = node.configure(&root);
    until("it is saved", || file.exists() && node.serves());
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    drop(root);
    signal(node.successor_of(0), Signal::SIGKILL);
    until("the ports are closed", || node.connect().is_err() && node.processes().is_empty());

    let root = node.start();
    assert!(node.serves() && resolves(dns));
    root.stop();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // The machine shuts down.
    runtime.block_on(traffic::stop(&node.path("run"), None)).unwrap();
    assert!(node.connect().is_err());
    let root = node.start();
    assert!(node.serves() && resolves(dns));
    root.stop();
    for _ in 0..2 {
        runtime.block_on(traffic::stop(&node.path("run"), Some(&file))).unwrap();
        assert!(node.connect().is_err() && !file.exists() && !node.path("run").exists());
    }
}

#[test]
fn a_change_of_a_large_configuration_is_appended_and_merged_at_the_shutdown() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let (root, [file, changes]) =
        (node.start(), ["data/traffic.json", "data/traffic.json.changes"].map(|it| node.path(it)));
    let has = |path: &std::path::Path, key: &str| {
        std::fs::read_to_string(path).is_ok_and(|text| text.contains(key))
    };
    root.traffic.publish(Section::Node, false, vec![entry("large", Some("x".repeat(100_000)))]);
    until("it is saved", || has(&file, "large"));
    root.traffic.publish(Section::Node, false, vec![entry("latest", Some(1))]);
    until("the change is saved", || has(&changes, "latest"));
    assert!(!has(&file, "latest") && !has(&changes, "large"));
    assert_eq!(changes.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    root.stop();
    assert!(has(&file, "latest") && !changes.exists());
}

#[test]
fn changes_that_a_power_cut_has_left_are_merged_without_a_server() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let [file, changes] = ["data/traffic.json", "data/traffic.json.changes"].map(|it| node.path(it));
    let configuration = r#"{"sections":{"node":{"deleted":1}},"listeners":[]}"#;
    std::fs::write(&file, format!(r#"{{"format":1,"id":7,"configuration":{configuration}}}"#)).unwrap();
    let lines =
        [r#"{"format":1,"after":7}"#, r#"["node",[["deleted",null],["added",2]]]"#, r#"["node",[["torn"#];
    std::fs::write(&changes, lines.join("\n")).unwrap();
    node.start().stop();
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains(r#""node":{"added":2}"#) && !changes.exists(), "{text}");
}

#[test]
fn format_1_is_served() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    std::fs::write(node.path("data/traffic.json"), node.sample()).unwrap();
    let root = node.start();
    assert!(node.serves() && resolves(root.traffic.dns_address().unwrap()));
}

#[test]
fn a_file_that_is_damaged_or_of_a_later_release_is_not_served() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let sample = node.sample();
    for text in [&sample[..sample.len() / 2], &sample.replacen("\"format\": 1", "\"format\": 2", 1)] {
        std::fs::write(node.path("data/traffic.json"), text).unwrap();
        let root = node.start();
        assert!(root.traffic.dns_address().is_none() && node.connect().is_err());
        root.stop();
        assert_eq!(std::fs::read_to_string(node.path("data/traffic.json")).unwrap(), text);
    }
    let root = node.start();
    assert!(resolves(node.configure(&root)) && node.serves());
}

#[test]
fn the_dns_keeps_its_port_through_a_restart_without_the_files() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let root = node.start();
    let dns = node.configure(&root);
    assert!(resolves(dns));
    root.stop();
    for file in ["data/traffic.json", "run/journal.jsonl"] {
        std::fs::remove_file(node.path(file)).unwrap();
    }
    let (old, root) = (node.successor_of(0), node.start());
    assert_eq!(node.open_ports(&root), dns);
    node.configure(&root);
    node.successor_of(old);
    assert!(resolves(dns));
}

#[test]
fn a_stale_file_does_not_replace_what_a_process_has() {
    if !prerequisites::has_root() {
        return;
    }
    let node = Node::new();
    let (root, file) = (node.start(), node.path("data/traffic.json"));
    let dns = node.configure(&root);
    root.traffic.publish(Section::Node, false, vec![entry("latest", Some(1))]);
    assert!(node.serves() && resolves(dns));
    drop(root);
    let stale = r#"{"format": 1, "configuration": {"sections": {}, "listeners": []}}"#;
    std::fs::write(&file, stale).unwrap();

    // No section is published, and the old process fails.
    let (old, _root) = (node.successor_of(0), node.start());
    signal(old, Signal::SIGKILL);
    node.successor_of(old);
    assert!(node.serves() && resolves(dns));
    until("the file has caught up", || std::fs::read_to_string(&file).unwrap().contains("latest"));
}
