//! Fuzzes what a registry sends: layers, and indexes, manifests and configurations. Also image archives.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use image_store::manifest::{ConfigFile, Document, Platform};
use image_store::{Digest, Limits, Reference, names_in_archive, unpack_layer};

use crate::bounded;

/// Unpacks a layer, which must not touch the directory beside its root.
pub fn layer(bytes: &[u8]) {
    let limits =
        Limits { layer_bytes: 8 << 20, layer_files: 1000, zstd_window_bytes: 8 << 20, ..Limits::default() };
    let scratch = tempfile::tempdir().expect("a directory");
    let [root, outside, file] = ["root", "outside", "outside/file"].map(|name| scratch.path().join(name));
    [&root, &outside].into_iter().try_for_each(fs::create_dir).expect("created");
    fs::write(&file, "kept").expect("written");
    let status = || {
        [scratch.path(), &outside, &file].map(|path| {
            let it = fs::symlink_metadata(path).expect("it is still there");
            let names = fs::read_dir(path).map(Iterator::count).ok();
            (it.ino(), it.mode(), it.uid(), it.nlink(), it.len(), it.mtime(), it.ctime_nsec(), names)
        })
    };
    let (before, bytes) = (status(), with_checksums(bytes));
    let _ = bounded(|| unpack_layer(&bytes, &root, &limits));
    assert_eq!(status(), before, "the layer has left its root");
}

/// Reads an archive, which must leave no temporary file, and yield only normalized names.
pub fn archive(bytes: &[u8]) {
    let limits = Limits { archive_bytes: 8 << 20, zstd_window_bytes: 2 << 20, ..Limits::default() };
    let (scratch, bytes) = (tempfile::tempdir().expect("a directory"), with_checksums(bytes));
    for name in bounded(|| names_in_archive(&bytes, scratch.path(), &limits)).unwrap_or_default() {
        assert_eq!(name.parse::<Reference>().ok().map(|parsed| parsed.to_string()), Some(name));
    }
    assert_eq!(fs::read_dir(scratch.path()).expect("listed").count(), 0);
}

/// Repairs the checksums of tar headers, at which nearly every mutation would fail.
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for header in bytes.as_chunks_mut::<512>().0.iter_mut().filter(|block| &block[257..262] == b"ustar") {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    }
    bytes
}

pub fn manifest(bytes: &[u8]) {
    match bounded(|| Document::parse(bytes)) {
        Ok(Document::Index(entries)) => {
            let selected = Platform::host().select(&entries).ok().and_then(|entry| entry.platform.as_ref());
            assert!(
                selected
                    .is_none_or(|platform| matches!(platform.os.to_ascii_lowercase().as_str(), "" | "linux"))
            );
        }
        Ok(Document::Manifest(manifest)) => {
            let _ = manifest.check_media_types();
            // Digests become file names and parts of URLs.
            for digest in manifest.layers.iter().map(|layer| layer.digest) {
                assert_eq!(digest.to_string().parse::<Digest>().ok(), Some(digest));
            }
        }
        Err(_) => {}
    }
    if let Ok(file) = bounded(|| ConfigFile::parse(bytes.to_vec(), 1)) {
        assert_eq!((file.id, file.diff_ids.len()), (Digest::of(bytes), 1));
    }
    if let Some(name) = str::from_utf8(bytes).ok().and_then(|text| text.parse::<Reference>().ok()) {
        assert_eq!(name.to_string().parse::<Reference>().ok(), Some(name), "normalized twice");
    }
}
