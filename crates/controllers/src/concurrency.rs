//! The controllers' concurrency settings: upstream's `--concurrent-*` flags, with upstream's defaults.

/// The number of concurrent syncs per controller.
#[derive(Clone, Debug)]
pub struct Concurrency {
    /// `--concurrent-deployment-syncs`
    pub deployment: usize,
    /// `--concurrent-device-taint-eviction-syncs`
    pub device_taint_eviction: usize,
    /// `--concurrent-disruption-syncs`
    pub disruption: usize,
    /// `--concurrent-gc-syncs`
    pub gc: usize,
    /// `--concurrent-job-syncs`
    pub job: usize,
    /// `--concurrent-cron-job-syncs`
    pub cron_job: usize,
    /// `--concurrent-ttl-after-finished-syncs`
    pub ttl_after_finished: usize,
    /// `--concurrent-namespace-syncs`
    pub namespace: usize,
    /// `--concurrent-replicaset-syncs`
    pub replicaset: usize,
    /// `--concurrent_rc_syncs`
    pub rc: usize,
    /// `--concurrent-resource-quota-syncs`
    pub resource_quota: usize,
    /// `--concurrent-resourceclaim-syncs`
    pub resourceclaim: usize,
    /// `--concurrent-serviceaccount-token-syncs`
    pub serviceaccount_token: usize,
    /// `--concurrent-statefulset-syncs`
    pub statefulset: usize,
    /// `--concurrent-validating-admission-policy-status-syncs`
    pub validating_admission_policy_status: usize,
}

impl Default for Concurrency {
    fn default() -> Concurrency {
        Concurrency {
            deployment: 5,
            device_taint_eviction: 8,
            disruption: 1,
            gc: 20,
            job: 5,
            cron_job: 5,
            ttl_after_finished: 5,
            namespace: 10,
            replicaset: 5,
            rc: 5,
            resource_quota: 5,
            resourceclaim: 50,
            serviceaccount_token: 5,
            statefulset: 5,
            validating_admission_policy_status: 5,
        }
    }
}
