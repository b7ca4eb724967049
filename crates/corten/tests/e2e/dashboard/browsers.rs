//! The dashboard in Firefox, on upstream's control plane, over a network that drops requests, and for users of a
//! phone, a keyboard or the dark theme.

use std::path::Path;

use super::super::cluster::{Cluster, find};
use super::{run_script, script, with_browser};

#[test]
fn every_page_works_on_a_phone_by_keyboard_and_in_both_themes() {
    with_browser(|| run_script(&mut script("every-page.js", &Cluster::start().unwrap())));
}

#[test]
fn the_page_recovers_from_dropped_requests() {
    with_browser(|| run_script(&mut script("dropped-requests.js", &Cluster::start().unwrap())));
}

fn run_in_firefox(name: &str) {
    if !prerequisites::is_full_run() {
        return;
    }
    prerequisites::require_programs(&["firefox-esr"]);
    with_browser(|| {
        run_script(script(name, &Cluster::start().unwrap()).env("FIREFOX", find("firefox-esr").unwrap()));
    });
}

#[test]
fn the_journey_works_in_firefox() {
    run_in_firefox("journey.js");
}

#[test]
fn every_page_works_in_firefox() {
    run_in_firefox("every-page.js");
}

#[test]
fn firefox_recovers_from_dropped_requests() {
    run_in_firefox("dropped-requests.js");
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
