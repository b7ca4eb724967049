//! Projected `clusterTrustBundle` sources, like upstream's `clustertrustbundle` manager. All pods share one
//! watch, which runs only while one of them projects a bundle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::certificates::v1 as certificates;
use api::core::v1::{ClusterTrustBundleProjection, Pod, Volume};
use api::meta::v1::ObjectMeta;
use apimachinery::clock::Entropy;
use apimachinery::labels::Selector;
use client::{Client, Informer, ListParams, Store};
use go_compat::pem;
use ordered::CollectOrdered;
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::pod::spec;

/// How long after the start of the watch a pod sync waits for the first list.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const BY_SIGNER: &str = "signer";

#[derive(Clone, serde::Deserialize)]
pub struct ClusterTrustBundle {
    metadata: ObjectMeta,
    spec: certificates::ClusterTrustBundleSpec,
}

api::stands_for!(ClusterTrustBundle, certificates::ClusterTrustBundle);

pub struct TrustBundles {
    client: Client,
    entropy: Arc<dyn Entropy>,
    tasks: Tasks,
    watch: Mutex<Option<Watch>>,
}

struct Watch {
    informer: Informer<ClusterTrustBundle>,
    due: Instant,
    /// By pod UID.
    subscribers: Arc<Mutex<BTreeMap<String, Subscriber>>>,
    _stop: DropGuard,
}

struct Subscriber {
    /// Names of bundles and of signers. Only the latter have a slash.
    names: BTreeSet<String>,
    wake: Arc<Notify>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn projections(volume: &Volume) -> impl Iterator<Item = &ClusterTrustBundleProjection> {
    super::projected_sources(volume).iter().filter_map(|source| source.cluster_trust_bundle.as_ref())
}

fn add_signer_index(store: &Store<ClusterTrustBundle>) {
    store.add_index(BY_SIGNER, |bundle| Vec::from_iter(bundle.spec.signer_name.clone()));
}

impl TrustBundles {
    pub fn new(client: Client, entropy: Arc<dyn Entropy>, tasks: &Tasks) -> TrustBundles {
        TrustBundles { client, entropy, tasks: tasks.clone(), watch: Mutex::default() }
    }

    /// Returns the cluster's bundles. Until [`TrustBundles::unsubscribe`], `wake` is notified when one changes
    /// that the pod may project.
    pub async fn subscribe(
        &self,
        pod: &Pod,
        wake: &Arc<Notify>,
    ) -> Result<Store<ClusterTrustBundle>, String> {
        let subscriber = || {
            let all = spec::spec(pod).volumes.iter().flatten().flat_map(projections);
            let names = all.filter_map(|it| it.name.clone().or_else(|| it.signer_name.clone())).collect_set();
            Subscriber { names, wake: wake.clone() }
        };
        let (informer, due) = {
            let mut watch = lock(&self.watch);
            let watch = watch.get_or_insert_with(|| self.start());
            lock(&watch.subscribers).entry(spec::uid(pod).to_owned()).or_insert_with(subscriber);
            (watch.informer.clone(), watch.due)
        };
        match tokio::time::timeout_at(due, informer.wait_for_sync(self.tasks.shutdown())).await {
            Ok(true) => Ok(informer.store().clone()),
            _ => Err("the ClusterTrustBundles of certificates.k8s.io/v1 have not been listed yet".into()),
        }
    }

    pub fn unsubscribe(&self, pod_uid: &str) {
        lock(&self.watch).take_if(|watch| {
            let mut subscribers = lock(&watch.subscribers);
            subscribers.remove(pod_uid);
            subscribers.is_empty()
        });
    }

    fn start(&self) -> Watch {
        let (client, entropy) = (self.client.clone(), self.entropy.clone());
        let informer = Informer::<ClusterTrustBundle>::new(client, "", ListParams::default(), entropy);
        add_signer_index(informer.store());
        let subscribers = Arc::<Mutex<BTreeMap<String, Subscriber>>>::default();
        let notified = subscribers.clone();
        informer.add_handler(move |event| {
            // Neither name can change.
            let names = [&event.object().metadata.name, &event.object().spec.signer_name];
            for subscriber in lock(&notified).values() {
                if names.into_iter().flatten().any(|name| subscriber.names.contains(name)) {
                    subscriber.wake.notify_one();
                }
            }
        });
        let (tasks, stop) = self.tasks.scoped();
        informer.start(&tasks);
        Watch { informer, due: Instant::now() + INITIAL_SYNC_TIMEOUT, subscribers, _stop: stop }
    }
}

/// The content of a projection's file: each certificate once, without comments and headers. They are sorted,
/// so that the file changes only when the set does.
pub fn trust_anchors(
    bundles: &Store<ClusterTrustBundle>,
    projection: &ClusterTrustBundleProjection,
) -> Result<String, String> {
    let found = select(bundles, projection)?;
    if found.is_empty() && projection.optional != Some(true) {
        return Err(match &projection.name {
            Some(name) => format!("ClusterTrustBundle {name:?} not found"),
            None => format!(
                "no ClusterTrustBundle of the signer {:?} matches the labelSelector; {{}} matches all",
                projection.signer_name.as_deref().unwrap_or_default()
            ),
        });
    }
    let blocks = found.iter().flat_map(|bundle| pem::blocks(bundle.spec.trust_bundle.as_bytes()));
    let certificates = ordered::btree_set(blocks.map(|block| block.content));
    Ok(certificates.iter().map(|der| pem::encode("CERTIFICATE", der)).collect())
}

fn select(
    bundles: &Store<ClusterTrustBundle>,
    projection: &ClusterTrustBundleProjection,
) -> Result<Vec<Arc<ClusterTrustBundle>>, String> {
    if let Some(name) = &projection.name {
        return Ok(Vec::from_iter(bundles.get("", name)));
    }
    let signer = projection.signer_name.as_ref().ok_or("clusterTrustBundle needs a name or a signerName")?;
    // An absent selector matches nothing.
    let selector = tree::to_value(&projection.label_selector).map_err(|error| error.to_string())?;
    let selector = Selector::of_value(&selector).map_err(|error| format!("labelSelector: {error}"))?;
    let mut found = bundles.by_index(BY_SIGNER, signer);
    found.retain(|bundle| selector.matches_map(bundle.metadata.labels.as_ref()));
    Ok(found)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;
    use crate::slow_server;

    /// A certificate for each letter.
    fn certificates(letters: &str) -> String {
        letters.bytes().map(|letter| pem::encode("CERTIFICATE", &[letter])).collect()
    }

    #[test]
    fn bundles_are_selected_and_merged() {
        let store = Store::new();
        add_signer_index(&store);
        for (name, signer, alive, letters) in [
            ("plain", None, "true", "p"),
            ("a.b:one:1", Some("a.b/one"), "true", "ba"),
            ("a.b:one:2", Some("a.b/one"), "true", "cb"),
            ("a.b:one:3", Some("a.b/one"), "false", "d"),
            ("a.b:two:1", Some("a.b/two"), "true", "e"),
        ] {
            let text = format!("a comment\n{}", certificates(letters));
            let bundle = json!({"metadata": {"name": name, "labels": {"alive": alive}},
                "spec": {"signerName": signer, "trustBundle": text}});
            store.put(Arc::new(tree::from_value(bundle).expect("a bundle")));
        }
        let alive = |value: &str| json!({"matchLabels": {"alive": value}});
        for (mut projection, expect) in [
            (json!({"name": "plain"}), Ok("p")),
            (json!({"name": "a.b:one:1"}), Ok("ab")),
            (json!({"name": "none"}), Err("\"none\" not found")),
            (json!({"name": "none", "optional": true}), Ok("")),
            (json!({"signerName": "a.b/one", "labelSelector": alive("true")}), Ok("abc")),
            (json!({"signerName": "a.b/one", "labelSelector": {}}), Ok("abcd")),
            (json!({"signerName": "a.b/one", "labelSelector": alive("no")}), Err("no ClusterTrustBundle")),
            (json!({"signerName": "a.b/one", "labelSelector": alive("no"), "optional": true}), Ok("")),
            (json!({"signerName": "a.b/one"}), Err("no ClusterTrustBundle")),
            (json!({"signerName": "a.b/one", "optional": true}), Ok("")),
            (json!({"optional": true}), Err("needs a name or a signerName")),
        ] {
            projection["path"] = json!("p");
            match (trust_anchors(&store, &tree::from_value(&projection).expect("a projection")), expect) {
                (Ok(text), Ok(letters)) => assert_eq!(text, certificates(letters), "{projection}"),
                (Err(error), Err(words)) => assert!(error.contains(words), "{projection}: {error}"),
                (got, _) => panic!("{projection}: {got:?}"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_watch_ends_with_its_last_pod() {
        let entropy = Arc::new(linux::time::SystemEntropy::new());
        let bundles =
            TrustBundles::new(slow_server::client(tree::Value::default), entropy, &Tasks::default());
        for uid in ["a", "b"] {
            let pod = tree::from_value(json!({"metadata": {"uid": uid}})).expect("a pod");
            assert!(bundles.subscribe(&pod, &Arc::default()).await.is_err(), "the server has not replied");
        }
        let is_watching_after = |uid| {
            bundles.unsubscribe(uid);
            lock(&bundles.watch).is_some()
        };
        assert_eq!(["other", "a", "b"].map(is_watching_after), [true, true, false]);
    }
}
