//! Folders with a kustomization. Each is one manifest, under the path of its kustomization file, and its content
//! is the output of the build.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use apimachinery::codec::yaml;
use ordered::CollectOrdered;

use super::folder::{self, Entry, Listing};
use super::parse;

/// Also in another case, which Kustomize does not accept: the build then fails, and the objects stay.
pub fn has_file_name(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| kustomize::FILE_NAMES.iter().any(|own| name.eq_ignore_ascii_case(own)))
}

/// A file of that name with other objects is a plain manifest. Flux has a kind Kustomization, and a server that
/// takes over a manifest from another gets the output of the build.
pub fn is_kustomization(path: &Path) -> bool {
    let has_plain_objects = || {
        let text = process::text::decode(&folder::read_bytes(path).ok()?.0).ok()?;
        Some(parse::objects(&text, false).ok()?.first()?.group != "kustomize.config.k8s.io")
    };
    has_file_name(path) && path.symlink_metadata().is_ok() && has_plain_objects() != Some(true)
}

/// A Component is only a part of the kustomizations that name it, also if none does.
fn is_component(file: &Path) -> bool {
    let kind = || {
        let text = process::text::decode(&folder::read_bytes(file).ok()?.0).ok()?;
        Some(yaml::parse_file(&text, 0).ok()?["kind"] == "Component")
    };
    kind() == Some(true)
}

/// Whether a kustomization may read this file: it is in the folder of one, or below.
pub fn may_read(file: &Path) -> bool {
    let is_editors = file.file_name().is_some_and(|name| name.as_encoded_bytes().ends_with(b".swp"));
    let has_kustomization =
        |folder: &Path| kustomize::FILE_NAMES.iter().any(|name| folder.join(name).is_file());
    !is_editors && file.ancestors().skip(1).any(has_kustomization)
}

/// Leaves one entry for each folder with a kustomization, and none for one that another includes.
pub fn select(root: &Path, listing: &mut Listing) {
    let outermost = outermost(root, listing);
    if outermost.is_empty() {
        return;
    }
    let skipped = listing.iter().filter(|(_, found)| matches!(found, Err(Entry::Skipped)));
    // Skipping an overlay must not apply its base.
    let in_skipped = |(name, _): (&String, _)| {
        let folder = root.join(name);
        self::outermost(&folder, &folder::list(&folder, &mut |_| ()))
            .into_keys()
            .map(move |inner| folder.join(inner))
    };
    let users: Vec<PathBuf> =
        skipped.flat_map(in_skipped).chain(outermost.keys().map(|name| root.join(name))).collect();
    listing.retain(|name, _| {
        Path::new(name)
            .ancestors()
            .skip(1)
            .find_map(|folder| outermost.get(folder))
            .is_none_or(|file| file == name)
    });
    let (mut bases, mut unclear) = (BTreeSet::new(), None);
    for user in &users {
        match kustomize::directories_in_use(user) {
            Ok(directories) => bases.extend(directories),
            Err(_) => unclear = Some(user),
        }
    }
    for (name, file) in &outermost {
        let folder = root.join(name);
        if matches!(listing.get(file), Some(Err(Entry::Skipped))) {
            // The objects may have come from the folder's files, before it had a kustomization.
            listing.remove(file);
            listing.insert(name.to_string_lossy().into_owned(), Err(Entry::Skipped));
        } else if folder.canonicalize().is_ok_and(|folder| bases.contains(&folder))
            || is_component(&root.join(file))
        {
            listing.remove(file);
        } else if let (Some(user), Some(found @ Ok(_))) = (unclear, listing.get_mut(file))
            && kustomize::directories_in_use(&folder).is_ok()
        {
            let message =
                format!("it may be a base of the kustomization in {}, which has an error", user.display());
            *found = Err(Entry::BuildFailure(message));
        }
    }
}

/// The folders whose kustomization is not within another's folder, each with the name of that file.
fn outermost(root: &Path, listing: &Listing) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for name in listing.keys().filter(|name| is_kustomization(&root.join(name))) {
        found
            .entry(Path::new(name).parent().unwrap_or(Path::new("")).to_owned())
            .or_insert_with(|| name.clone());
    }
    let is_outermost = |folder: &Path| !folder.ancestors().skip(1).any(|above| found.contains_key(above));
    found.clone().into_iter().filter(|(folder, _)| is_outermost(folder)).collect_map()
}

struct Inputs<'a> {
    watch: RefCell<&'a mut dyn FnMut(&Path)>,
    last_modified: RefCell<SystemTime>,
}

impl kustomize::Host for Inputs<'_> {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        path.parent().into_iter().for_each(&mut **self.watch.borrow_mut());
        let (bytes, modified) = folder::read_bytes(path)?;
        self.last_modified.replace_with(|last| modified.max(*last));
        // As after a failed `generate > file`, which must not delete the objects.
        if bytes.trim_ascii().is_empty() && path.extension().is_some_and(|own| own == "yaml" || own == "yml")
        {
            return Err(io::Error::other("it is empty; if it is meant to be, put a comment into it"));
        }
        Ok(bytes)
    }
}

/// The output, and the time of the newest input. Calls `watch` with each input's folder before it is read.
pub fn build(file: &Path, watch: &mut dyn FnMut(&Path)) -> io::Result<(Vec<u8>, SystemTime)> {
    let folder = file.parent().unwrap_or(file).to_string_lossy();
    let inputs = Inputs { watch: RefCell::new(watch), last_modified: RefCell::new(SystemTime::UNIX_EPOCH) };
    let objects = kustomize::build(&folder, &Default::default(), &inputs).map_err(io::Error::other)?;
    let text = if objects.is_empty() { "# No objects\n".to_owned() } else { kustomize::to_yaml(&objects) };
    if text.len() as u64 > folder::MAX_FILE_SIZE {
        return Err(io::Error::other(format!(
            "its output is larger than {} MiB",
            folder::MAX_FILE_SIZE >> 20
        )));
    }
    Ok((text.into_bytes(), inputs.last_modified.into_inner()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::manifests::local_folder::LocalFolder;

    const MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: map}}";
    const OVERLAY: &str = "{namePrefix: prod-, resources: [../base]}";

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
    }

    fn summary(entries: folder::Entries) -> String {
        let line = |(name, entry): (String, Entry)| match entry {
            Entry::Objects { objects, .. } => {
                format!("{name}={}", String::from_iter(objects.iter().map(|it| &*it.name)))
            }
            other => format!("{name}={}", format!("{other:?}").split([' ', '(']).next().unwrap()),
        };
        entries.into_iter().map(line).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_folder_is_one_manifest_and_a_base_is_none() {
        let both_fail = "base/kustomization.yaml=BuildFailure prod/Kustomization=BuildFailure";
        let flux =
            "{apiVersion: kustomize.toolkit.fluxcd.io/v1, kind: Kustomization, metadata: {name: flux}}";
        for (files, expected) in [
            (
                &[("plain.yaml", MAP), ("prod/unused.yaml", MAP)][..],
                "plain.yaml=map prod/Kustomization=prod-map",
            ),
            (
                &[("kustomization.yaml", "resources: [prod]"), ("plain.yaml", MAP)],
                "kustomization.yaml=prod-map",
            ),
            (
                &[("flux/kustomization.yaml", flux)],
                "flux/kustomization.yaml=flux prod/Kustomization=prod-map",
            ),
            (
                &[
                    ("debug/kustomization.yaml", "{kind: Component, resources: [a.yaml]}"),
                    ("debug/a.yaml", MAP),
                ],
                "prod/Kustomization=prod-map",
            ),
            (&[("prod.skip", "")], "prod=Skipped"),
            (&[("prod/Kustomization.skip", ""), ("prod/patch.yaml", MAP)], "prod=Skipped"),
            (&[("prod/Kustomization", "")], both_fail),
            (
                &[("test/Kustomization.yaml", OVERLAY)],
                "prod/Kustomization=BuildFailure test/Kustomization.yaml=BuildFailure",
            ),
            (&[("prod/Kustomization", "resources: [../bsae]")], both_fail),
            (&[("base/kustomization.yaml", "resources: [map.yaml, ../prod]")], both_fail),
            (&[("prod/Kustomization", "resources: [../base, .]")], both_fail),
            (&[("base/map.yaml", "")], "prod/Kustomization=BuildFailure"),
            (&[("base/map.yaml", "# none")], "prod/Kustomization="),
            (
                &[("web/kustomization.yml", "resources: [git@example.test:a/b]")],
                "prod/Kustomization=prod-map web/kustomization.yml=BuildFailure",
            ),
        ] {
            let root = tempfile::tempdir().unwrap();
            let base = [("base/kustomization.yaml", "resources: [map.yaml]"), ("base/map.yaml", MAP)];
            write(root.path(), &[&base[..], &[("prod/Kustomization", OVERLAY)], files].concat());
            assert_eq!(summary(folder::scan(root.path(), &mut |_| ())), expected, "{files:?}");
        }
    }

    #[tokio::test]
    async fn a_base_outside_the_folder_is_watched_and_not_read_half_written() {
        let parent = tempfile::tempdir().unwrap();
        let base = [("base/kustomization.yaml", "resources: [map.yaml]"), ("base/map.yaml", MAP)];
        write(parent.path(), &[&base[..], &[("manifests/kustomization.yaml", OVERLAY)]].concat());
        let mut folder = LocalFolder::new(parent.path().join("manifests"), Default::default());
        assert_eq!(summary(folder.scan().await.entries), "kustomization.yaml=prod-map");
        assert!(!folder.has_changed());

        let mut file = fs::File::create(parent.path().join("base/map.yaml")).unwrap();
        io::Write::write_all(&mut file, MAP.replace("map}", "new}").as_bytes()).unwrap();
        assert!(folder.has_changed());
        assert_eq!(summary(folder.scan().await.entries), "kustomization.yaml=Skipped");
        drop(file);
        assert_eq!(summary(folder.scan().await.entries), "kustomization.yaml=prod-new");
    }
}
