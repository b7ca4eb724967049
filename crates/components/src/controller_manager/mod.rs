//! `corten kube-controller-manager`: the standalone controller manager.

mod controller_flags;
mod host_path;
pub mod in_process;
mod service_accounts;
mod signing;
mod tuning;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use component_base::endpoints;
use controllers::Controllers;
use process::text::read;
use settings::flag_values::{duration, positive_duration};

use crate::flags::unsupported::{ControllerManagerTable, UnsupportedFlags};
use crate::master::MasterFlag;
use crate::program::{CommonFlags, LeaderElectionFlags, authority, execute, measured};
use crate::serving::ServingFlags;
use service_accounts::ServiceAccounts;
use signing::SigningFlags;
use tuning::TuningFlags;

const NAME: &str = "kube-controller-manager";

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    common: CommonFlags,
    /// Kubeconfig with the API server's address and this component's credentials
    #[arg(long, value_name = "FILE", required_unless_present = "master")]
    kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    master: MasterFlag,
    #[command(flatten)]
    leadership: LeaderElectionFlags,
    #[command(flatten)]
    serving: ServingFlags,
    #[command(flatten)]
    absent: UnsupportedFlags<ControllerManagerTable>,
    #[command(flatten)]
    signing: SigningFlags,
    #[command(flatten)]
    tuning: TuningFlags,
    #[command(flatten)]
    single: controller_flags::Controllers,
    /// Give each controller its own service account in kube-system
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    use_service_account_credentials: bool,
    #[arg(long, value_name = "LIST", default_value = "*", value_delimiter = ',', allow_hyphen_values = true, help = controllers::help())]
    controllers: Vec<String>,
    /// The CA bundle for the kube-root-ca.crt ConfigMaps and for token Secrets [default: the CA in the
    /// kubeconfig]
    #[arg(long, value_name = "FILE")]
    root_ca_file: Option<PathBuf>,
    /// Allocate a pod CIDR to each node from --cluster-cidr
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    allocate_node_cidrs: bool,
    /// The pod CIDRs of the cluster, for --allocate-node-cidrs
    #[arg(long, value_name = "RANGE", default_value = "")]
    cluster_cidr: String,
    /// The prefix length of a node's pod CIDR in a single-stack cluster [default: 24; 64 for IPv6]
    #[arg(long, value_name = "BITS")]
    node_cidr_mask_size: Option<u8>,
    /// The prefix length of a node's IPv4 pod CIDR [default: 24]
    #[arg(long, value_name = "BITS")]
    node_cidr_mask_size_ipv4: Option<u8>,
    /// The prefix length of a node's IPv6 pod CIDR [default: 64]
    #[arg(long, value_name = "BITS")]
    node_cidr_mask_size_ipv6: Option<u8>,
    /// How long a node may go without a heartbeat before it is marked unreachable
    #[arg(long, value_name = "DURATION", default_value = "50s", value_parser = duration)]
    node_monitor_grace_period: Duration,
    /// How often the health of nodes is checked
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = positive_duration)]
    node_monitor_period: Duration,
    /// The number of nodes per second whose pods are evicted in a healthy zone
    #[arg(long, value_name = "RATE", default_value_t = 0.1)]
    node_eviction_rate: f64,
    /// Enable dynamic provisioning of volumes
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_dynamic_provisioning: bool,
    /// Do not force-detach volumes from a node that is not ready, until it has the out-of-service taint
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    disable_force_detach_on_timeout: bool,
    /// The number of terminated pods above which the oldest are deleted; 0 for no limit
    #[arg(long, value_name = "N", default_value_t = 12500)]
    terminated_pod_gc_threshold: usize,
    /// The Service CIDRs, which are excluded from the nodes' pod CIDRs
    #[arg(long, value_name = "RANGE", default_value = "")]
    service_cluster_ip_range: String,
}

/// The IPv4 and IPv6 prefix lengths of a node's pod CIDR. `one` is `--node-cidr-mask-size`, which is valid
/// only in a single-stack cluster.
fn mask_sizes(ranges: &str, one: Option<u8>, [v4, v6]: [Option<u8>; 2]) -> Result<[u8; 2]> {
    if one.is_some() && ranges.contains(',') {
        bail!("usage of --node-cidr-mask-size is not allowed with dual-stack clusters");
    }
    Ok([one.or(v4).unwrap_or(24), one.or(v6).unwrap_or(64)])
}

impl Flags {
    /// `authority` is the content of `kube-root-ca.crt`, in PEM.
    fn config(&self, authority: &str) -> Result<controllers::Config> {
        let own = [self.node_cidr_mask_size_ipv4, self.node_cidr_mask_size_ipv6];
        let mut config = controllers::Config {
            controllers: self.controllers.clone(),
            root_ca: controllers::RootCa::new(authority),
            cluster_cidr: if self.allocate_node_cidrs { self.cluster_cidr.clone() } else { String::new() },
            service_cluster_ip_range: self.service_cluster_ip_range.clone(),
            node_cidr_mask_sizes: mask_sizes(&self.cluster_cidr, self.node_cidr_mask_size, own)?,
            node_monitor_period: self.node_monitor_period,
            node_monitor_grace_period: self.node_monitor_grace_period,
            node_eviction_rate: self.node_eviction_rate,
            enable_dynamic_provisioning: self.enable_dynamic_provisioning,
            disable_force_detach_on_timeout: self.disable_force_detach_on_timeout,
            terminated_pod_gc_threshold: self.terminated_pod_gc_threshold,
            time_zone: linux::time::time_zone(),
            remove_host_path: Some(host_path::REMOVE),
            ..controllers::Config::default()
        };
        self.signing.apply(&mut config)?;
        self.tuning.apply(&mut config);
        self.single.apply(config)
    }
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    execute(&flags.common.clone(), |world, tasks| async move {
        flags.absent.warn_of_ignored();
        let access = flags.master.access(flags.kubeconfig.as_deref())?;
        let (client, registry) = measured(&access, NAME)?;
        let authority = match &flags.root_ca_file {
            Some(file) => read(file)?,
            None => authority(&access)?,
        };
        let config = flags.config(&authority)?;
        let mut controllers =
            Controllers::build(config, client.clone(), world.clock.clone(), world.entropy.clone())
                .context("configuring the controllers")?;
        if flags.use_service_account_credentials {
            let counted = client.clone();
            let accounts = ServiceAccounts::new(client.clone(), access.clone(), world.clone())?;
            controllers = controllers.with_identities(move |account| {
                accounts.client(account, &format!("{NAME}/{account}")).with_metrics_of(&counted)
            });
        }
        let leads = Arc::new(AtomicBool::new(!flags.leadership.leader_elect));
        let (counted, queues) = (controllers.metrics(), client.metrics().cloned());
        let handler =
            endpoints::leader_handler(NAME, leads.clone(), registry, tasks.registry().clone(), move || {
                queues.iter().for_each(client::Metrics::refresh);
                counted.text()
            });
        flags.serving.start(NAME, 10257, handler, &world, &tasks).await?;
        flags
            .leadership
            .run((NAME, NAME), (client, &access), &world, &tasks, &leads, |leading| controllers.run(leading))
            .await
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks() {
        let check = |ranges: &str, one, own, expect: Option<[u8; 2]>| {
            assert_eq!(mask_sizes(ranges, one, own).ok(), expect, "{ranges} {one:?} {own:?}");
        };
        check("10.0.0.0/8", None, [None; 2], Some([24, 64]));
        check("10.0.0.0/8", Some(25), [None; 2], Some([25, 25]));
        check("10.0.0.0/8,fd00::/56", None, [Some(26), Some(72)], Some([26, 72]));
        check("10.0.0.0/8,fd00::/56", Some(25), [None; 2], None);
    }
}
