//! Reads Helm's records of a release, and repairs them after an interruption, for which Helm has no command.

use anyhow::{Context as _, Result};
use apimachinery::codec::yaml::{self, Scalars};
use client::{Client, Dynamic, Gvr, Key, ListParams, PartialObject};
pub use helm_storage::Driver;
use helm_storage::{decode, encode};
use ordered::StableSort;
use serde::{Deserialize, Serialize};
use tree::Value;

use super::found;
use super::objects::built_in;
use crate::manifests;

/// The description of a revision that [`mark_interrupted`] has failed. `helm history` shows it.
const INTERRUPTED: &str = "Interrupted";
const UNREADABLE: &str = "objects that cannot be read";
/// As many as `helm upgrade` keeps.
const MAX_HISTORY: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Location {
    pub namespace: String,
    pub driver: Driver,
}

impl Location {
    fn records(&self, client: &Client) -> Dynamic {
        client.dynamic(&built_in("", self.driver.resource()))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Deployed,
    Failed,
    /// Helm is working on it, or was when it was cut off.
    Pending,
    /// It was pending, and has been marked as failed.
    Interrupted,
    /// Only its history is left.
    Uninstalled,
}

/// The latest revision of a release.
#[derive(Clone, Debug, Default)]
pub struct Release {
    pub revision: u64,
    pub state: State,
    /// In Unix seconds.
    pub created: i64,
    /// Whether any revision has succeeded.
    pub was_deployed: bool,
    pub is_server_side: bool,
    /// The next run of Helm would delete that hook's pod.
    pub is_hook_running: bool,
    /// Whether an upgrade would skip one of its hooks.
    pub has_install_hooks: bool,
    /// What a reinstall would delete, and could not bring back. Only known if it has failed.
    pub data: Option<String>,
    /// The objects that hold the revisions, the latest one first.
    pub records: Vec<String>,
}

pub async fn read(client: &Client, location: &Location, name: &str) -> client::Result<Option<Release>> {
    let (records, of_release) = (location.records(client), format!("owner=helm,name={name}"));
    let mut revisions =
        records.list_metadata(&location.namespace, &ListParams::labels(of_release)).await?.items;
    let number = |revision: &PartialObject| label(revision, "version").parse::<u64>().unwrap_or_default();
    revisions.stable_sort_by_key(|revision| std::cmp::Reverse(number(revision)));
    let Some(latest) = revisions.first() else { return Ok(None) };
    let names = Vec::from_iter(revisions.iter().filter_map(|revision| revision.metadata.name.clone()));
    let (object, driver) = (records.get(&location.namespace, &names[0]).await?, location.driver);
    let status = label(latest, "status").to_owned();
    // After a failed upgrade, the cluster's objects are partly still those of this revision.
    let deployed = revisions.iter().position(|it| status == "failed" && label(it, "status") == "deployed");
    let deployed = match deployed {
        Some(index) => Some(records.get(&location.namespace, &names[index]).await?),
        None => None,
    };
    let summarize = move || {
        // Helm reports a damaged record itself.
        let record = decode(&object, driver).ok();
        let release = summary(&status, record.as_ref());
        let hook = record.as_ref().filter(|_| release.state == State::Pending).and_then(awaited_hook);
        let deployed_data = || data_in(decode(&deployed?, driver).ok().as_ref());
        (Release { data: release.data.or_else(deployed_data), ..release }, hook)
    };
    let (mut release, hook) = linux::run_blocking(summarize).await;
    if let Some((resource, mut key)) = hook {
        if key.namespace.is_empty() {
            key = Key::new(&location.namespace, &key.name);
        }
        let hook = found(client.dynamic(&resource).get(&key.namespace, &key.name).await)?.unwrap_or_default();
        let status = &hook["status"];
        release.is_hook_running = status["phase"] == "Running" || status["active"].as_i64() > Some(0);
    }
    Ok(Some(Release {
        revision: number(latest),
        created: latest.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second()),
        was_deployed: revisions.iter().any(|it| ["deployed", "superseded"].contains(&label(it, "status"))),
        records: names,
        ..release
    }))
}

fn label<'a>(revision: &'a PartialObject, name: &str) -> &'a str {
    revision.metadata.labels.as_ref().and_then(|labels| labels.get(name)).map_or("", String::as_str)
}

fn summary(status: &str, record: Option<&Value>) -> Release {
    let is_interrupted = record.is_some_and(|record| record["info"]["description"] == INTERRUPTED);
    let state = match status {
        "deployed" => State::Deployed,
        "uninstalled" => State::Uninstalled,
        "failed" if is_interrupted => State::Interrupted,
        "failed" => State::Failed,
        _ => State::Pending,
    };
    Release {
        state,
        is_server_side: record.is_some_and(|record| record["apply_method"] == "ssa"),
        has_install_hooks: record.into_iter().flat_map(hooks).any(|hook| {
            [("pre-install", "pre-upgrade"), ("post-install", "post-upgrade")]
                .into_iter()
                .any(|(install, upgrade)| has_event(hook, install) && !has_event(hook, upgrade))
        }),
        data: (state == State::Failed).then(|| data_in(record)).flatten(),
        ..Release::default()
    }
}

fn hooks(record: &Value) -> impl Iterator<Item = &Value> {
    record["hooks"].as_array().into_iter().flatten()
}

fn has_event(hook: &Value, event: &str) -> bool {
    hook["events"].as_array().into_iter().flatten().any(|it| *it == event)
}

/// The Job or pod that Helm last waited for. Its namespace is empty if it is the release's.
fn awaited_hook(record: &Value) -> Option<(Gvr, Key)> {
    let hook = hooks(record).find(|hook| hook["last_run"]["phase"] == "Running")?;
    let resource = match hook["kind"].as_str()? {
        "Job" => built_in("batch", "jobs"),
        "Pod" => built_in("", "pods"),
        _ => return None,
    };
    let object = yaml::parse_file(hook["manifest"].as_str()?, 0).ok()?;
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
    Some((resource, Key::new(namespace, hook["name"].as_str().filter(|name| !name.is_empty())?)))
}

fn data_in(record: Option<&Value>) -> Option<String> {
    let Some(record) = record else { return Some(UNREADABLE.to_owned()) };
    let is_deleted = |object: &Value| object["metadata"]["annotations"]["helm.sh/resource-policy"] != "keep";
    let in_hook = |hook: &Value| {
        if has_event(hook, "pre-delete") || has_event(hook, "post-delete") {
            return Some(format!("whatever its hook {} deletes", hook["name"].as_str().unwrap_or("?")));
        }
        // Helm deletes a hook's object before it creates it again, whatever its resource policy.
        let runs_again = has_event(hook, "pre-install") || has_event(hook, "post-install");
        data_in_manifest(&hook["manifest"], |_| runs_again)
    };
    data_in_manifest(&record["manifest"], is_deleted).or_else(|| hooks(record).find_map(in_hook))
}

fn data_in_manifest(manifest: &Value, is_deleted: impl Fn(&Value) -> bool) -> Option<String> {
    let Ok(documents) = yaml::documents(manifest.as_str().unwrap_or_default(), Scalars::Resolved) else {
        return Some(UNREADABLE.to_owned());
    };
    let mut objects = documents.iter().map(|it| &it.value).filter(|it| it.is_object());
    let object = objects.find(|object| is_deleted(object) && manifests::deletion_may_lose_data(object))?;
    let [kind, name] = [&object["kind"], &object["metadata"]["name"]].map(|it| it.as_str().unwrap_or("?"));
    Some(format!("the {kind} {name}"))
}

/// Helm refuses to change a release that is pending.
pub async fn mark_interrupted(client: &Client, location: &Location, release: &Release) -> Result<()> {
    let (records, name, driver) = (location.records(client), &release.records[0], location.driver);
    let mut object = records.get(&location.namespace, name).await?;
    if ["deployed", "failed"].iter().any(|status| object["metadata"]["labels"]["status"] == *status) {
        return Ok(());
    }
    let change = move || {
        let mut record = decode(&object, driver)?;
        anyhow::ensure!(record["info"].is_object(), "it has no status");
        record["info"]["status"] = "failed".into();
        record["info"]["description"] = INTERRUPTED.into();
        object["data"]["release"] = encode(&record, driver)?.into();
        object["metadata"]["labels"]["status"] = "failed".into();
        Ok(object)
    };
    let object =
        linux::run_blocking(change).await.with_context(|| format!("reading Helm's record {name}"))?;
    records.update(&location.namespace, name, &object, "").await?;
    Ok(())
}

/// `helm install` adds a revision with each attempt, and removes none.
pub async fn prune_history(client: &Client, location: &Location, release: &Release) -> client::Result<()> {
    for name in release.records.iter().skip(MAX_HISTORY - 1) {
        found(location.records(client).delete(&location.namespace, name, &client::background()).await)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn an_interruption_differs_from_a_failure() {
        let record = json!({"info": {"status": "failed", "description": INTERRUPTED}, "apply_method": "ssa"});
        let release = summary("failed", Some(&record));
        assert_eq!((release.state, release.is_server_side), (State::Interrupted, true));
    }

    #[test]
    fn what_an_uninstall_would_lose_is_found() {
        let web =
            "---\n# Source: a\n---\n{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}}\n---\n";
        let claim = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: db";
        let set = "{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {";
        for (object, expected) in [
            (String::new(), None),
            (format!("{claim}}}}}"), Some("the PersistentVolumeClaim db")),
            (format!("{claim}, annotations: {{helm.sh/resource-policy: keep}}}}}}"), None),
            (format!("{set}}}}}"), None),
            (
                format!("{set}persistentVolumeClaimRetentionPolicy: {{whenDeleted: Delete}}}}}}"),
                Some("the StatefulSet db"),
            ),
            ("{apiVersion: db.test/v1, kind: Cluster, metadata: {name: db}}".into(), Some("the Cluster db")),
            ("{apiVersion: v1, kind: List, items: []}".into(), Some("the List ?")),
            ("{".into(), Some("objects that cannot be read")),
        ] {
            let record = json!({"manifest": format!("{web}{object}")});
            assert_eq!(data_in(Some(&record)).as_deref(), expected, "{object}");
        }
        let record = json!({"manifest": web, "hooks": [{"name": "wipe", "events": ["post-delete"]}]});
        assert_eq!(data_in(Some(&record)).unwrap(), "whatever its hook wipe deletes");
        assert!(data_in(None).is_some());
    }

    #[test]
    fn the_hook_that_helm_waited_for_is_found() {
        let hook = |name: &str, phase: &str| {
            let manifest = format!("kind: Job\nmetadata: {{name: {name}, namespace: db}}");
            json!({"name": name, "kind": "Job", "manifest": manifest, "last_run": {"phase": phase}})
        };
        let record =
            json!({"hooks": [hook("dump", "Succeeded"), hook("migrate", "Running"), hook("warm", "")]});
        assert_eq!(awaited_hook(&record), Some((built_in("batch", "jobs"), Key::new("db", "migrate"))));
    }

    #[test]
    fn hooks_that_an_install_runs_are_known() {
        let claim = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: db}}";
        for (events, expected) in [
            (json!(["pre-install"]), (true, Some("the PersistentVolumeClaim db"))),
            (json!(["post-install", "post-upgrade"]), (false, Some("the PersistentVolumeClaim db"))),
            (json!(["test"]), (false, None)),
        ] {
            let release = summary("failed", Some(&json!({"hooks": [{"events": events, "manifest": claim}]})));
            assert_eq!((release.has_install_hooks, release.data.as_deref()), expected, "{events}");
        }
    }
}
