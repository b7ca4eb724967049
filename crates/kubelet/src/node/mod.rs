//! Node registration, status updates and the node's Lease.

mod cache;
pub mod cloud;
mod lease;
mod report;
pub mod status;

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Node, NodeSpec, Pod};
use api::meta::v1::ObjectMeta;
use apimachinery::clock::Backoff;
use apimachinery::quantity::Quantity;
use client::{Patch, TransportError};
use ordered::CollectOrdered;
use tasks::Tasks;

use crate::config::{Config, Signal};
use crate::context::{Context, Machine};
use crate::pod::{admission, spec};
pub use cache::NodeCache;

/// Tells the attach/detach controller to attach this node's volumes. The kubelet never does that itself.
const CONTROLLER_ATTACHES: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
const REGISTRATION_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(7));
/// How long the first status waits for the runtime, which usually responds at once. Without that, a restart would make the
/// Node NotReady for a moment.
const FIRST_READINESS_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of runtime calls, so that an unresponsive runtime does not block the status that reports it.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for reading the Node, so that an unresponsive API server does not block static pods.
const NODE_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a heartbeat. It leaves time for a retry before the node is considered unreachable.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a lease or status request, with a shorter timeout than other requests have.
async fn heartbeat<T>(request: impl Future<Output = client::Result<T>>) -> client::Result<T> {
    match tokio::time::timeout(HEARTBEAT_TIMEOUT, request).await {
        Ok(response) => response,
        Err(late) => Err(TransportError::Exchange { source: late.into() }.into()),
    }
}

/// Detects the node IP as the source address of the default route. No packet is sent.
pub fn find_address() -> Result<IpAddr, String> {
    let ask = |to: &str| -> std::io::Result<IpAddr> {
        let socket = UdpSocket::bind(if to.contains('[') { "[::]:0" } else { "0.0.0.0:0" })?;
        socket.connect(to)?;
        Ok(socket.local_addr()?.ip())
    };
    let found = ask("192.0.2.1:9").or_else(|_| ask("[2001:db8::1]:9"));
    let usable = |ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified();
    found
        .ok()
        .filter(usable)
        .ok_or_else(|| "can't get ip address of node: no default route; name one with --node-ip".to_owned())
}

/// The `thermal_throttle` directories below `cpus`. Their counters leak information about other pods'
/// activity.
pub fn throttle_counters(cpus: &std::path::Path) -> Vec<String> {
    let all = std::fs::read_dir(cpus).into_iter().flatten().flatten();
    let there = all.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    there.map(|path| path.to_string_lossy().into_owned()).collect()
}

/// Node allocatable: CPU in millicores, then memory and ephemeral storage in bytes.
pub fn allocatable(config: &Config, machine: &Machine) -> [i64; 3] {
    let reserved = |name: &str| config.reserved.get(name).and_then(|text| Quantity::parse(text).ok());
    let cpu = reserved("cpu").map_or(0, |q| q.milli_value());
    let memory = reserved("memory").map_or(0, |q| q.value());
    let disk = reserved("ephemeral-storage").map_or(0, |q| q.value());
    let held = config.eviction.hard_threshold(Signal::Memory, machine.memory);
    let held_disk = config.eviction.hard_threshold(Signal::NodeBytes, machine.disk);
    [
        (machine.milli_cpu - cpu).max(0),
        (machine.memory - memory - held).max(0),
        (machine.disk - disk - held_disk).max(0),
    ]
}

/// How many of the `most` PIDs pods may use; `None` if none are reserved.
pub fn allocatable_tasks(config: &Config, most: u64) -> Option<i64> {
    let reserved = Quantity::parse(config.reserved.get("pid")?).ok()?.value();
    Some(i64::try_from(most).ok()?.saturating_sub(reserved).max(0))
}

/// Rejects reservations above the node's capacity, because the resulting limits would kill running pods.
pub fn check_reserved(config: &Config, machine: &Machine, tasks: Option<u64>) -> Result<(), String> {
    let rest = |signal: Signal, all: i64| all - config.eviction.hard_threshold(signal, all);
    let tasks = tasks.and_then(|tasks| i64::try_from(tasks).ok()).unwrap_or(i64::MAX);
    for (name, most) in [
        ("cpu", machine.milli_cpu / 1000),
        ("memory", rest(Signal::Memory, machine.memory)),
        ("ephemeral-storage", rest(Signal::NodeBytes, machine.disk)),
        ("pid", tasks),
    ] {
        let Some(text) = config.reserved.get(name) else { continue };
        if Quantity::parse(text).is_ok_and(|amount| amount.value() > most) {
            return Err(format!(
                "{text} of {name} cannot be reserved: this machine has only {most} available"
            ));
        }
    }
    Ok(())
}

/// Registers the node, and updates its status and lease until `shutdown`.
pub async fn run(context: Arc<Context>, port: u16, tasks: Tasks) {
    let mut readiness = context.readiness.clone();
    let mut pressure = context.eviction.changes();
    let mut shutting_down = context.shutting_down.subscribe();
    let mut identity = status::Identity::read(&context, port);
    if context.config.register_node {
        let deadline = tokio::time::Instant::now() + FIRST_READINESS_TIMEOUT;
        // A new node does not wait for its network, which needs the pod CIDR of a registered Node.
        let _ = tokio::time::timeout_at(deadline, readiness.wait_for(|now| now.runtime.is_ok())).await;
        let _ = tokio::time::timeout(RUNTIME_TIMEOUT, identity.refresh(&context)).await;
        let mut backoff = REGISTRATION_BACKOFF;
        let is_new = loop {
            let first = status::status(&context, &identity, &Default::default());
            match register(&context, first).await {
                Ok(is_new) => break is_new,
                Err(error) => tracing::warn!("registering the node: {error}"),
            }
            tokio::time::sleep(backoff.next_without_jitter()).await;
        };
        if !is_new {
            let is_ready = |now: &crate::context::Readiness| now.runtime.is_ok() && now.network.is_ok();
            let _ = tokio::time::timeout_at(deadline, readiness.wait_for(is_ready)).await;
        }
    }
    tasks.urgent().vital("lease", lease::run(context.clone()));
    tasks.job("csi-node", crate::csi::create_csi_node(context.clone()));
    let mut reported = None;
    loop {
        let _ = tokio::time::timeout(RUNTIME_TIMEOUT, identity.refresh(&context)).await;
        if let Err(error) = report::report(&context, &identity, &mut reported).await {
            tracing::warn!("reporting the node's status: {error}");
            context.node.record_failure();
        } else if let Some((status, _)) = &reported {
            context.csi.confirm_in_use(status.volumes_in_use.as_deref().unwrap_or_default());
        }
        tokio::select! {
            biased;
            // A change of readiness or pressure is reported at once.
            changed = readiness.changed() => if changed.is_err() { return },
            _ = pressure.changed() => {}
            () = context.node_changed.notified() => {}
            _ = shutting_down.changed() => {}
            () = tokio::time::sleep(context.config.node_status_update_frequency) => {}
        }
    }
}

/// The default labels of every node, and the configured ones.
fn labels(config: &Config) -> BTreeMap<String, String> {
    let arch = status::architecture();
    let mut out = ordered::btree_map([
        ("kubernetes.io/hostname".to_owned(), config.hostname.clone()),
        ("kubernetes.io/os".to_owned(), "linux".to_owned()),
        ("kubernetes.io/arch".to_owned(), arch.to_owned()),
        ("beta.kubernetes.io/os".to_owned(), "linux".to_owned()),
        ("beta.kubernetes.io/arch".to_owned(), arch.to_owned()),
    ]);
    out.extend(config.node_labels.clone());
    out
}

/// The cached Node. It is enough to admit or defer a pod, but not to reject one.
pub fn cached_for_admission(context: &Context, pod: &Pod) -> Option<admission::Node> {
    let node = context.node.cached().filter(|_| admission::needs_node(pod))?;
    Some(admission::Node::of(Arc::unwrap_or_clone(node)))
}

/// The Node by which a pod may be rejected. It is read from the API server, so it is never older than the one
/// that the scheduler saw. If the Node does not exist, the values that it would be registered with are used.
/// A static pod also gets those if the API server is unreachable.
pub async fn for_admission(context: &Context, pod: &Pod) -> Result<admission::Node, String> {
    let config = &context.config;
    if admission::needs_node(pod) {
        match tokio::time::timeout(NODE_READ_TIMEOUT, context.client.get::<Node>("", &config.node_name)).await
        {
            Ok(Ok(node)) => return Ok(admission::Node::of(node)),
            Ok(Err(error)) if error.is_not_found() => {}
            _ if spec::is_static(pod) => {}
            Ok(Err(error)) => return Err(format!("reading the node: {}", error.chain())),
            Err(_) => return Err("reading the node: timed out".to_owned()),
        }
    }
    let [cpu, memory, disk] = context.allocatable;
    let has =
        [("cpu", cpu), ("memory", memory), ("ephemeral-storage", disk), ("pods", i64::from(config.max_pods))];
    Ok(admission::Node {
        name: config.node_name.clone(),
        labels: labels(config),
        taints: config.register_with_taints.clone(),
        allocatable: has.into_iter().map(|(name, count)| (name.to_owned(), count)).collect_map(),
    })
}

/// Returns whether the Node had to be created.
async fn register(context: &Context, status: api::core::v1::NodeStatus) -> Result<bool, String> {
    let config = &context.config;
    let (taints, provided_ip) = (cloud::taints(config), cloud::provided_node_ip(config));
    let mut annotations = ordered::btree_map([(CONTROLLER_ATTACHES.to_owned(), "true".to_owned())]);
    annotations.extend(provided_ip.clone().map(|ip| (cloud::PROVIDED_NODE_IP.to_owned(), ip)));
    let node = Node {
        metadata: ObjectMeta {
            name: Some(config.node_name.clone()),
            labels: Some(labels(config)),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec {
            taints: (!taints.is_empty()).then_some(taints),
            provider_id: (!config.provider_id.is_empty()).then(|| config.provider_id.clone()),
            ..NodeSpec::default()
        }),
        status: Some(status),
    };
    let refusal = match context.client.create(&node).await {
        Ok(_) => return Ok(true),
        // A kubelet that may not create its Node can use one that was created for it.
        Err(error) if error.is_already_exists() || error.is_forbidden() => error,
        Err(error) => return Err(error.chain()),
    };
    // The labels of an existing Node may have changed.
    let there = context.client.get("", &config.node_name).await;
    let there: Node = there.map_err(|error| if refusal.is_forbidden() { refusal } else { error }.chain())?;
    let have = there.metadata.labels.unwrap_or_default();
    let missing: BTreeMap<_, _> =
        labels(config).into_iter().filter(|(k, v)| have.get(k) != Some(v)).collect_map();
    let annotated = there.metadata.annotations.unwrap_or_default();
    let annotations = ordered::btree_map([
        (cloud::PROVIDED_NODE_IP, provided_ip),
        (CONTROLLER_ATTACHES, Some("true".to_owned())),
    ]);
    if missing.is_empty() && annotations.iter().all(|(key, value)| annotated.get(*key) == value.as_ref()) {
        return Ok(false);
    }
    let patch = Patch::Merge(tree::json!({"metadata": {"labels": missing, "annotations": annotations}}));
    context.client.patch::<Node>("", &config.node_name, &patch).await.map(|_| false).map_err(|e| e.chain())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_tasks_are_not_for_pods() {
        let mut config = Config::new("n");
        assert_eq!(allocatable_tasks(&config, 4000), None);
        config.reserved.insert("pid".to_owned(), "1k".to_owned());
        assert_eq!(allocatable_tasks(&config, 4000), Some(3000));
        assert_eq!(allocatable_tasks(&config, 400), Some(0));
    }

    #[test]
    fn no_more_is_reserved_than_there_is() {
        let machine = Machine { milli_cpu: 2000, memory: 4 << 30, disk: 10 << 30 };
        for (name, amount, fits) in [
            ("cpu", "2", true),
            ("cpu", "2001m", false),
            ("memory", "3Gi", true),
            // The default eviction threshold is subtracted too.
            ("memory", "4Gi", false),
            ("ephemeral-storage", "1Gi", true),
            ("ephemeral-storage", "11Gi", false),
            ("pid", "1k", true),
            ("pid", "5k", false),
        ] {
            let mut config = Config::new("n");
            config.reserved.insert(name.to_owned(), amount.to_owned());
            assert_eq!(check_reserved(&config, &machine, Some(4000)).is_ok(), fits, "{name} {amount}");
        }
    }

    #[test]
    fn only_counters_that_are_there_are_named() {
        let cpus = tempfile::tempdir().expect("tempdir");
        for made in ["cpu0/thermal_throttle", "cpu1"] {
            std::fs::create_dir_all(cpus.path().join(made)).expect("a directory");
        }
        assert_eq!(
            throttle_counters(cpus.path()),
            [format!("{}/cpu0/thermal_throttle", cpus.path().display())]
        );
    }
}
