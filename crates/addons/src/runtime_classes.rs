//! The RuntimeClasses of the well-known runtime handlers.

use std::collections::BTreeSet;
use std::time::Duration;

use api::core::v1::Node;
use api::meta::v1::ObjectMeta;
use api::node::v1::RuntimeClass;
use client::{Client, Informer};
use settings::runtime_handlers::WELL_KNOWN;
use tasks::Tasks;

const RETRY: Duration = Duration::from_secs(5);

/// Creates a RuntimeClass for each well-known handler that this server has, or that any node reports. A class
/// that exists is left as it is.
pub fn create_classes(own: Vec<String>, nodes: &Informer<Node>, admin: Client, tasks: &Tasks) {
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let mut seen = BTreeSet::new();
    let mut offer = move |name: &str| {
        if WELL_KNOWN.iter().any(|(known, _)| *known == name) && seen.insert(name.to_owned()) {
            let _ = sender.send(name.to_owned());
        }
    };
    own.iter().for_each(|name| offer(name));
    nodes.add_handler(move |event| {
        let reported =
            event.object().status.iter().flat_map(|status| status.runtime_handlers.iter().flatten());
        reported.filter_map(|handler| handler.name.as_deref()).for_each(&mut offer);
    });
    tasks.vital("runtime-classes", async move {
        while let Some(handler) = receiver.recv().await {
            let metadata = ObjectMeta { name: Some(handler.clone()), ..ObjectMeta::default() };
            let class = RuntimeClass { metadata, handler, ..RuntimeClass::default() };
            while let Err(error) = admin.create(&class).await
                && !error.is_already_exists()
            {
                tracing::warn!("creating the RuntimeClass {}: {}", class.handler, error.chain());
                tokio::time::sleep(RETRY).await;
            }
        }
    });
}
