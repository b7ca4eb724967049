//! The images and their names, in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use ordered::CollectOrdered;

use crate::{Digest, Image, Reference};

#[derive(Default)]
pub struct Catalog {
    images: BTreeMap<Digest, Arc<Image>>,
    /// Each name's image and serial number.
    names: BTreeMap<String, (Digest, u64)>,
    last_serial: u64,
    pinned: Vec<String>,
}

impl Catalog {
    /// `pinned` has normalized names.
    pub fn new(pinned: Vec<String>) -> Catalog {
        Catalog { pinned, ..Catalog::default() }
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Image>> {
        self.images.values()
    }

    pub fn get(&self, id: Digest) -> Option<Arc<Image>> {
        self.images.get(&id).cloned()
    }

    /// In containerd's order: a whole ID, a name, the beginning of one image's ID.
    pub fn resolve(&self, text: &str) -> Option<Digest> {
        let hex = text.strip_prefix("sha256:").unwrap_or(text);
        if let Some(id) = Digest::from_hex(hex) {
            return self.images.contains_key(&id).then_some(id);
        }
        let named = text.parse::<Reference>().ok().and_then(|name| self.owner(&name.to_string()));
        named.or_else(|| {
            let mut matches = self.images.keys().filter(|id| !hex.is_empty() && id.hex().starts_with(hex));
            matches.next().copied().filter(|_| matches.next().is_none())
        })
    }

    /// The image that has this normalized name.
    pub fn owner(&self, name: &str) -> Option<Digest> {
        self.names.get(name).map(|(id, _)| *id)
    }

    pub fn names_of(&self, id: Digest) -> BTreeMap<String, u64> {
        let own = self.names.iter().filter(|(_, (owner, _))| *owner == id);
        own.map(|(name, (_, serial))| (name.clone(), *serial)).collect_map()
    }

    pub fn next_serial(&self) -> u64 {
        self.last_serial + 1
    }

    pub fn insert(&mut self, id: Digest, image: Image) {
        self.images.entry(id).or_insert_with(|| Arc::new(image));
    }

    /// Replaces an image's names. Where another image has the same name, the higher serial number wins.
    /// Returns the images that lost a name, whose records are now out of date.
    pub fn set_names(&mut self, id: Digest, names: BTreeMap<String, u64>) -> Vec<Digest> {
        self.names.retain(|_, (owner, _)| *owner != id);
        let mut losers = Vec::new();
        for (name, serial) in names {
            self.last_serial = self.last_serial.max(serial);
            match self.names.get(&name) {
                Some((_, other)) if *other > serial => losers.push(id),
                _ => losers.extend(self.names.insert(name, (id, serial)).map(|(loser, _)| loser)),
            }
        }
        for changed in losers.iter().chain([&id]) {
            let names = self.names_of(*changed);
            if let Some(image) = self.images.get_mut(changed).map(Arc::make_mut) {
                image.pinned = self.pinned.iter().any(|name| names.contains_key(name));
                (image.repo_digests, image.repo_tags) =
                    names.into_keys().partition(|name| name.contains('@'));
            }
        }
        losers
    }

    pub fn remove(&mut self, id: Digest) {
        self.images.remove(&id);
        self.names.retain(|_, (owner, _)| *owner != id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_by_name_and_id_and_the_newest_name_wins() {
        let mut catalog = Catalog::new(vec!["docker.io/library/ab:latest".into()]);
        let [first, second] = ["ab1", "ab2"].map(|start| Digest::from_hex(&format!("{start:0<64}")).unwrap());
        for (id, serial, losers) in [(second, 7, vec![]), (first, 3, vec![first])] {
            let image = Image {
                id: id.to_string(),
                repo_tags: Vec::new(),
                repo_digests: Vec::new(),
                size: 0,
                pinned: false,
                config: crate::ImageConfig::default(),
                config_error: None,
                stack: Arc::default(),
            };
            catalog.insert(id, image);
            assert_eq!(
                catalog.set_names(id, [("docker.io/library/ab:latest".into(), serial)].into()),
                losers
            );
        }
        for (text, expect) in [
            ("ab", Some(second)),
            ("ab1", Some(first)),
            ("sha256:ab1", Some(first)),
            (&first.hex(), Some(first)),
            (&first.to_string(), Some(first)),
            ("a", None),
            ("", None),
            ("ab:1", None),
        ] {
            assert_eq!(catalog.resolve(text), expect, "{text}");
        }
        assert_eq!(Vec::from_iter(catalog.all().map(|image| image.pinned)), [false, true]);
        assert_eq!(catalog.next_serial(), 8);
    }
}
