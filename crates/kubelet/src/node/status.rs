//! Computes the node status.

use api::core::v1::{
    ContainerImage, DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures,
    NodeRuntimeHandler, NodeRuntimeHandlerFeatures, NodeStatus, NodeSwapStatus, NodeSystemInfo,
};
use api::resource::Quantity;
use jiff::Timestamp;
use ordered::StableSort;

use crate::context::Context;
use crate::eviction::Pressure;
use crate::pod::status::seconds;
use crate::pod::{resize, restart_all};

const NAMES_PER_IMAGE: usize = 5;

/// The parts of the node status that rarely change.
#[derive(Debug, Clone, Default)]
pub struct Identity {
    port: u16,
    info: NodeSystemInfo,
    images: Vec<ContainerImage>,
    /// `None` until the runtime has responded.
    handlers: Option<Vec<NodeRuntimeHandler>>,
    features: Option<NodeFeatures>,
}

/// The CPU architecture under Go's name.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

impl Identity {
    /// Reads the system information. Fields that are unavailable stay empty.
    pub fn read(context: &Context, port: u16) -> Identity {
        let system = linux::sysinfo::system().ok();
        let swap = linux::sysinfo::memory().ok().map(|memory| memory.swap_total).filter(|bytes| *bytes > 0);
        let info = NodeSystemInfo {
            architecture: architecture().into(),
            operating_system: "linux".into(),
            boot_id: linux::sysinfo::boot_id().unwrap_or_default(),
            machine_id: linux::sysinfo::machine_id().unwrap_or_default(),
            system_uuid: linux::sysinfo::system_uuid().unwrap_or_default(),
            kernel_version: system.as_ref().map(|s| s.release.clone()).unwrap_or_default(),
            os_image: system.map(|s| s.os_image).unwrap_or_default(),
            container_runtime_version: "unknown://Unknown".into(),
            kubelet_version: context.config.version.clone(),
            kube_proxy_version: String::new(),
            running_in_user_namespace: context
                .config
                .gates
                .enabled("KubeletInUserNamespace")
                .then(linux::own_ids::is_in_user_namespace),
            swap: swap.map(|bytes| NodeSwapStatus { capacity: i64::try_from(bytes).ok() }),
        };
        Identity { port, info, ..Identity::default() }
    }

    /// Queries the runtime for its version, features and images.
    pub async fn refresh(&mut self, context: &Context) {
        let client = &context.runtime.client;
        if let Ok(v) = client.version().await {
            self.info.container_runtime_version = format!("{}://{}", v.runtime_name, v.runtime_version);
        }
        if let Ok(response) = client.status().await {
            self.set_features(response);
        }
        if let Ok(mut images) = client.list_images().await {
            // The largest first, as upstream has them.
            images.stable_sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.id.cmp(&b.id)));
            images.truncate(context.config.node_status_max_images);
            let image = |i: cri::v1::Image| ContainerImage {
                names: Some(i.repo_digests.into_iter().chain(i.repo_tags).take(NAMES_PER_IMAGE).collect()),
                size_bytes: i64::try_from(i.size).ok(),
            };
            self.images = images.into_iter().map(image).collect();
        }
    }

    fn set_features(&mut self, mut response: cri::v1::StatusResponse) {
        // The runtime's order may differ between responses.
        response.runtime_handlers.stable_sort_by(|a, b| a.name.cmp(&b.name));
        let handler = |h: cri::v1::RuntimeHandler| NodeRuntimeHandler {
            name: Some(h.name),
            features: Some(NodeRuntimeHandlerFeatures {
                recursive_read_only_mounts: Some(h.features.is_some_and(|f| f.recursive_read_only_mounts)),
                user_namespaces: Some(h.features.is_some_and(|f| f.user_namespaces)),
            }),
        };
        self.handlers = Some(response.runtime_handlers.into_iter().map(handler).collect());
        self.features = response
            .features
            .map(|f| NodeFeatures { supplemental_groups_policy: Some(f.supplemental_groups_policy) });
    }
}

fn cpu_quantity(milli: i64) -> Quantity {
    Quantity(apimachinery::quantity::Quantity::from_milli(milli).canonical())
}

/// In the form in which the API returns it: `4k` for 4000.
fn decimal_quantity(number: i64) -> Quantity {
    let text = number.to_string();
    Quantity(apimachinery::quantity::Quantity::parse(&text).map_or(text, |parsed| parsed.canonical()))
}

/// Computes the current status from the previous one.
pub fn status(context: &Context, identity: &Identity, old: &NodeStatus) -> NodeStatus {
    let config = &context.config;
    let machine = &context.machine;
    let ki = |bytes: i64| Quantity(format!("{}Ki", bytes / 1024));
    let mut capacity = ordered::btree_map([
        ("cpu".to_owned(), cpu_quantity(machine.milli_cpu)),
        ("memory".to_owned(), ki(machine.memory)),
        ("ephemeral-storage".to_owned(), decimal_quantity(machine.disk)),
        ("pods".to_owned(), Quantity(config.max_pods.to_string())),
    ]);
    capacity.extend(context.huge_pages.quantities());
    let [cpu, memory, disk] = context.allocatable;
    let mut allocatable = capacity.clone();
    allocatable.insert("cpu".into(), cpu_quantity(cpu));
    allocatable.insert("memory".into(), ki(memory));
    allocatable.insert("ephemeral-storage".into(), decimal_quantity(disk));
    let address = |type_: &str, address: &str| NodeAddress { type_: type_.into(), address: address.into() };
    let mut addresses: Vec<_> = context.host_ips.iter().map(|ip| address("InternalIP", ip)).collect();
    addresses.extend(config.external_ips.iter().map(|ip| address("ExternalIP", &ip.to_string())));
    addresses.push(address("Hostname", &config.hostname));
    let addresses = super::cloud::addresses(config, old.addresses.as_deref().unwrap_or_default(), addresses);

    let now = context.clock.now();
    let previous = old.conditions.as_deref().unwrap_or_default();
    let mut status = NodeStatus {
        volumes_in_use: context.csi.volumes_in_use(),
        capacity: Some(capacity),
        allocatable: Some(allocatable),
        addresses: Some(addresses),
        conditions: Some(conditions(previous, &context.eviction.pressure(), &ready(context), now)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(identity.port) }),
        }),
        node_info: Some(identity.info.clone()),
        images: Some(identity.images.clone()),
        runtime_handlers: identity.handlers.clone(),
        features: identity.features.clone(),
        declared_features: Some(vec![
            streaming::NODE_SPEAKS_WEBSOCKET.to_owned(),
            resize::POD_FEATURE.to_owned(),
            resize::INIT_FEATURE.to_owned(),
            restart_all::FEATURE.to_owned(),
        ]),
        ..NodeStatus::default()
    };
    context.devices.add_to_node_status(&mut status);
    status
}

/// The reasons why the node is not ready; empty if it is ready.
fn ready(context: &Context) -> Vec<String> {
    let readiness = context.readiness.borrow().clone();
    let mut why: Vec<String> =
        [readiness.runtime, readiness.network].into_iter().filter_map(Result::err).collect();
    why.dedup();
    why.extend(context.shutting_down.borrow().then(|| "node is shutting down".to_owned()));
    why
}

/// The four conditions, Ready last, as upstream orders them.
pub fn conditions(
    previous: &[NodeCondition],
    pressure: &Pressure,
    not_ready: &[String],
    now: Timestamp,
) -> Vec<NodeCondition> {
    let pressures = [
        (
            "MemoryPressure",
            pressure.memory,
            ["KubeletHasInsufficientMemory", "KubeletHasSufficientMemory"],
            ["kubelet has insufficient memory available", "kubelet has sufficient memory available"],
        ),
        (
            "DiskPressure",
            pressure.disk,
            ["KubeletHasDiskPressure", "KubeletHasNoDiskPressure"],
            ["kubelet has disk pressure", "kubelet has no disk pressure"],
        ),
        (
            "PIDPressure",
            pressure.pids,
            ["KubeletHasInsufficientPID", "KubeletHasSufficientPID"],
            ["kubelet has insufficient PID available", "kubelet has sufficient PID available"],
        ),
    ];
    let make = |type_: &str, holds: bool, reason: &str, message: String| {
        let status = if holds { "True" } else { "False" };
        let before = previous.iter().find(|c| c.type_ == type_).filter(|c| c.status == status);
        NodeCondition {
            type_: type_.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message),
            last_heartbeat_time: Some(seconds(now)),
            last_transition_time: before
                .and_then(|c| c.last_transition_time.clone())
                .or_else(|| Some(seconds(now))),
        }
    };
    let mut out: Vec<_> = pressures
        .into_iter()
        .map(|(type_, holds, reasons, messages)| {
            let which = usize::from(!holds);
            make(type_, holds, reasons[which], messages[which].to_owned())
        })
        .collect();
    out.push(match not_ready {
        [] => make("Ready", true, "KubeletReady", "kubelet is posting ready status".into()),
        [one] => make("Ready", false, "KubeletNotReady", one.clone()),
        many => make("Ready", false, "KubeletNotReady", format!("[{}]", many.join(", "))),
    });
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_times_follow_the_status_only() {
        let at = |s: i64| Timestamp::from_second(s).expect("in range");
        let first = conditions(&[], &Pressure::default(), &["a".into(), "b".into()], at(10));
        let ready = |list: &[NodeCondition]| list.last().cloned().expect("a condition");
        assert_eq!(ready(&first).message.as_deref(), Some("[a, b]"));
        assert_eq!(
            first.iter().map(|c| c.type_.as_str()).collect::<Vec<_>>(),
            ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"]
        );
        let second = conditions(&first, &Pressure { disk: true, ..Pressure::default() }, &[], at(20));
        let times: Vec<i64> =
            second.iter().map(|c| c.last_transition_time.as_ref().map_or(0, |t| t.0.as_second())).collect();
        assert_eq!(times, [10, 20, 10, 20]);
        assert_eq!(ready(&second).reason.as_deref(), Some("KubeletReady"));
    }

    #[test]
    fn the_node_tells_what_its_runtime_can_do() {
        use cri::v1::{RuntimeFeatures, RuntimeHandler, RuntimeHandlerFeatures, StatusResponse};
        let all = RuntimeHandlerFeatures { recursive_read_only_mounts: true, user_namespaces: true };
        let mut identity = Identity::default();
        identity.set_features(StatusResponse {
            runtime_handlers: vec![
                RuntimeHandler { name: "other".into(), features: None },
                RuntimeHandler { name: String::new(), features: Some(all) },
            ],
            features: Some(RuntimeFeatures {
                supplemental_groups_policy: true,
                ..RuntimeFeatures::default()
            }),
            ..StatusResponse::default()
        });
        let handler = |name: &str, has_all: bool| NodeRuntimeHandler {
            name: Some(name.into()),
            features: Some(NodeRuntimeHandlerFeatures {
                recursive_read_only_mounts: Some(has_all),
                user_namespaces: Some(has_all),
            }),
        };
        assert_eq!(identity.handlers, Some(vec![handler("", true), handler("other", false)]));
        assert_eq!(identity.features, Some(NodeFeatures { supplemental_groups_policy: Some(true) }));

        // The response of containerd before 2.0.
        identity.set_features(StatusResponse::default());
        assert_eq!((identity.handlers, identity.features), (Some(Vec::new()), None));
    }
}
