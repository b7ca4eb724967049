//! The life of a root file system, and garbage collection.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Stdio};
use std::sync::Arc;

use image_store::{RootfsOptions, Snapshotter, Store, Usage, UserNamespace};
use nix::mount::MsFlags;

use crate::support::images::{Tar, TestImage, noise};
use crate::support::registry::Process;
use crate::support::{Node, SNAPSHOTTERS, assert_fails, mount, names, wait_until};

#[tokio::test]
async fn a_rootfs_keeps_its_changes_and_its_layers_until_it_is_removed() {
    let base = || Tar::new().file("base", "base");
    for node in SNAPSHOTTERS.into_iter().filter_map(Node::with) {
        let store = node.open().await;
        let root = node.run(&store, "a", &TestImage::new([base(), Tar::new().file("a", "")])).await;
        let other = node.run(&store, "b", &TestImage::new([base(), Tar::new().file("b", "")])).await;
        let (image, empty) = (store.image("a").unwrap(), store.rootfs_usage("a").await.unwrap());
        fs::write(root.join("base"), noise(1 << 20)).unwrap();
        assert_eq!(fs::read(other.join("base")).unwrap(), b"base");
        assert!(store.rootfs_usage("a").await.unwrap().bytes >= empty.bytes + 1_000_000);
        assert_eq!(mount(&store, "a", "a").await, root);
        assert!(linux::mount::mounts_below(&root).unwrap().len() <= 1);
        assert_fails(store.mount_rootfs("b", &image, RootfsOptions::default()).await, "another image");
        assert_fails(store.remove_rootfs("../layers").await, "not a valid key");

        store.remove("a").await.unwrap();
        store.unmount_rootfs("a").await.unwrap();
        drop(store);
        let store = node.open().await;
        store.remove_rootfs("b").await.unwrap();
        store.remove("b").await.unwrap();
        assert_eq!((store.rootfs_keys(), node.stored("layers").len()), (vec!["a".to_owned()], 2));
        assert_eq!(store.mount_rootfs("a", &image, RootfsOptions::default()).await.unwrap(), root);
        assert_eq!(
            (names(&root).join(" "), fs::read(root.join("base")).unwrap()),
            ("a base".into(), noise(1 << 20))
        );

        // A mount that has propagated from the container.
        fs::create_dir(root.join("volume")).unwrap();
        fs::create_dir_all(node.path("volume/data")).unwrap();
        linux::mount::bind(&node.path("volume"), &root.join("volume"), Default::default()).unwrap();
        for _ in 0..2 {
            store.remove_rootfs("a").await.unwrap();
        }
        assert!(node.path("volume/data").exists());
        assert_fails(store.mount_rootfs("a", &image, RootfsOptions::default()).await, "not found");
        assert!(node.stored("layers").is_empty() && node.stored("rootfs").is_empty());
        assert_eq!(
            (store.usage(), linux::mount::mounts_below(store.root()).unwrap()),
            (Usage::default(), vec![])
        );
    }
}

#[tokio::test]
async fn an_image_volume_is_read_only() {
    for node in SNAPSHOTTERS.into_iter().filter_map(Node::with) {
        let store = node.open().await;
        node.import(&store, &TestImage::named("a").docker_archive("a")).await.unwrap();
        let options = RootfsOptions { read_only: true, ..RootfsOptions::default() };
        let root = store.mount_rootfs("volume", &store.image("a").unwrap(), options).await.unwrap();
        assert_eq!(fs::read(root.join("name")).unwrap(), b"a");
        assert_eq!(fs::write(root.join("name"), "").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
        store.remove_rootfs("volume").await.unwrap();
        assert!(node.stored("rootfs").is_empty());
    }
}

#[tokio::test]
async fn the_most_layers_mount_from_a_directory_with_any_name() {
    let Some(mut node) = Node::with(Snapshotter::Overlay) else { return };
    // Flushing so many layers to a disk would be slow.
    node.config.root = node.path("a:b,c");
    fs::create_dir(&node.config.root).unwrap();
    linux::mount::tmpfs(&node.config.root, None, 0o700).unwrap();
    let image = TestImage::new(
        (0..180).map(|index| Tar::new().file(&format!("{index}"), "").file("top", format!("{index}"))),
    );
    let root = node.run(&node.open().await, "a", &image).await;
    assert_eq!((names(&root).len(), fs::read(root.join("top")).unwrap()), (181, b"179".to_vec()));
}

#[tokio::test]
async fn where_overlayfs_does_not_work_images_are_copied() {
    let Some(mut node) = Node::new() else { return };
    assert_eq!(node.open().await.snapshotter(), Snapshotter::Overlay);
    // The store is on overlayfs itself, as in a container.
    let [lower, upper, work, merged] = ["lower", "upper", "work", "merged"].map(|name| node.path(name));
    [&lower, &upper, &work, &merged].into_iter().try_for_each(fs::create_dir).unwrap();
    let options = format!(
        "lowerdir={},upperdir={},workdir={},volatile",
        lower.display(),
        upper.display(),
        work.display()
    );
    linux::mount::mount("overlay", &merged, "overlay", MsFlags::empty(), &options).unwrap();
    node.config.root = merged.join("store");
    let store = node.open().await;
    assert_eq!(store.snapshotter(), Snapshotter::Copy);
    let image = TestImage::new([Tar::new().file("a", "").file("b", ""), Tar::new().file(".wh.a", "")]);
    assert_eq!(names(&node.run(&store, "a", &image).await), ["b"]);
    drop(store);
    node.config.snapshotter = Snapshotter::Overlay;
    assert_fails(Store::open(node.config.clone()).await.map(drop), "remove all images");
}

#[tokio::test]
async fn a_user_namespace_gets_mapped_layers_or_else_a_copy() {
    let Some(node) = Node::with(Snapshotter::Overlay) else { return };
    let holder =
        Process(Command::new("unshare").args(["--user", "cat"]).stdin(Stdio::piped()).spawn().unwrap());
    let of_holder = |name: &str| format!("/proc/{}/{name}", holder.0.id());
    wait_until("it has unshared", || {
        fs::read_link(of_holder("ns/user")).ok() != fs::read_link("/proc/self/ns/user").ok()
    })
    .await;
    fs::write(of_holder("uid_map"), "0 100000 65536").unwrap();
    fs::write(of_holder("gid_map"), "0 200000 65536").unwrap();
    let store = node.open().await;
    let lower = Tar::new().directory("home", 0o700, 7).file("gone", "").file("opaque/old", "");
    let upper = Tar::new().file("home/file", "a").file(".wh.gone", "").file("opaque/.wh..wh..opq", "");
    node.import(&store, &TestImage::new([lower, upper]).docker_archive("a")).await.unwrap();
    // The kernel refuses to map by what is not a user namespace.
    for (key, fd, is_mount) in [("mapped", of_holder("ns/user"), true), ("copied", "/dev/null".into(), false)]
    {
        let mapping = |host_id| vec![cri::v1::IdMapping { host_id, container_id: 0, length: 65536 }];
        let fd = Arc::new(File::open(fd).unwrap().into());
        let user_namespace = Some(UserNamespace { uids: mapping(100_000), gids: mapping(200_000), fd });
        let options = RootfsOptions { user_namespace, ..RootfsOptions::default() };
        let root = store.mount_rootfs(key, &store.image("a").unwrap(), options).await.unwrap();
        fs::write(root.join("home/file"), "changed").unwrap();
        let owner = |path| fs::metadata(root.join(path)).map(|it| (it.uid(), it.gid())).unwrap();
        assert_eq!(
            [".", "home", "home/file", "opaque"].map(|path| owner(path).0),
            [100_000, 100_007, 100_000, 100_000]
        );
        assert_eq!((owner("opaque").1, owner("..")), (200_000, (0, 200_000)));
        assert_eq!((names(&root).join(" "), names(&root.join("opaque")).len()), ("home opaque".into(), 0));
        assert_eq!(linux::mount::mounts_below(store.root()).unwrap().len(), usize::from(is_mount));
        store.remove_rootfs(key).await.unwrap();
    }
    assert_eq!(names(&mount(&store, "plain", "a").await.join("home")), ["file"]);
}
