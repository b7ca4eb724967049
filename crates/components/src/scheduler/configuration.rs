//! Reads a `KubeSchedulerConfiguration`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use process::text::read;
use scheduler::Config;
use scheduler::config::{Extender, Profile};
use serde::Deserialize;
use settings::flag_values::duration;

use crate::flags::component_config::{ClientConnection, decode};
use crate::flags::parsed::ParsedFlags;
use crate::program::LeaderElectionFlags;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct File {
    client_connection: ClientConnection,
    leader_election: LeaderElection,
    enable_profiling: bool,
    enable_contention_profiling: bool,
    percentage_of_nodes_to_score: Option<i32>,
    pod_initial_backoff_seconds: Option<u64>,
    pod_max_backoff_seconds: Option<u64>,
    profiles: Option<Vec<Profile>>,
    extenders: Option<Vec<Extender>>,
    /// Only validated: scheduling runs on one thread.
    parallelism: Option<i32>,
    /// Ignored: only the leader fills its caches.
    #[serde(rename = "delayCacheUntilActive")]
    _delay_cache_until_active: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct LeaderElection {
    leader_elect: Option<bool>,
    lease_duration: String,
    renew_deadline: String,
    retry_period: String,
    resource_lock: String,
    resource_name: String,
    resource_namespace: String,
}

/// Applies the file to `config` and `leadership`, except where a flag overrides it. Returns the file's
/// kubeconfig path.
pub fn load(
    path: &Path,
    config: &mut Config,
    leadership: &mut LeaderElectionFlags,
    given: &ParsedFlags,
) -> Result<Option<PathBuf>> {
    apply(&read(path)?, path.parent().unwrap_or(Path::new("")), config, leadership, given)
        .with_context(|| format!("reading the scheduler's configuration {}", path.display()))
}

fn apply(
    text: &str,
    directory: &Path,
    config: &mut Config,
    leadership: &mut LeaderElectionFlags,
    given: &ParsedFlags,
) -> Result<Option<PathBuf>> {
    let file: File = decode(text, "kubescheduler.config.k8s.io/v1", "KubeSchedulerConfiguration", &[])?;
    file.client_connection.check()?;
    if file.enable_profiling || file.enable_contention_profiling {
        bail!("enableProfiling is not supported");
    }
    if let Some(percentage) = file.percentage_of_nodes_to_score {
        config.percentage_of_nodes_to_score = percentage;
    }
    if let Some(parallelism) = file.parallelism.filter(|parallelism| *parallelism <= 0) {
        bail!("parallelism: Invalid value: {parallelism}: should be an integer value greater than zero");
    }
    if let Some(seconds) = file.pod_initial_backoff_seconds {
        config.pod_initial_backoff = Duration::from_secs(seconds);
    }
    if let Some(seconds) = file.pod_max_backoff_seconds {
        config.pod_max_backoff = Duration::from_secs(seconds);
    }
    config.profiles = file.profiles.unwrap_or_default();
    config.extenders = file.extenders.unwrap_or_default();
    let election = file.leader_election;
    if !matches!(election.resource_lock.as_str(), "" | "leases") {
        bail!("leaderElection.resourceLock {:?}: only leases is supported", election.resource_lock);
    }
    if given.lacks("leader_elect") {
        leadership.leader_elect = election.leader_elect.unwrap_or(leadership.leader_elect);
    }
    for (name, field, text) in [
        (
            "leader_elect_lease_duration",
            &mut leadership.leader_elect_lease_duration,
            &election.lease_duration,
        ),
        (
            "leader_elect_renew_deadline",
            &mut leadership.leader_elect_renew_deadline,
            &election.renew_deadline,
        ),
        ("leader_elect_retry_period", &mut leadership.leader_elect_retry_period, &election.retry_period),
    ] {
        if given.lacks(name) && !matches!(text.as_str(), "" | "0s") {
            *field = duration(text).map_err(|error| anyhow::anyhow!("leaderElection {text:?}: {error}"))?;
        }
    }
    if given.lacks("leader_elect_resource_name") && !election.resource_name.is_empty() {
        leadership.leader_elect_resource_name = Some(election.resource_name);
    }
    if given.lacks("leader_elect_resource_namespace") && !election.resource_namespace.is_empty() {
        leadership.leader_elect_resource_namespace = election.resource_namespace;
    }
    let kubeconfig = file.client_connection.kubeconfig;
    Ok((!kubeconfig.is_empty()).then(|| directory.join(kubeconfig)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leadership() -> LeaderElectionFlags {
        LeaderElectionFlags {
            leader_elect: true,
            leader_elect_lease_duration: Duration::from_secs(15),
            leader_elect_renew_deadline: Duration::from_secs(10),
            leader_elect_retry_period: Duration::from_secs(2),
            leader_elect_resource_name: None,
            leader_elect_resource_namespace: "kube-system".to_owned(),
            leader_elect_resource_lock: "leases".to_owned(),
        }
    }

    #[test]
    fn every_field_at_its_default() {
        let (text, mut config) =
            (include_str!("../../tests/golden/upstream-defaults/scheduler.yaml"), Config::default());
        apply(text, Path::new(""), &mut config, &mut leadership(), &ParsedFlags::default()).unwrap();
        assert_eq!(config.profiles[0].name(), "default-scheduler");
    }

    #[test]
    fn fields() {
        let head = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";
        let read = |body: &str| {
            let (mut config, mut leadership) = (Config::default(), leadership());
            let kubeconfig = apply(
                &format!("{head}{body}"),
                Path::new("/d"),
                &mut config,
                &mut leadership,
                &ParsedFlags::default(),
            )?;
            anyhow::Ok((config, leadership, kubeconfig))
        };
        let (config, leadership, kubeconfig) = read(
            "clientConnection: {kubeconfig: s.conf, qps: 50, burst: 100}\nleaderElection: {leaderElect: false, retryPeriod: 3s}\n\
             percentageOfNodesToScore: 40\npodMaxBackoffSeconds: 5\nparallelism: 16\n\
             profiles: [{schedulerName: mine}, {schedulerName: yours, plugins: {score: {disabled: [{name: '*'}]}}}]\n\
             extenders: [{urlPrefix: 'http://x', filterVerb: filter, httpTimeout: 3s, enableHTTPS: false}]\n",
        )
        .unwrap();
        assert_eq!(kubeconfig, Some("/d/s.conf".into()));
        assert_eq!((leadership.leader_elect, leadership.leader_elect_retry_period.as_secs()), (false, 3));
        assert_eq!((config.percentage_of_nodes_to_score, config.pod_max_backoff.as_secs()), (40, 5));
        let names: Vec<&str> = config.profiles.iter().map(Profile::name).collect();
        assert_eq!(names, ["mine", "yours"]);
        assert_eq!(config.extenders[0].http_timeout.as_secs(), 3);
        for bad in [
            "profiles: [{schedulerNam: a}]",
            "profiles: [{plugins: {scores: {}}}]",
            "extenders: [{httpTimeout: soon}]",
            "parallelism: 0",
            "leaderElection: {retryPeriod: soon}",
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
