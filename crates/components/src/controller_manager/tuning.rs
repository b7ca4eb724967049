//! `kube-controller-manager`'s flags for the controllers' concurrency and resync periods.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use controllers::{Concurrency, Config};
use settings::flag_values::duration;

/// Worker counts and resync periods.
#[derive(Args, Clone, Debug)]
pub struct TuningFlags {
    /// The number of Deployments that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5)]
    concurrent_deployment_syncs: usize,
    /// The number of workers of the device taint eviction controller
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = at_least_one)]
    concurrent_device_taint_eviction_syncs: usize,
    /// The number of PodDisruptionBudgets that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = at_least_one)]
    concurrent_disruption_syncs: usize,
    /// The number of workers of the garbage collector
    #[arg(long, value_name = "N", default_value_t = 20)]
    concurrent_gc_syncs: usize,
    /// The number of Jobs that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    concurrent_job_syncs: usize,
    /// The number of CronJobs that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    concurrent_cron_job_syncs: usize,
    /// The number of workers of the TTL-after-finished controller
    #[arg(long, value_name = "N", default_value_t = 5)]
    concurrent_ttl_after_finished_syncs: usize,
    /// The number of namespaces that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 10)]
    concurrent_namespace_syncs: usize,
    /// The number of ReplicaSets that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5)]
    concurrent_replicaset_syncs: usize,
    /// The number of ReplicationControllers that are synced concurrently
    #[arg(
        long = "concurrent_rc_syncs",
        alias = "concurrent-rc-syncs",
        value_name = "N",
        default_value_t = 5
    )]
    concurrent_rc_syncs: usize,
    /// The number of ResourceQuotas that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5)]
    concurrent_resource_quota_syncs: usize,
    /// The number of workers of the ResourceClaim controller
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = at_least_one)]
    concurrent_resourceclaim_syncs: usize,
    /// The number of workers of the service account token controller
    #[arg(long, value_name = "N", default_value_t = 5)]
    concurrent_serviceaccount_token_syncs: usize,
    /// The number of StatefulSets that are synced concurrently
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    concurrent_statefulset_syncs: usize,
    /// The number of workers of the ValidatingAdmissionPolicy status controller
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one)]
    concurrent_validating_admission_policy_status_syncs: usize,
    /// Run the garbage collector, which deletes objects whose owners are gone
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_garbage_collector: bool,
    /// The longest interval between syncs of a terminating namespace
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    namespace_sync_period: Duration,
    /// The longest interval between recalculations of a ResourceQuota's usage
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    resource_quota_sync_period: Duration,
}

/// Parses a worker count for the controllers that cannot work with zero workers.
pub(super) fn at_least_one(text: &str) -> Result<usize> {
    text.parse::<usize>().ok().filter(|workers| *workers > 0).context("must be a number greater than 0")
}

impl TuningFlags {
    /// Applies the flags to `config`.
    pub fn apply(&self, config: &mut Config) {
        config.concurrency = Concurrency {
            deployment: self.concurrent_deployment_syncs,
            device_taint_eviction: self.concurrent_device_taint_eviction_syncs,
            disruption: self.concurrent_disruption_syncs,
            gc: self.concurrent_gc_syncs,
            job: self.concurrent_job_syncs,
            cron_job: self.concurrent_cron_job_syncs,
            ttl_after_finished: self.concurrent_ttl_after_finished_syncs,
            namespace: self.concurrent_namespace_syncs,
            replicaset: self.concurrent_replicaset_syncs,
            rc: self.concurrent_rc_syncs,
            resource_quota: self.concurrent_resource_quota_syncs,
            resourceclaim: self.concurrent_resourceclaim_syncs,
            serviceaccount_token: self.concurrent_serviceaccount_token_syncs,
            statefulset: self.concurrent_statefulset_syncs,
            validating_admission_policy_status: self.concurrent_validating_admission_policy_status_syncs,
        };
        config.enable_garbage_collector = self.enable_garbage_collector;
        config.namespace_sync_period = self.namespace_sync_period;
        config.resource_quota_sync_period = self.resource_quota_sync_period;
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        tuning: TuningFlags,
    }

    #[test]
    fn without_flags_it_is_as_upstream() {
        let mut config = Config::default();
        Line::parse_from(["x"]).tuning.apply(&mut config);
        assert_eq!(format!("{config:?}"), format!("{:?}", Config::default()));
        Line::parse_from(["x", "--concurrent_rc_syncs=7", "--enable-garbage-collector=false"])
            .tuning
            .apply(&mut config);
        assert_eq!((config.concurrency.rc, config.enable_garbage_collector), (7, false));
        Line::parse_from(["x", "--concurrent-statefulset-syncs=15"]).tuning.apply(&mut config);
        assert_eq!(config.concurrency.statefulset, 15);
        Line::parse_from(["x", "--concurrent-disruption-syncs=3"]).tuning.apply(&mut config);
        assert_eq!(config.concurrency.disruption, 3);
    }
}
