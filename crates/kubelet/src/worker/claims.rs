//! Resolves a pod's PersistentVolumeClaims for its worker.

use api::core::v1::Pod;
use kinds::volume_binding::claim_name;

use super::Worker;
use crate::pod::spec;
use crate::volumes::claims;
use crate::volumes::usage::VolumeUsage;

impl Worker {
    /// Resolves the pod's claims to PersistentVolumes. The results are cached for the pod's lifetime.
    pub(super) async fn find_claims(&mut self, pod: &Pod, used: &VolumeUsage) -> Result<(), String> {
        let (client, node) = (&self.context.client, &self.context.config.node_name);
        let (mut missing, mut why) = (Vec::new(), Vec::new());
        for volume in spec::spec(pod).volumes.iter().flatten() {
            let name = &volume.name;
            if claim_name(pod, volume).is_none() || !used.has(name) || self.claims.contains_key(name) {
                continue;
            }
            match claims::find(client, pod, volume, used).await {
                Ok(found) => {
                    claims::check_node_affinity(client, node, &found, name).await?;
                    self.claims.insert(name.clone(), found);
                }
                Err(error) => {
                    missing.push(name.as_str());
                    why.push(error);
                }
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let (missing, why) = (missing.join(" "), why.join("; "));
        Err(format!(
            "Unable to attach or mount volumes: unmounted volumes=[{missing}], unattached volumes=[], failed to \
             process volumes=[{missing}]: {why}"
        ))
    }
}
