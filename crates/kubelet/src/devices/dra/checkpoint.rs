//! The format of `dra_manager_state`, which is upstream's.

use std::collections::BTreeMap;

use ordered::CollectOrdered;
use plugin_api::devices::dra::v1::Device;
use serde::{Deserialize, Serialize};

use super::plan::{ClaimState, Claims};

const KIND: &str = "DRACheckpoint";
const API_VERSION: &str = "checkpoint.dra.kubelet.k8s.io/v1";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Checkpoint {
    /// [`Data`] in JSON.
    data: String,
    checksum: u32,
}

#[derive(Serialize, Deserialize)]
struct Data {
    kind: String,
    #[serde(rename = "apiVersion")]
    api_version: String,
    #[serde(rename = "ClaimInfoStateList")]
    claims: Option<Vec<ClaimRecord>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ClaimRecord {
    #[serde(rename = "ClaimUID")]
    claim_uid: String,
    claim_name: String,
    namespace: String,
    #[serde(rename = "PodUIDs")]
    pod_uids: BTreeMap<String, SetMember>,
    driver_state: BTreeMap<String, DriverRecord>,
}

/// Go's sets are maps to empty objects.
#[derive(Serialize, Deserialize)]
struct SetMember {}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DriverRecord {
    devices: Option<Vec<DeviceRecord>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DeviceRecord {
    pool_name: String,
    device_name: String,
    #[serde(rename = "ShareID")]
    share_id: Option<String>,
    request_names: Option<Vec<String>>,
    #[serde(rename = "CDIDeviceIDs")]
    cdi_device_ids: Option<Vec<String>>,
}

fn checksum(data: &str) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(data.as_bytes());
    crc.sum()
}

pub fn encode(claims: &Claims) -> serde_json::Result<String> {
    let device = |device: &Device| DeviceRecord {
        pool_name: device.pool_name.clone(),
        device_name: device.device_name.clone(),
        share_id: device.share_id.clone(),
        request_names: Some(device.request_names.clone()),
        cdi_device_ids: Some(device.cdi_device_ids.clone()),
    };
    let driver = |devices: &[Device]| DriverRecord { devices: Some(devices.iter().map(device).collect()) };
    let claims = claims.iter().map(|((namespace, name), state)| ClaimRecord {
        claim_uid: state.uid.clone(),
        claim_name: name.clone(),
        namespace: namespace.clone(),
        pod_uids: state.pods.iter().map(|uid| (uid.clone(), SetMember {})).collect_map(),
        driver_state: state
            .drivers
            .iter()
            .map(|(name, devices)| (name.clone(), driver(devices)))
            .collect_map(),
    });
    let data = Data { kind: KIND.into(), api_version: API_VERSION.into(), claims: Some(claims.collect()) };
    let data = serde_json::to_string(&data)?;
    serde_json::to_string(&Checkpoint { checksum: checksum(&data), data })
}

pub fn decode(bytes: &[u8]) -> Result<Claims, String> {
    let checkpoint: Checkpoint = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if checksum(&checkpoint.data) != checkpoint.checksum {
        return Err("the checksum does not match".into());
    }
    let data: Data = serde_json::from_str(&checkpoint.data).map_err(|error| error.to_string())?;
    if data.kind != KIND || data.api_version != API_VERSION {
        return Err(format!("{} of {} is not supported", data.kind, data.api_version));
    }
    let device = |record: DeviceRecord| Device {
        request_names: record.request_names.unwrap_or_default(),
        pool_name: record.pool_name,
        device_name: record.device_name,
        cdi_device_ids: record.cdi_device_ids.unwrap_or_default(),
        share_id: record.share_id,
    };
    let devices = |driver: DriverRecord| driver.devices.into_iter().flatten().map(device).collect();
    let claim = |record: ClaimRecord| {
        let state = ClaimState {
            uid: record.claim_uid,
            pods: record.pod_uids.into_keys().collect_set(),
            drivers: record
                .driver_state
                .into_iter()
                .map(|(name, driver)| (name, devices(driver)))
                .collect_map(),
            is_prepared: false,
        };
        ((record.namespace, record.claim_name), state)
    };
    Ok(data.claims.into_iter().flatten().map(claim).collect_map())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the layout of upstream's v1.36.
    const SAMPLE: &str = r#"{"Data":"{\"kind\":\"DRACheckpoint\",\"apiVersion\":\"checkpoint.dra.kubelet.k8s.io/v1\",\"ClaimInfoStateList\":[{\"ClaimUID\":\"c1\",\"ClaimName\":\"gpu\",\"Namespace\":\"default\",\"PodUIDs\":{\"p1\":{},\"p2\":{}},\"DriverState\":{\"gpu.example.com\":{\"Devices\":[{\"PoolName\":\"node\",\"DeviceName\":\"gpu-0\",\"ShareID\":null,\"RequestNames\":[\"gpu\"],\"CDIDeviceIDs\":[\"example.com/gpu=0\"]}]}}}]}","Checksum":3643002741}"#;

    #[test]
    fn upstreams_checkpoint_is_read_and_written() {
        let claims = decode(SAMPLE.as_bytes()).unwrap();
        let state = &claims[&("default".to_owned(), "gpu".to_owned())];
        assert_eq!(state.drivers["gpu.example.com"][0].cdi_device_ids, ["example.com/gpu=0"]);
        assert_eq!(encode(&claims).unwrap(), SAMPLE);
    }

    #[test]
    fn damage_and_other_versions_are_refused() {
        assert_eq!(
            decode(SAMPLE.replace("default", "other").as_bytes()).unwrap_err(),
            "the checksum does not match"
        );
        let data = r#"{"kind":"DRACheckpoint","apiVersion":"checkpoint.dra.kubelet.k8s.io/v2"}"#.to_owned();
        let newer = serde_json::to_vec(&Checkpoint { checksum: checksum(&data), data }).unwrap();
        assert!(decode(&newer).unwrap_err().ends_with("/v2 is not supported"));
    }
}
