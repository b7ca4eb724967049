//! The options of the Kubernetes components that run inside `up`.

use apimachinery::version::Release;
use clap::ValueEnum as _;
use components::{apiserver, component_args, controller_manager, kubelet, proxy, scheduler};
use settings::Settings;
use settings::options::Feature;

/// The version of Kubernetes that the user has chosen. The controllers and the scheduler follow the API server.
pub fn emulated_version(settings: &Settings) -> Option<Release> {
    component_args::emulated_version(&settings.control_plane.kube_apiserver_arg)
        .or(settings.control_plane.emulated_version)
}

pub fn api_server(settings: &Settings, release: Release) -> apiserver::in_process::Options {
    apiserver::in_process::Options {
        release,
        arguments: settings.control_plane.kube_apiserver_arg.clone(),
        advertise_address: settings.api_server_address(),
        secure_port: settings.secure_port,
        cluster_domain: settings.cluster_domain.clone(),
        service_cidrs: settings.ranges.services.to_string(),
        anonymous_auth: settings.anonymous_auth,
        node_port_range: settings.control_plane.service_node_port_range.clone(),
    }
}

pub fn controllers(settings: &Settings, release: Release) -> controller_manager::in_process::Options {
    controller_manager::in_process::Options {
        release,
        arguments: settings.control_plane.kube_controller_manager_arg.clone(),
        pod_cidrs: settings.ranges.pods.to_string(),
        has_ipv6: settings.ranges.has_ipv6(),
        certificate_validity: settings.certificate_validity,
    }
}

pub fn scheduler(settings: &Settings, release: Release) -> scheduler::in_process::Options {
    scheduler::in_process::Options { release, arguments: settings.control_plane.kube_scheduler_arg.clone() }
}

pub fn kubelet(settings: &Settings) -> kubelet::in_process::Options {
    let node = &settings.node;
    kubelet::in_process::Options {
        arguments: node.kubelet_arg.clone(),
        node_name: settings.node_name.clone(),
        node_ips: settings.node_ips().to_string(),
        cluster_domain: settings.cluster_domain.clone(),
        max_pods: node.max_pods,
        resolv_conf: node.resolv_conf.clone(),
        image_credential_provider_config: node.image_credential_provider_config.clone(),
        image_credential_provider_bin_dir: node.image_credential_provider_bin_dir.clone(),
        system_reserved: node.system_reserved.clone(),
        allowed_unsafe_sysctls: settings.allowed_unsafe_sysctls.clone(),
        eviction: settings.eviction.clone(),
        cgroup_driver: node.cgroup_driver,
        protect_kernel_defaults: node.k3s.protect_kernel_defaults,
    }
}

pub fn proxy(settings: &Settings) -> proxy::in_process::Options {
    let mode = settings.node.proxy_mode.and_then(|mode| mode.to_possible_value());
    proxy::in_process::Options {
        arguments: settings.node.kube_proxy_arg.clone(),
        node_name: settings.node_name.clone(),
        pod_cidrs: settings.ranges.pods.to_string(),
        mode: mode.map(|mode| mode.get_name().to_owned()),
        is_enabled: settings.is_enabled(Feature::KubeProxy),
    }
}
