//! The kubelet's flags for the CPU manager and for image credential providers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use clap::Args;
use kubelet::Config;

#[derive(Args)]
pub struct ResourceFlags {
    /// With static, containers of Guaranteed pods that request whole CPUs get them to themselves [default:
    /// none]
    #[arg(long, value_name = "POLICY", value_parser = ["none", "static"])]
    cpu_manager_policy: Option<String>,
    /// Options of the static policy: full-pcpus-only=true,strict-cpu-reservation=true
    #[arg(long, value_name = "NAME=BOOL", value_delimiter = ',')]
    cpu_manager_policy_options: Option<Vec<String>>,
    /// How often the cpusets of running containers are checked [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = crate::flags::positive_duration)]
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

impl ResourceFlags {
    /// Applies the flags over the file's settings, and checks the result. The reservations must be final.
    pub fn apply(self, config: &mut Config) -> Result<()> {
        let cpus = &mut config.cpu_manager;
        if let Some(name) = &self.cpu_manager_policy {
            cpus.set_policy(name).map_err(Error::msg)?;
        }
        if let Some(entries) = &self.cpu_manager_policy_options {
            let pair = |entry: &String| {
                entry.split_once('=').map(|(k, v)| (k.trim().to_owned(), v.trim().to_owned()))
            };
            let options: Option<BTreeMap<_, _>> =
                entries.iter().filter(|entry| !entry.is_empty()).map(pair).collect();
            let options = options.context("--cpu-manager-policy-options: give NAME=true or NAME=false")?;
            cpus.set_options(&options).map_err(Error::msg)?;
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
