//! What the standalone programs share: common flags, API clients, leader election, and their `main`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use client::{Access, Client, HttpTransport, LeaderConfig, LeaderElector, Recorder, Secret};
use process::logging;
use process::text::read;
use process::world::World;
use prometheus_client::registry::Registry;
use settings::flag_values::duration;
use tasks::Tasks;

use crate::flags::logging_config::LoggingConfig;
use crate::flags::unsupported::{CommonTable, UnsupportedFlags};

/// Flags of every component.
#[derive(Args, Clone, Debug)]
pub struct CommonFlags {
    /// Log verbosity, from 0 to 10 [default: 0]
    #[arg(short, long, value_name = "N")]
    v: Option<u8>,
    /// The format of the log [default: text]
    #[arg(long, value_name = "FORMAT")]
    logging_format: Option<logging::Format>,
    #[command(flatten)]
    pub(crate) absent: UnsupportedFlags<CommonTable>,
}

impl CommonFlags {
    /// These flags, over the `logging` section of a configuration file.
    pub(crate) fn over_file(&self, path: Option<&Path>) -> CommonFlags {
        let file = path.map(LoggingConfig::of_file).unwrap_or_default();
        CommonFlags {
            v: self.v.or(Some(file.verbosity())),
            logging_format: self.logging_format.or(Some(file.format())),
            absent: self.absent.clone(),
        }
    }
}

/// The flag with which a component connects to the API server.
#[derive(Args, Clone, Debug)]
pub struct Kubeconfig {
    /// Kubeconfig with the API server's address and this component's credentials
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: PathBuf,
}

/// The CA bundle that verifies the API server, in PEM; empty if there is none.
pub(crate) fn authority(access: &Access) -> Result<String> {
    match &access.certificate_authority {
        Some(Secret::Inline(bytes)) => {
            String::from_utf8(bytes.clone()).context("reading the kubeconfig's CA")
        }
        Some(Secret::File(path)) => read(path),
        None => Ok(String::new()),
    }
}

pub(crate) fn access(kubeconfig: &Path) -> Result<Access> {
    let access = Access::from_kubeconfig(kubeconfig, None).map(Access::or_proxy_of_environment);
    access.with_context(|| format!("reading {}", kubeconfig.display()))
}

pub(crate) fn client_of(kubeconfig: &Path, agent: &str) -> Result<Client> {
    let transport = HttpTransport::new(access(kubeconfig)?).context("creating the API client")?;
    Ok(Client::new(Arc::new(transport), agent))
}

/// A client with a connection of its own.
fn connect(access: &Access, agent: &str) -> Result<Client> {
    let transport = HttpTransport::new(access.clone()).context("creating the API client")?;
    Ok(Client::new(Arc::new(transport), agent))
}

/// A client with request metrics, and their registry.
pub(crate) fn measured(access: &Access, agent: &str) -> Result<(Client, Registry)> {
    let client = connect(access, agent)?;
    let (metrics, mut registry) = (client::Metrics::default(), Registry::default());
    metrics.register(&mut registry);
    Ok((client.with_metrics(&metrics, crate::client_metrics::host_of(&access.server)), registry))
}

/// Leader election among several instances of one component.
#[derive(Args, Clone, Debug)]
pub struct LeaderElectionFlags {
    /// Run only while holding the leader election Lease
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub leader_elect: bool,
    /// How long candidates wait after the last observed renewal before they take over
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    pub leader_elect_lease_duration: Duration,
    /// How long the leader tries to renew the Lease before it stops leading
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub leader_elect_renew_deadline: Duration,
    /// The interval between attempts to acquire or renew the Lease
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    pub leader_elect_retry_period: Duration,
    /// The name of the Lease [default: the component's name]
    #[arg(long, value_name = "NAME")]
    pub leader_elect_resource_name: Option<String>,
    /// The namespace of the Lease
    #[arg(long, value_name = "NAMESPACE", default_value = "kube-system")]
    pub leader_elect_resource_namespace: String,
    /// The resource used as the lock; only leases is supported
    #[arg(long, value_name = "KIND", default_value = "leases", value_parser = ["leases"])]
    pub leader_elect_resource_lock: String,
}

impl LeaderElectionFlags {
    /// Runs `work` once this instance is the leader, or at once without leader election. `leads` is true
    /// meanwhile, and `author` is the source of events. As upstream, losing the Lease is an error.
    pub(crate) async fn run<F>(
        &self,
        (name, author): (&str, &str),
        (client, access): (Client, &Access),
        world: &World,
        tasks: &Tasks,
        leads: &AtomicBool,
        work: impl FnOnce(Tasks) -> F,
    ) -> Result<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if !self.leader_elect {
            work(tasks.clone()).await;
            return Ok(());
        }
        let host = nix::unistd::gethostname().unwrap_or_default();
        let identity = format!("{}_{}", host.to_string_lossy(), apiserver::meta::uid(&*world.entropy));
        // On the component's connection, a renewal would wait behind its watch events.
        let own_client = connect(access, name)?.with_metrics_of(&client);
        let name = self.leader_elect_resource_name.as_deref().unwrap_or(name);
        let config = LeaderConfig {
            lease_duration: self.leader_elect_lease_duration,
            renew_deadline: self.leader_elect_renew_deadline,
            retry_period: self.leader_elect_retry_period,
            ..LeaderConfig::new(&self.leader_elect_resource_namespace, name, &identity)
        };
        if let Some(fault) = config.validation_error() {
            bail!("--leader-elect-*: {fault}");
        }
        // Not tied to the shutdown: it ends with the elector, so that the last event is still sent.
        let recorder = Recorder::start(client, author, "", world.clock.clone(), &tasks.independent());
        let lead = |token| {
            leads.store(true, Ordering::Relaxed);
            work(tasks.until(token))
        };
        process::executor::start_urgent_runtime(tasks)?;
        LeaderElector::new(config, own_client, world.clock.clone(), world.entropy.clone())
            .with_urgent_runtime(tasks)
            .with_recorder(recorder)
            .run(tasks.shutdown().clone(), lead)
            .await;
        leads.store(false, Ordering::Relaxed);
        if !tasks.shutdown().is_cancelled() {
            bail!("leaderelection lost");
        }
        Ok(())
    }
}

/// Starts logging and the tokio runtime, and runs a component until it returns. SIGINT and SIGTERM shut its
/// tasks down.
pub(crate) fn execute<F>(common: &CommonFlags, work: impl FnOnce(World, Tasks) -> F) -> Result<ExitCode>
where
    F: Future<Output = Result<()>>,
{
    let format = common.logging_format.unwrap_or(logging::Format::Text);
    logging::start_as(format, logging::level(common.v.unwrap_or_default()), None)?;
    common.absent.warn_of_ignored();
    process::executor::run(|tasks| work(World::real(), tasks)).map(|()| ExitCode::SUCCESS)
}

/// The node name in lower case: `given`, or else the host name.
pub(crate) fn node_name(given: Option<&str>) -> Result<String> {
    match given.map(str::trim) {
        Some("") => bail!("empty hostname is invalid"),
        Some(name) => Ok(name.to_lowercase()),
        None => Ok(nix::unistd::gethostname()
            .context("reading the host name")?
            .to_string_lossy()
            .trim()
            .to_lowercase()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    pub(crate) fn names_of_nodes() {
        assert!(super::node_name(Some(" ")).is_err());
        assert_eq!(super::node_name(Some("A")).unwrap(), "a");
    }
}
