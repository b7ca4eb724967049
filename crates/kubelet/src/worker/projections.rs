//! Resolves the sources of a projected volume that the kubelet maintains: tokens, trust bundles and pod
//! certificates.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{Pod, Volume};

use super::Worker;
use crate::pod::spec;
use crate::volumes::payload::{self, Projections, TokenKey};
use crate::volumes::usage::VolumeUsage;
use crate::volumes::{pod_certificates, trust_bundles};

const CERTIFICATES_GATE: &str = "PodCertificateRequest";

impl Worker {
    /// Requests the certificates of all volumes, so that the waits for them overlap.
    pub(super) fn request_certificates(&self, pod: &Arc<Pod>, used: &VolumeUsage) {
        if self.context.config.gates.enabled(CERTIFICATES_GATE) {
            for volume in spec::spec(pod).volumes.iter().flatten().filter(|volume| used.has(&volume.name)) {
                self.context.pod_certificates.track(pod, volume, &self.wake);
            }
        }
    }

    pub(super) async fn projections(&mut self, pod: &Pod, volume: &Volume) -> Result<Projections, String> {
        let mut all = Projections { tokens: self.tokens(pod, volume).await?, ..Projections::default() };
        let context = &self.context;
        let require = |gate: &str| match context.config.gates.enabled(gate) {
            true => Ok(()),
            false => Err(format!("the feature gate {gate} is off on this node")),
        };
        if trust_bundles::projections(volume).next().is_some() {
            require("ClusterTrustBundleProjection")?;
            all.trust_bundles = Some(context.trust_bundles.subscribe(pod, &self.wake).await?);
        }
        if pod_certificates::projections(volume).next().is_some() {
            require(CERTIFICATES_GATE)?;
            all.credentials = context.pod_certificates.credentials(pod, volume).await?;
        }
        Ok(all)
    }

    /// Gets the tokens of a projected volume, and schedules a sync for the earliest renewal.
    async fn tokens(&mut self, pod: &Pod, volume: &Volume) -> Result<BTreeMap<TokenKey, String>, String> {
        let mut tokens = BTreeMap::new();
        for key in payload::token_keys(volume) {
            // Clients read the file again later, but many exit if it is missing.
            if self.context.restoration.is_active() {
                tokens.insert(key, String::new());
                continue;
            }
            let (token, renew) = self.context.tokens.get(pod, &key).await?;
            self.sync_at(renew);
            tokens.insert(key, token);
        }
        Ok(tokens)
    }
}
