//! Publishes the CA bundle for the API server as the one ClusterTrustBundle of the signer
//! `kubernetes.io/kube-apiserver-serving`. The name has a hash of the content, so a new CA gets a new object.

use std::sync::Arc;

use api::certificates::v1::{ClusterTrustBundle, ClusterTrustBundleSpec};
use api::meta::v1::{DeleteOptions, ObjectMeta};
use client::{Kind, ListParams, Store, WorkQueue};
use go_compat::pem;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::time::Instant;
use tree::json;

use crate::Result;
use crate::context::{Context, name};
use crate::error::ErrorContext;
use crate::metrics::Metric;

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

const SYNCS: Metric = Metric::counter("clustertrustbundle_publisher_sync_total", "Number of bundle syncs.");
const SYNC_TIME: Metric = Metric::histogram(
    "clustertrustbundle_publisher_sync_duration_seconds",
    "Duration of a bundle sync.",
    (0.001, 2.0, 15),
);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Bundle {
    metadata: ObjectMeta,
    spec: ClusterTrustBundleSpec,
}

api::stands_for!(Bundle, ClusterTrustBundle);

pub(crate) fn start(context: &Context) {
    if pem::blocks(context.config.root_ca.get().as_bytes()).is_empty() {
        tracing::info!("no root CA is configured; the ClusterTrustBundle of {SIGNER} is not published");
        return;
    }
    let bundles = context.informers.select::<Bundle>(ListParams::fields(format!("spec.signerName={SIGNER}")));
    let controller = Arc::new(Controller { context: context.clone(), bundles: bundles.store().clone() });
    let queue = WorkQueue::new();
    queue.add(());
    let to = queue.clone();
    bundles.add_handler(move |_| to.add(()));
    let to = queue.clone();
    context.tasks.vital("root-ca", context.config.root_ca.follow(move || to.add(())));
    context.work("ca_cert_publisher_cluster_trust_bundles", &queue, 1, move |()| {
        let controller = controller.clone();
        async move {
            let begun = Instant::now();
            let done = controller.sync().await;
            controller.context.metrics.count_by_code((&SYNCS, &SYNC_TIME), &done, begun);
            done
        }
    });
}

struct Controller {
    context: Context,
    bundles: Store<Bundle>,
}

fn bundle_name(root_ca: &str) -> String {
    format!("{}:{}", SIGNER.replace('/', ":"), hex::encode(&Sha256::digest(root_ca)[..12]))
}

impl Controller {
    async fn sync(&self) -> Result<()> {
        let root_ca = self.context.config.root_ca.get();
        let desired = bundle_name(&root_ca);
        // The new one comes first, so that the signer always has a bundle.
        match self.publish(&desired, &root_ca).await {
            Err(error) if error.is_invalid() => {
                tracing::warn!(error = %error.chain(), "the root CA cannot be published as a ClusterTrustBundle");
                return Ok(());
            }
            Err(error) if error.is_already_exists() => {}
            result => result.doing(|| format!("publishing ClusterTrustBundle {desired}"))?,
        }
        let mut done = Ok(());
        for old in self.bundles.list().into_iter().filter(|bundle| name(&**bundle) != desired) {
            match self.context.client.delete::<Bundle>("", name(&*old), &DeleteOptions::default()).await {
                Err(error) if error.is_not_found() => {}
                result => {
                    done = result.doing(|| format!("deleting ClusterTrustBundle {}", name(&*old))).and(done)
                }
            }
        }
        done
    }

    async fn publish(&self, desired: &str, root_ca: &str) -> client::Result<()> {
        let bundles = self.context.client.dynamic(&Bundle::gvr());
        let object = |metadata: tree::Value| {
            json!({"apiVersion": <Bundle as api::Resource>::API_VERSION, "kind": <Bundle as api::Resource>::KIND,
                "metadata": metadata, "spec": {"signerName": SIGNER, "trustBundle": root_ca}})
        };
        match self.bundles.get("", desired) {
            Some(current) if current.spec.trust_bundle == root_ca => Ok(()),
            Some(current) => {
                bundles.update("", desired, &object(json!(current.metadata)), "").await.map(drop)
            }
            None => bundles.create("", &object(json!({"name": desired}))).await.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash of "abc" is an example in FIPS 180.
    #[test]
    fn the_name_has_twelve_bytes_of_the_hash() {
        assert_eq!(bundle_name("abc"), "kubernetes.io:kube-apiserver-serving:ba7816bf8f01cfea414140de");
    }
}
