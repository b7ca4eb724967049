//! `corten explain-pod`: why a pod is not scheduled, and the smallest change that would let it be. Works on
//! any cluster, whichever scheduler it runs.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use client::{Access, Client, HttpTransport, Key, SharedInformers};
use components::world::World;
use machine::resolve::data_dir_flag::DataDirFlag;
use scheduler::{Config, Scheduler};

/// The timeout for reading the cluster's state.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub struct Flags {
    /// The pod, as NAMESPACE/NAME, or NAME in the namespace default
    pod: String,
    /// The kubeconfig of the cluster [default: that of the data directory]
    #[arg(long, value_name = "FILE", env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    which: DataDirFlag,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let (namespace, name) = flags.pod.split_once('/').unwrap_or(("default", &flags.pod));
    if namespace.is_empty() || name.is_empty() || name.contains('/') {
        bail!("invalid pod {:?}: expected NAMESPACE/NAME", flags.pod);
    }
    let access = match flags.kubeconfig {
        Some(file) => Access::from_kubeconfig(&file, None)?,
        None => machine::admin_kubeconfig::access(&flags.which.directory()?)?,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let access = access.or_proxy_of_environment();
        let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-explain-pod");
        let world = World::real();
        let informers = SharedInformers::new(client.clone(), world.entropy.clone());
        let scheduler = Scheduler::build(Config::default(), client, world.clock, world.entropy, informers)?;
        let answer = tokio::time::timeout(TIMEOUT, scheduler.explain(&Key::new(namespace, name))).await;
        let answer = answer.with_context(|| format!("the cluster did not respond within {TIMEOUT:?}"))?;
        let Some(answer) = answer else { bail!("there is no pod {namespace}/{name}") };
        print!("{answer}");
        Ok(ExitCode::SUCCESS)
    })
}
