//! Backups, snapshots and the manifests folder.

use std::path::PathBuf;

use anyhow::Result;
use serde_json::json;

use super::cluster::{Client, path};
use super::inputs::{self, Files, name};
use super::run::{Run, Size, expect};
use crate::bench::nodes::cluster::{retry, sleeping_pod};
use crate::run::{command, output};

const GENERATED: &str = "get configmaps,deployments,services,serviceaccounts -l generated -o name";

/// The directory of the only volume, once its pod runs.
fn volume(client: &Client) -> Result<PathBuf> {
    client.kubectl("wait -n data --for=condition=Ready --timeout=2m pod/writer")?;
    Ok(client.kubectl("get pv -o jsonpath={.items[0].spec['local','hostPath'].path}")?.into())
}

pub fn backup(run: &mut Run) -> Result<()> {
    let ((client, _cluster), files) = (Client::real(run)?, Files::load()?);
    let (file_count, object_count) = (1000 * run.scale, 100 * run.scale);
    let (of_files, of_objects) = (Size::of(file_count, "files"), Size::of(object_count, "objects"));
    client.create(&["data", "objects", "small"].map(inputs::namespace))?;
    client.kubectl("wait -n data --for=create serviceaccount/default")?;
    let mut pod = sleeping_pod("writer");
    pod["metadata"]["namespace"] = "data".into();
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    client.create(&[inputs::claim(("data", "data")), pod])?;
    client.create(
        &[inputs::mixed_objects("objects", object_count), inputs::mixed_objects("small", 20)].concat(),
    )?;
    for directory in [volume(&client)?, path("original")] {
        files.write(&directory, file_count, 10_000)?;
    }
    let backup = |words: &str| {
        output(
            client
                .command(&format!("backup {words} --repository repository"))
                .env("CORTEN_BACKUP_PASSWORD", "growth"),
        )
    };
    // The restores check what these have saved.
    run.all_rounds("`backup create`, the first", &of_files, |watch| {
        watch.time(|| backup("create")).map(drop)
    })?;
    run.repeat("`backup create`, unchanged", &of_files, |watch| watch.time(|| backup("create")).map(drop))?;
    client.kubectl("delete namespace data objects small")?;
    client.kubectl("wait --for=delete pv --all --timeout=2m")?;
    let among = Size::among(object_count, "other objects");
    for (namespace, size, count) in [("small", &among, 20), ("objects", &of_objects, object_count)] {
        run.all_rounds("`backup restore` of a namespace", size, |watch| {
            watch.time(|| backup(&format!("restore -n {namespace}")))?;
            expect(&client.kubectl(&format!("{GENERATED} -n {namespace}"))?, "\n", count)
        })?;
    }
    run.all_rounds("`backup restore` of a volume", &of_files, |watch| {
        watch.time(|| backup("restore -n data"))?;
        output(command("diff", &["-rq"]).arg(path("original")).arg(volume(&client)?)).map(drop)
    })
}

pub fn snapshot(run: &mut Run) -> Result<()> {
    let ((client, cluster), count) = (Client::real(run)?, 2000 * run.scale);
    let size = Size::of(count, "objects");
    client.create(&[inputs::namespace("saved")])?;
    client.create(&Vec::from_iter((0..count).map(|number| inputs::config_map(("saved", &name(number))))))?;
    run.repeat("`snapshot save`", &size, |watch| {
        let _ = std::fs::remove_file(path("snapshot.db"));
        watch.time(|| client.corten("snapshot save snapshot.db")).map(drop)
    })?;
    client.kubectl("delete namespace saved")?;
    client.corten("stop")?;
    run.all_rounds("`snapshot restore`, and the start", &size, |watch| {
        watch.time(|| client.corten("snapshot restore snapshot.db").and_then(|_| cluster.bed.up()))?;
        // The namespace has the ConfigMap of the CA too.
        expect(&client.kubectl("get configmaps -n saved -o name")?, "\n", count + 1)
    })
}

pub fn manifests(run: &mut Run) -> Result<()> {
    let ((client, cluster), files) = (Client::real(run)?, 20 * run.scale);
    let (folder, objects) = (cluster.bed.path("manifests"), inputs::mixed_objects("default", 4 * files));
    std::fs::create_dir_all(&folder)?;
    std::fs::create_dir(path("new"))?;
    for (number, objects) in objects.chunks(4).enumerate() {
        inputs::write_objects(&path("new").join(format!("{number:04}.yaml")), objects)?;
    }
    let wait_for = |object: &str| client.kubectl(&format!("wait --for=create --timeout=2m {object}"));
    run.all_rounds("manifests folder: new files", &Size::of(files, "files"), |watch| {
        watch.time(|| {
            std::fs::rename(path("new"), folder.join("new"))?;
            wait_for(&format!("serviceaccount/{}", name(files - 1)))?;
            retry(|| expect(&client.kubectl(GENERATED)?, "\n", objects.len()))
        })
    })?;
    run.repeat("manifests folder: one more file", &Size::among(files, "files"), |watch| {
        let new = format!("new-{}", watch.round());
        inputs::write_objects(&path("one.yaml"), &[inputs::config_map(("default", &new))])?;
        watch.time(|| {
            std::fs::rename(path("one.yaml"), folder.join(format!("{new}.yaml")))?;
            wait_for(&format!("configmap/{new}")).map(drop)
        })
    })
}
