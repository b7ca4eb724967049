//! `corten explain-pod`: why a pod has no node, and the smallest change that would give it one. Works on any cluster,
//! whichever scheduler it has.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use client::{Access, Client, HttpTransport, Key, SharedInformers};
use scheduler::{Config, Scheduler};

use super::Which;
use crate::wiring::World;

/// How long the cluster is looked at, at most.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Args)]
pub struct Flags {
    /// NAMESPACE/NAME, or a NAME in the namespace default
    pod: String,
    /// Of the cluster, if it is none that corten up made
    #[arg(long, value_name = "FILE", env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    #[command(flatten)]
    which: Which,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let (namespace, name) = flags.pod.split_once('/').unwrap_or(("default", &flags.pod));
    if namespace.is_empty() || name.is_empty() || name.contains('/') {
        bail!("{:?} is no pod: NAMESPACE/NAME is wanted", flags.pod);
    }
    let kubeconfig = match flags.kubeconfig {
        Some(file) => file,
        None => flags.which.directory()?.admin_conf(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let access = Access::from_kubeconfig(&kubeconfig, None)?.or_proxy_of_environment();
        let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-explain-pod");
        let world = World::real();
        let informers = SharedInformers::new(client.clone(), world.entropy.clone());
        let scheduler = Scheduler::build(Config::default(), client, world.clock, world.entropy, informers)?;
        let answer = tokio::time::timeout(PATIENCE, scheduler.explain(&Key::new(namespace, name))).await;
        let answer = answer.with_context(|| format!("the cluster did not answer within {PATIENCE:?}"))?;
        let Some(answer) = answer else { bail!("there is no pod {namespace}/{name}") };
        print!("{answer}");
        Ok(ExitCode::SUCCESS)
    })
}
