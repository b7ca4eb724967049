//! Device plugins, like upstream's device manager.
//!
//! [`endpoint`] observes the plugins, [`plan`] decides which devices a container gets, and this file calls the
//! plugins and keeps the checkpoint.

mod alignment;
mod checkpoint;
mod endpoint;
pub mod plan;
mod response;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::core::v1::{Container, NodeStatus, Pod, ResourceHealth, ResourceStatus};
use api::resource::Quantity;
use cri::v1;
use ordered::CollectOrdered;
use plugin_api::devices::device_plugin::{
    AllocateRequest, ContainerAllocateRequest, ContainerPreferredAllocationRequest, PreStartContainerRequest,
    PreferredAllocationRequest,
};
use tokio::time::Instant;

use super::checkpoint_file::CheckpointFile;
use super::{KeyedLocks, call_for_pod, lock};
use crate::cm::numa::Affinities;
use crate::context::Context;
use crate::pod::spec;
use endpoint::Endpoint;
pub use endpoint::{deregister, register, serve};
use plan::{Allocation, Connection, DeviceRequest, Plan, State};
pub use plan::{NO_NUMA_NODE, requests};

/// Upstream's timeout for `PreStartContainer`. It has none for the other calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a pod does not have its devices.
#[derive(Debug)]
pub enum AllocationError {
    /// It will get them, or be rejected, within a limited time.
    Wait(String),
    /// The node does not have them.
    Unavailable(String),
    /// A call or the checkpoint failed.
    Failure(String),
}

/// One device on one NUMA node.
pub struct DeviceEntry {
    pub resource: String,
    pub id: String,
    pub numa_node: i64,
}

pub struct Manager {
    /// If both are locked, `endpoints` is locked first.
    endpoints: Mutex<BTreeMap<String, Arc<Endpoint>>>,
    state: Mutex<State>,
    /// By resource: held from the choice of devices until they are recorded.
    turns: KeyedLocks<String>,
    checkpoint: CheckpointFile,
    checkpoint_warning: Option<String>,
}

impl Manager {
    /// As upstream, it goes on without a checkpoint that it cannot read. The file is kept under another name.
    pub fn new(root_dir: &Path) -> Manager {
        let path = root_dir.join(crate::plugins::DEVICE_PLUGINS_DIR).join("kubelet_internal_checkpoint");
        let file = CheckpointFile::new(path);
        let state = file.read(|bytes| checkpoint::decode(bytes, Instant::now()));
        let checkpoint_warning = state.as_ref().err().map(|error| {
            let _ = std::fs::rename(&file.path, file.path.with_extension("corrupt"));
            format!("Devices may be allocated twice until the pods that use them are replaced: {error}")
        });
        Manager {
            endpoints: Mutex::default(),
            state: Mutex::new(state.unwrap_or_default()),
            turns: KeyedLocks::default(),
            checkpoint: file,
            checkpoint_warning,
        }
    }

    async fn save(&self) -> Result<(), String> {
        self.checkpoint.write(|| checkpoint::encode(&lock(&self.state))).await
    }

    fn endpoint(&self, resource: &str) -> Result<Arc<Endpoint>, String> {
        let endpoint = lock(&self.endpoints).get(resource).cloned();
        endpoint.ok_or_else(|| format!("the device plugin of {resource} has not registered"))
    }

    pub fn add_to_node_status(&self, status: &mut NodeStatus) {
        for (name, resource) in &lock(&self.state).resources {
            let lists = [&mut status.capacity, &mut status.allocatable];
            for (list, count) in lists.into_iter().zip(resource.counts(Instant::now())) {
                let amount = apimachinery::quantity::Quantity::from_milli(count as i64 * 1000).canonical();
                list.get_or_insert_default().insert(name.clone(), Quantity(amount));
            }
        }
    }

    /// Forgets the resources whose plugins are gone for good, once the node's status shows no capacity for them.
    /// Their names are then free for other uses.
    pub async fn forget_expired(&self, reported: &NodeStatus) {
        let is_zero =
            |name: &String| reported.capacity.iter().any(|all| all.get(name).is_some_and(|n| n.0 == "0"));
        let now = Instant::now();
        let forgotten =
            lock(&self.state).resources.extract_if(.., |name, r| r.is_expired(now) && is_zero(name)).count();
        if forgotten > 0
            && let Err(error) = self.save().await
        {
            tracing::warn!("{error}");
        }
    }

    /// The UIDs of the pods that have devices.
    pub fn pods(&self) -> BTreeSet<String> {
        lock(&self.state).allocations.iter().map(|allocation| allocation.pod.clone()).collect_set()
    }

    pub fn has_unconfirmed(&self, uid: &str) -> bool {
        lock(&self.state)
            .allocations
            .iter()
            .any(|allocation| allocation.pod == uid && !allocation.is_confirmed)
    }

    /// Records that a pod's devices are still there.
    pub fn confirm(&self, uid: &str) {
        lock(&self.state).allocations.iter_mut().filter(|a| a.pod == uid).for_each(|a| a.is_confirmed = true);
    }

    pub fn container_devices(&self, uid: &str, container: &str) -> Vec<DeviceEntry> {
        let mut entries = Vec::new();
        for Allocation { resource, devices, .. } in lock(&self.state).of_container(uid, container) {
            for (&numa_node, ids) in devices {
                entries.extend(ids.iter().map(|id| DeviceEntry {
                    resource: resource.clone(),
                    id: id.clone(),
                    numa_node,
                }));
            }
        }
        entries
    }

    pub fn healthy_devices(&self) -> Vec<DeviceEntry> {
        let mut entries = Vec::new();
        for (name, resource) in
            lock(&self.state).resources.iter().filter(|(_, r)| r.connection == Connection::Open)
        {
            for (id, device) in resource.healthy() {
                let entry = |&numa_node| DeviceEntry { resource: name.clone(), id: id.clone(), numa_node };
                entries.extend(device.numa_nodes.iter().map(entry));
            }
        }
        entries
    }

    /// For a container's `allocatedResourcesStatus`.
    pub fn health(&self, uid: &str, container: &str) -> Vec<ResourceStatus> {
        let state = lock(&self.state);
        let status = |allocation: &Allocation| {
            let resource = state.resources.get(&allocation.resource);
            let health = |id: &String| ResourceHealth {
                resource_id: id.clone(),
                health: Some(resource.map_or("Unknown", |resource| resource.health(id)).to_owned()),
                message: None,
            };
            let resources = Some(allocation.ids().into_iter().map(health).collect());
            ResourceStatus { name: allocation.resource.clone(), resources }
        };
        state.of_container(uid, container).map(status).collect()
    }
}

/// Why a pod cannot have its devices yet, if it may soon.
pub fn reason_to_wait(context: &Context, pod: &Pod) -> Option<String> {
    let (lasting, now) = (context.devices.lasting_pods(), Instant::now());
    let state = lock(&context.devices.plugins.state);
    requests(pod).iter().find_map(|request| match state.plan(pod, request, &lasting, now) {
        Plan::Wait(why) => Some(why),
        _ => None,
    })
}

/// With `ignores_leaving`, as if the pods that are terminating had released their devices.
pub fn draft<'a>(context: &Context, pod: &'a Pod, ignores_leaving: bool) -> alignment::DeviceDraft<'a> {
    let mut draft = lock(&context.devices.plugins.state).draft(pod);
    if ignores_leaving {
        draft.keep_only(&context.devices.lasting_pods());
    }
    draft
}

/// Gives all of a pod's containers the devices that they do not have yet. Cancel-safe.
pub async fn allocate(context: &Context, pod: &Pod, affinities: &Affinities) -> Result<(), AllocationError> {
    let manager = &context.devices.plugins;
    let requests = requests(pod);
    for (index, request) in requests.iter().enumerate() {
        let plan = || {
            let lasting = context.devices.lasting_pods();
            lock(&manager.state).plan(pod, request, &lasting, Instant::now())
        };
        // A container that restarts does not queue behind new pods.
        if plan() == Plan::Nothing {
            continue;
        }
        let _turn = manager.turns.lock(&request.resource).await;
        match plan() {
            Plan::Nothing => {}
            Plan::Wait(why) => return Err(AllocationError::Wait(why)),
            Plan::Reject(why) => return Err(AllocationError::Unavailable(why)),
            Plan::Allocate { mut reused, mut free } => {
                if let Some(affinity) = affinities.get(&request.container)
                    && let Some(resource) = lock(&manager.state).resources.get(&request.resource)
                {
                    resource.align(*affinity, request.count, &mut reused, &mut free);
                    // A later container's nodes were chosen for what the draft has left, so the plugin has no choice.
                    if affinity.count() > 1
                        && requests[index + 1..].iter().any(|it| it.resource == request.resource)
                    {
                        reused = plan::choose(request.count, &reused, &free, &[]);
                    }
                }
                let allocation = ask_plugin(context, pod, request, reused, free).await;
                let allocation = allocation.map_err(AllocationError::Failure)?;
                lock(&manager.state).allocations.push(allocation);
            }
        }
    }
    if requests.is_empty() || !manager.pods().contains(spec::uid(pod)) {
        return Ok(());
    }
    manager.confirm(spec::uid(pod));
    manager.save().await.map_err(AllocationError::Failure)
}

async fn ask_plugin(
    context: &Context,
    pod: &Pod,
    DeviceRequest { container, resource, count }: &DeviceRequest,
    reused: Vec<String>,
    free: Vec<String>,
) -> Result<Allocation, String> {
    let manager = &context.devices.plugins;
    let endpoint = manager.endpoint(resource)?;
    let (mut client, plugin) = (endpoint.client.clone(), format!("The device plugin of {resource}"));
    let mut preferred = Vec::new();
    if endpoint.options.get_preferred_allocation_available && reused.len() < *count {
        let container_requests = vec![ContainerPreferredAllocationRequest {
            available_device_i_ds: [&reused[..], &free].concat(),
            must_include_device_i_ds: reused.clone(),
            allocation_size: i32::try_from(*count).unwrap_or(i32::MAX),
        }];
        let call = client.get_preferred_allocation(PreferredAllocationRequest { container_requests });
        let reply = call_for_pod(context, pod, (&plugin, "GetPreferredAllocation"), CALL_TIMEOUT, call).await;
        let reply =
            reply.map_err(|e| format!("device plugin GetPreferredAllocation rpc failed with err: {e}"))?;
        preferred = reply.container_responses.into_iter().next().unwrap_or_default().device_i_ds;
    }
    let ids = plan::choose(*count, &reused, &free, &preferred);
    let container_requests = vec![ContainerAllocateRequest { devices_ids: ids.clone() }];
    let call = client.allocate(AllocateRequest { container_requests });
    let reply = call_for_pod(context, pod, (&plugin, "Allocate"), CALL_TIMEOUT, call).await?;
    let response =
        reply.container_responses.into_iter().next().ok_or("no containers return in allocation response")?;
    response::check(&response)
        .map_err(|e| format!("an invalid response of the device plugin of {resource}: {e}"))?;

    let mut devices = BTreeMap::<i64, Vec<String>>::new();
    let state = lock(&manager.state);
    for id in ids {
        let device = state.resources.get(resource).and_then(|resource| resource.devices.get(&id));
        for node in device.map_or(&[NO_NUMA_NODE][..], |device| &device.numa_nodes) {
            devices.entry(*node).or_default().push(id.clone());
        }
    }
    let (pod, container, resource) = (spec::uid(pod).to_owned(), container.clone(), resource.clone());
    Ok(Allocation { pod, container, resource, devices, response, is_confirmed: true })
}

/// Calls `PreStartContainer` where a plugin wants that, and adds the container's devices to `config`.
pub async fn add_to_container(
    context: &Context,
    pod: &Pod,
    container: &Container,
    config: &mut v1::ContainerConfig,
) -> Result<(), String> {
    let manager = &context.devices.plugins;
    let allocations =
        Vec::from_iter(lock(&manager.state).of_container(spec::uid(pod), &container.name).cloned());
    for allocation in allocations {
        let resource = &allocation.resource;
        let wants_no_call = lock(&manager.state).resources.get(resource).is_some_and(|r| r.skips_pre_start);
        if !wants_no_call {
            let endpoint = manager.endpoint(resource)?;
            if endpoint.options.pre_start_required {
                let (mut client, plugin) =
                    (endpoint.client.clone(), format!("The device plugin of {resource}"));
                let devices_ids = allocation.ids().into_iter().cloned().collect();
                let call = client.pre_start_container(PreStartContainerRequest { devices_ids });
                let reply =
                    call_for_pod(context, pod, (&plugin, "PreStartContainer"), CALL_TIMEOUT, call).await;
                reply.map_err(|error| {
                    format!("device plugin PreStartContainer rpc failed with err: {error}")
                })?;
            }
        }
        response::apply(&allocation.response, container, config)?;
    }
    Ok(())
}

/// Frees the devices of a pod whose containers have exited.
pub async fn release(context: &Context, uid: &str) -> Result<(), String> {
    let manager = &context.devices.plugins;
    if lock(&manager.state).allocations.extract_if(.., |allocation| allocation.pod == uid).count() == 0 {
        return Ok(());
    }
    context.devices.wake_workers();
    manager.save().await
}
