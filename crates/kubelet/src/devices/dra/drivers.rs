//! The registered DRA drivers: their connections, the health of their devices, and the removal of the
//! ResourceSlices of those that are gone.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::dynamic_resources::v1::ResourceSlice;
use api::meta::v1::DeleteOptions;
use client::ListParams;
use plugin_api::devices::dra::health::dra_resource_health_client::DraResourceHealthClient;
use plugin_api::devices::dra::health::{
    DeviceHealth, HealthStatus, NodeWatchResourcesRequest, NodeWatchResourcesResponse, v1_client,
};
use plugin_api::devices::dra::v1::dra_plugin_client::DraPluginClient;
use plugin_api::devices::dra::v1::{
    Claim, Device, NodePrepareResourcesRequest, NodePrepareResourcesResponse, NodeUnprepareResourcesRequest,
    NodeUnprepareResourcesResponse,
};
use plugin_api::devices::dra::v1beta1::dra_plugin_client::DraPluginClient as BetaClient;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tonic::{Code, Response, Status, Streaming};
use unix_grpc::Channel;

use crate::context::Context;
use crate::devices::lock;
use crate::plugins::{Plugin, rpc};

const V1: &str = "v1.DRAPlugin";
const V1BETA1: &str = "v1beta1.DRAPlugin";
const HEALTH_V1: &str = "v1.DRAResourceHealth";
/// How long a driver may be away, as during an update, before its slices are deleted. As upstream.
const WIPING_DELAY: Duration = Duration::from_secs(30);
/// The pause between calls for device health, which also tell whether a driver is alive.
const HEALTH_RETRY: Duration = Duration::from_secs(5);
/// A call that has not failed after this time has reached the driver.
const CONNECT_TIME: Duration = Duration::from_secs(1);
/// How long a report of a device's health is valid unless it says otherwise.
const DEFAULT_HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_HEALTH_REPORTS: usize = 65_536;

/// A client for the version of the API that a driver prefers.
#[derive(Clone)]
pub struct DriverClient {
    channel: Channel,
    is_beta: bool,
}

impl DriverClient {
    pub async fn prepare(self, claims: &[Claim]) -> Result<Response<NodePrepareResourcesResponse>, Status> {
        let request = NodePrepareResourcesRequest { claims: claims.to_vec() };
        match self.is_beta {
            true => BetaClient::new(self.channel).node_prepare_resources(request).await,
            false => DraPluginClient::new(self.channel).node_prepare_resources(request).await,
        }
    }

    pub async fn unprepare(
        self,
        claims: &[Claim],
    ) -> Result<Response<NodeUnprepareResourcesResponse>, Status> {
        let request = NodeUnprepareResourcesRequest { claims: claims.to_vec() };
        match self.is_beta {
            true => BetaClient::new(self.channel).node_unprepare_resources(request).await,
            false => DraPluginClient::new(self.channel).node_unprepare_resources(request).await,
        }
    }
}

/// A device's health and a message, as a pod's status shows them.
pub type Health = (&'static str, Option<String>);

/// The latest reports, by pool and device, each with when it arrived and how long it is valid.
#[derive(Default)]
struct HealthReports(BTreeMap<(String, String), (Health, Instant, Duration)>);

impl HealthReports {
    fn get(&self, device: &(String, String), now: Instant) -> Option<&Health> {
        self.0.get(device).filter(|(_, at, timeout)| now - *at <= *timeout).map(|(health, ..)| health)
    }

    /// Returns whether anything changed.
    fn update(&mut self, reports: Vec<DeviceHealth>, now: Instant) -> bool {
        let mut changed = self.0.extract_if(.., |_, (_, at, timeout)| now - *at > *timeout).count() > 0;
        for report in reports {
            let status = match report.health() {
                HealthStatus::Healthy => "Healthy",
                HealthStatus::Unhealthy => "Unhealthy",
                HealthStatus::Unknown => "Unknown",
            };
            let health = (status, Some(rpc::shorten(&report.message)).filter(|message| !message.is_empty()));
            let seconds =
                u64::try_from(report.health_check_timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let device = report.device.unwrap_or_default();
            let key = (device.pool_name, device.device_name);
            if self.0.len() < MAX_HEALTH_REPORTS || self.0.contains_key(&key) {
                changed |= self.get(&key, now) != Some(&health);
                self.0
                    .insert(key, (health, now, seconds.map_or(DEFAULT_HEALTH_TIMEOUT, Duration::from_secs)));
            }
        }
        changed
    }
}

/// One process of a driver. During a seamless upgrade there are two.
struct Instance {
    socket: PathBuf,
    client: DriverClient,
    is_connected: bool,
    health: HealthReports,
    _monitor: DropGuard,
}

#[derive(Default)]
struct Driver {
    /// The newest is last.
    instances: Vec<Instance>,
    /// When its slices are deleted.
    wipe_at: Option<Instant>,
}

impl Driver {
    fn is_connected(&self) -> bool {
        self.instances.iter().any(|instance| instance.is_connected)
    }
}

#[derive(Default)]
pub struct Drivers {
    table: Mutex<BTreeMap<String, Driver>>,
    wipes_changed: Notify,
}

impl Drivers {
    /// The newest instance that is alive, or else the newest.
    pub fn client(&self, name: &str) -> Result<DriverClient, String> {
        let table = lock(&self.table);
        let instances = table.get(name).into_iter().flat_map(|driver| &driver.instances);
        let instance = instances.max_by_key(|instance| instance.is_connected);
        instance
            .map(|instance| instance.client.clone())
            .ok_or_else(|| format!("DRA driver {name} is not registered"))
    }

    pub fn health(&self, name: &str, device: &Device) -> Health {
        let (table, key) = (lock(&self.table), (device.pool_name.clone(), device.device_name.clone()));
        let mut instances = table.get(name).into_iter().flat_map(|driver| driver.instances.iter().rev());
        instances
            .find_map(|instance| instance.health.get(&key, Instant::now()).cloned())
            .unwrap_or(("Unknown", None))
    }

    /// Changes a driver's instances, and schedules or cancels the removal of its slices.
    fn change(&self, name: &str, change: impl FnOnce(&mut Vec<Instance>)) {
        let mut table = lock(&self.table);
        let driver = table.entry(name.to_owned()).or_default();
        change(&mut driver.instances);
        driver.wipe_at =
            (!driver.is_connected()).then(|| driver.wipe_at.unwrap_or(Instant::now() + WIPING_DELAY));
        self.wipes_changed.notify_one();
    }

    fn with_instance<T>(&self, plugin: &Plugin, work: impl FnOnce(&mut Instance) -> T) -> Option<T> {
        let mut table = lock(&self.table);
        table
            .get_mut(&plugin.name)?
            .instances
            .iter_mut()
            .find(|instance| instance.socket == plugin.socket)
            .map(work)
    }

    /// Returns whether that is news.
    fn set_connected(&self, plugin: &Plugin, is_connected: bool) -> bool {
        let before = self
            .with_instance(plugin, |instance| std::mem::replace(&mut instance.is_connected, is_connected));
        let is_news = before == Some(!is_connected);
        if is_news {
            self.change(&plugin.name, |_| {});
        }
        is_news
    }
}

pub fn register(context: &Arc<Context>, plugin: &Plugin) -> Result<(), String> {
    let Some(service) = plugin.versions.iter().find(|service| [V1, V1BETA1].contains(&service.as_str()))
    else {
        return Err(format!(
            "invalid supported gRPC versions of DRA driver plugin {}: none of services supported by the plugin \
             ({:?}) are supported by the kubelet ({V1:?}, {V1BETA1:?})",
            plugin.name,
            rpc::shorten(&plugin.versions.join(" "))
        ));
    };
    // The name becomes a part of a field selector.
    if !plugin.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)) {
        return Err(format!("the DRA driver name {:?} is not a DNS subdomain", plugin.name));
    }
    let (devices, channel) = (&context.devices, unix_grpc::connect_lazy(&plugin.endpoint));
    let (tasks, stop) = context.tasks.scoped();
    let instance = Instance {
        socket: plugin.socket.clone(),
        client: DriverClient { channel: channel.clone(), is_beta: service == V1BETA1 },
        is_connected: true,
        health: HealthReports::default(),
        _monitor: stop,
    };
    devices.dra.drivers.change(&plugin.name, |instances| instances.push(instance));
    tasks.job("dra-driver", monitor(context.clone(), plugin.clone(), channel));
    devices.retry_orphans.notify_one();
    devices.wake_workers();
    Ok(())
}

pub fn deregister(context: &Context, plugin: &Plugin) {
    let drivers = &context.devices.dra.drivers;
    drivers.change(&plugin.name, |instances| instances.retain(|instance| instance.socket != plugin.socket));
    context.devices.wake_workers();
}

/// Uses v1 if it is among the driver's `services`, and otherwise v1alpha1.
async fn watch_health(
    services: &[String],
    channel: Channel,
) -> Result<Response<Streaming<NodeWatchResourcesResponse>>, Status> {
    let request = NodeWatchResourcesRequest {};
    match services.iter().any(|service| service == HEALTH_V1) {
        true => v1_client::DraResourceHealthClient::new(channel).node_watch_resources(request).await,
        false => DraResourceHealthClient::new(channel).node_watch_resources(request).await,
    }
}

/// Follows the health of an instance's devices, and whether it is alive: one that was killed leaves its sockets.
async fn monitor(context: Arc<Context>, plugin: Plugin, channel: Channel) {
    let (devices, drivers) = (&context.devices, &context.devices.dra.drivers);
    loop {
        let watch = async {
            let mut stream = watch_health(&plugin.versions, channel.clone()).await?.into_inner();
            while let Some(reply) = stream.message().await? {
                if drivers.with_instance(&plugin, |i| i.health.update(reply.devices, Instant::now()))
                    == Some(true)
                {
                    devices.wake_workers();
                }
            }
            Ok::<(), Status>(())
        };
        let mut watch = Box::pin(watch);
        let early_end = tokio::time::timeout(CONNECT_TIME, &mut watch).await.ok();
        let failure =
            early_end.as_ref().and_then(|end| end.as_ref().err()).filter(|s| s.code() == Code::Unavailable);
        if drivers.set_connected(&plugin, failure.is_none())
            && let Some(status) = failure
        {
            let endpoint = plugin.endpoint.display();
            tracing::warn!(
                driver = plugin.name,
                "lost the DRA driver at {endpoint}: {}",
                rpc::describe(status)
            );
        }
        let has_lasted = early_end.is_none();
        if has_lasted {
            let _ = watch.await;
        }
        if drivers.with_instance(&plugin, |instance| std::mem::take(&mut instance.health).0.is_empty())
            == Some(false)
        {
            devices.wake_workers();
        }
        // After a stream that lasted, the next call tells at once whether the driver died.
        if !has_lasted {
            tokio::time::sleep(HEALTH_RETRY).await;
        }
    }
}

/// Deletes the ResourceSlices of drivers that are gone, so that no more pods are scheduled for their devices.
pub async fn wipe_slices(context: &Context) {
    let drivers = &context.devices.dra.drivers;
    let wipe = async {
        loop {
            let next =
                lock(&drivers.table).iter().filter_map(|(name, d)| Some((d.wipe_at?, name.clone()))).min();
            match next {
                None => drivers.wipes_changed.notified().await,
                Some((at, name)) if at <= Instant::now() => wipe_driver(context, &name).await,
                Some((at, _)) => drop(tokio::time::timeout_at(at, drivers.wipes_changed.notified()).await),
            }
        }
    };
    tokio::join!(wipe, find_absent_drivers(context));
}

async fn wipe_driver(context: &Context, name: &str) {
    let slices = ListParams::fields(format!("spec.nodeName={},spec.driver={name}", context.config.node_name));
    let deleted =
        context.client.delete_collection::<ResourceSlice>("", &DeleteOptions::default(), &slices).await;
    let mut table = lock(&context.devices.dra.drivers.table);
    let Some(driver) = table.get_mut(name) else { return };
    match deleted {
        Err(error) if !error.is_not_found() => {
            tracing::warn!(driver = name, "deleting the ResourceSlices of a DRA driver: {}", error.chain());
            driver.wipe_at = driver.wipe_at.map(|_| Instant::now() + WIPING_DELAY);
        }
        _ if driver.instances.is_empty() => drop(table.remove(name)),
        _ => driver.wipe_at = None,
    }
}

/// Finds the drivers that were removed while no kubelet ran. Upstream deletes all slices of the node when it
/// starts instead, and the drivers publish them again.
async fn find_absent_drivers(context: &Context) {
    let started = context.clock.now();
    let own = ListParams::fields(format!("spec.nodeName={}", context.config.node_name));
    let slices = loop {
        tokio::time::sleep(WIPING_DELAY).await;
        match context.client.list::<ResourceSlice>("", &own).await {
            Ok(list) => break list.items,
            Err(error) if error.is_not_found() => return,
            Err(error) => tracing::debug!("listing the node's ResourceSlices: {}", error.chain()),
        }
    };
    let drivers = &context.devices.dra.drivers;
    for slice in slices {
        if slice.metadata.creation_timestamp.is_some_and(|created| created.0 <= started) {
            let absent = || Driver { instances: Vec::new(), wipe_at: Some(Instant::now()) };
            lock(&drivers.table).entry(slice.spec.driver).or_insert_with(absent);
            drivers.wipes_changed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use plugin_api::devices::dra::health::{DeviceIdentifier, v1_server};
    use tokio_util::sync::CancellationToken;

    use super::*;

    struct OnlyV1;

    #[tonic::async_trait]
    impl v1_server::DraResourceHealth for OnlyV1 {
        async fn node_watch_resources(
            &self,
            _: tonic::Request<NodeWatchResourcesRequest>,
        ) -> Result<Response<tonic::codegen::BoxStream<NodeWatchResourcesResponse>>, Status> {
            Ok(Response::new(Box::pin(futures::stream::empty())))
        }
    }

    #[tokio::test]
    async fn health_is_watched_in_the_version_that_a_driver_offers() {
        let dir = tempfile::tempdir().expect("tempdir");
        let socket = dir.path().join("driver.sock");
        let router = unix_grpc::Router::default().with(v1_server::DraResourceHealthServer::new(OnlyV1));
        tokio::spawn(unix_grpc::serve(
            unix_grpc::bind(&socket).expect("a socket"),
            router,
            CancellationToken::new(),
        ));
        for (service, expect) in
            [(HEALTH_V1, None), ("v1alpha1.DRAResourceHealth", Some(Code::Unimplemented))]
        {
            let watch = watch_health(&[V1.into(), service.into()], unix_grpc::connect_lazy(&socket)).await;
            assert_eq!(watch.err().map(|status| status.code()), expect);
        }
    }

    #[test]
    fn a_report_of_health_expires() {
        let report = |name: &str, health_check_timeout_seconds| DeviceHealth {
            device: Some(DeviceIdentifier { pool_name: "pool".into(), device_name: name.into() }),
            health: HealthStatus::Unhealthy.into(),
            health_check_timeout_seconds,
            message: String::new(),
        };
        let (mut reports, start) = (HealthReports::default(), Instant::now());
        let all = || vec![report("default", -1), report("short", 5), report("endless", i64::MAX)];
        assert!(reports.update(all(), start));
        assert!(!reports.update(all(), start));
        for (name, seconds, is_known) in [
            ("short", 5, true),
            ("short", 6, false),
            ("default", 30, true),
            ("default", 31, false),
            ("endless", 999, true),
        ] {
            let health = reports.get(&("pool".into(), name.into()), start + Duration::from_secs(seconds));
            assert_eq!(health, is_known.then_some(&("Unhealthy", None)), "{name} {seconds}");
        }
        assert!(reports.update(Vec::new(), start + Duration::from_secs(6)));
    }

    #[tokio::test(start_paused = true)]
    async fn slices_are_due_for_removal_only_while_no_instance_is_alive() {
        let drivers = Drivers::default();
        let plugin = |socket: &str| Plugin {
            name: "d".into(),
            socket: socket.into(),
            endpoint: socket.into(),
            versions: Vec::new(),
        };
        // The old instance is told by its older API. Nothing connects to the sockets.
        for (socket, is_beta) in [("old", true), ("new", false)] {
            let instance = Instance {
                socket: socket.into(),
                client: DriverClient { channel: unix_grpc::connect_lazy(socket), is_beta },
                is_connected: true,
                health: HealthReports::default(),
                _monitor: CancellationToken::new().drop_guard(),
            };
            drivers.change("d", |instances| instances.push(instance));
        }
        let due = Some(Instant::now() + WIPING_DELAY);
        for (socket, is_connected, uses_old, wipe_at) in [
            ("new", true, false, None),
            ("new", false, true, None),
            ("old", false, false, due),
            ("old", true, true, None),
        ] {
            drivers.set_connected(&plugin(socket), is_connected);
            assert_eq!(
                (drivers.client("d").unwrap().is_beta, lock(&drivers.table)["d"].wipe_at),
                (uses_old, wipe_at)
            );
        }
    }
}
