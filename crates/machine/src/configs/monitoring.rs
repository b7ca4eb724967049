//! Which components of a machine have a metrics endpoint, and which of those are always open.

use std::net::IpAddr;

use components::component_args::last_value;
use controllers::built_in_components::Component;
use settings::ip::ranges::Range;
use settings::options::Feature;
use settings::{Role, Settings};

#[derive(Clone, Debug)]
pub struct MonitoringConfig {
    pub components: Vec<Component>,
    /// That of the primary family first. With `--bind-address`, only that one.
    pub node_ips: Vec<IpAddr>,
    /// Whether the machine has a Node.
    pub is_node: bool,
    /// Whether it has the bridge of the built-in pod network.
    pub has_bridge: bool,
    /// The cluster's, of the primary family.
    pub pod_cidr: Range,
    pub is_replicated: bool,
    /// The endpoints that need no Service.
    pub always_open: Vec<(Component, IpAddr)>,
}

impl MonitoringConfig {
    pub fn of(settings: &Settings) -> MonitoringConfig {
        let (is_server, options) = (settings.role() == Role::Server, &settings.control_plane);
        let runs = |component: &Component| match component {
            Component::Etcd => is_server && settings.etcd.is_none(),
            Component::ControllerManager => is_server,
            Component::Scheduler => is_server && options.k3s.disable_scheduler != Some(true),
            Component::Dns => settings.runs_pods() && settings.is_enabled(Feature::Dns),
            Component::Proxy => settings.runs_pods() && settings.is_enabled(Feature::KubeProxy),
        };
        let components = Vec::from_iter(Component::ALL.into_iter().filter(runs));
        let node_ip = settings.advertise_address;
        let bind_address = |arguments: &[String]| {
            let given: IpAddr = last_value(arguments, "bind-address")?.parse().ok()?;
            Some(if given.is_unspecified() { node_ip } else { given })
        };
        let always_open = components.iter().filter_map(|component| {
            let own = match component {
                Component::Etcd => (options.etcd_expose_metrics == Some(true)).then_some(node_ip),
                Component::ControllerManager => bind_address(&options.kube_controller_manager_arg),
                Component::Scheduler => bind_address(&options.kube_scheduler_arg),
                Component::Dns | Component::Proxy => None,
            };
            Some((*component, own.or((settings.node.supervisor_metrics == Some(true)).then_some(node_ip))?))
        });
        let is_allowed = |ip: &IpAddr| *ip == node_ip || settings.node.k3s.single_bind_address().is_none();
        MonitoringConfig {
            always_open: always_open.collect(),
            components,
            node_ips: settings.node_ips().iter().filter(is_allowed).collect(),
            is_node: settings.runs_pods(),
            has_bridge: settings.runs_pods() && settings.has_own_pod_network(),
            pod_cidr: settings.ranges.pods.primary,
            is_replicated: settings.is_replicated(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_keep_to_the_bind_address_and_to_the_components_that_run() {
        let mut settings = settings::example();
        settings.secondary_address = Some("2001:db8::1".parse().unwrap());
        let config = MonitoringConfig::of(&settings);
        assert!(config.node_ips.len() == 2 && config.components.contains(&Component::Scheduler));

        settings.node.k3s.bind_address = Some(settings.advertise_address);
        settings.control_plane.k3s.disable_scheduler = Some(true);
        let config = MonitoringConfig::of(&settings);
        assert_eq!(config.node_ips, [settings.advertise_address]);
        assert!(!config.components.contains(&Component::Scheduler));

        settings.own_server.disable_agent = Some(true);
        assert_eq!(
            MonitoringConfig::of(&settings).components,
            [Component::Etcd, Component::ControllerManager]
        );
    }
}
