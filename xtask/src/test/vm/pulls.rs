//! Power cuts while the built-in runtime pulls an image from a registry in the guest.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::Scenario;
use super::bare_cluster as bare;
use super::guest::{Guest, eventually};
use super::registry::{self, hex_digest};
use crate::packages;

const REGISTRY: &str = "127.0.0.1:5000";
const FILES: usize = 400;

/// When the power is cut, as a share of the time that a whole pull takes.
const CUTS: [f64; 2] = [0.5, 0.9];

pub fn power_cuts(Scenario { guest, .. }: &Scenario) -> Result<()> {
    bare::start(
        guest,
        &format!("corten install --runtime builtin --registry-mirror {REGISTRY}=http://{REGISTRY}"),
    )?;
    registry::start(guest)?;
    let name = |round: usize| format!("{REGISTRY}/cut:{round}");
    let pull = |round: usize| guest.sh(&format!("corten image pull {}", name(round)));
    let is_listed = |round: usize| anyhow::Ok(guest.sh("corten image ls")?.contains(&name(round)));
    (0..=CUTS.len()).try_for_each(|round| push(guest, round))?;
    guest.sh("sync")?;

    let begin = Instant::now();
    pull(0)?;
    let whole_pull = begin.elapsed();
    cut_and_boot(guest)?;
    ensure!(is_listed(0)?, "an image whose pull had succeeded is gone");
    ensure_whole(guest, &name(0))?;

    for (round, share) in (1..).zip(CUTS) {
        registry::start(guest)?;
        guest.sh(&format!("corten image pull {} </dev/null >/dev/null 2>&1 &", name(round)))?;
        std::thread::sleep(whole_pull.mul_f64(share));
        cut_and_boot(guest)?;
        let is_present = is_listed(round)?;
        println!(
            "    after a cut at {share} of a pull, the image is {}",
            if is_present { "listed" } else { "absent" }
        );
        if !is_present {
            // It may reuse what the cut has left.
            registry::start(guest)?;
            pull(round)?;
        }
        ensure_whole(guest, &name(round))?;
    }
    registry::remove(guest)?;
    bare::remove(guest)
}

fn cut_and_boot(guest: &Guest) -> Result<()> {
    guest.cut_power()?;
    guest.start()?;
    super::shutdown::wait_for_the_service(guest)
}

/// Pushes an image that shares no layer with another round's, and has the checksums of its files in `/sums`.
fn push(guest: &Guest, round: usize) -> Result<()> {
    let mut image = oci::Image::new("cut").busybox(&packages::find("busybox")?)?;
    let mut sums = String::new();
    for number in 0..FILES {
        let (path, text) =
            (format!("/file-{number}"), format!("file {number} of round {round}\n").repeat(2000));
        sums.push_str(&format!("{}  {path}\n", hex_digest(text.as_bytes())));
        image = image.file(&path, text, 0o644);
    }
    registry::push_image(guest, "cut", &round.to_string(), &image.file("/sums", sums, 0o644)).map(drop)
}

/// Runs a pod that verifies each file of the image, and may not pull it.
fn ensure_whole(guest: &Guest, image: &str) -> Result<()> {
    let (image, script) = (format!("--image={image}"), "sha256sum -c /sums | grep -c ': OK$'");
    guest.kubectl(&[
        "run",
        "verify",
        "--restart=Never",
        "--image-pull-policy=Never",
        &image,
        "--",
        "sh",
        "-c",
        script,
    ])?;
    eventually("the pod has ended", || {
        let phase = bare::field(guest, "pod/verify", "{.status.phase}")?;
        ensure!(
            phase == "Succeeded" || phase == "Failed",
            "it is {phase}: {}",
            bare::events(guest, "verify")?
        );
        Ok(())
    })?;
    let printed = guest.kubectl(&["logs", "verify"])?;
    ensure!(printed == FILES.to_string(), "{image}: of {FILES} files, these are intact: {printed}");
    guest.kubectl(&["delete", "pod", "verify"]).map(drop)
}
