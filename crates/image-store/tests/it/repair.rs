//! A new pull or import repairs a damaged layer, whatever still uses it.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use image_store::Snapshotter;

use crate::support::http::Server;
use crate::support::images::{Tar, TestImage};
use crate::support::mock_registry::MockRegistry;
use crate::support::{Node, SNAPSHOTTERS, mount, names};

fn image() -> TestImage {
    TestImage::new([Tar::new().file("marker", "intact").file("other", "kept").symlink("link", "marker")])
}

fn layer(node: &Node) -> PathBuf {
    node.config.root.join("layers").join(&node.stored("layers")[0])
}

fn describe(root: &Path) -> String {
    let (marker, link) = (root.join("marker"), fs::read_link(root.join("link")));
    format!(
        "{:?} {:?} {:?} {link:?}",
        names(root),
        fs::read_to_string(&marker),
        marker.metadata().map(|it| it.mode())
    )
}

#[tokio::test]
async fn an_import_repairs_any_damage_and_leaves_an_intact_layer_alone() {
    let damages: [fn(&Path); 6] = [
        |files| fs::write(files.join("marker"), "intakt").unwrap(),
        |files| fs::remove_file(files.join("marker")).unwrap(),
        |files| fs::write(files.join("added"), "").unwrap(),
        |files| fs::set_permissions(files.join("marker"), fs::Permissions::from_mode(0o1)).unwrap(),
        |files| {
            fs::remove_file(files.join("link")).unwrap();
            std::os::unix::fs::symlink("other", files.join("link")).unwrap();
        },
        |files| fs::remove_dir_all(files.parent().unwrap()).unwrap(),
    ];
    for snapshotter in SNAPSHOTTERS {
        let Some(node) = Node::with(snapshotter) else { return };
        let store = node.open().await;
        let intact = describe(&node.run(&store, "first", &image()).await);
        let files = layer(&node).join("fs");
        let inode = files.metadata().unwrap().ino();
        node.run(&store, "again", &image()).await;
        assert_eq!(
            (files.metadata().unwrap().ino(), names(&layer(&node).join("replaced")).len()),
            (inode, 0)
        );
        for (number, damage) in damages.iter().enumerate() {
            damage(&files);
            assert_eq!(
                describe(&node.run(&store, &format!("new-{number}"), &image()).await),
                intact,
                "{number}"
            );
        }
    }
}

#[tokio::test]
async fn a_pull_after_a_removal_repairs_and_an_old_container_keeps_its_files() {
    let Some(node) = Node::with(Snapshotter::Overlay) else { return };
    let registry = MockRegistry::of(&image());
    let server = Server::start(move |request| registry.respond(request));
    let name = format!("{}/app:1", server.address);
    let downloads = || server.requests(&image_store::Digest::of(&image().layers[0]).hex()).len();
    let store = node.open().await;
    store.pull(&name, None).await.unwrap();
    let old = mount(&store, "old", &name).await;
    fs::write(layer(&node).join("fs/marker"), "damaged").unwrap();
    store.pull(&name, None).await.unwrap();
    assert_eq!(downloads(), 1, "a pull of an unchanged image downloads nothing");

    store.remove(&name).await.unwrap();
    drop(store);
    let store = node.open().await;
    store.pull(&name, None).await.unwrap();
    let new = mount(&store, "new", &name).await;
    assert_eq!((fs::read(new.join("marker")).unwrap(), downloads()), (b"intact".to_vec(), 2));
    store.remove_rootfs("new").await.unwrap();

    drop(store);
    let store = node.open().await;
    assert_eq!(fs::read(old.join("other")).unwrap(), b"kept");
    mount(&store, "later", &name).await;
    store.remove_rootfs("old").await.unwrap();
    assert_eq!(names(&layer(&node).join("replaced")), [""; 0]);
}
