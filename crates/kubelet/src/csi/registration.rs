//! The drivers that are registered on this node, and their CSIDriver objects.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use api::storage::v1::CSIDriver;
use apimachinery::names;
use client::{Backoff, Informer, ListParams};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use super::driver::Driver;
use super::node_info::{self, NodeInfo};
use crate::context::Context;
use crate::plugins::Plugin;

const MAX_NAME_LENGTH: usize = 63;
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Drivers {
    /// In the order of registration. During an upgrade, a name can have two, and the newer is used. The guard
    /// stops the driver's periodic updates.
    registered: Mutex<Vec<(Arc<Driver>, DropGuard)>>,
    /// Started at the first use, so that a node without CSI has no watch.
    objects: OnceLock<Informer<CSIDriver>>,
    objects_changed: watch::Sender<()>,
    /// Serializes the writes to the Node and the CSINode.
    writing: tokio::sync::Mutex<()>,
}

impl Drivers {
    fn registered(&self) -> MutexGuard<'_, Vec<(Arc<Driver>, DropGuard)>> {
        self.registered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn get(&self, name: &str) -> Option<Arc<Driver>> {
        self.registered().iter().rfind(|(driver, _)| driver.name == name).map(|(driver, _)| driver.clone())
    }

    fn remove(&self, plugin: &Plugin) {
        self.registered().retain(|(driver, _)| driver.name != plugin.name || driver.socket != plugin.socket);
    }

    fn objects(&self, context: &Arc<Context>) -> &Informer<CSIDriver> {
        self.objects.get_or_init(|| {
            let (client, entropy) = (context.client.clone(), context.entropy.clone());
            let informer = Informer::<CSIDriver>::new(client, "", ListParams::default(), entropy);
            let weak = Arc::downgrade(context);
            informer.add_handler(move |event| {
                let Some(context) = weak.upgrade() else { return };
                context.csi.retry_driver(event.object().metadata.name.as_deref().unwrap_or_default());
                context.csi.drivers.objects_changed.send_replace(());
            });
            informer.start(&context.tasks);
            informer
        })
    }

    /// The driver's CSIDriver object, which is optional.
    pub async fn settings(
        &self,
        context: &Arc<Context>,
        name: &str,
    ) -> Result<Option<Arc<CSIDriver>>, String> {
        let synced = self.objects(context).wait_for_sync(context.tasks.shutdown());
        match tokio::time::timeout(SYNC_TIMEOUT, synced).await {
            Ok(true) => Ok(self.cached_settings(name)),
            _ => Err("the CSIDriver objects have not been listed yet".into()),
        }
    }

    pub fn cached_settings(&self, name: &str) -> Option<Arc<CSIDriver>> {
        self.objects.get()?.store().get("", name)
    }
}

/// The name becomes part of paths, so it must be one that the API would accept.
fn validate(plugin: &Plugin) -> Result<(), String> {
    let name = &plugin.name;
    if name.len() > MAX_NAME_LENGTH || !names::is_dns1123_subdomain(&name.to_ascii_lowercase()).is_empty() {
        return Err(format!(
            "the name of a CSI driver must be a DNS name of at most {MAX_NAME_LENGTH} characters"
        ));
    }
    let is_supported = |version: &String| version.trim_start_matches('v').split('.').next() == Some("1");
    if !plugin.versions.iter().any(is_supported) {
        return Err(format!("the CSI driver {name} supports no version 1.x of CSI"));
    }
    Ok(())
}

async fn read_info(driver: &Driver) -> Result<NodeInfo, String> {
    NodeInfo::of(driver.info().await.map_err(|error| format!("NodeGetInfo failed: {error}"))?)
}

/// Gives the node its CSINode, which upstream's nodes have even without a driver. Returns when it exists.
pub async fn create_csi_node(context: Arc<Context>) {
    let mut backoff = Backoff::reflector();
    loop {
        let turn = context.csi.drivers.writing.lock().await;
        let Err(error) = node_info::initialize(&context.client, &context.config.node_name).await else {
            return;
        };
        drop(turn);
        tracing::warn!("creating the CSINode: {}", error.chain());
        tokio::time::sleep(backoff.next(&*context.entropy)).await;
    }
}

/// The error is sent to the plugin.
pub async fn register(context: &Arc<Context>, plugin: &Plugin) -> Result<(), String> {
    validate(plugin)?;
    let (csi, drivers) = (&context.csi, &context.csi.drivers);
    drivers.objects(context);
    let connected = Driver::connect(context, plugin).await;
    let driver = Arc::new(connected.map_err(|error| format!("NodeGetCapabilities failed: {error}"))?);
    let info = read_info(&driver).await?;
    let _turn = drivers.writing.lock().await;
    node_info::write(context, &plugin.name, Some(&info)).await?;
    let (tasks, stop) = context.tasks.scoped();
    tasks.job("csi-volume-limit", follow_limit(context.clone(), plugin.name.clone()));
    drivers.remove(plugin);
    drivers.registered().push((driver, stop));
    csi.retry_driver(&plugin.name);
    Ok(())
}

pub async fn deregister(context: &Arc<Context>, plugin: &Plugin) {
    let drivers = &context.csi.drivers;
    let _turn = drivers.writing.lock().await;
    drivers.remove(plugin);
    if drivers.get(&plugin.name).is_none()
        && let Err(error) = node_info::write(context, &plugin.name, None).await
    {
        tracing::warn!(driver = plugin.name, "{error}");
    }
}

/// Updates the driver's volume limit as often as its `nodeAllocatableUpdatePeriodSeconds` says.
async fn follow_limit(context: Arc<Context>, name: String) {
    let drivers = &context.csi.drivers;
    let mut changes = drivers.objects_changed.subscribe();
    let period = || {
        let seconds = drivers.cached_settings(&name)?.spec.node_allocatable_update_period_seconds?;
        u64::try_from(seconds).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs)
    };
    loop {
        let current = period();
        let changed = async { while period() == current && changes.changed().await.is_ok() {} };
        match current {
            None => changed.await,
            Some(period) => {
                if tokio::time::timeout(period, changed).await.is_err() {
                    update_allocatable(&context, &name).await;
                }
            }
        }
    }
}

pub async fn update_allocatable(context: &Context, name: &str) {
    let drivers = &context.csi.drivers;
    let Some(driver) = drivers.get(name) else { return };
    let updated = async {
        let info = read_info(&driver).await?;
        let _turn = drivers.writing.lock().await;
        if drivers.get(name).is_none() { Ok(()) } else { node_info::write(context, name, Some(&info)).await }
    };
    if let Err(error) = updated.await {
        tracing::warn!(driver = name, "updating the volume limit: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_versions() {
        for (name, version, is_valid) in [
            ("Disk.csi.example.com", "1.0.0", true),
            ("a", "v1.9", true),
            ("a", "0.3.0", false),
            ("a", "10.0.0", false),
            ("", "1.0.0", false),
            ("../a", "1.0.0", false),
            (&"a".repeat(64), "1.0.0", false),
        ] {
            let (socket, endpoint) = Default::default();
            let plugin = Plugin { name: name.into(), versions: vec![version.into()], socket, endpoint };
            assert_eq!(validate(&plugin).is_ok(), is_valid, "{name} {version}");
        }
    }
}
