//! The PVC protection controller, which keeps a claim while a pod uses it.

use std::collections::HashMap;
use std::sync::Arc;

use api::core::v1::PersistentVolumeClaim;
use client::{Client, Event, Key, ListParams, Store, WorkQueue, key_of};
use kinds::volume_binding::{CLAIM_FINALIZER, is_made_for};

use super::protection::{Guard, guard, write};
use super::{BY_CLAIM, claim_name, claims, index_by_claim, is_terminated};
use crate::cached_pod::Pod;
use crate::context::{Context, name, namespace};
use crate::error::ErrorContext;
use crate::pacing::{LISTED_OBJECT_WEIGHT, Pacer};
use crate::{Result, pods};

const WORKERS: usize = 5;
/// The index, by namespace, of claims whose finalizer must be added or removed.
const UNSETTLED: &str = "unsettled";

pub(crate) fn start(context: &Context) {
    let (all_claims, all_pods) =
        (context.informers.get::<PersistentVolumeClaim>(), context.informers.get::<Pod>());
    index_by_claim(&all_pods);
    if context.config.gates.enabled("PersistentVolumeClaimUnusedSinceTime") {
        super::unused_condition::start(context, &all_claims, &all_pods);
    }
    all_claims.store().add_index(UNSETTLED, |claim| match guard(&claim.metadata, CLAIM_FINALIZER) {
        Guard::Quiet => Vec::new(),
        Guard::Missing | Guard::Deleting => vec![namespace(claim).to_owned()],
    });
    // Queue by namespace, so that pods are listed only once when many claims are deleted together.
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        pacer: Pacer::new(&queue),
        client: context.client.clone(),
        claims: all_claims.store().clone(),
        pods: all_pods.store().clone(),
    });
    let (to, deletions) = (queue.clone(), controller.pacer.clone());
    all_claims.add_handler(move |event| {
        let claim = event.object();
        match guard(&claim.metadata, CLAIM_FINALIZER) {
            _ if matches!(event, Event::Deleted(_)) => {}
            Guard::Quiet => {}
            Guard::Missing => to.add(namespace(&**claim).to_owned()),
            Guard::Deleting => deletions.add(namespace(&**claim).to_owned()),
        }
    });
    let (to, store) = (controller.pacer.clone(), all_claims.store().clone());
    all_pods.add_handler(move |event| {
        let waits = |pod: &Pod| {
            let mut claims = claims(pod).filter_map(|key| store.get_key(&key));
            claims.any(|claim| guard(&claim.metadata, CLAIM_FINALIZER) == Guard::Deleting)
        };
        let pod = event.object();
        let lets_go =
            matches!(event, Event::Deleted(_)) || is_terminated(pod) || pods::node_name(pod).is_empty();
        if lets_go && waits(pod) {
            to.add(namespace(&**pod).to_owned());
        }
    });
    context.work("pvcprotection", &queue, WORKERS, move |namespace| {
        let controller = controller.clone();
        async move { controller.sync(&namespace).await }
    });
}

struct Controller {
    pacer: Pacer<String>,
    client: Client,
    claims: Store<PersistentVolumeClaim>,
    pods: Store<Pod>,
}

/// Whether a pod blocks a claim's deletion. Unscheduled pods do not, because the kubelet will not start a pod
/// whose claim is being deleted. An ephemeral claim is blocked only until its pod has shut down.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let meta = &pod.metadata;
    let shut_down = meta.deletion_timestamp.is_some() && meta.deletion_grace_period_seconds == Some(0);
    !pods::node_name(pod).is_empty()
        && pod.volumes().iter().any(|volume| {
            claim_name(pod, volume).as_deref() == Some(name(claim))
                && (volume.ephemeral.is_none() || !shut_down && is_made_for(pod, claim).is_ok())
        })
}

impl Controller {
    async fn sync(&self, namespace: &str) -> Result<()> {
        // A failed write must not block the other claims.
        let (mut unused, mut done) = (Vec::new(), Ok(()));
        let (unsettled, item) = (self.claims.by_index(UNSETTLED, namespace), namespace.to_owned());
        self.pacer.pause(&item, unsettled.len());
        for claim in unsettled {
            match guard(&claim.metadata, CLAIM_FINALIZER) {
                Guard::Quiet => {}
                Guard::Missing => done = write(&self.client, &*claim, CLAIM_FINALIZER, true).await.and(done),
                Guard::Deleting => {
                    let users = self.pods.by_index(BY_CLAIM, &key_of(&*claim).to_string());
                    if !users.iter().any(|pod| uses(pod, &claim)) {
                        unused.push(claim);
                    }
                }
            }
        }
        if unused.is_empty() {
            return done;
        }
        // A pod may be so new that the informer has not shown it.
        let doing = || format!("listing the pods of namespace {namespace} that use claims");
        let pods = self.client.list::<Pod>(namespace, &ListParams::default()).await.doing(doing)?.items;
        self.pacer.pause(&item, LISTED_OBJECT_WEIGHT * pods.len());
        let mut users: HashMap<Key, Vec<&Pod>> = HashMap::new();
        for pod in &pods {
            claims(pod).for_each(|claim| users.entry(claim).or_default().push(pod));
        }
        unused
            .retain(|claim| !users.get(&key_of(&**claim)).into_iter().flatten().any(|pod| uses(pod, claim)));
        for claim in &unused {
            done = write(&self.client, &**claim, CLAIM_FINALIZER, false).await.and(done);
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::{Value, json};

    /// Cases from upstream's `TestPVCProtectionController`.
    #[test]
    fn who_uses_a_claim() {
        let claim = json!({"metadata": {"name": "p-own", "namespace": "n", "ownerReferences": [
            {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1", "controller": true}]}});
        let claim: PersistentVolumeClaim = tree::from_value(claim).unwrap();
        let check = |meta: Value, node: &str, volume: Value, expect: bool| {
            let mut whole = json!({"name": "p", "namespace": "n", "uid": "1"});
            whole.as_object_mut().unwrap().extend(meta.as_object().unwrap().clone());
            let spec = json!({"containers": [], "nodeName": node, "volumes": [volume]});
            let pod: Pod = tree::from_value(json!({"metadata": whole, "spec": spec})).unwrap();
            assert_eq!(uses(&pod, &claim), expect, "{pod:?}");
        };
        let named = || json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-own"}});
        let own = || json!({"name": "own", "ephemeral": {}});
        let shut = || json!({"deletionTimestamp": "2024-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0});
        check(json!({}), "node", named(), true);
        check(json!({}), "", named(), false);
        check(shut(), "node", named(), true);
        check(json!({}), "node", json!({"name": "v", "persistentVolumeClaim": {"claimName": "x"}}), false);
        check(json!({}), "node", own(), true);
        check(json!({"uid": "2"}), "node", own(), false);
        check(shut(), "node", own(), false);
    }
}
