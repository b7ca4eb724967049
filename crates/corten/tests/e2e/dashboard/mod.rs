//! The dashboard in a headless browser. The steps are in the scripts of `crates/dashboard/web/test/browser`.

mod browsers;

mod cluster_page;

mod drain_and_helm;

mod live;

mod team;

mod undo;

mod usage;

use std::path::{Path, PathBuf};
use std::process::Command;

use super::cluster::{CORTEN, Cluster, IMAGE, can_run_cluster, find, ip, run};

#[test]
fn a_user_deploys_breaks_understands_and_undoes_in_a_browser() {
    with_browser(|| run_script(&mut script("journey.js", &cluster_with_charts().unwrap())));
}

/// Its charts have figures within seconds. By default, usage is recorded once a minute.
fn cluster_with_charts() -> Option<Cluster> {
    let cluster = Cluster::prepare(&[])?;
    let mut up = Command::new(CORTEN);
    up.args(["up", "--detach", "--secure-port", &cluster.port.to_string(), "--data-dir"]).arg(&cluster.dir);
    run(up.env("CORTEN_TEST_USAGE_INTERVAL", "5"), "").ok();
    Some(cluster)
}

fn web_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../dashboard/web")
}

/// Runs a test that starts a cluster and a browser, unless this machine cannot.
///
/// Chromium fails its waiting requests whenever an address of the machine changes. So it gets a network namespace in
/// which none does: other tests add no interface, and those of pods get no link-local address.
fn with_browser(test: impl FnOnce() + Send) {
    // An external etcd is unreachable from a private network namespace.
    if !can_run_cluster() || !prerequisites::has_builtin_store() {
        return;
    }
    let has_packages = web_directory().join("node_modules/playwright-core").exists();
    prerequisites::require_installed("the npm packages", has_packages);
    let isolated = || {
        if let Err(error) = std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1") {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
        for words in [
            "link set lo up",
            "link add lan up type bridge",
            "addr add 192.0.2.2/24 dev lan",
            "route add default dev lan",
        ] {
            ip(words);
        }
        test();
    };
    linux::netns::Namespace::new().unwrap().run(isolated).unwrap();
}

/// The command for a script of `test/browser`, with the variables that `harness.js` reads.
fn script(name: &str, cluster: &Cluster) -> Command {
    let chromium = ["chromium-headless-shell", "chromium"].into_iter().find_map(find);
    let chromium = chromium.expect("this test needs Chromium, which `cargo xtask test` installs");
    let mut node = Command::new("node");
    node.arg(web_directory().join("test/browser").join(name))
        .envs([("CORTEN", CORTEN), ("CORTEN_TEST_IMAGE", IMAGE), ("NO_PROXY", "*")])
        .envs([("CHROMIUM", &chromium), ("CORTEN_DATA_DIR", &cluster.dir), ("HOME", &cluster.home)])
        .env("KUBECONFIG", cluster.kubeconfig());
    node
}

#[track_caller]
fn run_script(node: &mut Command) {
    assert!(node.status().expect("starting node").success(), "the last step that was printed failed");
}
