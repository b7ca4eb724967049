//! `kube-controller-manager`'s flags for individual controllers: the HorizontalPodAutoscaler, endpoints and
//! node lifecycle.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use controllers::{AutoscalerConfig, Config, EndpointsConfig};
use settings::flag_values::{duration, positive_duration};

use super::tuning::at_least_one;
use crate::flags::emulation::EmulationFlags;

#[derive(Args, Clone, Debug)]
pub struct Autoscaler {
    /// The number of HorizontalPodAutoscalers that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    concurrent_horizontal_pod_autoscaler_syncs: usize,
    /// How often each HorizontalPodAutoscaler is synced
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = positive_duration)]
    horizontal_pod_autoscaler_sync_period: Duration,
    /// An autoscaler does not scale below its highest recommendation within this period
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    horizontal_pod_autoscaler_downscale_stabilization: Duration,
    /// The minimum deviation from 1.0 of the ratio of a metric to its target that causes scaling
    #[arg(long, value_name = "SHARE", default_value_t = 0.1)]
    horizontal_pod_autoscaler_tolerance: f64,
    /// How long after a pod's start its CPU samples may be skipped
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    horizontal_pod_autoscaler_cpu_initialization_period: Duration,
    /// A readiness change within this time after a pod's start counts as its initial readiness
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    horizontal_pod_autoscaler_initial_readiness_delay: Duration,
}

#[derive(Args, Clone, Debug)]
pub struct Endpoints {
    /// The number of Services whose Endpoints are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    concurrent_endpoint_syncs: usize,
    /// How long pod changes are batched before Endpoints are updated
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    endpoint_updates_batch_period: Duration,
    /// The number of Services whose EndpointSlices are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    concurrent_service_endpoint_syncs: usize,
    /// How long pod changes are batched before EndpointSlices are updated
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    endpointslice_updates_batch_period: Duration,
    /// The maximum number of endpoints in an EndpointSlice
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = slice_size)]
    max_endpoints_per_slice: usize,
    /// The number of Endpoints that are mirrored to EndpointSlices concurrently
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    mirroring_concurrent_service_endpoint_syncs: usize,
    /// How long changes are batched before mirrored EndpointSlices are updated
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    mirroring_endpointslice_updates_batch_period: Duration,
    /// The maximum number of addresses mirrored from one Endpoints subset
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = slice_size)]
    mirroring_max_endpoints_per_subset: usize,
}

/// The API server rejects larger slices.
fn slice_size(text: &str) -> Result<usize> {
    at_least_one(text).ok().filter(|size| *size <= 1000).context("must be a number from 1 to 1000")
}

#[derive(Args, Clone, Debug)]
pub struct Nodes {
    /// How long a new node may go without its first status before it is marked unreachable
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    node_startup_grace_period: Duration,
    /// The number of nodes per second whose pods are evicted in a large, unhealthy zone
    #[arg(long, value_name = "RATE", default_value_t = 0.01)]
    secondary_node_eviction_rate: f64,
    /// A zone with more nodes than this counts as large
    #[arg(long, value_name = "N", default_value_t = 50)]
    large_cluster_size_threshold: usize,
    /// The fraction of not-ready nodes (at least three) at which a zone counts as unhealthy
    #[arg(long, value_name = "SHARE", default_value_t = 0.55)]
    unhealthy_zone_threshold: f64,
}

/// The flags of all these controllers.
#[derive(Args, Clone, Debug)]
pub struct Controllers {
    #[command(flatten)]
    features: EmulationFlags,
    #[command(flatten)]
    autoscaler: Autoscaler,
    #[command(flatten)]
    endpoints: Endpoints,
    #[command(flatten)]
    nodes: Nodes,
}

impl Controllers {
    /// Returns `config` with these flags applied.
    pub fn apply(&self, config: Config) -> Result<Config> {
        let Controllers { features, autoscaler, endpoints, nodes } = self;
        Ok(Config {
            autoscaler: AutoscalerConfig {
                sync_period: autoscaler.horizontal_pod_autoscaler_sync_period,
                downscale_stabilization: autoscaler.horizontal_pod_autoscaler_downscale_stabilization,
                tolerance: autoscaler.horizontal_pod_autoscaler_tolerance,
                cpu_initialization_period: autoscaler.horizontal_pod_autoscaler_cpu_initialization_period,
                initial_readiness_delay: autoscaler.horizontal_pod_autoscaler_initial_readiness_delay,
                concurrent_syncs: autoscaler.concurrent_horizontal_pod_autoscaler_syncs,
            },
            endpoints: EndpointsConfig {
                concurrent_endpoint_syncs: endpoints.concurrent_endpoint_syncs,
                endpoint_updates_batch_period: endpoints.endpoint_updates_batch_period,
                concurrent_service_endpoint_syncs: endpoints.concurrent_service_endpoint_syncs,
                endpointslice_updates_batch_period: endpoints.endpointslice_updates_batch_period,
                max_endpoints_per_slice: endpoints.max_endpoints_per_slice,
                mirroring_concurrent_service_endpoint_syncs: endpoints
                    .mirroring_concurrent_service_endpoint_syncs,
                mirroring_endpointslice_updates_batch_period: endpoints
                    .mirroring_endpointslice_updates_batch_period,
                mirroring_max_endpoints_per_subset: endpoints.mirroring_max_endpoints_per_subset,
            },
            gates: features.gates()?,
            node_startup_grace_period: nodes.node_startup_grace_period,
            secondary_node_eviction_rate: nodes.secondary_node_eviction_rate,
            large_cluster_size_threshold: nodes.large_cluster_size_threshold,
            unhealthy_zone_threshold: nodes.unhealthy_zone_threshold,
            ..config
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        flags: Controllers,
    }

    fn config(arguments: &[&str]) -> Result<Config> {
        let all = ["x"].iter().chain(arguments);
        Command::try_parse_from(all)?.flags.apply(Config::default())
    }

    #[test]
    fn defaults_are_the_controllers() {
        assert_eq!(format!("{:?}", config(&[]).unwrap()), format!("{:?}", Config::default()));
    }

    #[test]
    fn features() {
        let zero = |text: &str| {
            config(&["--feature-gates", text]).map(|config| config.gates.enabled("HPAScaleToZero"))
        };
        assert!(!zero("HPAScaleToZero=false").unwrap());
        assert!(zero("StorageVersionAPI=true,NodeSwap=true").unwrap());
        assert!(zero("Nonsense=true").is_err());
        assert!(config(&["--concurrent-endpoint-syncs=0"]).is_err());
        assert!(config(&["--max-endpoints-per-slice=0"]).is_err());
        assert!(config(&["--max-endpoints-per-slice=1001"]).is_err());
        assert!(config(&["--mirroring-max-endpoints-per-subset=1001"]).is_err());
    }
}
