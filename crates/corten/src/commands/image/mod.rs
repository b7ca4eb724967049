//! `corten image`: the images of the node's container runtime.

mod progress;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use clap::Subcommand;
use cri::containerd::Images;
use cri::v1;
use machine::container_runtime;
use machine::resolve::data_dir_flag::DataDirFlag;
use ordered::StableSort;
use serde::Serialize;
use settings::{Directory, Settings};

use super::Output;
use progress::Bytes;

#[derive(Subcommand)]
pub enum Command {
    /// Import archives from `docker save` or in the OCI layout: tar, plain or with gzip or zstd
    Import {
        #[command(flatten)]
        which: DataDirFlag,
        /// The archives; - is standard input
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Pull images, with the node's mirrors and credentials
    Pull {
        #[command(flatten)]
        which: DataDirFlag,
        /// The names of the images
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
    /// List the images of the node
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        which: DataDirFlag,
        #[command(flatten)]
        output: Output,
    },
    /// Remove images. An image with several names loses only the given one
    #[command(alias = "remove")]
    Rm {
        #[command(flatten)]
        which: DataDirFlag,
        /// Also remove an image that a container or the pod sandboxes use
        #[arg(short, long)]
        force: bool,
        /// The names or IDs of the images
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
}

pub fn run(command: Command) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        match command {
            Command::Import { which, files } => {
                let node = Node::connect(&which).await?;
                for_each(&files, async |file| node.import(file).await).await
            }
            Command::Pull { which, images } => {
                let node = Node::connect(&which).await?;
                for_each(&images, async |image| node.pull(image).await).await
            }
            Command::Rm { which, force, images } => {
                let node = Node::connect(&which).await?;
                for_each(&images, async |image| node.remove(image, force).await).await
            }
            Command::Ls { which, output } => {
                let list = async { anyhow::Ok(Node::connect(&which).await?.client.list_images().await?) };
                let images =
                    progress::show_if_slow("listing images", async || Bytes::default(), list).await?;
                print!("{}", if output.is_json() { json(images)? } else { table(images) });
                Ok(ExitCode::SUCCESS)
            }
        }
    });
    // A thread may still be reading a pipe.
    runtime.shutdown_background();
    outcome
}

/// Prints the names that each step returns. A failed step does not stop the others.
async fn for_each<T>(items: &[T], step: impl AsyncFn(&T) -> Result<Vec<String>>) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for item in items {
        match step(item).await {
            Ok(names) => names.iter().for_each(|name| println!("{name}")),
            Err(error) => {
                eprintln!("corten: {error:#}");
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}

/// A node with a connection to its container runtime.
struct Node {
    directory: Directory,
    settings: Settings,
    client: cri::Client,
    images: Images,
}

impl Node {
    async fn connect(which: &DataDirFlag) -> Result<Node> {
        let directory = which.directory()?;
        let settings = directory
            .settings()?
            .with_context(|| format!("no cluster in {}: corten up creates one", directory.root.display()))?;
        let endpoint = directory.runtime_endpoint(&settings);
        let own = Path::new(endpoint.trim_start_matches("unix://"));
        // If the caller lacks permission, the connection attempt reports that.
        if settings.container_runtime_endpoint.is_none() && matches!(own.try_exists(), Ok(false)) {
            bail!("the container runtime is not running (no socket {}): corten up starts it", own.display());
        }
        let client = cri::Client::connect(&endpoint).await?;
        Ok(Node { images: Images::at(client.path()), directory, settings, client })
    }

    async fn import(&self, given: &Path) -> Result<Vec<String>> {
        let file = if given == Path::new("-") { Path::new("/dev/stdin") } else { given };
        let (read, total) = (Arc::new(AtomicU64::new(0)), file.metadata().map_or(0, |it| it.len()));
        let measure = async || Bytes { done: read.load(Ordering::Relaxed), total };
        let import = self.images.import_counting(file, read.clone());
        let names = progress::show(&format!("importing {}", given.display()), measure, import).await?;
        kubelet::note_import(&self.directory.kubelet(), &names)
            .context("protecting the imported images from garbage collection")?;
        Ok(names)
    }

    async fn pull(&self, name: &str) -> Result<Vec<String>> {
        let pull = supervisor::runtime::images_folder::pull(&self.directory, &self.client, name);
        let mut seen = BTreeMap::new();
        let measure = async || add_downloads(&mut seen, self.client.downloads().await.unwrap_or_default());
        let what = format!("pulling {name}");
        let id = progress::show(&what, measure, pull).await.context(what)?;
        self.client.sync_images().await;
        let image = self.client.image_status(&id).await?.unwrap_or_default();
        Ok(vec![full_name(&image, name).unwrap_or(name).to_owned()])
    }

    async fn remove(&self, name: &str, force: bool) -> Result<Vec<String>> {
        let remove = async {
            let image = self.client.image_status(name).await?;
            let image = image.context("the node has no such image; `corten image ls` lists them")?;
            let tag = full_name(&image, name);
            if !force {
                self.check_unused(&image, tag).await?;
            }
            if let Some(tag) = tag.filter(|_| image.repo_tags.len() > 1) {
                self.images.untag(&self.client, tag).await?;
                return Ok(vec![tag.to_owned()]);
            }
            self.client.remove_image(&image.id).await?;
            anyhow::Ok(if image.repo_tags.is_empty() { vec![image.id] } else { image.repo_tags })
        };
        let what = format!("removing {name}");
        progress::show(&what, async || Bytes::default(), remove).await.context(what)
    }

    /// Fails if the image is in use: an imported image may be the only copy, and a container cannot restart
    /// without it. `tag` is the name to be removed.
    async fn check_unused(&self, image: &v1::Image, tag: Option<&str>) -> Result<()> {
        let stays = tag.is_some() && image.repo_tags.len() > 1;
        let pause = full_name(image, container_runtime::pause_image(&self.settings.node));
        if (image.pinned && !stays) || (pause.is_some() && (!stays || pause == tag)) {
            bail!("pod sandboxes use it, or the runtime has pinned it; --force removes it anyway");
        }
        let uses = |container: &v1::Container| {
            let is_image =
                |reference: &String| *reference == image.id || image.repo_digests.contains(reference);
            container.state() == v1::ContainerState::ContainerRunning
                && [&container.image_ref, &container.image_id].into_iter().any(is_image)
        };
        if let Some(container) =
            self.client.list_containers(None).await?.into_iter().find(uses).filter(|_| !stays)
        {
            use kubelet::pod::labels::{POD_NAME, POD_NAMESPACE};
            let label = |key| container.labels.get(key).map_or("", String::as_str);
            bail!("the pod {}/{} uses it; --force removes it anyway", label(POD_NAMESPACE), label(POD_NAME));
        }
        Ok(())
    }
}

/// The name of an image that `given` is short for; `None` if that is an ID or a digest.
fn full_name<'a>(image: &'a v1::Image, given: &str) -> Option<&'a str> {
    let short = |name: &'_ str| {
        let name = name.strip_prefix("docker.io/").unwrap_or(name);
        let name = name.strip_prefix("library/").unwrap_or(name);
        name.strip_suffix(":latest").unwrap_or(name).to_owned()
    };
    image.repo_tags.iter().map(String::as_str).find(|tag| short(tag) == short(given))
}

/// containerd lists unfinished downloads only: one that was seen and is gone counts as complete.
fn add_downloads(
    seen: &mut BTreeMap<String, cri::Download>,
    active: BTreeMap<String, cri::Download>,
) -> Bytes {
    seen.values_mut().for_each(|download| download.done = download.total);
    seen.extend(active);
    Bytes { done: seen.values().map(|it| it.done).sum(), total: seen.values().map(|it| it.total).sum() }
}

fn table(images: Vec<v1::Image>) -> String {
    let mut rows: Vec<(String, String, u64)> = Vec::new();
    for image in images {
        let id = image.id.trim_start_matches("sha256:").chars().take(12).collect::<String>();
        let names = if image.repo_tags.is_empty() { vec!["<none>".to_owned()] } else { image.repo_tags };
        rows.extend(names.into_iter().map(|name| (name, id.clone(), image.size)));
    }
    rows.stable_sort();
    let width = rows.iter().map(|row| row.0.len()).max().unwrap_or(0).max("IMAGE".len());
    let mut text = format!("{:width$}  {:12}  {:>9}\n", "IMAGE", "ID", "SIZE");
    for (name, id, size) in rows {
        text.push_str(&format!("{name:width$}  {id:12}  {:>6.1} MB\n", size as f64 / 1e6));
    }
    text
}

/// An image in `ls -o json`, with the CRI's names.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
struct ImageEntry {
    repo_tags: Vec<String>,
    repo_digests: Vec<String>,
    id: String,
    /// In bytes.
    size: u64,
}

fn json(images: Vec<v1::Image>) -> Result<String> {
    let entry = |v1::Image { id, repo_tags, repo_digests, size, .. }| ImageEntry {
        repo_tags,
        repo_digests,
        id,
        size,
    };
    let mut entries: Vec<ImageEntry> = images.into_iter().map(entry).collect();
    entries.stable_sort();
    Ok(serde_json::to_string_pretty(&entries)? + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_are_completed() {
        let tags = ["docker.io/library/a:latest", "docker.io/team/a:1", "r.test/a:latest"];
        let image = v1::Image { repo_tags: tags.map(str::to_owned).into(), ..Default::default() };
        for (given, expect) in [
            ("a", Some(0)),
            ("docker.io/a:latest", Some(0)),
            ("team/a:1", Some(1)),
            ("r.test/a", Some(2)),
            ("0123ab", None),
        ] {
            assert_eq!(full_name(&image, given), expect.map(|index| tags[index]), "{given}");
        }
    }

    #[test]
    fn a_download_that_is_gone_is_complete() {
        let one =
            |name: &str, done, total| BTreeMap::from([(name.to_owned(), cri::Download { done, total })]);
        let mut seen = BTreeMap::new();
        assert_eq!(add_downloads(&mut seen, one("a", 1, 10)), Bytes { done: 1, total: 10 });
        assert_eq!(add_downloads(&mut seen, one("b", 2, 5)), Bytes { done: 12, total: 15 });
    }
}
