//! A cluster's kubeconfig, and its entries in the user's.
//!
//! **Invariant.** Only entries that a test cluster has written are replaced or removed. Their cluster entry has an
//! extension that says so.

use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kubeconfig::{current_context, entries, find};
use nix::unistd::{AccessFlags, access};
use tree::{Value, json};

use crate::records::ClusterRecord;
use crate::sudo::UsersPlace;

const EXTENSION: &str = "corten.dev/test-cluster";
const SECTIONS: [&str; 3] = ["clusters", "contexts", "users"];

/// The cluster's own kubeconfig, with the CA and the administrator of `source`.
pub fn own_document(record: &ClusterRecord, port: u16, source: &Value) -> Value {
    let (name, server) = (record.context.as_str(), SocketAddr::new(record.spec.client_address(), port));
    let ca = source["clusters"][0]["cluster"]["certificate-authority-data"].clone();
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": {
            "server": format!("https://{server}"),
            "certificate-authority-data": ca,
            "extensions": [{"name": EXTENSION, "extension": {"id": record.id.as_str()}}],
        }}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "users": [{"name": name, "user": source["users"][0]["user"].clone()}],
        "current-context": name,
    })
}

/// Those in `KUBECONFIG`.
fn listed_files() -> Vec<PathBuf> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    std::env::split_paths(&listed).filter_map(|path| std::path::absolute(path).ok()).collect()
}

/// The other files that kubectl merges with this one, and their documents. kubectl itself reports a broken one.
fn merged_with(file: &Path) -> Vec<(PathBuf, Value)> {
    let files = listed_files();
    let others = files.iter().filter(|other| *other != file && files.iter().any(|it| it == file));
    others.filter_map(|it| Some((it.clone(), kubeconfig::read(it).ok()?))).collect()
}

/// The file that kubectl would add an entry to.
pub fn default_file() -> PathBuf {
    let files = listed_files();
    let file = files.iter().find(|path| path.exists()).or(files.last());
    file.cloned().unwrap_or_else(|| kubeconfig::in_kube_directory("config"))
}

/// The ID of the test cluster that has written the entries with this name.
fn owner<'a>(document: &'a Value, name: &str) -> Option<&'a str> {
    find(&find(document, "clusters", name)?["cluster"], "extensions", EXTENSION)?["extension"]["id"].as_str()
}

fn check_free(document: &Value, name: &str) -> Result<()> {
    let is_taken = SECTIONS.iter().any(|section| find(document, section, name).is_some());
    ensure!(
        !is_taken || owner(document, name).is_some(),
        "it has a context, a cluster or a user named {name} that no test cluster has written. Choose another name, or \
         remove them with `kubectl config delete-context {name}`, `delete-cluster` and `delete-user`"
    );
    Ok(())
}

fn merge(document: &mut Value, own: &Value, record: &ClusterRecord, selects: bool) -> Result<()> {
    let name = record.context.as_str();
    check_free(document, name)?;
    let is_known = owner(document, name) == Some(&record.id);
    if !is_known && !selects {
        return Ok(());
    }
    for section in SECTIONS {
        // The user may have given the context a namespace.
        if section == "contexts" && is_known && find(document, section, name).is_some() {
            continue;
        }
        let others = entries(document, section).filter(|entry| entry["name"] != *name);
        document[section] = others.chain(entries(own, section)).cloned().collect();
    }
    document["apiVersion"] = "v1".into();
    document["kind"] = "Config".into();
    if selects {
        document["current-context"] = name.into();
    }
    Ok(())
}

/// No other context becomes the current one: the next command might be meant for the test cluster. With
/// `has_fallback`, kubectl would take another file's in place of an empty one, so the name stays, and leads nowhere.
fn remove(document: &mut Value, record: &ClusterRecord, has_fallback: bool) {
    let name = record.context.as_str();
    if owner(document, name) != Some(&record.id) {
        return;
    }
    // The user may have renamed or copied the context.
    let is_own = |entry: &Value| entry["name"] == *name || (entry["context"]["cluster"] == *name);
    if !has_fallback && find(document, "contexts", current_context(document)).is_some_and(is_own) {
        document["current-context"] = "".into();
    }
    for section in SECTIONS {
        document[section] = entries(document, section).filter(|entry| !is_own(entry)).cloned().collect();
    }
}

/// Fails if [`merge_into`] would, or if the entries would hide those of another file in `KUBECONFIG`.
pub fn check_file(file: &Path, context: &str) -> Result<()> {
    let file = std::path::absolute(file)?;
    let existing = file.ancestors().find(|it| it.exists()).unwrap_or(&file);
    let is_usable = if existing == file { file.is_file() } else { existing.is_dir() };
    ensure!(
        is_usable && access(existing, AccessFlags::W_OK).is_ok(),
        "the context cannot be written to {}; name a file that you can write to with --kubeconfig",
        file.display()
    );
    let mut documents = merged_with(&file);
    if file.exists() {
        documents.push((file.clone(), kubeconfig::read(&file)?));
    }
    documents.iter().try_for_each(|(file, document)| {
        check_free(document, context).with_context(|| file.display().to_string())
    })
}

/// An administrator of real nodes can act as the cluster's creator on this machine.
fn hide_from_other_users(file: &Path) {
    let Some(about) = file.metadata().ok().filter(std::fs::Metadata::is_file) else { return };
    let mode = about.permissions().mode();
    if mode & 0o007 != 0
        && let Err(error) = std::fs::set_permissions(file, Permissions::from_mode(mode & !0o007))
    {
        eprintln!("warning: all users can read the cluster's key in {}: {error}", file.display());
    }
}

/// Adds the cluster's entries and selects its context. Without `selects`, it only renews entries that are there.
pub fn merge_into(file: &Path, own: &Value, record: &ClusterRecord, selects: bool) -> Result<()> {
    let place = UsersPlace::of(file);
    edit(file, |document| {
        merge(document, own, record, selects)?;
        if selects {
            hide_from_other_users(file);
        }
        Ok(())
    })?;
    let handed_over = place.map_or(Ok(()), |place| place.hand_over(file));
    handed_over.with_context(|| format!("changing the owner of {}", file.display()))
}

pub fn remove_from(file: &Path, record: &ClusterRecord) -> Result<()> {
    let has_fallback = merged_with(file).iter().any(|(_, other)| !current_context(other).is_empty());
    edit(file, |document| {
        remove(document, record, has_fallback);
        Ok(())
    })
}

fn edit(file: &Path, change: impl FnOnce(&mut Value) -> Result<()>) -> Result<()> {
    let copy =
        kubeconfig::file::edit(file, change).with_context(|| format!("changing {}", file.display()))?;
    if let Some(copy) = copy {
        eprintln!("{} has the earlier text of {}, with its comments", copy.display(), file.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Stored as _;

    fn cluster(id: &str, port: u16) -> (ClusterRecord, Value) {
        let golden = ClusterRecord::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/1")).unwrap();
        let record = ClusterRecord { id: id.into(), context: "corten-dev".into(), ..golden };
        let own = own_document(&record, port, &json!({"users": [{"user": {"token": id}}]}));
        (record, own)
    }

    fn office() -> Value {
        json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "office",
            "clusters": [{"name": "office"}], "contexts": [{"name": "office"}], "users": [{"name": "office"}],
        })
    }

    #[test]
    fn a_deleted_cluster_leaves_the_others_and_selects_none_of_them() {
        let ((record, own), mut document) = (cluster("a", 1), office());
        merge(&mut document, &own, &record, true).unwrap();
        assert_eq!(document["current-context"], "corten-dev");
        document["contexts"][1]["name"] = "renamed".into();
        document["current-context"] = "renamed".into();
        remove(&mut document, &record, false);
        let mut expect = office();
        expect["current-context"] = "".into();
        assert_eq!(document, expect);
    }

    #[test]
    fn entries_of_another_program_are_never_replaced() {
        let (record, own) = cluster("a", 1);
        for section in SECTIONS {
            let mut document = office();
            document[section][0]["name"] = "corten-dev".into();
            let before = document.clone();
            merge(&mut document, &own, &record, true).unwrap_err();
            remove(&mut document, &record, false);
            assert_eq!(document, before);
        }
    }

    #[test]
    fn a_successor_keeps_its_entries_and_the_users_namespace() {
        let ((old, of_old), (new, of_new), mut document) = (cluster("a", 1), cluster("b", 2), Value::Null);
        merge(&mut document, &of_old, &old, true).unwrap();
        merge(&mut document, &of_new, &new, true).unwrap();
        remove(&mut document, &old, false);
        merge(&mut document, &of_old, &old, false).unwrap();
        assert_eq!(document, of_new);
        document["contexts"][0]["context"]["namespace"] = "mine".into();
        merge(&mut document, &cluster("b", 3).1, &new, false).unwrap();
        assert_eq!(document["clusters"][0]["cluster"]["server"], "https://127.0.0.1:3");
        assert_eq!(document["contexts"][0]["context"]["namespace"], "mine");
    }
}
