//! Pulls and imports of images with many layers, many files or a large layer, and a pull from far away.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::cluster::{Client, path};
use super::inputs::Files;
use super::run::{Run, Size, expect};
use crate::bench::nodes::cluster::sleeping_pod;
use crate::bench::nodes::registry;
use crate::packages;
use crate::run::{command, output};

const TLS_ADDRESS: &str = "127.0.0.1:5443";

struct Shape {
    layers: usize,
    files_per_layer: usize,
    mean_bytes: usize,
}

/// Writes the image into the directory `name`, pushes it, and archives it as `docker save` does.
fn publish(name: &str, shape: &Shape, files: &Files) -> Result<()> {
    let directory = path(name);
    std::fs::create_dir(&directory)?;
    let layer = |number: usize| {
        let files = files.generate(number, shape.files_per_layer, shape.mean_bytes);
        files.fold(oci::Image::new(name), |image, (path, bytes)| {
            image.file(&format!("/data/{number}/{path}"), bytes, 0o644)
        })
    };
    // Another image has this layer, as with a base image.
    let base =
        oci::Image::new(name).busybox(&packages::find("busybox")?)?.file("/www/index.html", "ok", 0o644);
    registry::write_layers(&directory, [base].into_iter().chain((0..shape.layers).map(layer)).map(Ok))?;
    registry::push(&directory, name)?;
    let manifest: Value = serde_json::from_slice(&std::fs::read(directory.join("manifest"))?)?;
    let layers =
        Value::from_iter(manifest["layers"].as_array().into_iter().flatten().map(|it| it["digest"].clone()));
    let entry = json!([{"Config": manifest["config"]["digest"], "RepoTags": [format!("imported.test/{name}:1")], "Layers": layers}]);
    std::fs::write(directory.join("manifest.json"), entry.to_string())?;
    output(command("tar", &["-cf", &format!("../{name}.tar"), "."]).current_dir(directory)).map(drop)
}

/// Times a command that stores an image. After the first time, a container counts the image's files.
fn store(
    run: &mut Run,
    client: &Client,
    (feature, size): (&str, &Size),
    (words, image): (&str, &str),
    shape: &Shape,
) -> Result<()> {
    run.repeat(feature, size, |watch| {
        watch.time(|| client.corten(words))?;
        if watch.round() == 1 {
            let mut pod = sleeping_pod("count");
            pod["spec"]["containers"][0]["image"] = image.into();
            pod["spec"]["containers"][0]["command"] = json!(["sh", "-c", "find /data -type f | wc -l"]);
            pod["spec"]["restartPolicy"] = "Never".into();
            client.create(&[pod])?;
            client.kubectl("wait pod/count --for=jsonpath={.status.phase}=Succeeded --timeout=2m")?;
            let count = client.kubectl("logs count")?;
            anyhow::ensure!(
                count.trim() == (shape.layers * shape.files_per_layer).to_string(),
                "it has {count} files"
            );
            client.kubectl("delete pod/count")?;
        }
        client.corten(&format!("image rm {image}"))?;
        expect(&client.corten("image ls")?, image.split(':').next().unwrap_or(image), 0)
    })
}

pub fn measure(run: &mut Run) -> Result<()> {
    let ((client, cluster), files) = (Client::real(run)?, Files::load()?);
    let (_registry, scale) = (registry::serve(&cluster)?, run.scale);
    let host = registry::URL.trim_start_matches("http://");
    let shape = |layers, files_per_layer, mean_bytes| Shape { layers, files_per_layer, mean_bytes };
    for (name, size, shape) in [
        ("layers", Size::of(5 * scale, "layers"), shape(5 * scale, 20, 5000)),
        ("files", Size::of(1000 * scale, "files"), shape(1, 1000 * scale, 1000)),
        ("bytes", Size::of(5 * scale, "MB"), shape(1, 10 * scale, 500_000)),
    ] {
        publish(name, &shape, &files)?;
        let (pulled, imported) = (format!("{host}/{name}:1"), format!("imported.test/{name}:1"));
        store(run, &client, ("`image pull`", &size), (&format!("image pull {pulled}"), &pulled), &shape)?;
        store(
            run,
            &client,
            ("`image import`", &size),
            (&format!("image import {name}.tar"), &imported),
            &shape,
        )?;
    }

    let (distant, round_trip) = (shape(1, 60, 1_000_000), 10 * scale);
    publish("distant", &distant, &files)?;
    let _tls_registry = registry::serve_tls(&cluster, TLS_ADDRESS)?;
    let image = format!("{}/distant:1", delaying_proxy(Duration::from_millis(round_trip as u64) / 2)?);
    let row = ("`image pull` of 60 MB over HTTP/2", &Size::among(round_trip, "ms a round trip"));
    store(run, &client, row, (&format!("image pull {image}"), &image), &distant)?;

    let others = Vec::from_iter((0..20 * scale).map(|number| {
        oci::Image::new(&format!("other.test/image{number}:1")).file("/number", number.to_string(), 0o644)
    }));
    std::fs::write(path("others.tar"), oci::archive::bundle(&others))?;
    run.all_rounds("`image import`", &Size::of(others.len(), "images"), |watch| {
        watch.time(|| client.corten("image import others.tar"))?;
        expect(&client.corten("image ls")?, "other.test/", others.len())
    })?;
    let (small, image) = (shape(3, 20, 5000), format!("{host}/small:1"));
    publish("small", &small, &files)?;
    store(
        run,
        &client,
        ("`image pull`", &Size::among(others.len(), "other images")),
        (&format!("image pull {image}"), &image),
        &small,
    )
}

/// Forwards connections to the TLS registry, and delays both directions. Its bandwidth has no limit.
fn delaying_proxy(delay: Duration) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || -> Result<()> {
        loop {
            let (client, server) = (listener.accept()?.0, TcpStream::connect(TLS_ADDRESS)?);
            forward(client.try_clone()?, server.try_clone()?, delay)?;
            forward(server, client, delay)?;
        }
    });
    Ok(address)
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> Result<()> {
    to.set_nodelay(true).context("setting TCP_NODELAY")?;
    let (sender, chunks) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_ok()
        {}
    });
    std::thread::spawn(move || {
        for (due, chunk) in chunks {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}
