//! The dashboard in a headless Chromium. The steps are in `crates/dashboard/web/test/browser/journey.js`.

use std::path::Path;
use std::process::Command;

use super::cluster::{CORTEN, Cluster, IMAGE, find};

#[test]
fn a_user_deploys_breaks_understands_and_undoes_in_a_browser() {
    let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("../dashboard/web");
    let chromium = ["chromium-headless-shell", "chromium"].into_iter().find_map(find);
    let (Some(chromium), true) = (chromium, web.join("node_modules/playwright-core").exists()) else {
        let missing = "Chromium or the npm packages are missing; `cargo xtask test` installs them";
        assert!(std::env::var_os("CI").is_none(), "{missing}");
        return eprintln!("skipped: {missing}");
    };
    let Some(cluster) = Cluster::start() else { return };
    let mut node = Command::new("node");
    node.arg(web.join("test/browser/journey.js"))
        .envs([("CORTEN", CORTEN), ("CORTEN_TEST_IMAGE", IMAGE), ("NO_PROXY", "*")])
        .envs([("CHROMIUM", &chromium), ("CORTEN_DATA_DIR", &cluster.dir), ("HOME", &cluster.home)])
        .env("KUBECONFIG", cluster.kubeconfig());
    assert!(node.status().expect("starting node").success(), "the last step that was printed failed");
}
