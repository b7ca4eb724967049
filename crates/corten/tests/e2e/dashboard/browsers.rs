//! The dashboard in Firefox, on upstream's control plane, over a network that drops requests, and for users of a
//! phone, a keyboard or the dark theme.

use std::path::Path;

use super::super::cluster::{Cluster, find};
use super::super::runtime::small_image;
use super::{run_script, script, with_browser};

#[derive(Clone, Copy, PartialEq)]
enum Browser {
    Chromium,
    Firefox,
}

fn run_in(browser: Browser, name: &str, start: fn() -> Option<Cluster>) {
    let is_firefox = browser == Browser::Firefox;
    if is_firefox && !prerequisites::is_full_run() {
        return;
    }
    with_browser(|| {
        let cluster = start().unwrap();
        let mut node = script(name, &cluster);
        if is_firefox {
            prerequisites::require_programs(&["firefox-esr"]);
            node.env("FIREFOX", find("firefox-esr").unwrap());
        }
        run_script(&mut node);
    });
}

/// Has what `full-cluster.js` needs: a backup repository, and an image without a shell.
fn start_for_every_page() -> Option<Cluster> {
    let cluster = Cluster::prepare(&[])?;
    small_image("e2e.local/no-shell:1").write_to(&cluster.dir.join("images/no-shell.tar")).unwrap();
    std::fs::write(cluster.home.join("password"), "the password of the repository").unwrap();
    let repository = format!("--backup-repository={}/backups", cluster.home.display());
    let password = format!("--backup-password-file={}/password", cluster.home.display());
    cluster.up_with(&[&repository, &password]).ok();
    Some(cluster)
}

fn walk_every_page(browser: Browser) {
    // The script inherits the variable.
    if prerequisites::variable("CORTEN_TEST_HELM").is_some() {
        run_in(browser, "every-page.js", start_for_every_page);
    }
}

#[test]
fn every_page_works_on_a_phone_by_keyboard_and_in_both_themes() {
    walk_every_page(Browser::Chromium);
}

#[test]
fn every_page_works_in_firefox() {
    walk_every_page(Browser::Firefox);
}

#[test]
fn the_page_recovers_from_dropped_requests() {
    run_in(Browser::Chromium, "dropped-requests.js", Cluster::start);
}

#[test]
fn firefox_recovers_from_dropped_requests() {
    run_in(Browser::Firefox, "dropped-requests.js", Cluster::start);
}

#[test]
fn the_journey_works_in_firefox() {
    run_in(Browser::Firefox, "journey.js", super::cluster_with_charts);
}

#[test]
fn the_dashboard_works_with_upstreams_control_plane_and_kubelet() {
    let Some(kubeadm) = prerequisites::variable("CORTEN_TEST_KUBEADM") else { return };
    prerequisites::require_programs(&["etcd", "ctr"]);
    with_browser(|| {
        // Only its images and directories are used.
        let unstarted = Cluster::prepare(&[]).unwrap();
        let pause = oci::pause("e2e.local/pause:1").unwrap();
        std::fs::write(unstarted.dir.join("images/pause.tar"), oci::archive::bundle(&[pause])).unwrap();
        run_script(
            script("upstream.js", &unstarted).env("UPSTREAM_PROGRAMS", Path::new(&kubeadm).parent().unwrap()),
        );
    });
}
