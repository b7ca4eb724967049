//! The root CA publisher. It writes the CA bundle for the API server into every namespace, as the ConfigMap
//! `kube-root-ca.crt`.

use std::sync::Arc;

use api::core::v1::{ConfigMap, Namespace};
use api::meta::v1::ObjectMeta;
use client::{Client, Key, ListParams, Store, WorkQueue};
use tokio::time::Instant;

use crate::context::{Context, enqueue_unless_deleted, name, namespace};
use crate::error::ErrorContext;
use crate::metrics::Metric;
use crate::{Result, RootCa};

const SYNCS: Metric = Metric::counter("root_ca_cert_publisher_sync_total", "Number of namespace syncs.");
const SYNC_TIME: Metric = Metric::histogram(
    "root_ca_cert_publisher_sync_duration_seconds",
    "Duration of a namespace sync.",
    (0.001, 2.0, 15),
);

const WORKERS: usize = 1;
const NAME: &str = "kube-root-ca.crt";
const DESCRIPTION: &str = "kubernetes.io/description";
const DESCRIPTION_TEXT: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
                     endpoints such as the internal service IP or kubernetes.default.svc. No other usage is \
                     guaranteed across distributions of Kubernetes clusters.";

pub(crate) fn start(context: &Context) {
    if context.config.root_ca.get().is_empty() {
        tracing::info!("no root CA is configured; kube-root-ca.crt is not published");
        return;
    }
    let namespaces = context.informers.get::<Namespace>();
    // Select by name, because there may be thousands of other ConfigMaps.
    let maps = context.informers.select::<ConfigMap>(ListParams::fields(format!("metadata.name={NAME}")));
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        namespaces: namespaces.store().clone(),
        maps: maps.store().clone(),
        root_ca: context.config.root_ca.clone(),
    });
    let queue = WorkQueue::new();
    enqueue_unless_deleted(&namespaces, &queue);
    let handler_queue = queue.clone();
    maps.add_handler(move |event| {
        let map = event.object();
        // Check new ones too: a restore from another cluster may have created it first.
        if name(&**map) == NAME {
            handler_queue.add(Key::new("", namespace(&**map)));
        }
    });
    let (all, renewal_queue) = (namespaces.store().clone(), queue.clone());
    context.tasks.vital(
        "root-ca",
        context.config.root_ca.follow(move || {
            all.keys().into_iter().for_each(|key| renewal_queue.add(key));
        }),
    );
    let metrics = context.metrics.clone();
    context.work("root_ca_cert_publisher", &queue, WORKERS, move |key| {
        let (controller, metrics) = (controller.clone(), metrics.clone());
        async move {
            let begun = Instant::now();
            let done = controller.sync(key).await;
            metrics.count_by_code((&SYNCS, &SYNC_TIME), &done, begun);
            done
        }
    });
}

struct Controller {
    client: Client,
    namespaces: Store<Namespace>,
    maps: Store<ConfigMap>,
    root_ca: RootCa,
}

/// The ConfigMap to write, or `None` if `current` is up to date.
fn plan(space: &str, root_ca: &str, current: Option<&ConfigMap>) -> Option<ConfigMap> {
    let data = ordered::btree_map([("ca.crt".to_owned(), root_ca.to_owned())]);
    let mut updated = current.cloned().unwrap_or_else(|| ConfigMap {
        metadata: ObjectMeta {
            name: Some(NAME.into()),
            namespace: Some(space.into()),
            ..ObjectMeta::default()
        },
        ..ConfigMap::default()
    });
    updated.data = Some(data);
    updated.metadata.annotations.get_or_insert_default().insert(DESCRIPTION.into(), DESCRIPTION_TEXT.into());
    (current != Some(&updated)).then_some(updated)
}

impl Controller {
    async fn sync(&self, key: Key) -> Result<()> {
        let Some(found) = self.namespaces.get_key(&key) else { return Ok(()) };
        if found.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Active") {
            return Ok(());
        }
        let current = self.maps.get(&key.name, NAME);
        let Some(desired) = plan(&key.name, &self.root_ca.get(), current.as_deref()) else { return Ok(()) };
        let result = match current {
            Some(_) => self.client.update(&desired).await,
            None => self.client.create(&desired).await,
        };
        match result {
            Err(error) if error.is_namespace_terminating() || error.is_already_exists() => Ok(()),
            Err(error) if error.is_not_found() => Ok(()),
            result => result.map(|_| ()).doing(|| format!("publishing root certificates to {key}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cases from upstream's `TestConfigMapCreation`.
    #[test]
    fn the_map() {
        let made = plan("n", "PEM", None).unwrap();
        assert_eq!(made.data.as_ref().unwrap()["ca.crt"], "PEM");
        assert!(plan("n", "PEM", Some(&made)).is_none());
        let changed = plan("n", "NEW", Some(&made)).unwrap();
        assert_eq!(changed.data.unwrap()["ca.crt"], "NEW");
    }
}
