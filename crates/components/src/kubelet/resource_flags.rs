//! The kubelet's flags for PID and rate limits, the CPU manager and image credential providers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use clap::Args;
use kubelet::Config;
use kubelet::config::RateLimit;
use ordered::CollectOrdered;

#[derive(Args)]
pub struct ResourceFlags {
    /// The maximum number of processes and threads in a pod; -1 for no limit [default: half of the machine's]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pod_max_pids: Option<i64>,
    /// The maximum number of API requests per second [default: no limit]
    #[arg(long, value_name = "N")]
    kube_api_qps: Option<u32>,
    /// How many API requests may exceed --kube-api-qps in a burst [default: 100]
    #[arg(long, value_name = "N")]
    kube_api_burst: Option<u32>,
    /// The maximum number of events per second [default: no limit]
    #[arg(long, value_name = "N")]
    event_qps: Option<u32>,
    /// How many events may exceed --event-qps in a burst [default: 100]
    #[arg(long, value_name = "N")]
    event_burst: Option<u32>,
    /// The maximum number of image pulls per second [default: no limit]
    #[arg(long, value_name = "N")]
    registry_qps: Option<u32>,
    /// How many image pulls may exceed --registry-qps in a burst [default: 10]
    #[arg(long, value_name = "N")]
    registry_burst: Option<u32>,
    /// The period over which CPU limits are enforced, from 1ms to 1s [default: 100ms]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::positive_duration)]
    cpu_cfs_quota_period: Option<Duration>,
    /// With static, containers of Guaranteed pods that request whole CPUs get them to themselves [default:
    /// none]
    #[arg(long, value_name = "POLICY", value_parser = ["none", "static"])]
    cpu_manager_policy: Option<String>,
    /// Options of the static policy: full-pcpus-only=true,strict-cpu-reservation=true
    #[arg(long, value_name = "NAME=BOOL", value_delimiter = ',')]
    cpu_manager_policy_options: Option<Vec<String>>,
    /// How often the cpusets of running containers are checked [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::positive_duration)]
    cpu_manager_reconcile_period: Option<Duration>,
    /// The CPUs for the system, such as 0-1; replaces cpu in --system-reserved and --kube-reserved
    #[arg(long, value_name = "CPUS")]
    reserved_cpus: Option<String>,
    /// A CredentialProviderConfig, or a directory of them
    #[arg(long, value_name = "PATH")]
    image_credential_provider_config: Option<PathBuf>,
    /// The directory of the credential providers' executables
    #[arg(long, value_name = "D")]
    image_credential_provider_bin_dir: Option<PathBuf>,
}

/// As upstream, a burst of 0 means the default.
pub fn set_rate(limit: &mut RateLimit, qps: Option<u32>, burst: Option<u32>) {
    limit.qps = qps.unwrap_or(limit.qps);
    limit.burst = burst.filter(|burst| *burst > 0).unwrap_or(limit.burst);
}

pub fn options(entries: &[String]) -> Result<BTreeMap<String, String>> {
    let pair = |entry: &String| {
        let (name, value) = entry.split_once('=').with_context(|| format!("{entry:?}: give NAME=VALUE"))?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    };
    entries.iter().filter(|entry| !entry.is_empty()).map(pair).try_collect_map()
}

impl ResourceFlags {
    /// Applies the flags over the file's settings, and checks the result. The reservations must be final.
    pub fn apply(self, config: &mut Config) -> Result<()> {
        config.pod_pids_limit = self.pod_max_pids.or(config.pod_pids_limit);
        set_rate(&mut config.api_rate, self.kube_api_qps, self.kube_api_burst);
        set_rate(&mut config.event_rate, self.event_qps, self.event_burst);
        set_rate(&mut config.pull_rate, self.registry_qps, self.registry_burst);
        config.cpu_cfs_quota_period = self.cpu_cfs_quota_period.unwrap_or(config.cpu_cfs_quota_period);
        ensure!(
            (Duration::from_millis(1)..=Duration::from_secs(1)).contains(&config.cpu_cfs_quota_period),
            "cpuCFSQuotaPeriod (--cpu-cfs-quota-period) must be between 1ms and 1s"
        );
        let cpus = &mut config.cpu_manager;
        if let Some(name) = &self.cpu_manager_policy {
            cpus.set_policy(name).map_err(Error::msg)?;
        }
        if let Some(entries) = &self.cpu_manager_policy_options {
            cpus.set_options(&options(entries).context("--cpu-manager-policy-options")?)
                .map_err(Error::msg)?;
        }
        if let Some(list) = &self.reserved_cpus {
            cpus.set_reserved(list).map_err(Error::msg).context("--reserved-cpus")?;
        }
        cpus.reconcile_period = self.cpu_manager_reconcile_period.unwrap_or(cpus.reconcile_period);
        cpus.check(&config.reserved).map_err(Error::msg)?;
        ensure!(
            self.image_credential_provider_config.is_some()
                == self.image_credential_provider_bin_dir.is_some(),
            "--image-credential-provider-config and --image-credential-provider-bin-dir must be set together"
        );
        config.credential_providers = self
            .image_credential_provider_config
            .zip(self.image_credential_provider_bin_dir)
            .map(|(config, bin_dir)| kubelet::config::CredentialProviderPaths { config, bin_dir });
        Ok(())
    }
}
