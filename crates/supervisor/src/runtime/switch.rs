//! Changing a node's runtime. The pods of the old one are stopped, and the kubelet starts them in the new one.

use std::path::PathBuf;

use anyhow::{Context, Result};
use cri::containerd::Images;
use image_store::Store;
use machine::container_runtime::PAUSE;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};

use super::removal;

/// An empty file that exists while the built-in runtime is the last one that ran.
fn marker(directory: &Directory) -> PathBuf {
    directory.builtin_runtime().join("in-use")
}

/// Before another runtime starts.
pub async fn leave_builtin(directory: &Directory, settings: &Settings) -> Result<()> {
    let marker = marker(directory);
    if marker.exists() {
        removal::remove_builtin_pods(directory, settings, None).await?;
        std::fs::remove_file(&marker).with_context(|| format!("removing {}", marker.display()))?;
    }
    Ok(())
}

/// Before the kubelet uses the built-in runtime. containerd keeps its images, so the node can go back.
pub async fn enter_builtin(directory: &Directory, settings: &Settings, store: &Store) -> Result<()> {
    let marker = marker(directory);
    if marker.exists() {
        return Ok(());
    }
    let has_containerd = linux::program::find("containerd").is_some();
    if removal::has_containerd_tasks(directory)
        || (has_containerd && directory.containerd().join("root").exists())
    {
        // The images first, so that the pods are down for as short a time as possible.
        let carry_over = |client| carry_over(directory, client, store);
        let context = "moving from containerd to the built-in runtime; --runtime containerd goes back";
        removal::with_own_containerd(directory, settings, carry_over).await.context(context)?;
        removal::remove_containerd_pods(directory, settings, None).await.context(context)?;
    }
    pki::file::write_file(&marker, b"", 0o644)
}

/// An image that cannot be copied is reported, and does not stop the change.
async fn carry_over(directory: &Directory, containerd: cri::Client, store: &Store) -> Result<(), cri::Error> {
    let (source, archive) = (Images::at(containerd.path()), directory.containerd().join("export.tar"));
    for image in containerd.list_images().await? {
        let names = [&image.repo_tags[..], &image.repo_digests].concat();
        let is_needed = |name: &String| name != PAUSE && store.image(name).is_none_or(|it| it.id != image.id);
        let Some(name) = names.iter().find(|name| is_needed(name)) else { continue };
        tracing::info!(image = name, "copying an image from containerd");
        let copy = async {
            source.export(&names, &archive).await?;
            anyhow::Ok(store.import(&archive).await?)
        };
        let copied = copy.await;
        // It is missing if the export has failed.
        let _ = std::fs::remove_file(&archive);
        if let Err(error) = copied {
            Problems::of(directory).report(&Problem::warning(
                format!("image {name}"),
                format!("it could not be copied from containerd: {error:#}"),
                "it is pulled when a pod needs it; if no registry has it, use corten image import",
            ));
        }
    }
    Ok(())
}
