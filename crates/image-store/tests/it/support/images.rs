//! Builds layers, images and archives.

use std::io::Write as _;

use image_store::Digest;
use serde_json::{Value, json};
use tar::EntryType;

pub const MODIFIED: i64 = 1_000_000_000;
pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// A tar file. Names are written as they are, however malformed.
pub struct Tar(tar::Builder<Vec<u8>>);

impl Tar {
    pub fn new() -> Tar {
        Tar(tar::Builder::new(Vec::new()))
    }

    pub fn entry(
        mut self,
        kind: EntryType,
        path: &str,
        content: &[u8],
        change: impl FnOnce(&mut tar::Header),
    ) -> Tar {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_mtime(MODIFIED as u64);
        header.set_size(content.len() as u64);
        change(&mut header);
        header.set_cksum();
        self.0.append(&header, content).unwrap();
        self
    }

    pub fn file(self, path: &str, content: impl AsRef<[u8]>) -> Tar {
        self.entry(EntryType::Regular, path, content.as_ref(), |_| {})
    }

    pub fn directory(self, path: &str, mode: u32, uid: u64) -> Tar {
        self.entry(EntryType::Directory, path, b"", |header| {
            header.set_mode(mode);
            header.set_uid(uid);
        })
    }

    pub fn symlink(self, path: &str, target: &str) -> Tar {
        self.entry(EntryType::Symlink, path, b"", |header| header.set_link_name_literal(target).unwrap())
    }

    pub fn hard_link(self, path: &str, target: &str) -> Tar {
        self.entry(EntryType::Link, path, b"", |header| header.set_link_name_literal(target).unwrap())
    }

    /// For the next entry.
    pub fn pax(mut self, records: &[(&str, &[u8])]) -> Tar {
        self.0.append_pax_extensions(records.iter().copied()).unwrap();
        self
    }

    pub fn bytes(self) -> Vec<u8> {
        self.0.into_inner().unwrap()
    }
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Two frames with a skippable one between them.
pub fn zstd(bytes: &[u8]) -> Vec<u8> {
    let frame = |part: &[u8]| zstd::encode_all(part, 1).unwrap();
    let (first, second) = bytes.split_at(bytes.len() / 3);
    [frame(first), vec![0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 9, 9], frame(second)].concat()
}

/// Bytes that do not compress.
pub fn noise(length: usize) -> Vec<u8> {
    let mut state = length as u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((state >> 32) as u32).to_le_bytes()
    };
    (0..length / 4).flat_map(|_| next()).collect()
}

pub fn descriptor(media_type: &str, bytes: &[u8]) -> Value {
    json!({"mediaType": media_type, "digest": Digest::of(bytes), "size": bytes.len()})
}

#[derive(Clone)]
pub struct TestImage {
    pub config: Value,
    /// As they are transferred.
    pub layers: Vec<Vec<u8>>,
}

impl TestImage {
    /// With gzip layers.
    pub fn new(layers: impl IntoIterator<Item = Tar>) -> TestImage {
        TestImage::compressed(layers, gzip)
    }

    pub fn compressed(layers: impl IntoIterator<Item = Tar>, compress: fn(&[u8]) -> Vec<u8>) -> TestImage {
        let layers = Vec::from_iter(layers.into_iter().map(Tar::bytes));
        let diff_ids = Vec::from_iter(layers.iter().map(|layer| Digest::of(layer)));
        TestImage {
            config: json!({"os": "linux", "config": {"User": "7:8"}, "rootfs": {"type": "layers", "diff_ids": diff_ids}}),
            layers: layers.iter().map(|layer| compress(layer)).collect(),
        }
    }

    /// One layer with the file `name`.
    pub fn named(content: &str) -> TestImage {
        TestImage::new([Tar::new().file("name", content)])
    }

    pub fn config_bytes(&self) -> Vec<u8> {
        self.config.to_string().into_bytes()
    }

    pub fn id(&self) -> String {
        Digest::of(&self.config_bytes()).to_string()
    }

    pub fn manifest(&self, media_type: &str) -> Vec<u8> {
        let (config, layer) = match media_type {
            OCI_MANIFEST => {
                ("application/vnd.oci.image.config.v1+json", "application/vnd.oci.image.layer.v1.tar+gzip")
            }
            _ => (
                "application/vnd.docker.container.image.v1+json",
                "application/vnd.docker.image.rootfs.diff.tar.gzip",
            ),
        };
        let layers = Vec::from_iter(self.layers.iter().map(|bytes| descriptor(layer, bytes)));
        let config = descriptor(config, &self.config_bytes());
        json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers})
            .to_string()
            .into_bytes()
    }

    pub fn docker_archive(&self, name: &str) -> Vec<u8> {
        let paths = Vec::from_iter((0..self.layers.len()).map(|index| format!("{index}/layer.tar")));
        let manifest = json!([{"Config": "config.json", "RepoTags": [name], "Layers": paths}]);
        let layers =
            paths.iter().zip(&self.layers).fold(Tar::new(), |tar, (path, layer)| tar.file(path, layer));
        layers.file("config.json", self.config_bytes()).file("manifest.json", manifest.to_string()).bytes()
    }

    pub fn oci_archive(&self, name: &str) -> Vec<u8> {
        let documents = [self.manifest(OCI_MANIFEST), self.config_bytes()];
        let mut entry = descriptor(OCI_MANIFEST, &documents[0]);
        entry["annotations"] = json!({"org.opencontainers.image.ref.name": name});
        let add =
            |tar: Tar, blob: &Vec<u8>| tar.file(&format!("./blobs/sha256/{}", Digest::of(blob).hex()), blob);
        let blobs = documents.iter().chain(&self.layers).fold(Tar::new(), add);
        let index = json!({"schemaVersion": 2, "manifests": [entry]});
        blobs
            .file("index.json", index.to_string())
            .file("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)
            .bytes()
    }
}
