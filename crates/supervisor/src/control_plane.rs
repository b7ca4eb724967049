//! Starts the controllers and the scheduler, each under its leader lease.

use std::sync::Arc;

use anyhow::{Context, Result};
use apiserver::server::ApiServer;
use client::{Client, SharedInformers};
use components::client_metrics;
use components::controller_manager::in_process as controller_args;
use components::scheduler::in_process as scheduler_args;
use controllers::{AuthorityFiles, Controllers, RootCa, Signers, TokenKey};
use futures::future::BoxFuture;
use machine::configs::{self, component_options};
use machine::snapshots::Snapshots;
use process::world::World;
use scheduler::Scheduler;
use settings::{Directory, Settings};
use tasks::Tasks;

use crate::component_metrics::ControlPlaneMetrics;
use crate::{leases, transport};

pub fn start_controllers(
    directory: &Directory,
    settings: &Settings,
    server: &Arc<ApiServer>,
    (token_key, signing, root_ca): (TokenKey, AuthorityFiles, RootCa),
    metrics: Arc<ControlPlaneMetrics>,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    const NAME: &str = "kube-controller-manager";
    let config = configs::configure(directory, &controller_args::COMPONENT, || {
        controller_args::config(&component_options::controllers(settings, server.gates.release()))
    })?;
    let config = controllers::Config {
        signers: Signers::all(&signing),
        service_account_key: Some(token_key),
        root_ca,
        ..config
    };
    let client =
        metrics.controllers.measure(transport::client(server, "system:kube-controller-manager", &[], NAME));
    let (server, own_client, World { clock, entropy }) = (server.clone(), client.clone(), world.clone());
    let build = move || {
        let (server, counted) = (server.clone(), own_client.clone());
        let controllers =
            Controllers::build(config.clone(), own_client.clone(), clock.clone(), entropy.clone());
        Ok(controllers.context("configuring the controllers")?.with_identities(move |account| {
            let user = controller_args::service_account(account);
            server.client(user, &format!("{NAME}/{account}")).with_metrics_of(&counted)
        }))
    };
    let start = per_term(build, move |controllers: Controllers, term| {
        let (own, queues) = (controllers.metrics(), metrics.controllers.client.clone());
        let render = move || client_metrics::queues(&queues) + &own.text();
        metrics.controllers.lead(Box::new(render), controllers.run(term))
    })?;
    leases::hold(NAME, settings, client, world, tasks, start);
    Ok(())
}

pub fn start_scheduler(
    directory: &Directory,
    settings: &Settings,
    server: &Arc<ApiServer>,
    metrics: Arc<ControlPlaneMetrics>,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    const NAME: &str = "kube-scheduler";
    let config = configs::configure(directory, &scheduler_args::COMPONENT, || {
        scheduler_args::config(&component_options::scheduler(settings, server.gates.release()))
    })?;
    let client = metrics.scheduler.measure(transport::client(server, "system:kube-scheduler", &[], NAME));
    let (own_client, World { clock, entropy }) = (client.clone(), world.clone());
    let build = move || {
        let informers = SharedInformers::new(own_client.clone(), entropy.clone());
        Ok(Scheduler::build(config.clone(), own_client.clone(), clock.clone(), entropy.clone(), informers)?)
    };
    let start = per_term(build, move |scheduler: Scheduler, term| {
        let view = scheduler.view();
        let render = move || {
            view.refresh();
            client_metrics::render(|registry| view.register(registry))
        };
        metrics.scheduler.lead(Box::new(render), scheduler.run(term))
    })?;
    leases::hold(NAME, settings, client, world, tasks, start);
    Ok(())
}

/// Each term as leader gets a new instance, without the caches of the last one. The first is built at once, so
/// that an invalid configuration fails the start.
fn per_term<T: Send + 'static>(
    build: impl Fn() -> Result<T> + Send + 'static,
    run: impl Fn(T, Tasks) -> BoxFuture<'static, ()> + Send + 'static,
) -> Result<impl FnMut(Tasks) -> BoxFuture<'static, ()> + Send + 'static> {
    let mut first = Some(build()?);
    Ok(move |term| match first.take().map_or_else(&build, Ok) {
        Ok(component) => run(component, term),
        Err(error) => Box::pin(async move { tracing::error!("{error:#}") }),
    })
}

/// For the parts of a server's node that write cluster-wide objects.
#[derive(Clone)]
pub struct Admin {
    /// Its requests wait until the control plane has started.
    pub client: Client,
    /// For what a worker does with its kubelet's client. It passes through the saved state.
    pub node_client: Client,
    /// Whether this server is the one that does the work of which there must be one instance.
    pub leads: tokio::sync::watch::Receiver<bool>,
    pub metrics: Arc<ControlPlaneMetrics>,
    /// For the metric of the next one.
    pub snapshots: Option<Snapshots>,
}
