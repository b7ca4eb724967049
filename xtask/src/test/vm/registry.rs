//! A registry in a guest, to which images and indexes are pushed.

use anyhow::Result;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::guest::{Guest, eventually};

pub const PORT: u16 = 5000;
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// Starts the registry unless it runs. It keeps its images over a boot.
pub fn start(guest: &Guest) -> Result<()> {
    let config = json!({"version": 0.1, "storage": {"filesystem": {"rootdirectory": "/var/tmp/registry"}},
        "http": {"addr": format!(":{PORT}")}});
    guest.sh(&format!(
        "echo '{config}' >/var/tmp/registry.yaml; systemctl is-active test-registry ||
         systemd-run --collect --unit test-registry docker-registry serve /var/tmp/registry.yaml"
    ))?;
    let probe = format!("curl -sSf http://127.0.0.1:{PORT}/v2/");
    eventually("the registry responds", || guest.sh(&probe)).map(drop)
}

pub fn remove(guest: &Guest) -> Result<()> {
    guest.sh("systemctl stop test-registry || true; rm -r /var/tmp/registry /var/tmp/registry.yaml").map(drop)
}

pub fn hex_digest(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn descriptor(media_type: &str, content: &[u8]) -> Value {
    json!({"mediaType": media_type, "size": content.len(), "digest": format!("sha256:{}", hex_digest(content))})
}

pub fn manifest(config: &[u8], layer: &[u8]) -> Value {
    json!({"schemaVersion": 2, "mediaType": MANIFEST,
        "config": descriptor("application/vnd.oci.image.config.v1+json", config),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", layer)]})
}

/// Returns the descriptor of the image's manifest.
pub fn push_image(guest: &Guest, repository: &str, tag: &str, image: &oci::Image) -> Result<Value> {
    let (config, layer) = image.blobs();
    let blobs = tempfile::tempdir()?;
    for blob in [&config, &layer] {
        std::fs::write(blobs.path().join(hex_digest(blob)), blob)?;
    }
    guest.put(blobs.path(), "/var/tmp/blobs")?;
    guest.sh(&format!(
        "cd /var/tmp/blobs
         for blob in *; do
           place=$(curl -sSf -X POST -w '%header{{location}}' http://127.0.0.1:{PORT}/v2/{repository}/blobs/uploads/)
           curl -sSf -T - \"$place&digest=sha256:$blob\" <$blob
         done
         rm -r /var/tmp/blobs"
    ))?;
    let manifest = manifest(&config, &layer);
    push_document(guest, repository, tag, &manifest)?;
    Ok(descriptor(MANIFEST, manifest.to_string().as_bytes()))
}

/// `manifests` are descriptors, each with a platform.
pub fn push_index(guest: &Guest, repository: &str, tag: &str, manifests: &[Value]) -> Result<()> {
    let media_type = "application/vnd.oci.image.index.v1+json";
    let index = json!({"schemaVersion": 2, "mediaType": media_type, "manifests": manifests});
    push_document(guest, repository, tag, &index)
}

fn push_document(guest: &Guest, repository: &str, tag: &str, document: &Value) -> Result<()> {
    let media_type = document["mediaType"].as_str().unwrap_or_default();
    let url = format!("http://127.0.0.1:{PORT}/v2/{repository}/manifests/{tag}");
    guest.sh(&format!("curl -sSf -X PUT -H 'Content-Type: {media_type}' -d '{document}' {url}")).map(drop)
}
