//! Flags of the scheduler and the controller manager that have nothing to tune here: taken, so that manifests for upstream's
//! programs start, and said aloud.

use std::time::Duration;

use apiserver::server::features::boolean;
use clap::Args;

use super::duration;

/// Those of both.
#[derive(Args, Clone, Debug)]
pub struct Absent {
    /// Taken, without effect: the API server shares itself out among its clients
    #[arg(long, value_name = "RATE")]
    kube_api_qps: Option<f64>,
    /// Taken, without effect: the API server shares itself out among its clients
    #[arg(long, value_name = "N")]
    kube_api_burst: Option<u32>,
    /// Taken, without effect: what is spoken depends on the request
    #[arg(long, value_name = "TYPE")]
    kube_api_content_type: Option<String>,
    /// Taken as false: profiling is not built
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    profiling: Option<bool>,
    /// Taken as false: profiling is not built
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    contention_profiling: Option<bool>,
}

impl Absent {
    pub fn say(&self) {
        if self.kube_api_qps.is_some() || self.kube_api_burst.is_some() {
            tracing::info!("--kube-api-qps and --kube-api-burst: requests are not held back here");
        }
        if self.kube_api_content_type.is_some() {
            tracing::info!("--kube-api-content-type: what is spoken depends on the request");
        }
        if self.profiling == Some(true) || self.contention_profiling == Some(true) {
            tracing::warn!("--profiling and --contention-profiling: profiling is not built");
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct AbsentOfControllers {
    #[command(flatten)]
    of_both: Absent,
    /// Taken, without effect: only clouds ask for it
    #[arg(long, value_name = "NAME", default_value = "kubernetes")]
    cluster_name: String,
    /// Only external: as upstream, a cloud has a controller manager of its own
    #[arg(long, value_name = "NAME", value_parser = ["", "external"])]
    cloud_provider: Option<String>,
    /// Taken, without effect, as upstream
    #[arg(long, value_name = "FILE")]
    cloud_config: Option<String>,
    /// Taken, without effect, as upstream
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    configure_cloud_routes: Option<bool>,
    /// Taken, without effect: informers miss nothing that they would have to be told again
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    min_resync_period: Option<Duration>,
    /// Taken, without effect: attachments are watched
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    attach_detach_reconcile_sync_period: Option<Duration>,
    /// Taken as 0: all controllers start at once
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    controller_start_interval: Option<Duration>,
    /// Taken, without effect: FlexVolume drivers are not built
    #[arg(long, value_name = "D")]
    flex_volume_plugin_dir: Option<String>,
    /// Only false: no volumes are made here
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = no_provisioner)]
    enable_hostpath_provisioner: Option<String>,
}

fn no_provisioner(text: &str) -> Result<String, &'static str> {
    match boolean(text) {
        Some(false) => Ok(text.to_owned()),
        _ => Err("the provisioner kubernetes.io/host-path is not built"),
    }
}

impl AbsentOfControllers {
    pub fn say(&self) {
        self.of_both.say();
        if self.cluster_name != "kubernetes" {
            tracing::warn!("--cluster-name: no cloud is built that would ask for it");
        }
        if self.cloud_config.is_some() || self.configure_cloud_routes == Some(true) {
            tracing::warn!(
                "--cloud-config and --configure-cloud-routes: these are for a cloud's own controller manager"
            );
        }
        if self.min_resync_period.is_some() || self.attach_detach_reconcile_sync_period.is_some() {
            tracing::info!(
                "--min-resync-period and --attach-detach-reconcile-sync-period: changes are seen as they come"
            );
        }
        if self.controller_start_interval.is_some_and(|pause| !pause.is_zero()) {
            tracing::warn!("--controller-start-interval: all controllers start at once");
        }
        if self.flex_volume_plugin_dir.is_some() {
            tracing::warn!(
                "--flex-volume-plugin-dir: FlexVolume drivers are not built, and their volumes are not attached"
            );
        }
    }
}
