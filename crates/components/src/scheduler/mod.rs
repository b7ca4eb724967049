//! `corten kube-scheduler`: the standalone scheduler.

mod configuration;
pub mod in_process;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Result;
use clap::Args;
use client::{Key, SharedInformers};
use component_base::endpoints::{self, Reply};
use scheduler::{Scheduler, View};

use crate::flags::emulation::EmulationFlags;
use crate::flags::parsed::WithParsedFlags;
use crate::flags::unsupported::{SchedulerTable, UnsupportedFlags};
use crate::master::MasterFlag;
use crate::program::{CommonFlags, LeaderElectionFlags, execute, measured};
use crate::serving::ServingFlags;
use configuration::load;

const NAME: &str = "kube-scheduler";

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    common: CommonFlags,
    /// A KubeSchedulerConfiguration; --kubeconfig and --leader-elect* override it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Kubeconfig with the API server's address and this component's credentials
    #[arg(long, value_name = "FILE", required_unless_present_any = ["config", "master"])]
    kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    master: MasterFlag,
    #[command(flatten)]
    leadership: LeaderElectionFlags,
    #[command(flatten)]
    serving: ServingFlags,
    #[command(flatten)]
    features: EmulationFlags,
    #[command(flatten)]
    absent: UnsupportedFlags<SchedulerTable>,
}

pub fn run(WithParsedFlags(mut flags, given): WithParsedFlags<Flags>) -> Result<ExitCode> {
    execute(&flags.common.clone(), |world, tasks| async move {
        flags.absent.warn_of_ignored();
        let mut config = scheduler::Config { gates: flags.features.gates()?, ..Default::default() };
        if let Some(path) = &flags.config {
            let kubeconfig = load(path, &mut config, &mut flags.leadership, &given)?;
            flags.kubeconfig = flags.kubeconfig.or(kubeconfig);
        }
        let access = flags.master.access(flags.kubeconfig.as_deref())?;
        let (client, mut registry) = measured(&access, NAME)?;
        // As upstream, the source of leader election events is the first profile's scheduler name.
        let author = config.profiles.first().and_then(|first| first.scheduler_name.clone());
        let author = author.unwrap_or_else(|| "default-scheduler".to_owned());
        let informers = SharedInformers::new(client.clone(), world.entropy.clone());
        let scheduler =
            Scheduler::build(config, client.clone(), world.clock.clone(), world.entropy.clone(), informers)?;
        let leads = Arc::new(AtomicBool::new(!flags.leadership.leader_elect));
        let view = scheduler.view();
        view.register(&mut registry);
        let (refreshed, counted) = (view.clone(), client.metrics().cloned());
        let handler =
            endpoints::leader_handler(NAME, leads.clone(), registry, tasks.registry().clone(), move || {
                refreshed.refresh();
                counted.iter().for_each(client::Metrics::refresh);
                String::new()
            });
        let handler = with_explanations(handler, view);
        flags.serving.start(NAME, 10259, handler, &world, &tasks).await?;
        flags
            .leadership
            .run((NAME, &author), (client, &access), &world, &tasks, &leads, |leading| scheduler.run(leading))
            .await
    })
}

/// Adds `/debug/explain-pod/NAMESPACE/NAME` to the endpoints.
fn with_explanations(handler: endpoints::Handler, view: View) -> endpoints::Handler {
    Arc::new(move |path| match path.strip_prefix("/debug/explain-pod/") {
        Some(pod) => {
            let (namespace, name) = pod.split_once('/')?;
            view.explain(&Key::new(namespace, name)).map(Reply::text)
        }
        None => handler(path),
    })
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    #[test]
    fn flags_of_the_election_come_before_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        let text = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n\
                    leaderElection: {leaderElect: false, resourceName: file, retryPeriod: 3s}\n";
        std::fs::write(&path, text).unwrap();
        let line = [NAME, "--config=c", "--leader-elect=true", "--leader-elect-resource-name=flag"];
        let matches = Flags::augment_args(clap::Command::new(NAME)).get_matches_from(line);
        let WithParsedFlags(Flags { mut leadership, .. }, given) =
            WithParsedFlags::<Flags>::from_arg_matches(&matches).unwrap();
        load(&path, &mut scheduler::Config::default(), &mut leadership, &given).unwrap();
        assert!(leadership.leader_elect);
        assert_eq!(leadership.leader_elect_resource_name.as_deref(), Some("flag"));
        assert_eq!(leadership.leader_elect_retry_period.as_secs(), 3);
    }
}
