//! The revisions of a workload: a Deployment's ReplicaSets, and the ControllerRevisions of the other kinds.

use std::collections::BTreeMap;

use tree::Value;

use super::Workload;
use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::query::Item;
use crate::rest::{Api, ListOptions};
use crate::{Result, change_cause, error, log, pods, typed};

pub(super) const REVISION_ANNOTATION: &str = "deployment.kubernetes.io/revision";

pub(super) type Revisions = BTreeMap<i64, Revision>;

pub(super) struct Revision {
    /// The ReplicaSet or the ControllerRevision.
    pub record: Value,
    /// Has the revision's pod template: the ReplicaSet, or the workload with the ControllerRevision applied.
    pub object: Value,
}

impl Revision {
    pub fn template(&self) -> &Value {
        &self.object["spec"]["template"]
    }

    pub fn change_cause(&self) -> &str {
        self.record["metadata"]["annotations"][change_cause::ANNOTATION].text()
    }
}

pub(super) fn load(api: &Api, workload: Workload, item: &Item) -> Result<Revisions> {
    let (plural, failure) = match workload {
        Workload::Deployment => ("replicasets", "failed to retrieve replica sets from deployment"),
        Workload::DaemonSet => ("controllerrevisions", "unable to find history controlled by DaemonSet"),
        Workload::StatefulSet => ("controllerrevisions", "unable to find history controlled by StatefulSet"),
    };
    let options = ListOptions::labels(pods::selector_of(&item.object)?);
    let records = api.list(&Resource::builtin("apps/v1", plural), &item.namespace, &options);
    of_records(workload, &item.object, records.map_err(|error| error!("{failure} {}: {error}", item.name))?)
}

fn of_records(workload: Workload, owner: &Value, mut records: Vec<Value>) -> Result<Revisions> {
    records.retain(|record| {
        let mut owners = record["metadata"]["ownerReferences"].items().iter();
        owners.any(|it| it["controller"].is_true() && it["uid"] == owner["metadata"]["uid"])
    });
    let mut revisions = Revisions::new();
    for record in records {
        if workload != Workload::Deployment {
            revisions.insert(record["revision"].int(), Revision { object: applied(owner, &record)?, record });
            continue;
        }
        match record["metadata"]["annotations"][REVISION_ANNOTATION].as_str().unwrap_or("0").parse() {
            Ok(number) => drop(revisions.insert(number, Revision { object: record.clone(), record })),
            Err(error) => {
                log::warning(&format!("unable to get revision from replicaset {}: {error}", record.name()))
            }
        }
    }
    Ok(revisions)
}

/// The data of a ControllerRevision is a strategic merge patch for its owner.
fn applied(owner: &Value, record: &Value) -> Result<Value> {
    let patched = typed::type_of(owner).and_then(|ty| {
        apimachinery::patch::strategic_merge::apply(api::schema(), ty, owner.clone(), record["data"].clone())
            .ok()
    });
    let normal = patched.and_then(|object| typed::normalize(&object).ok());
    normal.ok_or_else(|| error!("unable to parse history {}", record.name()))
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn only_controlled_records_count() {
        let owner = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"uid": "u"},
            "spec": {"template": {"spec": {"hostname": "new", "nodeName": "n"}}}});
        let records = [(1, "u", true), (2, "other", true), (3, "u", false)].map(|(number, uid, controller)| {
            json!({"revision": number, "metadata": {"ownerReferences": [{"uid": uid, "controller": controller}]},
                "data": {"spec": {"template": {"$patch": "replace", "spec": {"hostname": "old"}}}}})
        });
        let revisions = of_records(Workload::DaemonSet, &owner, records.into()).unwrap();
        assert_eq!(revisions.keys().collect::<Vec<_>>(), [&1]);
        let spec = &revisions[&1].template()["spec"];
        assert_eq!((spec["hostname"].text(), spec["nodeName"].text()), ("old", ""));
    }
}
