//! Generates an image's configuration, manifest and indexes, with keys in any case, duplicates and nulls.

use image_store::Digest;
use serde_json::json;

use super::random::Random;
use crate::support::images::{DOCKER_MANIFEST, OCI_MANIFEST, gzip, zstd};
use crate::support::mock_registry::MockRegistry;

const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";

/// The values are JSON already.
fn object(random: &mut Random, members: &[(&str, String)]) -> String {
    let mut written = Vec::new();
    for (key, value) in members {
        let key = match random.below(12) {
            0 | 1 => key.to_lowercase(),
            2 => key.to_uppercase(),
            3 => key.replace('s', "\\u017f"),
            _ => key.to_string(),
        };
        if random.one_in(10) {
            written.push(format!(r#""{key}": null"#));
        }
        written.push(format!(r#""{key}": {value}"#));
    }
    if random.one_in(6) {
        written.push(r#""unknown": [1e999, {"User": "0"}]"#.into());
    }
    format!("{{{}}}", written.join(", "))
}

fn quoted(text: impl ToString) -> String {
    json!(text.to_string()).to_string()
}

fn container_config(random: &mut Random) -> String {
    let strings = [r#""1000""#, r#""app:app""#, r#""""#, r#""/w\u00f6rk""#, r#""a\ud800b""#, "null"];
    let lists = [r#"["A=1", "B=2", "A=3"]"#, r#"["sh"]"#, r#"["", "\n"]"#, "[]", "null"];
    let labels = [r#"{"a": "1", "A": "2"}"#, r#"{"a": null, "b": "1", "b": "2"}"#, "{}", "null"];
    let volumes = [r#"{"/data": {}}"#, r#"{"/Data": null, "logs": {}}"#, "null"];
    let member = |_| {
        let keys =
            ["User", "User", "WorkingDir", "StopSignal", "Env", "Cmd", "Entrypoint", "Labels", "Volumes"];
        let key = random.pick(&keys);
        let values: &[&str] = match key {
            "Env" | "Cmd" | "Entrypoint" => &lists,
            "Labels" => &labels,
            "Volumes" => &volumes,
            _ => &strings,
        };
        (key, random.pick(values).to_owned())
    };
    let members = Vec::from_iter((0..8).map(member));
    object(random, &members)
}

fn config_file(random: &mut Random, layers: &[Vec<u8>]) -> String {
    let diff_ids = json!(Vec::from_iter(layers.iter().map(|layer| Digest::of(layer))));
    let rootfs = object(random, &[("type", quoted("layers")), ("diff_ids", diff_ids.to_string())]);
    let mut members = vec![
        ("architecture", quoted(oci::archive::architecture())),
        ("os", quoted("linux")),
        ("rootfs", rootfs),
    ];
    for _ in 0..random.pick(&[0, 1, 1, 1, 2]) {
        members.push(("config", container_config(random)));
    }
    let (key, value) = random.pick(&[("config", "null"), ("container_config", r#"{"User": "0"}"#)]);
    members.push((key, value.to_owned()));
    object(random, &members)
}

/// Stores the bytes, and returns the members of their descriptor.
fn add(registry: &mut MockRegistry, media_type: &str, bytes: &[u8]) -> Vec<(&'static str, String)> {
    let digest = registry.add(media_type, bytes);
    vec![("mediaType", quoted(media_type)), ("digest", quoted(digest)), ("size", bytes.len().to_string())]
}

fn manifest(
    random: &mut Random,
    registry: &mut MockRegistry,
    layers: &[Vec<u8>],
    media_type: &str,
) -> String {
    let is_docker = media_type == DOCKER_MANIFEST;
    let mut descriptors = Vec::new();
    for layer in layers {
        let (kind, blob) = match (is_docker, random.below(3)) {
            (true, 0) => ("docker.image.rootfs.diff.tar", layer.clone()),
            (true, 1) => ("docker.image.rootfs.diff.tar", gzip(layer)),
            (true, _) => ("docker.image.rootfs.diff.tar.gzip", gzip(layer)),
            (false, 0) => ("oci.image.layer.v1.tar", layer.clone()),
            (false, 1) => ("oci.image.layer.v1.tar+zstd", zstd(layer)),
            (false, _) => ("oci.image.layer.v1.tar+gzip", layer.chunks(3000).flat_map(gzip).collect()),
        };
        descriptors.push(object(random, &add(registry, &format!("application/vnd.{kind}"), &blob)));
    }
    if random.one_in(12) {
        descriptors.push(object(random, &add(registry, "application/vnd.in-toto+json", b"{}")));
    }
    let kind = if is_docker { "docker.container.image.v1+json" } else { "oci.image.config.v1+json" };
    let config = add(registry, &format!("application/vnd.{kind}"), config_file(random, layers).as_bytes());
    let mut members =
        vec![("config", object(random, &config)), ("layers", format!("[{}]", descriptors.join(",")))];
    members.extend((!random.one_in(8)).then(|| ("schemaVersion", "2".to_owned())));
    members.extend(random.one_in(2).then(|| ("mediaType", quoted(media_type))));
    object(random, &members)
}

/// An index with `own`, among entries for other platforms whose manifests the registry lacks.
fn index(random: &mut Random, mut own: Vec<(&'static str, String)>) -> String {
    let architecture = oci::archive::architecture();
    let platform = |random: &mut Random, os: &str, architecture: &str| {
        ("platform", object(random, &[("os", quoted(os)), ("architecture", quoted(architecture))]))
    };
    match random.below(5) {
        // containerd 1.6 cannot measure an image that has other entries beside one without a platform.
        0 => return format!(r#"{{"schemaVersion": 2, "manifests": [{}]}}"#, object(random, &own)),
        1 => own.push(platform(random, "Linux", &architecture.to_uppercase())),
        2 => own.push(platform(random, "linux", std::env::consts::ARCH)),
        _ => own.push(platform(random, "linux", architecture)),
    }
    let mut entries = vec![object(random, &own)];
    for (os, architecture) in [("windows", architecture), ("linux", "s390x"), ("unknown", "unknown")] {
        let mut other = add(&mut MockRegistry::default(), OCI_MANIFEST, os.as_bytes());
        other.push(platform(random, os, architecture));
        let position = random.below(entries.len() + 1);
        entries.insert(position, object(random, &other));
    }
    object(random, &[("schemaVersion", "2".into()), ("manifests", format!("[{}]", entries.join(",")))])
}

/// A registry that has the image under the tag `1`.
pub fn generate(random: &mut Random, layers: &[Vec<u8>]) -> MockRegistry {
    let (mut registry, mut media_type) =
        (MockRegistry::default(), random.pick(&[OCI_MANIFEST, DOCKER_MANIFEST]));
    let mut document = manifest(random, &mut registry, layers, media_type);
    for _ in 0..random.pick(&[0, 0, 1, 1, 2]) {
        document = index(random, add(&mut registry, media_type, document.as_bytes()));
        media_type = random.pick(&[OCI_INDEX, DOCKER_LIST]);
    }
    let digest = registry.add(media_type, document.as_bytes());
    registry.tag("1", digest);
    registry
}
