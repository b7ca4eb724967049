//! Copies the images of a stopped containerd, from its metadata and its content store.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context, Result};
use image_store::{BlobImage, Digest, Reference};
use kubelet::config::Verification;
use machine::container_runtime::builtin;
use ordered::CollectOrdered;
use serde_json::json;
use settings::options::ContainerRuntime;
use settings::{Directory, Settings};

use crate::report::Report;

const METADATA: &str = "io.containerd.metadata.v1.bolt/meta.db";
const BLOBS: &str = "io.containerd.content.v1.content/blobs/sha256";
/// Layers are about this much larger once they are unpacked.
const EXPANSION: u64 = 3;

#[derive(Default)]
pub struct Images {
    all: Vec<(BlobImage, Vec<String>)>,
    /// The names that containerd keeps from garbage collection, such as those from k3s's `images` folder.
    pinned: BTreeSet<String>,
}

fn tags(names: &[String]) -> impl Iterator<Item = &String> {
    names.iter().filter(|name| !name.contains('@'))
}

/// Whether a kubelet has pulled it under all of its tags. Only such a pull adds the repository with the digest.
fn is_pulled(names: &[String], pinned: &BTreeSet<String>) -> bool {
    let repositories = ordered::btree_set(names.iter().filter_map(|name| Some(name.split_once('@')?.0)));
    names.iter().all(|name| !pinned.contains(name))
        && tags(names).all(|tag| tag.rsplit_once(':').is_some_and(|(name, _)| repositories.contains(name)))
}

/// k3s's images are mirrors, so the user may have the same one under its usual name.
fn is_obsolete(names: &[String], obsolete: &BTreeSet<String>) -> bool {
    names.iter().any(|name| obsolete.contains(name)) && tags(names).all(|tag| obsolete.contains(tag))
}

fn normalize(name: &str) -> Option<String> {
    name.parse::<Reference>().ok().map(|reference| reference.to_string())
}

/// One field of each image of Kubernetes, by the image's name.
fn field(root: &Path, bucket: &str, name: &str) -> Result<BTreeMap<String, String>> {
    let file = etcd::disk::read_only(&root.join(METADATA))?;
    let values = etcd::bbolt::find_values(file, &["v1", "k8s.io", "images", "*", bucket, name])?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(values.iter().map(|(image, value)| (text(image), text(value))).collect_map())
}

/// The names of each image, by the digest and the media type of its index or manifest.
fn list(root: &Path) -> Result<BTreeMap<(Digest, String), Vec<String>>> {
    let (mut media_types, mut images) = (field(root, "target", "mediatype")?, BTreeMap::<_, Vec<_>>::new());
    for (name, digest) in field(root, "target", "digest")? {
        // containerd also lists each image under its ID.
        if let Some(normal) = normalize(&name).filter(|_| name.parse::<Digest>().is_err()) {
            images
                .entry((digest.parse()?, media_types.remove(&name).unwrap_or_default()))
                .or_default()
                .push(normal);
        }
    }
    Ok(images)
}

impl Images {
    /// Finds the images below containerd's `root`, except the `obsolete` ones.
    pub fn find(root: &Path, obsolete: &BTreeSet<String>, report: &mut Report) -> Images {
        let read = || anyhow::Ok((list(root)?, field(root, "labels", "io.cri-containerd.pinned")?));
        let (listed, pinned) = read().unwrap_or_else(|error| {
            report.differs(format!(
                "all images are pulled again: reading {}: {error:#}",
                root.join(METADATA).display()
            ));
            Default::default()
        });
        let obsolete = ordered::btree_set(obsolete.iter().filter_map(|name| normalize(name)));
        let (mut images, mut incomplete) = (Vec::new(), Vec::new());
        for ((digest, media_type), names) in listed {
            if is_obsolete(&names, &obsolete) {
                continue;
            }
            match BlobImage::read(&root.join(BLOBS), &media_type, digest) {
                Ok(image) => images.push((image, names)),
                Err(_) => incomplete.extend(names.into_iter().next()),
            }
        }
        report.differs_for("containerd lacks parts of these images, so they are pulled again", incomplete);
        Images { all: images, pinned: pinned.keys().filter_map(|name| normalize(name)).collect_set() }
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// An estimate.
    pub fn unpacked_bytes(&self) -> u64 {
        let layers = self.all.iter().flat_map(|(image, _)| &image.layers);
        let size =
            |media_type: &str, size: u64| if media_type.ends_with("tar") { size } else { size * EXPANSION };
        ordered::btree_map(layers.map(|it| (it.digest, size(&it.media_type, it.size)))).values().sum()
    }

    pub async fn copy(self, directory: &Directory, settings: &Settings) -> Result<()> {
        if settings.own_runtime() != Some(ContainerRuntime::Builtin) {
            let path = directory.images().join("imported.tar");
            return self.write_archive(&path).with_context(|| format!("writing {}", path.display()));
        }
        let mut config = builtin::base_config(directory, settings).images;
        config.snapshotter =
            builtin::snapshotter(settings.node.snapshotter.as_deref()).unwrap_or(config.snapshotter);
        let store = image_store::Store::open(config).await?;
        // The record of a pull lets any pod use the image. A stricter policy must ask the registry.
        let policy =
            machine::configs::kubelet::requested(directory, settings, &mut Vec::new())?.image_verification;
        let trusts_preloaded =
            matches!(policy, Verification::NeverVerify | Verification::NeverVerifyPreloadedImages);
        for (image, names) in self.all {
            let (name, id) = (&names[0], image.documents.last().copied());
            match store.import_blobs(image, names.clone()).await {
                Err(error @ (image_store::Error::Content(_) | image_store::Error::Limit(_))) => {
                    println!("{name} cannot be copied, and is pulled again: {error}");
                    continue;
                }
                copied => copied.with_context(|| format!("copying the image {name}"))?,
            }
            if let Some(id) = id.filter(|_| trusts_preloaded && is_pulled(&names, &self.pinned)) {
                kubelet::note_earlier_pull(&directory.kubelet(), &id.to_string(), tags(&names).cloned())
                    .with_context(|| format!("recording the image {name}"))?;
            }
        }
        Ok(())
    }

    /// In OCI's image layout. containerd does not run yet, and imports it at its start.
    fn write_archive(&self, path: &Path) -> Result<()> {
        let draft = linux::file::Draft::create(path, 0o600)?;
        let mut archive = tar::Builder::new(std::io::BufWriter::new(draft.file()));
        let (mut written, mut index) = (BTreeSet::new(), Vec::new());
        for (image, names) in &self.all {
            let blobs = image.documents.iter().copied().chain(image.layers.iter().map(|layer| layer.digest));
            for blob in blobs.filter(|blob| written.insert(*blob)) {
                archive.append_path_with_name(image.path_of(blob), format!("blobs/sha256/{}", blob.hex()))?;
            }
            index.extend(names.iter().map(|name| {
                json!({"mediaType": image.top.media_type, "digest": image.top.digest.to_string(), "size": image.top.size,
                    "annotations": {"io.containerd.image.name": name}})
            }));
        }
        for (name, document) in [
            ("oci-layout", json!({"imageLayoutVersion": "1.0.0"}).to_string()),
            ("index.json", json!({"schemaVersion": 2, "manifests": index}).to_string()),
        ] {
            let mut header = tar::Header::new_ustar();
            header.set_size(document.len() as u64);
            header.set_mode(0o600);
            archive.append_data(&mut header, name, document.as_bytes())?;
        }
        archive.into_inner()?.flush()?;
        Ok(draft.commit(path)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pulled_image_may_be_collected_and_only_an_add_ons_is_left_behind() {
        let (pinned, obsolete) = (["r/air:1".to_owned()].into(), ["r/mirror:1".to_owned()].into());
        for (names, pulled, left_behind) in [
            ("r:5000/a:1 r:5000/a@sha256:0", true, false),
            ("r/a@sha256:0", true, false),
            ("r/built:1", false, false),
            ("r/a:1 r/a@sha256:0 r/tagged:1", false, false),
            ("r/air:1 r/air@sha256:0", false, false),
            ("r/mirror:1 r/mirror@sha256:0", true, true),
            ("r/mirror:1 r/mirror@sha256:0 r/a:1 r/a@sha256:0", true, false),
        ] {
            let names = Vec::from_iter(names.split(' ').map(str::to_owned));
            let found = (is_pulled(&names, &pinned), is_obsolete(&names, &obsolete));
            assert_eq!(found, (pulled, left_behind), "{names:?}");
        }
    }
}
