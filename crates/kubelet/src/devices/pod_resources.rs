//! The pod resources API, through which monitoring agents and CNI plugins learn which container has which
//! devices, CPUs and memory.

use std::sync::Arc;

use api::core::v1::{Container, Pod};
use plugin_api::devices::pod_resources::pod_resources_lister_server::{
    PodResourcesLister, PodResourcesListerServer,
};
use plugin_api::devices::pod_resources::{
    AllocatableResourcesRequest, AllocatableResourcesResponse, CdiDevice, ClaimResource, ContainerDevices,
    ContainerMemory, ContainerResources, DynamicResource, GetPodResourcesRequest, GetPodResourcesResponse,
    ListPodResourcesRequest, ListPodResourcesResponse, NumaNode, PodResources, TopologyInfo,
};
use tonic::{Request, Response, Status};

use super::device_plugin::{DeviceEntry, NO_NUMA_NODE};
use crate::cm::memory::policy::Block;
use crate::context::Context;
use crate::plugins;
use crate::pod::spec;
use crate::pods::Pods;

struct Lister {
    context: Arc<Context>,
    pods: Pods,
}

pub async fn serve(context: &Arc<Context>, pods: Pods) {
    let directory = plugins::create_directory(context, plugins::POD_RESOURCES_DIR);
    let server = PodResourcesListerServer::new(Lister { context: context.clone(), pods });
    super::serve_socket(context, &directory, unix_grpc::Router::default().with(server)).await;
}

/// As upstream, there is one message for each device and NUMA node.
fn devices(entries: Vec<DeviceEntry>) -> Vec<ContainerDevices> {
    let device = |DeviceEntry { resource, id, numa_node }| ContainerDevices {
        resource_name: resource,
        device_ids: vec![id],
        topology: (numa_node != NO_NUMA_NODE)
            .then(|| TopologyInfo { nodes: vec![NumaNode { id: numa_node }] }),
    };
    entries.into_iter().map(device).collect()
}

fn memory(Block { nodes, resource, bytes }: Block) -> ContainerMemory {
    let topology = Some(TopologyInfo { nodes: nodes.ids().map(|id| NumaNode { id }).collect() });
    ContainerMemory { memory_type: resource, size: bytes.unsigned_abs(), topology }
}

impl Lister {
    fn pod(&self, pod: &Pod) -> PodResources {
        let sidecars = spec::init_containers(pod).iter().filter(|container| spec::is_sidecar(container));
        PodResources {
            name: spec::name(pod).to_owned(),
            namespace: spec::namespace(pod).to_owned(),
            containers: sidecars.chain(&spec::spec(pod).containers).map(|c| self.container(pod, c)).collect(),
        }
    }

    fn container(&self, pod: &Pod, container: &Container) -> ContainerResources {
        let (context, uid, name) = (&self.context, spec::uid(pod), &container.name);
        let claims =
            context.devices.dra.container_claims(pod, container).into_iter().map(|(claim_name, devices)| {
                let resources = devices.into_iter().map(|(driver_name, device)| ClaimResource {
                    cdi_devices: device.cdi_device_ids.into_iter().map(|name| CdiDevice { name }).collect(),
                    driver_name,
                    pool_name: device.pool_name,
                    device_name: device.device_name,
                    share_id: device.share_id,
                });
                let claim_namespace = spec::namespace(pod).to_owned();
                DynamicResource { claim_name, claim_namespace, claim_resources: resources.collect() }
            });
        ContainerResources {
            name: name.clone(),
            devices: devices(context.devices.plugins.container_devices(uid, name)),
            cpu_ids: context.cpus.exclusive(uid, name).into_iter().map(i64::from).collect(),
            memory: context.memory.iter().flat_map(|it| it.blocks(uid, name)).map(memory).collect(),
            dynamic_resources: claims.collect(),
        }
    }
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<ListPodResourcesRequest>,
    ) -> Result<Response<ListPodResourcesResponse>, Status> {
        let active =
            self.pods.list().into_iter().filter(|pod| !spec::is_terminal(pod.status().phase.as_deref()));
        Ok(Response::new(ListPodResourcesResponse {
            pod_resources: active.map(|pod| self.pod(&pod.pod())).collect(),
        }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<AllocatableResourcesRequest>,
    ) -> Result<Response<AllocatableResourcesResponse>, Status> {
        Ok(Response::new(AllocatableResourcesResponse {
            devices: devices(self.context.devices.plugins.healthy_devices()),
            cpu_ids: self.context.cpus.allocatable().into_iter().map(i64::from).collect(),
            memory: self.context.memory.iter().flat_map(|it| it.allocatable()).map(memory).collect(),
        }))
    }

    async fn get(
        &self,
        request: Request<GetPodResourcesRequest>,
    ) -> Result<Response<GetPodResourcesResponse>, Status> {
        let GetPodResourcesRequest { pod_name, pod_namespace } = request.into_inner();
        let missing = || Status::unknown(format!("pod {pod_name} in namespace {pod_namespace} not found"));
        let pod = self.pods.find(&pod_namespace, &pod_name).ok_or_else(missing)?.pod();
        Ok(Response::new(GetPodResourcesResponse { pod_resources: Some(self.pod(&pod)) }))
    }
}
