//! Moves running containers to their current cpusets, since the shared pool changes as pods come and go.

use std::collections::BTreeMap;
use std::sync::Arc;

use cri::v1;
use tasks::Finished;

use crate::context::Context;
use crate::pod::labels;
use crate::pods::Pods;

/// The cpusets that the runtime has confirmed, by container ID.
type AppliedCpusets = BTreeMap<String, String>;

/// Runs until `stop`, if the policy is static.
pub async fn run(context: Arc<Context>, pods: Pods) -> Finished {
    let Some(state) = &context.cpus.state else { return Finished };
    let mut applied = AppliedCpusets::new();
    loop {
        if let Err(error) = reconcile(&context, &pods, &mut applied).await {
            tracing::debug!("listing containers to update their cpusets: {error}");
        }
        let _ =
            tokio::time::timeout(context.config.cpu_manager.reconcile_period, state.changed.notified()).await;
    }
}

async fn reconcile(context: &Context, pods: &Pods, applied: &mut AppliedCpusets) -> Result<(), cri::Error> {
    let client = &context.runtime.client;
    let state = Some(v1::ContainerStateValue { state: v1::ContainerState::ContainerRunning as i32 });
    let running = client.list_containers(Some(v1::ContainerFilter { state, ..Default::default() })).await?;
    let mut before = std::mem::take(applied);
    for container in &running {
        // The runtime may also have containers of other kubelets.
        let uid = container.labels.get(labels::POD_UID).filter(|uid| pods.get(uid).is_some());
        let name = labels::container_name(&container.labels, container.metadata.as_ref());
        let Some(cpuset) = uid.and_then(|uid| context.cpus.cpuset(uid, &name)) else { continue };
        if before.remove(&container.id).as_ref() != Some(&cpuset) {
            let limits = v1::LinuxContainerResources { cpuset_cpus: cpuset.clone(), ..Default::default() };
            if let Err(error) = client.update_container_resources(&container.id, limits).await {
                tracing::warn!(uid, container = name, "moving a container to the CPUs {cpuset}: {error}");
                continue;
            }
        }
        applied.insert(container.id.clone(), cpuset);
    }
    Ok(())
}
