//! The format of `kubelet_internal_checkpoint`, which is upstream's.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ordered::CollectOrdered;
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::plan::{Allocation, Connection, Device, NO_NUMA_NODE, Resource, State};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Checkpoint {
    data: Data,
    checksum: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Data {
    pod_device_entries: Option<Vec<Entry>>,
    /// The healthy devices of each resource.
    registered_devices: BTreeMap<String, Vec<String>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    #[serde(rename = "PodUID")]
    pod_uid: String,
    container_name: String,
    resource_name: String,
    #[serde(rename = "DeviceIDs")]
    device_ids: BTreeMap<i64, Vec<String>>,
    /// The plugin's response, as protobuf in base64.
    alloc_resp: String,
}

/// Upstream's checksum is the FNV-1a hash of the data as the Go library `spew` prints it.
fn checksum(data: &Data) -> u64 {
    fn map<K: ToString>(map: &BTreeMap<K, Vec<String>>) -> String {
        Vec::from_iter(map.iter().map(|(key, ids)| format!("{}:[{}]", key.to_string(), ids.join(" "))))
            .join(" ")
    }
    let entry = |entry: &Entry| {
        let Entry { pod_uid, container_name, resource_name, device_ids, alloc_resp } = entry;
        let bytes = Vec::from_iter(STANDARD.decode(alloc_resp).unwrap_or_default().iter().map(u8::to_string));
        format!(
            "{{PodUID:(string){pod_uid} ContainerName:(string){container_name} ResourceName:(string){resource_name} \
             DeviceIDs:(checkpoint.DevicesPerNUMA)map[{}] AllocResp:([]uint8)[{}]}}",
            map(device_ids),
            bytes.join(" ")
        )
    };
    let entries = match &data.pod_device_entries {
        Some(entries) => format!("[{}]", Vec::from_iter(entries.iter().map(entry)).join(" ")),
        None => "<nil>".to_owned(),
    };
    let text = format!(
        "(checkpoint.checkpointData){{PodDeviceEntries:([]checkpoint.PodDevicesEntry){entries} \
         RegisteredDevices:(map[string][]string)map[{}]}}",
        map(&data.registered_devices)
    );
    go_compat::fnv32a(text.as_bytes()).into()
}

pub fn encode(state: &State) -> serde_json::Result<String> {
    let entries = Vec::from_iter(state.allocations.iter().map(|allocation| Entry {
        pod_uid: allocation.pod.clone(),
        container_name: allocation.container.clone(),
        resource_name: allocation.resource.clone(),
        device_ids: allocation.devices.clone(),
        alloc_resp: STANDARD.encode(allocation.response.encode_to_vec()),
    }));
    let healthy = |resource: &Resource| match resource.connection {
        Connection::Closed(_) => Vec::new(),
        _ => resource.healthy().map(|(id, _)| id.clone()).collect(),
    };
    let data = Data {
        pod_device_entries: Some(entries).filter(|entries| !entries.is_empty()),
        registered_devices: state
            .resources
            .iter()
            .map(|(name, resource)| (name.clone(), healthy(resource)))
            .collect_map(),
    };
    serde_json::to_string(&Checkpoint { checksum: checksum(&data), data })
}

pub fn decode(bytes: &[u8], now: Instant) -> Result<State, String> {
    let Checkpoint { data, checksum: stored } =
        serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if checksum(&data) != stored {
        return Err("the checksum does not match".into());
    }
    let allocation = |entry: Entry| {
        let response = STANDARD.decode(entry.alloc_resp).map_err(|error| error.to_string())?;
        Ok(Allocation {
            pod: entry.pod_uid,
            container: entry.container_name,
            resource: entry.resource_name,
            devices: entry.device_ids,
            response: Message::decode(response.as_slice()).map_err(|error| error.to_string())?,
            is_confirmed: false,
        })
    };
    let resource = |ids: Vec<String>| Resource {
        devices: ids
            .into_iter()
            .map(|id| (id, Device { is_healthy: true, numa_nodes: vec![NO_NUMA_NODE] }))
            .collect_map(),
        connection: Connection::Pending(now),
        skips_pre_start: false,
    };
    Ok(State {
        resources: data.registered_devices.into_iter().map(|(name, ids)| (name, resource(ids))).collect_map(),
        allocations: data
            .pod_device_entries
            .into_iter()
            .flatten()
            .map(allocation)
            .collect::<Result<_, String>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both were written by the checkpoint package of upstream's v1.36.
    const SAMPLE: &str = r#"{"Data":{"PodDeviceEntries":[{"PodUID":"u1","ContainerName":"c","ResourceName":"example.com/gpu","DeviceIDs":{"-1":["a"],"10":["c"],"2":["b","c"]},"AllocResp":"CgYKAUESAWI="},{"PodUID":"u2","ContainerName":"d","ResourceName":"example.com/gpu","DeviceIDs":{"-1":["d"]},"AllocResp":""}],"RegisteredDevices":{"example.com/gpu":["a","b","c","d"],"example.com/none":[]}},"Checksum":1408350043}"#;
    const EMPTY: &str = r#"{"Data":{"PodDeviceEntries":null,"RegisteredDevices":{}},"Checksum":3467439661}"#;

    #[test]
    fn upstreams_checkpoints_are_read_and_written() {
        let read = |text: &str| decode(text.as_bytes(), Instant::now());
        let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        for sample in [SAMPLE, EMPTY] {
            assert_eq!(json(&encode(&read(sample).unwrap()).unwrap()), json(sample));
        }
        let first = &read(SAMPLE).unwrap().allocations[0];
        assert_eq!((first.ids().len(), first.response.envs["A"].as_str()), (3, "b"));
        assert_eq!(read(&SAMPLE.replace("u1", "u3")).unwrap_err(), "the checksum does not match");
        assert!(read(&SAMPLE[..100]).is_err());
    }
}
