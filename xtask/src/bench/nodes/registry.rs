//! A large image, and a registry on loopback that serves it.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::cluster::{Cluster, retry};
use crate::bench::testbed::Process;
use crate::packages;
use crate::run::{command, output};

pub const IMAGE: &str = "bench.local/large:1";
pub const URL: &str = "http://127.0.0.1:5000";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const LAYERS: usize = 4;
/// The files of a layer have these sizes in turn: about 100 kB on average, most of them small.
const FILE_SIZES: [usize; 10] = [300, 1000, 2000, 4000, 6000, 10_000, 20_000, 40_000, 120_000, 800_000];

/// Writes the manifest, and the blobs under their digests. The layers hold busybox and `megabytes` of files,
/// which are pieces of containerd's program, so that they compress as real ones do.
pub fn write_image(directory: &Path, megabytes: usize) -> Result<()> {
    let (content, mut offset) = (std::fs::read(packages::find("containerd")?)?, 0);
    let layer = |layer: usize| {
        let mut image = oci::Image::new(IMAGE);
        if layer == 0 {
            image = image.busybox(&packages::find("busybox")?)?;
        }
        let count = megabytes * 1_000_000 / LAYERS * FILE_SIZES.len() / FILE_SIZES.iter().sum::<usize>();
        for (index, size) in FILE_SIZES.into_iter().cycle().take(count).enumerate() {
            offset = if offset + size > content.len() { 0 } else { offset };
            let bytes = content.get(offset..offset + size).context("containerd's program is too small")?;
            image = image.file(&format!("/data/{layer}/{}/{index}", index / 20), bytes, 0o644);
            offset += size;
        }
        Ok(image)
    };
    write_layers(directory, (0..LAYERS).map(layer))
}

/// Writes the manifest and the blobs of an image that has the layer of each of these images.
pub fn write_layers(directory: &Path, images: impl Iterator<Item = Result<oci::Image>>) -> Result<()> {
    let (mut layers, mut diff_ids, mut config) = (Vec::new(), Vec::new(), Value::Null);
    for image in images {
        let (layer_config, tar) = image?.blobs();
        config = serde_json::from_slice(&layer_config)?;
        diff_ids.push(config["rootfs"]["diff_ids"][0].take());
        std::fs::write(directory.join("layer"), tar)?;
        output(command("gzip", &["--fast", "--force"]).arg(directory.join("layer")))?;
        layers.push(write_blob(directory, "layer.v1.tar+gzip", &std::fs::read(directory.join("layer.gz"))?)?);
        std::fs::remove_file(directory.join("layer.gz"))?;
    }
    config["rootfs"]["diff_ids"] = diff_ids.into();
    config["history"] = Value::Null;
    let config = write_blob(directory, "config.v1+json", config.to_string().as_bytes())?;
    let manifest =
        json!({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": layers});
    Ok(std::fs::write(directory.join("manifest"), manifest.to_string())?)
}

/// Returns the blob's descriptor.
fn write_blob(directory: &Path, media_type: &str, bytes: &[u8]) -> Result<Value> {
    let hash = hex::encode(Sha256::digest(bytes));
    let digest = format!("sha256:{hash}");
    std::fs::write(directory.join(&digest), bytes)?;
    Ok(
        json!({"mediaType": format!("application/vnd.oci.image.{media_type}"), "digest": digest, "size": bytes.len()}),
    )
}

/// Starts a registry, and pushes the image that [`write_image`] has written.
pub fn start(cluster: &Cluster, image: &Path) -> Result<Process> {
    let registry = serve(cluster)?;
    push(image, "large")?;
    // Otherwise a runtime that flushes its files would also pay for the registry's.
    output(&mut command("sync", &[]))?;
    Ok(registry)
}

/// Starts a registry at [`URL`].
pub fn serve(cluster: &Cluster) -> Result<Process> {
    spawn(cluster, "http", json!({"addr": URL.trim_start_matches("http://")}))
}

/// Starts a second registry with the same images. It speaks HTTP/2, and has the API server's certificate.
pub fn serve_tls(cluster: &Cluster, address: &str) -> Result<Process> {
    let tls =
        json!({"certificate": cluster.path("pki/apiserver.crt"), "key": cluster.path("pki/apiserver.key")});
    spawn(cluster, "https", json!({"addr": address, "tls": tls}))
}

fn spawn(cluster: &Cluster, scheme: &str, http: Value) -> Result<Process> {
    let url = format!("{scheme}://{}/v2/", http["addr"].as_str().unwrap_or_default());
    let config = json!({"version": "0.1", "http": http,
        "storage": {"filesystem": {"rootdirectory": cluster.path("registry")}}});
    let name = format!("registry-{scheme}");
    let file = cluster.path(&format!("{name}.yaml"));
    std::fs::write(&file, config.to_string())?;
    let registry = cluster.spawn(&name, &mut command("docker-registry", &["serve", &file]))?;
    retry(|| {
        output(&mut command("curl", &["-sSf", "--cacert", &cluster.path("pki/ca.crt"), &url])).map(drop)
    })?;
    Ok(registry)
}

/// Pushes the image in a directory as `NAME:1`.
pub fn push(image: &Path, name: &str) -> Result<()> {
    let curl =
        |args: &[&str]| output(command("curl", &["-sS", "--fail-with-body"]).args(args).current_dir(image));
    let manifest: Value = serde_json::from_slice(&std::fs::read(image.join("manifest"))?)?;
    let blobs = manifest["layers"].as_array().into_iter().flatten().chain([&manifest["config"]]);
    for digest in blobs.filter_map(|blob| blob["digest"].as_str()) {
        let headers = curl(&["-i", "-X", "POST", &format!("{URL}/v2/{name}/blobs/uploads/")])?;
        let location = headers.lines().find_map(|line| line.strip_prefix("Location: "));
        curl(&[
            "-T",
            digest,
            &format!("{}&digest={digest}", location.context("an upload has no location")?),
        ])?;
    }
    curl(&[
        "-T",
        "manifest",
        "-H",
        &format!("Content-Type: {MANIFEST_TYPE}"),
        &format!("{URL}/v2/{name}/manifests/1"),
    ])?;
    Ok(())
}
