//! The user's manifests: which of them k3s has left alone, and which objects it has created from the others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use addons::manifests::record::{ObjectId, Origin, Record};
use anyhow::Result;
use apimachinery::codec::yaml::{self, Scalars};
use ordered::{CollectOrdered, StableSort};
use settings::data_dir::kept::entries;
use tree::Value;

use super::add_ons::{PACKAGED, add_on_of};
use crate::files::MAX_DEPTH;
use crate::objects::{Objects, items, name, text};
use crate::report::Report;

/// Whether k3s writes this entry of the folder, or it is the `.skip` file of one.
pub fn is_packaged(name: &Path) -> bool {
    PACKAGED.iter().any(|(_, file)| name == *file || *name == format!("{file}.skip"))
}

pub struct Manifests {
    root: PathBuf,
    /// Those that Corten reads, and the `.skip` files, by their paths in the folder.
    files: Vec<PathBuf>,
}

impl Manifests {
    pub fn find(root: &Path) -> Result<Manifests> {
        let (mut left, mut files) = (entries(root)?, Vec::new());
        while let Some(path) = left.pop() {
            let name = path.strip_prefix(root)?;
            let is_hidden = name.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"."));
            if is_hidden || path.with_added_extension("skip").exists() {
                continue;
            } else if !path.is_dir() {
                files.push(name.to_owned());
            } else if name.iter().count() < MAX_DEPTH && !is_packaged(name) {
                left.extend(entries(&path)?);
            }
        }
        files.stable_sort();
        Ok(Manifests { root: root.to_owned(), files })
    }

    fn manifests(&self) -> impl Iterator<Item = &PathBuf> {
        self.files.iter().filter(|file| {
            let extension = file.extension().unwrap_or_default();
            !is_packaged(file) && ["yaml", "yml", "json"].iter().any(|it| extension.eq_ignore_ascii_case(it))
        })
    }

    /// k3s cannot delete a disabled file behind a link, and its `.skip` files count in all folders.
    pub fn refuse_ignored(&self, disabled: &[&str], report: &mut Report) {
        for file in self.manifests() {
            let is_named =
                |it: &&str| file.file_stem().is_some_and(|stem| stem == *it) || file.starts_with(it);
            let skip = file.with_added_extension("skip");
            if disabled.iter().any(is_named) || self.files.iter().any(|it| it.file_name() == skip.file_name())
            {
                let (file, skip) = (self.root.join(file), self.root.join(skip));
                report.refuse(format!(
                    "k3s does not apply {}, and Corten would: create {}",
                    file.display(),
                    skip.display()
                ));
            }
        }
    }

    /// Corten's record of the objects that its folder has created, so that one is deleted when it leaves its file.
    ///
    /// **Invariant.** It has only what a file defines now, since the first start would delete anything else. k3s keeps
    /// the objects of a deleted file, and a kustomization may leave objects out.
    pub fn record(&self, objects: &Objects) -> Record {
        let is_kustomized = |file: &Path| {
            let has_one = |folder: &Path| {
                kustomize::FILE_NAMES.iter().any(|it| self.root.join(folder).join(it).exists())
            };
            file.ancestors().skip(1).any(has_one)
        };
        let mut defined = BTreeMap::new();
        for file in self.manifests().filter(|file| !is_kustomized(file)) {
            let content = process::text::read(&self.root.join(file)).unwrap_or_default();
            for document in yaml::documents(&content, Scalars::Resolved).unwrap_or_default() {
                let is_list = document.value["kind"] == "List";
                for object in items(&document.value["items"]).filter(|_| is_list).chain([&document.value]) {
                    defined.entry(identify(object)).or_insert(file);
                }
            }
        }
        let applied = objects.entries().filter(|(_, object)| !add_on_of(object).is_empty());
        let entry = |(key, object): (&str, &Value)| {
            let [group, kind, namespace, name] = identify(object);
            let find =
                |namespace: &str| defined.get(&[&*group, &*kind, namespace, &*name].map(str::to_owned));
            let file = find(&namespace).or_else(|| find("").filter(|_| namespace == "default"))?;
            let resource = key.split('/').find(|part| !part.contains('.'))?;
            let (file, uid) = (file.to_str()?.to_owned(), text(&object["metadata"]["uid"]).to_owned());
            let origin = Origin { file, resource: resource.to_owned(), uid, created: true };
            Some((ObjectId { group, kind, namespace, name }, origin))
        };
        applied.filter_map(entry).collect_map()
    }
}

/// Its group, kind, namespace and name.
fn identify(object: &Value) -> [String; 4] {
    let group = text(&object["apiVersion"]).rsplit_once('/').unwrap_or_default().0;
    [group, text(&object["kind"]), text(&object["metadata"]["namespace"]), name(object)].map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::files::Content;

    fn folder(files: &[(&str, &str)]) -> (tempfile::TempDir, Manifests) {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            Content::File(text.as_bytes().into(), 0o600).write(&root.path().join(path)).unwrap();
        }
        let manifests = Manifests::find(root.path()).unwrap();
        (root, manifests)
    }

    #[test]
    fn only_what_k3s_has_applied_and_a_plain_file_still_defines_is_recorded() {
        let object =
            |name: &str| format!("apiVersion: apps/v1\r\nkind: Deployment\r\nmetadata: {{name: {name}}}\r\n");
        let (_root, manifests) = folder(&[
            ("shop/web.yaml", &format!("\u{feff}{}---\r\n{}", object("web"), object("by-hand"))),
            ("built/a.yaml", &object("built")),
            ("built/kustomization.yaml", "resources: []"),
            ("skipped.yaml", &object("skipped")),
            ("skipped.yaml.skip", ""),
            ("coredns.yaml", &object("coredns")),
        ]);
        let stored = ["web", "by-hand", "built", "skipped", "coredns", "of-deleted-file"].map(|name| {
            let owner = "objectset.rio.cattle.io/owner";
            let gvk = if name == "by-hand" { "other" } else { "Kind=Addon" };
            format!(
                "deployments/default/{name}: {{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}, uid: u, \
                 namespace: default, annotations: {{{owner}-gvk: {gvk}, {owner}-namespace: kube-system, {owner}-name: a}}}}}}\n"
            )
        });
        let record = Vec::from_iter(manifests.record(&Objects::of_yaml(&stored.concat())));
        let id = json!({"group": "apps", "kind": "Deployment", "namespace": "default", "name": "web"});
        let origin = json!({"file": "shop/web.yaml", "resource": "deployments", "uid": "u", "created": true});
        assert_eq!(json!(record), json!([[id, origin]]));
    }

    #[test]
    fn a_file_that_only_k3s_ignores_is_refused() {
        let files = "a/off.yaml all/b.json a/c.yaml c.yaml.skip a/d.yaml a/d.yaml.skip a/on.yaml traefik.yaml a/off.txt";
        let (_root, manifests) = folder(&Vec::from_iter(files.split(' ').map(|file| (file, ""))));
        let mut report = Report::default();
        manifests.refuse_ignored(&["off", "all", "traefik"], &mut report);
        let named = Vec::from_iter(report.obstacles.iter().filter_map(|text| text.rsplit('/').next()));
        assert_eq!(named, ["c.yaml.skip", "off.yaml.skip", "b.json.skip"]);
    }
}
