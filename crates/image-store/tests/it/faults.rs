//! Pulls through a proxy that breaks or changes responses, and onto a full disk.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use image_store::Digest;

use crate::support::http::{Message, Server};
use crate::support::images::{Tar, TestImage, noise};
use crate::support::registry::Registry;
use crate::support::{Node, assert_fails, mount, wait_until};

const SIZE: usize = 1 << 20;

/// A registry with the image `app:1`, and the digest of its layer.
async fn registry(node: &Node) -> (Registry, String) {
    let (registry, image) =
        (Registry::plain(node).await, TestImage::new([Tar::new().file("big", noise(SIZE))]));
    registry.push("app:1", &image);
    (registry, Digest::of(&image.layers[0]).to_string())
}

fn app(server: &Server) -> String {
    format!("{}/app:1", server.address)
}

fn ranges(server: &Server, layer: &str) -> Vec<String> {
    server.requests(layer).iter().map(|request| request.header("range").to_owned()).collect()
}

/// Changes the responses for one blob. `change` also gets the number of the request.
fn on_blob(
    registry: &Registry,
    blob: &str,
    change: impl Fn(usize, &mut Message) + Send + Sync + 'static,
) -> Server {
    let (blob, count) = (blob.to_owned(), AtomicUsize::new(0));
    registry.proxy(move |request, response| {
        if request.line.contains(&blob) {
            change(count.fetch_add(1, Ordering::Relaxed), response);
        }
    })
}

#[tokio::test]
async fn a_broken_transfer_is_resumed() {
    let Some(mut node) = Node::new() else { return };
    node.config.limits.stall_timeout = Duration::from_secs(3);
    let (store, (registry, layer)) = (node.open().await, registry(&node).await);
    let whole = Message::new(format!("GET /v2/app/blobs/{layer}"), "").send(&registry.address);
    let proxy = on_blob(&registry, &layer, move |number, response| match number {
        0 => response.cut_at = Some(1000),
        1 => *response = Message::status(502),
        2 => (response.cut_at, response.stalls) = (Some(2000), true),
        // It ignores the range.
        3 => *response = Message { cut_at: Some(500_000), ..whole.clone() },
        _ => {}
    });
    store.pull(&app(&proxy), None).await.unwrap();
    assert_eq!(ranges(&proxy, &layer), ["", "bytes=1000-", "bytes=1000-", "bytes=3000-", "bytes=500000-"]);
    assert!(fs::read(mount(&store, "a", &app(&proxy)).await.join("big")).unwrap() == noise(SIZE));

    let proxy =
        on_blob(&registry, "manifests", |number, response| response.cut_at = (number == 0).then_some(10));
    store.pull(&app(&proxy), None).await.unwrap();
}

#[tokio::test]
async fn the_next_pull_resumes_one_that_was_cancelled_or_gave_up() {
    let Some(node) = Node::new() else { return };
    let (store, (registry, layer)) = (node.open().await, registry(&node).await);
    let proxy = on_blob(&registry, &layer, |number, response| match number {
        0 => (response.cut_at, response.stalls) = (Some(400_000), true),
        1..=4 => response.cut_at = Some(0),
        _ => {}
    });
    let name = app(&proxy);
    tokio::select! {
        result = store.pull(&name, None) => panic!("{result:?}"),
        () = wait_until("progress", || store.downloads().get(&layer).is_some_and(|download| download.done == 400_000)) => {}
    }
    assert!(store.downloads().is_empty());
    assert_fails(store.pull(&name, None).await, "failed to do request");
    assert!(store.list().is_empty() && node.stored("layers").is_empty());

    // As after a power cut.
    let partial = node.config.root.join("downloads").join(&node.stored("downloads")[0]);
    fs::write(partial, vec![0; 400_000]).unwrap();
    store.pull(&name, None).await.unwrap();
    assert_eq!(ranges(&proxy, &layer)[4..], ["bytes=400000-", "bytes=400000-", ""]);
    assert!(node.stored("downloads").is_empty());
}

#[tokio::test]
async fn what_a_failed_pull_leaves_is_collected_later() {
    let Some(node) = Node::new() else { return };
    let (store, (registry, layer)) = (node.open().await, registry(&node).await);
    let proxy = on_blob(&registry, &layer, |number, response| {
        response.cut_at = Some(if number == 0 { 1000 } else { 0 })
    });
    assert_fails(store.pull(&app(&proxy), None).await, "failed to do request");
    assert_eq!(node.stored("downloads").len(), 1);
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(3601)).await;
    tokio::time::resume();
    wait_until("it is collected", || node.stored("downloads").is_empty()).await;
}

#[tokio::test]
async fn wrong_content_is_refused_and_leaves_nothing() {
    let Some(node) = Node::new() else { return };
    let (store, (registry, layer)) = (node.open().await, registry(&node).await);
    let resize = |response: &mut Message, size| {
        response.body.resize(size, b' ');
        response.headers.remove("content-length");
    };
    for (proxy, words) in [
        (on_blob(&registry, &layer, |_, response| response.body[0] ^= 1), "wrong digest"),
        (on_blob(&registry, &layer, |_, response| response.body[4] ^= 1), "wrong digest"),
        (on_blob(&registry, &layer, |_, response| response.body[SIZE / 2] ^= 1), "wrong digest"),
        (on_blob(&registry, "blobs", |_, response| response.body[5] ^= 1), "configuration: wrong digest"),
        (on_blob(&registry, "manifests", |_, response| response.body[5] ^= 1), "wrong manifest digest"),
        (
            on_blob(&registry, "manifests", move |_, response| resize(response, 9 << 20)),
            "larger than 8388608 bytes",
        ),
        (
            on_blob(&registry, "manifests", |_, response| {
                *response = Message::new("HTTP/1.1 200 OK", "<html>")
            }),
            "invalid manifest",
        ),
        (
            on_blob(&registry, "manifests", |_, response| *response = Message::status(429)),
            "429 Too Many Requests",
        ),
    ] {
        assert_fails(store.pull(&app(&proxy), None).await, words);
        assert!(
            store.list().is_empty()
                && node.stored("layers").is_empty()
                && node.stored("downloads").is_empty()
        );
    }
    let forged = TestImage { layers: TestImage::named("forged").layers, ..TestImage::named("real") };
    registry.push("forged:1", &forged);
    assert_fails(store.pull(&format!("{}/forged:1", registry.address), None).await, "wrong diff ID");
    assert!(node.stored("layers").is_empty());
}

#[tokio::test]
async fn a_full_disk_fails_the_pull_and_space_can_be_freed() {
    let Some(node) = Node::new() else { return };
    let (registry, _) = registry(&node).await;
    fs::create_dir(&node.config.root).unwrap();
    linux::mount::tmpfs(&node.config.root, Some(3 * SIZE as u64), 0o700).unwrap();
    let (store, name, ballast) =
        (node.open().await, format!("{}/app:1", registry.address), node.config.root.join("ballast"));
    node.run(&store, "small", &TestImage::named("small")).await;
    let archive = TestImage::new([Tar::new().file("big", noise(SIZE))]).docker_archive("big");
    let layers = [4, 8, 12].map(|more| Tar::new().file("big", noise(SIZE / 2 + more)));
    registry.push("parallel:1", &TestImage::new(layers));
    for taken in [7, 11] {
        fs::write(&ballast, vec![1; taken * SIZE / 4]).unwrap();
        assert_fails(
            store.pull(&format!("{}/parallel:1", registry.address), None).await,
            "No space left on device",
        );
        assert_eq!((node.stored("layers").len(), node.stored("downloads").len()), (1, 0));
        assert_fails(store.pull(&name, None).await, "No space left on device");
        assert_fails(node.import(&store, &archive).await, "No space left on device");
        assert_eq!(
            (store.list().len(), node.stored("layers").len(), node.stored("downloads").len()),
            (1, 1, 0)
        );
    }
    assert!(fs::write(&ballast, vec![1; 3 * SIZE]).is_err());
    drop(store);
    let store = node.open().await;
    store.remove("small").await.unwrap();
    store.remove_rootfs("small").await.unwrap();
    fs::remove_file(ballast).unwrap();
    store.pull(&name, None).await.unwrap();
}
