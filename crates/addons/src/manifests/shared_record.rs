//! The UIDs of the objects that the folders of several servers have created.
//!
//! They are the keys of a ConfigMap, so that a new leader can delete what an earlier one created. It does so
//! only after it has applied the object from its own folder: a server that never had the file, or lost it
//! while it did not lead, deletes nothing.

use std::collections::BTreeSet;

use client::{Client, Dynamic, Gvr, Patch};
use tree::{Value, json};

use super::record::Record;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "corten-manifests";

/// The state during one term as leader.
pub struct SharedRecord {
    config_maps: Dynamic,
    /// As last read or written.
    stored: BTreeSet<String>,
    pub uids: BTreeSet<String>,
}

impl SharedRecord {
    /// Reads the UIDs, and moves those of this server's `record` there.
    pub async fn take_over(client: &Client, record: &mut Record) -> client::Result<SharedRecord> {
        let config_maps = client.dynamic(&Gvr::new("", "v1", "configmaps"));
        let object = match config_maps.get(NAMESPACE, NAME).await {
            Err(error) if error.is_not_found() => Value::Null,
            found => found?,
        };
        let keys = object["data"].as_object().into_iter().flat_map(|data| data.keys());
        let stored: BTreeSet<String> = keys.map(ToString::to_string).collect();
        let mut uids = stored.clone();
        for origin in record.values_mut().filter(|origin| origin.created) {
            origin.created = false;
            uids.insert(origin.uid.clone());
        }
        Ok(SharedRecord { config_maps, stored, uids })
    }

    pub async fn save(&mut self) -> client::Result<()> {
        if self.uids == self.stored {
            return Ok(());
        }
        let data: Value = self.uids.iter().map(|uid| (uid.as_str(), "")).collect();
        let metadata = json!({"namespace": NAMESPACE, "name": NAME});
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
        let patch = Patch::Apply { object, field_manager: "corten".into(), force: true };
        self.config_maps.patch_metadata(NAMESPACE, NAME, &patch).await?;
        self.stored = self.uids.clone();
        Ok(())
    }
}
