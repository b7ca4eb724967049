//! Dynamic resource allocation: has drivers prepare a pod's ResourceClaims, and unprepare them after the last pod.
//!
//! A claim is in the checkpoint before a driver hears of it, and until every driver has unprepared it. Drivers'
//! calls are idempotent, so after any failure or crash they are repeated.

mod checkpoint;
mod drivers;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use api::dynamic_resources::v1::ResourceClaim;
use ordered::CollectOrdered;
use plugin_api::devices::dra::v1::{Device, NodePrepareResourceResponse};
use prost::Message as _;
use tokio::sync::OwnedMutexGuard;

use super::checkpoint_file::CheckpointFile;
use super::{KeyedLocks, call_for_pod, cdi, lock};
use crate::context::Context;
use crate::plugins::rpc;
use crate::pod::spec;
pub use drivers::{deregister, register, wipe_slices};
pub use plan::has_claims;
use plan::{ClaimKey, Claims};

/// As upstream.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// A driver's reply about one claim is kept in memory and in the checkpoint, and parts of it get into a status.
const MAX_REPLY_BYTES: usize = 256 << 10;

pub struct Manager {
    drivers: drivers::Drivers,
    claims: Mutex<Claims>,
    /// Held while a claim is prepared or unprepared.
    turns: KeyedLocks<ClaimKey>,
    /// An error if the file cannot be read. It is then left as it is, and no claim is prepared.
    checkpoint: Result<CheckpointFile, String>,
}

impl Manager {
    pub fn new(root_dir: &Path) -> Manager {
        let file = CheckpointFile::new(root_dir.join("dra_manager_state"));
        let (claims, checkpoint) = match file.read(checkpoint::decode) {
            Ok(claims) => (claims, Ok(file)),
            Err(error) => {
                let error = format!("{error}; drain the node, remove that file and restart the kubelet");
                tracing::error!("pods with ResourceClaims cannot start: {error}");
                (Claims::new(), Err(error))
            }
        };
        Manager {
            drivers: Default::default(),
            claims: Mutex::new(claims),
            turns: KeyedLocks::default(),
            checkpoint,
        }
    }

    async fn save(&self) -> Result<(), String> {
        self.checkpoint
            .as_ref()
            .map_err(String::clone)?
            .write(|| checkpoint::encode(&lock(&self.claims)))
            .await
    }

    /// `keys` must be sorted, so that two pods cannot wait for each other.
    async fn take_turns(&self, keys: &[ClaimKey]) -> Vec<OwnedMutexGuard<()>> {
        let mut turns = Vec::new();
        for key in keys {
            turns.push(self.turns.lock(key).await);
        }
        turns
    }

    /// The UIDs of the pods that use claims.
    pub fn pods(&self) -> BTreeSet<String> {
        lock(&self.claims).values().flat_map(|state| state.pods.iter().cloned()).collect_set()
    }

    fn claims_of(&self, uid: &str) -> Vec<ClaimKey> {
        lock(&self.claims)
            .iter()
            .filter(|(_, state)| state.pods.contains(uid))
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Whether claims remain to be unprepared for the pod.
    pub fn has_pod(&self, uid: &str) -> bool {
        lock(&self.claims).values().any(|state| state.pods.contains(uid))
    }

    /// Records that a pod's claims are still prepared.
    pub fn confirm(&self, uid: &str) {
        lock(&self.claims)
            .values_mut()
            .filter(|state| state.pods.contains(uid))
            .for_each(|s| s.is_prepared = true);
    }

    /// The devices of one use of a claim, with their drivers.
    fn devices(&self, pod: &Pod, claim: &str, request: Option<&str>) -> Option<Vec<(String, Device)>> {
        let claims = lock(&self.claims);
        let state = claims.get(&plan::key(pod, claim)).filter(|state| state.pods.contains(spec::uid(pod)))?;
        Some(state.devices(request).map(|(driver, device)| (driver.clone(), device.clone())).collect())
    }

    /// All devices of each claim that a container uses, with their drivers.
    pub fn container_claims(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> BTreeMap<String, Vec<(String, Device)>> {
        let uses = plan::container_claims(pod, container).into_iter();
        uses.filter_map(|used| Some((used.claim.to_owned(), self.devices(pod, used.claim, None)?)))
            .collect_map()
    }

    pub fn add_to_container(
        &self,
        pod: &Pod,
        container: &Container,
        config: &mut cri::v1::ContainerConfig,
    ) -> Result<(), String> {
        for used in plan::container_claims(pod, container) {
            let devices = self.devices(pod, used.claim, used.request);
            let devices = devices.ok_or_else(|| format!("ResourceClaim {} is not prepared", used.claim))?;
            cdi::add(config, devices.iter().flat_map(|(_, device)| &device.cdi_device_ids));
        }
        Ok(())
    }

    /// For a container's `allocatedResourcesStatus`.
    pub fn health(&self, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        let status = |used: plan::ClaimUse| {
            let entry = used.entry?;
            let name = used
                .request
                .map_or_else(|| format!("claim:{entry}"), |request| format!("claim:{entry}/{request}"));
            let (mut resources, mut seen) = (Vec::new(), BTreeSet::new());
            for (driver, device) in self.devices(pod, used.claim, used.request)? {
                let by_name = || format!("{driver}/{}/{}", device.pool_name, device.device_name);
                let resource_id = device.cdi_device_ids.first().cloned().unwrap_or_else(by_name);
                let (health, message) = self.drivers.health(&driver, &device);
                if seen.insert(resource_id.clone()) {
                    resources.push(ResourceHealth { resource_id, health: Some(health.to_owned()), message });
                }
            }
            (!resources.is_empty()).then_some(ResourceStatus { name, resources: Some(resources) })
        };
        plan::container_claims(pod, container).into_iter().filter_map(status).collect()
    }
}

/// Prepares those of a pod's claims that are not prepared yet. Cancel-safe.
pub async fn prepare(context: &Context, pod: &Pod) -> Result<(), String> {
    let (manager, uid) = (&context.devices.dra, spec::uid(pod));
    manager.checkpoint.as_ref().map_err(String::clone)?;
    let mut desired = Claims::new();
    for (name, must_own) in plan::pod_claims(pod)? {
        let key = plan::key(pod, name);
        if lock(&manager.claims).get(&key).is_some_and(|state| state.is_prepared && state.pods.contains(uid))
        {
            continue;
        }
        let claim = context.client.get::<ResourceClaim>(&key.0, name).await;
        let claim = claim.map_err(|error| format!("fetch ResourceClaim {name}: {}", error.chain()))?;
        let state = plan::admit(pod, &claim, must_own)?;
        // Until the claim is recorded, the pod can be deleted without its driver.
        state.drivers.keys().try_for_each(|driver| manager.drivers.client(driver).map(drop))?;
        desired.insert(key, state);
    }
    let keys = Vec::from_iter(desired.keys().cloned());
    let _turns = manager.take_turns(&keys).await;
    let batches = plan::add_pod(&mut lock(&manager.claims), uid, &desired)?;
    manager.save().await?;
    for (driver, claims) in batches {
        const METHOD: &str = "NodePrepareResources";
        let call = manager.drivers.client(&driver)?.prepare(&claims);
        let reply =
            call_for_pod(context, pod, (&format!("DRA driver {driver}"), METHOD), CALL_TIMEOUT, call).await;
        let mut results = reply.map_err(|error| format!("{METHOD}: {error}"))?.claims;
        plan::check_reply(
            METHOD,
            &claims,
            &Vec::from_iter(results.iter().map(|(uid, result)| (uid, &result.error))),
        )?;
        for claim in claims {
            let result = results.remove(&claim.uid).unwrap_or_default();
            check_devices(&result)
                .map_err(|e| format!("{METHOD}: invalid result for ResourceClaim {}: {e}", claim.name))?;
            if let Some(state) = lock(&manager.claims).get_mut(&(claim.namespace, claim.name)) {
                state.drivers.insert(driver.clone(), result.devices);
            }
        }
    }
    manager.save().await?;
    lock(&manager.claims)
        .iter_mut()
        .filter(|(key, _)| desired.contains_key(key))
        .for_each(|(_, s)| s.is_prepared = true);
    Ok(())
}

fn check_devices(result: &NodePrepareResourceResponse) -> Result<(), String> {
    if result.encoded_len() > MAX_REPLY_BYTES {
        return Err(format!("it has more than {MAX_REPLY_BYTES} bytes"));
    }
    result.devices.iter().flat_map(|device| &device.cdi_device_ids).try_for_each(|name| cdi::check_name(name))
}

/// Unprepares the claims that no other pod uses. The pod's containers must have exited.
pub async fn unprepare(context: &Context, uid: &str) -> Result<(), String> {
    const METHOD: &str = "NodeUnprepareResources";
    let manager = &context.devices.dra;
    let keys = manager.claims_of(uid);
    if keys.is_empty() {
        return Ok(());
    }
    let _turns = manager.take_turns(&keys).await;
    let batches = plan::remove_pod(&mut lock(&manager.claims), uid);
    for (driver, claims) in batches {
        let reply = rpc::call(CALL_TIMEOUT, manager.drivers.client(&driver)?.unprepare(&claims)).await;
        let results = reply.map_err(|error| format!("{METHOD}: {error}"))?.claims;
        plan::check_reply(
            METHOD,
            &claims,
            &Vec::from_iter(results.iter().map(|(uid, result)| (uid, &result.error))),
        )?;
    }
    lock(&manager.claims).retain(|_, state| !state.pods.contains(uid));
    // A pod may wait for a new claim with the name of an old one.
    context.devices.wake_workers();
    manager.save().await
}
