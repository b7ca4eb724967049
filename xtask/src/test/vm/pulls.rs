//! Power cuts while the built-in runtime pulls an image from a registry in the guest.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::Scenario;
use super::bare_cluster as bare;
use super::guest::{Guest, eventually};
use crate::packages;

const REGISTRY: &str = "127.0.0.1:5000";
const FILES: usize = 400;
const CONFIG: &str =
    "{version: 0.1, storage: {filesystem: {rootdirectory: /var/tmp/registry}}, http: {addr: 127.0.0.1:5000}}";

/// When the power is cut, as a share of the time that a whole pull takes.
const CUTS: [f64; 2] = [0.5, 0.9];

pub fn power_cuts(Scenario { guest, .. }: &Scenario) -> Result<()> {
    bare::start(
        guest,
        &format!("corten install --runtime builtin --registry-mirror {REGISTRY}=http://{REGISTRY}"),
    )?;
    start_registry(guest)?;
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
        start_registry(guest)?;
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
            start_registry(guest)?;
            pull(round)?;
        }
        ensure_whole(guest, &name(round))?;
    }
    guest.sh("systemctl stop test-registry || true; rm -r /var/tmp/registry /var/tmp/registry.yaml")?;
    bare::remove(guest)
}

fn start_registry(guest: &Guest) -> Result<()> {
    guest.sh(&format!(
        "echo '{CONFIG}' >/var/tmp/registry.yaml; systemctl is-active test-registry ||
         systemd-run --collect --unit test-registry docker-registry serve /var/tmp/registry.yaml"
    ))?;
    eventually("the registry responds", || guest.sh(&format!("curl -sSf http://{REGISTRY}/v2/"))).map(drop)
}

fn cut_and_boot(guest: &Guest) -> Result<()> {
    guest.cut_power()?;
    guest.start()?;
    super::shutdown::wait_for_the_service(guest)
}

fn hex_digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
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
    let (config, layer) = image.file("/sums", sums, 0o644).blobs();
    let describe = |kind: &str, blob: &[u8]| {
        json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "size": blob.len(),
            "digest": format!("sha256:{}", hex_digest(blob))})
    };
    let manifest = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": describe("config.v1+json", &config), "layers": [describe("layer.v1.tar", &layer)]});
    let blobs = tempfile::tempdir()?;
    for blob in [&config, &layer] {
        std::fs::write(blobs.path().join(hex_digest(blob)), blob)?;
    }
    guest.put(blobs.path(), "/var/tmp/blobs")?;
    let upload = format!(
        "cd /var/tmp/blobs; url=http://{REGISTRY}/v2/cut
         for blob in *; do
           place=$(curl -sSf -X POST -w '%header{{location}}' $url/blobs/uploads/)
           curl -sSf -T - \"$place&digest=sha256:$blob\" <$blob
         done
         curl -sSf -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' -d '{manifest}' $url/manifests/{round}
         rm -r /var/tmp/blobs"
    );
    guest.sh(&upload).map(drop)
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
