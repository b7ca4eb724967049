//! Plans which objects to apply, in which order, and which to delete.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use client::ApiResource;
use ordered::{CollectOrdered, StableSort};

use super::deletion;
use super::folder::{Entries, Entry};
use super::parse::Object;
use super::record::{ObjectId, Record};

/// When an object is applied. Objects are deleted in the reverse order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Objects that others depend on, such as Namespaces and CRDs.
    Definitions,
    Objects,
    /// Last, or they would refuse the objects that start their own servers.
    Webhooks,
}

pub const CRD: (&str, &str) = ("apiextensions.k8s.io", "CustomResourceDefinition");

impl ObjectId {
    pub fn group_kind(&self) -> (&str, &str) {
        (&self.group, &self.kind)
    }

    pub fn stage(&self) -> Stage {
        match self.group_kind() {
            ("", "Namespace") | CRD => Stage::Definitions,
            ("admissionregistration.k8s.io", _) | ("apiregistration.k8s.io", "APIService") => Stage::Webhooks,
            _ => Stage::Objects,
        }
    }
}

/// An object of a file.
#[derive(Debug)]
pub struct Item<'a> {
    pub id: ObjectId,
    pub file: &'a str,
    pub stamp: u64,
    pub object: &'a Object,
    /// Where to apply it, or why that is not possible.
    pub resource: Result<&'a ApiResource, Obstacle<'a>>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Obstacle<'a> {
    UnknownKind,
    /// The kind is served in this other version.
    UnknownVersion(&'a str),
    /// This file has a different object of the same name, which is the one that is applied.
    Duplicate(&'a str),
}

/// All objects of all files, in the order in which to apply them.
pub fn items<'a>(entries: &'a Entries, served: &'a [ApiResource], record: &Record) -> Vec<Item<'a>> {
    let mut all = Vec::new();
    for (file, entry) in entries {
        let Entry::Objects { objects, stamp } = entry else { continue };
        all.extend(objects.iter().map(|object| resolve(file, *stamp, object, served)));
    }
    // A new file cannot take an object over from the file that has defined it so far.
    let mut winners: BTreeMap<ObjectId, (usize, &str, &Object)> = BTreeMap::new();
    let is_origin = |item: &Item| record.get(&item.id).is_some_and(|origin| origin.file == item.file);
    let usable = || all.iter().enumerate().filter(|(_, item)| item.resource.is_ok());
    for (index, item) in usable().filter(|(_, item)| is_origin(item)).chain(usable()) {
        winners.entry(item.id.clone()).or_insert((index, item.file, item.object));
    }
    let mut items = Vec::new();
    for (index, item) in all.into_iter().enumerate() {
        match winners.get(&item.id).filter(|(winner, ..)| item.resource.is_ok() && *winner != index) {
            None => items.push(item),
            // Bundles repeat their Namespace.
            Some((_, _, object)) if object.body == item.object.body => {}
            Some((_, file, _)) => items.push(Item { resource: Err(Obstacle::Duplicate(file)), ..item }),
        }
    }
    items.stable_sort_by_key(|item| item.id.stage());
    items
}

fn resolve<'a>(file: &'a str, stamp: u64, object: &'a Object, served: &'a [ApiResource]) -> Item<'a> {
    let versions = || served.iter().filter(|r| r.gvr.group == object.group && r.kind == object.kind);
    let any = versions().next();
    let namespace = match any {
        Some(resource) if !resource.namespaced => "",
        Some(_) if object.namespace.is_empty() => "default",
        _ => &object.namespace,
    };
    let id = ObjectId {
        group: object.group.clone(),
        kind: object.kind.clone(),
        namespace: namespace.to_owned(),
        name: object.name.clone(),
    };
    let obstacle = any.map_or(Obstacle::UnknownKind, |other| Obstacle::UnknownVersion(&other.gvr.version));
    let resource = versions().find(|resource| resource.gvr.version == object.version).ok_or(obstacle);
    Item { id, file, stamp, object, resource }
}

/// What to do with an applied object that no file defines any more.
#[derive(Debug, PartialEq, Eq)]
pub enum Removal<'a> {
    Delete,
    /// It stays in the cluster for this reason, and is the user's from now on.
    Release(&'static str),
    /// It stays until this file or folder is fixed, since that may still define it.
    WaitFor(&'a str),
}

/// `failed` are the items that are not applied. A typo in a kind or a namespace must not delete the working
/// object.
pub fn removals<'a>(
    record: &Record,
    entries: &'a Entries,
    items: &[Item<'a>],
    failed: &[&Item<'a>],
) -> Vec<(ObjectId, Removal<'a>)> {
    let present: BTreeSet<&ObjectId> = items.iter().map(|item| &item.id).collect_set();
    let mut removals = Vec::new();
    for (id, origin) in record.iter().filter(|(id, _)| !present.contains(id)) {
        let may_hold_it = |(path, entry): &(&String, &Entry)| match entry {
            Entry::Objects { .. } => false,
            // The file may have been moved there.
            Entry::Unlistable(_) | Entry::BuildFailure(_) => true,
            Entry::Invalid { text, .. } if mentions(text, &id.kind) && mentions(text, &id.name) => true,
            _ => Path::new(&origin.file).starts_with(path),
        };
        let may_replace_it =
            |item: &&&Item| item.file == origin.file || (item.id.kind == id.kind && item.id.name == id.name);
        let blocker = entries.iter().find(may_hold_it).map(|(path, _)| path.as_str());
        let removal = match blocker.or_else(|| failed.iter().find(may_replace_it).map(|item| item.file)) {
            _ if deletion::may_hold_data(id) => Removal::Release("it may hold data"),
            Some(path) => Removal::WaitFor(path),
            None if !origin.created => Removal::Release("this folder is not known to have created it"),
            None => Removal::Delete,
        };
        removals.push((id.clone(), removal));
    }
    removals.stable_sort_by_key(|(id, _)| std::cmp::Reverse(id.stage()));
    removals
}

/// Whether the text has this word, and not only as a part of a longer name.
fn mentions(text: &str, word: &str) -> bool {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '-' || c == '.';
    let is_whole =
        |at: usize| !text[..at].ends_with(is_in_name) && !text[at + word.len()..].starts_with(is_in_name);
    text.match_indices(word).any(|(at, _)| is_whole(at))
}

#[cfg(test)]
mod tests {
    use client::Gvr;

    use super::*;
    use crate::manifests::parse;
    use crate::manifests::record::Origin;

    fn served() -> Vec<ApiResource> {
        let resource = |(group, kind, namespaced): (&'static str, &str, bool)| ApiResource {
            gvr: Gvr::new(group, "v1", "plural"),
            kind: kind.into(),
            namespaced,
            verbs: Vec::new(),
            subresources: Vec::new(),
            preferred: true,
        };
        let all = [
            ("", "Pod", true),
            ("", "PersistentVolumeClaim", true),
            ("", "Namespace", false),
            (CRD.0, CRD.1, false),
            ("admissionregistration.k8s.io", "Webhook", false),
        ];
        all.map(resource).into()
    }

    /// Objects as `API_VERSION KIND NAME [NAMESPACE]`, with commas between them.
    fn file(objects: &str) -> Entry {
        let document = |object: &str| {
            let words: Vec<&str> = object.split_whitespace().collect();
            let metadata = format!("{{name: {}, namespace: {}}}", words[2], words.get(3).unwrap_or(&"null"));
            format!("---\napiVersion: {}\nkind: {}\nmetadata: {metadata}\n", words[0], words[1])
        };
        let text: String = objects.split_terminator(',').map(document).collect();
        Entry::Objects { objects: parse::objects(&text, false).unwrap(), stamp: 0 }
    }

    fn entries(files: Vec<(&str, Entry)>) -> Entries {
        files.into_iter().map(|(path, entry)| (path.to_owned(), entry)).collect()
    }

    fn record_of(path: &str, objects: &str) -> Record {
        let (entries, served) = (entries(vec![(path, file(objects))]), served());
        let origin = Origin { file: path.into(), resource: "plural".into(), uid: "1".into(), created: true };
        items(&entries, &served, &Record::new()).into_iter().map(|item| (item.id, origin.clone())).collect()
    }

    #[test]
    fn order_scope_and_duplicates() {
        let entries = entries(vec![
            ("a", file("admissionregistration.k8s.io/v1 Webhook w, v1 Pod p, v2 Pod q, x/v1 Thing t")),
            ("b", file("v1 Pod p default, v1 Namespace shop ignored")),
            ("c", file("v1 Namespace shop ignored, apiextensions.k8s.io/v1 CustomResourceDefinition d")),
        ]);
        let (served, record) = (served(), record_of("b", "v1 Pod p"));
        let line = |item: &Item| format!("{} {} {:?}", item.file, item.id, item.resource.as_ref().err());
        assert_eq!(
            items(&entries, &served, &record).iter().map(line).collect::<Vec<_>>(),
            [
                "b Namespace shop None",
                "c CustomResourceDefinition d None",
                "a Pod default/p Some(Duplicate(\"b\"))",
                "a Pod default/q Some(UnknownVersion(\"v1\"))",
                "a Thing t Some(UnknownKind)",
                "b Pod default/p None",
                "a Webhook w None",
            ]
        );
    }

    #[test]
    fn what_is_deleted() {
        let invalid = |text: &str| Entry::Invalid { error: String::new(), text: text.into() };
        let (own, delete) = ("app/a.yaml", Some(Removal::Delete));
        let waits = |path| Some(Removal::WaitFor(path));
        let table = [
            (vec![(own, file("v1 Pod web default"))], None),
            (vec![("renamed", file("v1 Pod web"))], None),
            (vec![(own, file("v2 Pod web"))], None),
            (vec![], Some(Removal::Delete)),
            (vec![(own, file(""))], Some(Removal::Delete)),
            (vec![(own, file("v1 Pod web elsewhere"))], Some(Removal::Delete)),
            (vec![(own, file("v1 Pdo web"))], waits(own)),
            (vec![("renamed", file("typo/v1 Pod web"))], waits("renamed")),
            (vec![(own, invalid(""))], waits(own)),
            (vec![(own, Entry::Empty)], waits(own)),
            (vec![(own, Entry::Skipped)], waits(own)),
            (vec![("app", Entry::Unreadable(String::new()))], waits("app")),
            (vec![("", Entry::Unlistable(String::new()))], waits("")),
            (vec![("app/Kustomization", Entry::BuildFailure(String::new()))], waits("app/Kustomization")),
            (vec![("renamed", invalid("kind: Pod\n name: web"))], waits("renamed")),
            (vec![("other", invalid("kind: Pod\n name: web-2"))], Some(Removal::Delete)),
            (vec![("ap", Entry::Skipped), ("other", file("x/v1 Thing web"))], delete),
        ];
        for (files, expect) in table {
            let (entries, served, record) = (entries(files), served(), record_of(own, "v1 Pod web"));
            let items = items(&entries, &served, &record);
            let failed: Vec<_> = items.iter().filter(|item| item.resource.is_err()).collect();
            let removal = removals(&record, &entries, &items, &failed).pop().map(|(_, removal)| removal);
            assert_eq!(removal, expect, "{entries:?}");
        }
    }

    #[test]
    fn namespaces_crds_and_claims_stay() {
        let objects =
            "v1 Namespace a, v1 PersistentVolumeClaim a, apiextensions.k8s.io/v1 CustomResourceDefinition a";
        let entries = Entries::new();
        let removals = removals(&record_of("a", objects), &entries, &[], &[]);
        assert_eq!(removals.iter().filter(|(_, removal)| matches!(removal, Removal::Release(_))).count(), 3);
    }

    #[test]
    fn what_the_folder_has_not_created_stays() {
        let (entries, mut record) = (Entries::new(), record_of("a", "v1 Pod web"));
        record.values_mut().for_each(|origin| origin.created = false);
        assert!(matches!(removals(&record, &entries, &[], &[])[..], [(_, Removal::Release(_))]));
    }
}
