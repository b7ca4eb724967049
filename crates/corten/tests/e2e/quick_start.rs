//! Runs the commands of `docs/quick-start.md` on empty machines: an application behind HTTPS, and a worker.
//!
//! Three things are stand-ins: links to this build for the package, a script for `systemctl`, and busybox for nginx.

use std::fs;

use super::cluster::{eventually, find, step};
use super::isolated_machine::{IsolatedMachine, Switch};
use super::service::SYSTEMCTL;

const PAGE: &str = include_str!("../../../../docs/quick-start.md");
const IMAGE: &str = "docker.io/library/nginx:1.27";
const WELCOME_PAGE: &str = "the stand-in's welcome page";

/// The content of each `sh` code block, in order.
fn shell_blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0)
}

/// A machine that has the image, and looks as if systemd had booted it.
fn boot_with_stand_ins(switch: &Switch, number: u8) -> IsolatedMachine {
    let machine = switch.boot(number);
    oci::Image::new(IMAGE)
        .busybox(&find("busybox").unwrap())
        .unwrap()
        .file("/index.html", WELCOME_PAGE, 0o644)
        .command(&["/bin/httpd", "-f", "-p", "80", "-h", "/"])
        .write_to(&machine.path("nginx.tar"))
        .unwrap();
    fs::write(machine.path("bin/systemctl"), SYSTEMCTL).unwrap();
    let set_up = "chmod +x bin/systemctl
        rm -rf /etc/corten /etc/systemd/system/corten.service
        mkdir -p /run/systemd/system /etc/systemd/system /var/lib/corten/images
        mv nginx.tar /var/lib/corten/images";
    machine.sh(set_up).ok();
    machine
}

#[test]
fn the_quick_start_ends_with_an_application_behind_https_and_a_worker() {
    let Some(switch) = Switch::new() else { return };
    let [server, worker] = [1, 2].map(|number| boot_with_stand_ins(&switch, number));
    let sh = |script: &str| server.sh(&format!("unset KUBECONFIG\n{script}"));

    let mut blocks = shell_blocks(PAGE);
    // A release build takes too long for this test. `cargo xtask test --vm` installs the packages.
    assert_eq!(blocks.next(), Some("cargo xtask package\nsh target/packages/install.sh target/packages\n"));
    let mut response = None;
    let mut join_command = String::new();
    for block in blocks {
        step(block);
        if block.starts_with("curl ") {
            // A reader needs longer to type the request than the Ingress needs to start.
            response = Some(eventually("the application responds", || sh(block).is(WELCOME_PAGE)));
            assert!(block.contains("--cacert") && block.contains("https://"), "{block}");
        } else if block == "corten token create\n" {
            join_command = sh(block).ok().out;
        } else if block.starts_with("corten install join ") {
            let arguments = join_command.strip_prefix("corten join ").unwrap().trim();
            worker.sh(&block.replace("https://ADDRESS:6443 --token TOKEN", arguments)).ok();
        } else {
            sh(block).ok();
        }
    }
    assert!(response.is_some(), "the page has no request");

    step("the worker is Ready, as the page says");
    sh("corten kubectl wait node/node-2 --for=condition=Ready --timeout=110s").ok();

    step("plain HTTP is redirected, as the page says");
    sh("curl --include --header 'Host: web.example.com' http://127.0.0.1/")
        .ok()
        .has(&["https://web.example.com/"]);
}
