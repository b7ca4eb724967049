//! Pulls generated images with containerd and with the store, and compares the root file systems and the
//! parsed configurations. `CORTEN_SEED=N` runs one seed.
//!
//! The generators leave out the differences that `docs/compatibility/runtime.md` lists. The store may accept
//! what containerd refuses, but not the reverse.

mod documents;
mod layers;
mod random;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use cri::v1::image_service_client::ImageServiceClient;
use cri::v1::{ImageSpec, ImageStatusRequest, PullImageRequest};
use image_store::{Digest, ImageConfig, Store};
use nix::mount::MsFlags;
use nix::sys::stat::{Mode, umask};
use serde_json::Value;
use tonic::transport::{Channel, Endpoint};

use self::random::Random;
use crate::support::containerd::Containerd;
use crate::support::http::Server;
use crate::support::mock_registry::MockRegistry;
use crate::support::{Node, SNAPSHOTTERS, mount};

/// A later time is that of the unpacking, which a directory without an entry has.
const LATEST_GENERATED_TIME: i64 = 1_500_000_000;

/// Each file's description, and its time of modification.
type Tree = BTreeMap<PathBuf, (String, (i64, i64))>;

fn xattrs(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let (mut list, mut value) = ([0_u8; 1024], [0_u8; 1024]);
    let length = rustix::fs::llistxattr(path, &mut list).unwrap();
    let read = |name: &[u8]| {
        let length = rustix::fs::lgetxattr(path, name, &mut value).unwrap();
        (String::from_utf8_lossy(name).into_owned(), value[..length].to_vec())
    };
    list[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(read).collect()
}

fn read_tree(root: &Path) -> Tree {
    let (mut tree, mut first_links, mut pending) = (Tree::new(), BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(root).unwrap().to_owned();
        let Ok(it) = fs::symlink_metadata(&path) else {
            tree.insert(name, ("a whiteout that is listed".into(), (0, 0)));
            continue;
        };
        let mut text = format!("{:o} {}:{} {:?}", it.mode(), it.uid(), it.gid(), xattrs(&path));
        if it.is_dir() {
            let mut children =
                Vec::from_iter(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            children.sort();
            pending.extend(children);
        } else {
            let content = it.is_file().then(|| Digest::of(&fs::read(&path).unwrap()));
            let first = first_links.entry((it.dev(), it.ino())).or_insert(name.clone());
            text += &format!(" {content:?} {:?} {} inode of {first:?}", fs::read_link(&path).ok(), it.rdev());
        }
        tree.insert(name, (text, (it.mtime(), it.mtime_nsec())));
    }
    tree
}

fn differences(theirs: &Tree, ours: &Tree) -> Vec<String> {
    let differs = |path: &&PathBuf| match (theirs.get(*path), ours.get(*path)) {
        (Some(their), Some(our)) => {
            their.0 != our.0 || (their.1 != our.1 && their.1.0 <= LATEST_GENERATED_TIME)
        }
        // overlayfs lists containerd's whiteouts in a directory that only one layer has.
        (Some(their), None) => !their.0.contains("whiteout"),
        _ => true,
    };
    let paths = theirs.keys().chain(ours.keys().filter(|path| !theirs.contains_key(*path)));
    let describe =
        |path| format!("{path:?}\n  containerd {:?}\n  store      {:?}", theirs.get(path), ours.get(path));
    paths.filter(differs).map(describe).collect()
}

/// `written` is what containerd has parsed, in its own spelling.
fn config_of(written: &Value) -> ImageConfig {
    fn field<T: serde::de::DeserializeOwned + Default>(value: &Value) -> T {
        serde_json::from_value::<Option<T>>(value.clone()).unwrap().unwrap_or_default()
    }
    ImageConfig {
        user: field(&written["User"]),
        env: field(&written["Env"]),
        entrypoint: field(&written["Entrypoint"]),
        cmd: field(&written["Cmd"]),
        working_dir: field(&written["WorkingDir"]),
        stop_signal: field(&written["StopSignal"]),
        volumes: field::<BTreeMap<String, Value>>(&written["Volumes"]).into_keys().collect(),
        labels: field(&written["Labels"]),
    }
}

/// An image as a container would see it.
struct PulledImage {
    id: String,
    config: ImageConfig,
    tree: Tree,
}

async fn pull_with_containerd(
    containerd: &Containerd,
    client: &mut ImageServiceClient<Channel>,
    name: &str,
    target: &Path,
) -> Result<PulledImage, tonic::Status> {
    let image = Some(ImageSpec { image: name.into(), ..ImageSpec::default() });
    let pulled = client.pull_image(PullImageRequest { image: image.clone(), ..Default::default() }).await?;
    let status = client.image_status(ImageStatusRequest { image, verbose: true }).await.unwrap().into_inner();
    let info: Value = serde_json::from_str(&status.info["info"]).unwrap();
    fs::create_dir(target).unwrap();
    let mounts =
        containerd.ctr(&["snapshots", "prepare", "--mounts", name, info["chainID"].as_str().unwrap()]);
    let mounts: Value = serde_json::from_slice(&mounts).unwrap();
    let options: Vec<String> = serde_json::from_value(mounts[0]["Options"].clone()).unwrap();
    linux::mount::mount("overlay", target, "overlay", MsFlags::empty(), &options.join(",")).unwrap();
    let tree = read_tree(target);
    linux::mount::unmount(target).unwrap();
    Ok(PulledImage {
        id: pulled.into_inner().image_ref,
        config: config_of(&info["imageSpec"]["config"]),
        tree,
    })
}

async fn compare(store: &Store, name: &str, theirs: &PulledImage) -> Vec<String> {
    let image = match store.pull(name, None).await {
        Ok(image) => image,
        Err(error) => return vec![error.to_string()],
    };
    let mut found = differences(&theirs.tree, &read_tree(&mount(store, "key", name).await));
    if (&image.id, &image.config) != (&theirs.id, &theirs.config) {
        found.push(format!(
            "containerd {} {:?}\nstore      {} {:?}",
            theirs.id, theirs.config, image.id, image.config
        ));
    }
    store.remove_rootfs("key").await.unwrap();
    store.remove(name).await.unwrap();
    found
}

#[tokio::test]
async fn generated_images_are_the_same_as_with_containerd() {
    let Some(node) = Node::new() else { return };
    let count = if prerequisites::is_full_run() { 400 } else { 24 };
    let seeds =
        std::env::var("CORTEN_SEED").map_or(Vec::from_iter(0..count), |seed| vec![seed.parse().unwrap()]);
    // Flushing so many layers to a disk would be slow.
    linux::mount::tmpfs(&node.path(""), None, 0o700).unwrap();
    let containerd = Containerd::start(&node).await;
    let endpoint = Endpoint::from_shared(format!("unix://{}", containerd.socket.display())).unwrap();
    let mut client = ImageServiceClient::new(endpoint.connect().await.unwrap());
    // From here on, this thread and the store's have a umask that other tests do not share.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_FS).unwrap();
    let mut stores = Vec::new();
    for snapshotter in SNAPSHOTTERS {
        let config = image_store::Config {
            snapshotter,
            root: node.path(&format!("{snapshotter:?}")),
            ..node.config.clone()
        };
        stores.push(Store::open(config).await.unwrap());
    }
    let contents = Arc::new(Mutex::new(MockRegistry::default()));
    let served = contents.clone();
    let server = Server::start(move |request| served.lock().unwrap().respond(request));

    let (mut compared, mut failures) = (0, Vec::new());
    for seed in &seeds {
        let mut random = Random::new(*seed);
        let (layers, listing) = layers::generate(&mut random);
        *contents.lock().unwrap() = documents::generate(&mut random, &layers);
        umask(Mode::from_bits_truncate(random.pick(&[0, 0o022, 0o027, 0o077])));
        let (name, target) = (format!("{}/seed{seed}:1", server.address), node.path(&format!("seed{seed}")));
        let theirs = match pull_with_containerd(&containerd, &mut client, &name, &target).await {
            Ok(theirs) => theirs,
            Err(status) => {
                println!("seed {seed}: containerd refuses it: {}", status.message());
                continue;
            }
        };
        compared += 1;
        for store in &stores {
            let found = compare(store, &name, &theirs).await;
            if !found.is_empty() {
                failures.push(format!(
                    "seed {seed}, {:?}:\n{}\n{listing}",
                    store.snapshotter(),
                    found.join("\n")
                ));
            }
        }
    }
    println!("compared {compared} of {} images", seeds.len());
    assert!(failures.is_empty(), "{} differ:\n{}", failures.len(), failures.join("\n"));
    assert!(compared * 3 >= seeds.len() * 2, "containerd accepts only {compared} images");
}
