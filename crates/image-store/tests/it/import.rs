//! Archives, names, and the CRI's view of them.

use std::fs;

use cri::v1::{self, image_service_server::ImageService as _};
use image_store::{Digest, ImageService};
use serde_json::json;
use tonic::{Code, Request};

use crate::support::containerd::Containerd;
use crate::support::images::{Tar, TestImage, gzip, zstd};
use crate::support::{Node, assert_fails, mount};

#[tokio::test]
async fn each_form_of_archive_is_imported() {
    let Some(node) = Node::new() else { return };
    let (store, image) = (node.open().await, TestImage::named("a"));
    let manifest = json!([{"Config": "c", "repoTags": ["r.test/a:1"], "layers": ["b/layer.tar"]}]);
    let linked = Tar::new().symlink("b/layer.tar", "../a/layer.tar").file("a/layer.tar", &image.layers[0]);
    let linked = linked.file("c", image.config_bytes()).file("manifest.json", manifest.to_string());
    let only_a_tag = format!("docker.io/library/import-{}:v1", &image.id()[7..19]);
    for (archive, name) in [
        (image.docker_archive("a"), "docker.io/library/a:latest"),
        (gzip(&image.docker_archive("r.test/a:1")), "r.test/a:1"),
        (zstd(&image.oci_archive("r.test/a:1")), "r.test/a:1"),
        (image.oci_archive("v1"), &only_a_tag),
        (linked.bytes(), "r.test/a:1"),
        (oci::Image::new("r.test/b:1").file("/name", "a", 0o644).to_bytes(), "r.test/b:1"),
    ] {
        assert_eq!(node.import(&store, &archive).await.unwrap(), [name]);
        assert_eq!(fs::read(mount(&store, "key", name).await.join("name")).unwrap(), b"a");
        store.remove_rootfs("key").await.unwrap();
        store.remove(name).await.unwrap();
        assert!(node.stored("layers").is_empty() && node.stored("tmp").is_empty());
    }
}

#[tokio::test]
async fn a_bad_archive_is_explained() {
    let Some(node) = Node::new() else { return };
    let (store, image) = (node.open().await, TestImage::named("a"));
    let (whole, mut changed) = (gzip(&image.docker_archive("a")), image.oci_archive("a:1"));
    // The time in the layer's gzip header, which only its digest covers.
    let layer = changed.windows(image.layers[0].len()).position(|bytes| bytes == image.layers[0]).unwrap();
    changed[layer + 4] ^= 1;
    let with_manifest = |manifest: &str| Tar::new().file("manifest.json", manifest).bytes();
    for (archive, words) in [
        (Vec::new(), "the file is empty"),
        (b"docker.io/library/busybox:1\n".to_vec(), "not a tar archive"),
        (b"\xfd7zXZ\0\0".to_vec(), "compressed with xz"),
        (whole[..whole.len() - 9].to_vec(), "gzip data is damaged"),
        (Tar::new().file("bin/sh", "").bytes(), "neither manifest.json nor index.json"),
        (with_manifest("[]"), "no named image"),
        (with_manifest(r#"[{"Config": "../../etc/hostname"}]"#), "lacks the file"),
        (image.docker_archive("A"), "invalid reference format"),
        (changed, "wrong digest"),
    ] {
        assert_fails(node.import(&store, &archive).await, words);
        assert!(store.list().is_empty());
    }
}

#[tokio::test]
async fn what_containerd_exports_is_imported() {
    let Some(node) = Node::new() else { return };
    let containerd = Containerd::start(&node).await;
    oci::Image::new("r.test/a:1").file("/name", "a", 0o644).write_to(&node.path("in.tar")).unwrap();
    containerd.ctr(&["images", "import", "--no-unpack", "in.tar"]);
    let (id, by_digest) = (Digest::of(b"id").to_string(), format!("r.test/a@{}", Digest::of(b"index")));
    containerd.ctr(&["images", "tag", "r.test/a:1", &id, &by_digest]);
    containerd.ctr(&["images", "export", "out.tar", "r.test/a:1", &id, &by_digest]);

    let store = node.open().await;
    assert_eq!(store.import(&node.path("out.tar")).await.unwrap(), ["r.test/a:1", &by_digest]);
    assert_eq!((store.list().len(), &store.list()[0].repo_digests), (1, &vec![by_digest]));
    assert_eq!(fs::read(mount(&store, "key", "r.test/a:1").await.join("name")).unwrap(), b"a");
}

#[tokio::test]
async fn names_move_and_the_image_service_reports_them() {
    let Some(mut node) = Node::new() else { return };
    node.config.pinned = vec!["pause".into()];
    let (old, mut new) = (TestImage::named("old"), TestImage::named("new"));
    new.config["config"]["User"] = json!("web:web");
    let store = node.open().await;
    for (image, name) in [(&old, "a"), (&old, "pause"), (&old, "b"), (&new, "a"), (&new, "c")] {
        node.import(&store, &image.docker_archive(name)).await.unwrap();
    }
    store.untag("b").await.unwrap();
    drop(store);

    let service = ImageService::new(node.open().await, || 42);
    let spec = |name: &str| Some(v1::ImageSpec { image: name.into(), ..Default::default() });
    let status = async |name: &str| {
        let request = Request::new(v1::ImageStatusRequest { image: spec(name), verbose: true });
        service.image_status(request).await.unwrap().into_inner()
    };
    let (first, second) = (status(&old.id()[7..20]).await.image.unwrap(), status("a").await.image.unwrap());
    assert_eq!(
        (first.repo_tags.join(" "), first.uid.unwrap().value, first.pinned),
        ("docker.io/library/pause:latest".into(), 7, true)
    );
    assert_eq!(
        (second.id, second.repo_tags.len(), second.uid, second.username.as_str()),
        (new.id(), 2, None, "web")
    );
    assert_eq!(status("a").await.info["info"], json!({"imageSpec": new.config}).to_string());
    for name in ["c", "c", "not a name"] {
        service.remove_image(Request::new(v1::RemoveImageRequest { image: spec(name) })).await.unwrap();
    }
    assert_eq!(status("a").await.image, None);
    let listed = service.list_images(Request::new(Default::default())).await.unwrap().into_inner().images;
    assert_eq!(Vec::from_iter(listed.into_iter().map(|image| image.id)), [old.id()]);
    let usage = service
        .image_fs_info(Request::new(Default::default()))
        .await
        .unwrap()
        .into_inner()
        .image_filesystems
        .remove(0);
    assert_eq!((usage.timestamp, usage.inodes_used.unwrap().value), (42, 2));
    let pull =
        service.pull_image(Request::new(v1::PullImageRequest { image: spec("A"), ..Default::default() }));
    assert_eq!(pull.await.unwrap_err().code(), Code::InvalidArgument);
}
