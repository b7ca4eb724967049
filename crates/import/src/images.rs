//! Copies the images of a stopped containerd, from its metadata and its content store.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context, Result};
use image_store::{BlobImage, Digest, Reference};
use machine::container_runtime::builtin;
use machine::settings::options::ContainerRuntime;
use machine::{Directory, Settings};
use serde_json::json;

use crate::report::Report;

const METADATA: &str = "io.containerd.metadata.v1.bolt/meta.db";
const BLOBS: &str = "io.containerd.content.v1.content/blobs/sha256";
/// Layers are about this much larger once they are unpacked.
const EXPANSION: u64 = 3;

#[derive(Default)]
pub struct Images(Vec<(BlobImage, Vec<String>)>);

fn normalize(name: &str) -> Option<String> {
    name.parse::<Reference>().ok().map(|reference| reference.to_string())
}

/// The names of each image of Kubernetes, by the digest and the media type of its index or manifest.
fn list(root: &Path) -> Result<BTreeMap<(Digest, String), Vec<String>>> {
    let file = etcd::disk::read_only(&root.join(METADATA))?;
    let field = |name: &str| {
        let values =
            etcd::bbolt::find_values(file.clone(), &["v1", "k8s.io", "images", "*", "target", name])?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        anyhow::Ok(BTreeMap::from_iter(values.iter().map(|(image, value)| (text(image), text(value)))))
    };
    let (mut media_types, mut images) = (field("mediatype")?, BTreeMap::<_, Vec<_>>::new());
    for (name, digest) in field("digest")? {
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
        let listed = list(root).unwrap_or_else(|error| {
            report.differs(format!(
                "all images are pulled again: reading {}: {error:#}",
                root.join(METADATA).display()
            ));
            BTreeMap::new()
        });
        let obsolete = BTreeSet::from_iter(obsolete.iter().filter_map(|name| normalize(name)));
        let (mut images, mut incomplete) = (Vec::new(), Vec::new());
        for ((digest, media_type), names) in listed {
            if names.iter().any(|name| obsolete.contains(name)) {
                continue;
            }
            match BlobImage::read(&root.join(BLOBS), &media_type, digest) {
                Ok(image) => images.push((image, names)),
                Err(_) => incomplete.extend(names.into_iter().next()),
            }
        }
        report.differs_for("containerd lacks parts of these images, so they are pulled again", incomplete);
        Images(images)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// An estimate.
    pub fn unpacked_bytes(&self) -> u64 {
        let layers = self.0.iter().flat_map(|(image, _)| &image.layers);
        let size =
            |media_type: &str, size: u64| if media_type.ends_with("tar") { size } else { size * EXPANSION };
        BTreeMap::from_iter(layers.map(|it| (it.digest, size(&it.media_type, it.size)))).values().sum()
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
        for (image, names) in self.0 {
            let name = names[0].clone();
            match store.import_blobs(image, names).await {
                Err(error @ image_store::Error::Content(_)) => {
                    println!("{name} is damaged, and is pulled again: {error}")
                }
                copied => copied.with_context(|| format!("copying the image {name}"))?,
            }
        }
        Ok(())
    }

    /// In OCI's image layout. containerd does not run yet, and imports it at its start.
    fn write_archive(&self, path: &Path) -> Result<()> {
        let draft = linux::file::Draft::create(path, 0o600)?;
        let mut archive = tar::Builder::new(std::io::BufWriter::new(draft.file()));
        let (mut written, mut index) = (BTreeSet::new(), Vec::new());
        for (image, names) in &self.0 {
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
