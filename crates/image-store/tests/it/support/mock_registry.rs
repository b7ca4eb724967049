//! The responses of a registry that checks nothing, for a [`Server`](super::http::Server).

use std::collections::BTreeMap;

use image_store::Digest;

use super::http::Message;
use super::images::{OCI_MANIFEST, TestImage};

/// Every repository has all manifests and blobs.
#[derive(Clone, Default)]
pub struct MockRegistry {
    /// The media type and the content, by tag or digest.
    contents: BTreeMap<String, (String, Vec<u8>)>,
}

impl MockRegistry {
    /// With this image under the tag `1`.
    pub fn of(image: &TestImage) -> MockRegistry {
        let mut registry = MockRegistry::default();
        for blob in image.layers.iter().chain([&image.config_bytes()]) {
            registry.add("application/octet-stream", blob);
        }
        let manifest = registry.add(OCI_MANIFEST, &image.manifest(OCI_MANIFEST));
        registry.tag("1", manifest);
        registry
    }

    pub fn add(&mut self, media_type: &str, bytes: &[u8]) -> Digest {
        let digest = Digest::of(bytes);
        self.contents.insert(digest.to_string(), (media_type.to_owned(), bytes.to_vec()));
        digest
    }

    pub fn tag(&mut self, tag: &str, manifest: Digest) {
        self.contents.insert(tag.to_owned(), self.contents[&manifest.to_string()].clone());
    }

    pub fn respond(&self, request: &Message) -> Message {
        let name = request.line.split('?').next().and_then(|path| path.rsplit('/').next()).unwrap();
        let Some((media_type, bytes)) = self.contents.get(name) else { return Message::status(404) };
        let response = Message::new("HTTP/1.1 200 OK", bytes.clone())
            .with("content-type", media_type)
            .with("docker-content-digest", &Digest::of(bytes).to_string());
        Message { cut_at: request.line.starts_with("HEAD").then_some(0), ..response }
    }
}
