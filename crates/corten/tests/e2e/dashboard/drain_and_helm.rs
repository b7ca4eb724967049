//! Drains, Helm releases and debug containers.

use super::super::cluster::Cluster;
use super::super::runtime::small_image;
use super::{run_script, script, with_browser};

const IMAGE_WITHOUT_SHELL: &str = "e2e.local/no-shell:1";

#[test]
fn a_drain_outlives_its_page_and_a_container_without_a_shell_is_debugged() {
    with_browser(|| {
        let cluster = Cluster::prepare(&["--runtime-handler=second=runc"]).unwrap();
        let image = small_image(IMAGE_WITHOUT_SHELL);
        image.write_to(&cluster.dir.join("images/no-shell.tar")).unwrap();
        cluster.up().ok();
        run_script(script("debug.js", &cluster).env("CORTEN_TEST_IMAGE_WITHOUT_SHELL", IMAGE_WITHOUT_SHELL));
        run_script(&mut script("drain.js", &cluster));
    });
}

#[test]
fn helms_releases_are_shown_with_their_values_and_history() {
    browse_releases(20);
}

#[test]
fn hundreds_of_helm_releases_cost_one_read_each() {
    if prerequisites::is_full_run() {
        browse_releases(300);
    }
}

fn browse_releases(count: usize) {
    let Some(helm) = prerequisites::variable("CORTEN_TEST_HELM") else { return };
    with_browser(|| {
        let cluster = Cluster::start().unwrap();
        let mut node = script("helm.js", &cluster);
        run_script(node.env("CORTEN_TEST_HELM", helm).env("CORTEN_TEST_RELEASES", count.to_string()));
    });
}
