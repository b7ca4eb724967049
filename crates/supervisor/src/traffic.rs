//! Starts what lets traffic in: the load balancer, the virtual IP, and the controller for Ingress and Gateway API.

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use client::SharedInformers;
use components::logging::RotatingLog;
use components::world::World;
use ingress::controller;
use ingress::data_plane::{self, AccessLog, Limits};
use kubelet::MetricsSources;
use machine::configs::traffic::{acme_config, front_proxies, pool, ports, reserved_ports, translation};
use machine::problems::{Problem, Problems};
use machine::settings::options::Feature;
use machine::{Directory, Settings};
use network::load_balancer;
use nix::sys::resource::{Resource, getrlimit};
use tasks::Tasks;
use tokio::sync::watch;

use crate::control_plane::Admin;
use crate::network_status::status;

/// The most threads that the proxy gets. It never gets all CPUs of a machine that has several.
const MAX_THREADS: usize = 8;

/// What the node's other parts provide.
pub struct Node<'a> {
    /// The caller starts them.
    pub informers: &'a SharedInformers,
    /// Only on the machine of the control plane.
    pub admin: Option<&'a Admin>,
    /// The addresses of the pod bridge.
    pub gateways: watch::Receiver<Vec<IpAddr>>,
    pub metrics: MetricsSources,
}

pub fn start(
    directory: &Directory,
    settings: &Settings,
    node: Node<'_>,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let (name, address) = (settings.node_name.clone(), settings.advertise_address);
    // Whatever this node's settings are: the server decides which node announces an address.
    let (client, status) =
        (node.admin.map_or(node.informers.client(), |admin| &admin.client), status(directory));
    let (informers, client, entropy) = (node.informers.clone(), client.clone(), world.entropy.clone());
    tasks.restarting("address-announcer", move |tasks| {
        let shutdown = tasks.shutdown().clone();
        load_balancer::speak(name.clone(), address, &informers, &client, status.clone(), &entropy, shutdown)
    });
    let Some(Admin { client: admin, leads, .. }) = node.admin else { return Ok(()) };

    let mode = match settings.is_enabled(Feature::LoadBalancer) {
        true => load_balancer::Mode::Enabled,
        false => load_balancer::Mode::Disabled,
    };
    let (pool, client) = (pool(settings)?, admin.with_user_agent("corten-load-balancer"));
    let (informers, World { clock, entropy }) = (node.informers.clone(), world.clone());
    crate::leases::while_leading("load-balancer", leads.clone(), tasks, move |term| {
        let config = load_balancer::Config { mode, pool: pool.clone() };
        load_balancer::Controller::build(config, client.clone(), &informers, clock.clone(), entropy.clone())
            .run(term)
    });

    hold_virtual_ip(directory, settings, leads, tasks);

    let config = ingress_config(directory, settings, node.gateways, leads.clone(), world)?;
    let routing = Arc::new(ArcSwap::<ingress::data_plane::Routing>::default());
    let (admin, informers, entropy, current) =
        (admin.clone(), node.informers.clone(), world.entropy.clone(), routing.clone());
    tasks.graceful().restarting("ingress", move |tasks| {
        let ingress =
            controller::Controller::build(config.clone(), &admin, &informers, entropy.clone(), &tasks);
        current.store(ingress.routing());
        ingress.run(tasks.shutdown().clone())
    });
    node.metrics.add(move || Box::pin(std::future::ready(routing.load().metrics())));
    warn_of_idle_settings(directory, settings);
    Ok(())
}

fn hold_virtual_ip(directory: &Directory, settings: &Settings, leads: &watch::Receiver<bool>, tasks: &Tasks) {
    const SUBJECT: &str = "--vip";
    let Some(address) = settings.control_plane.vip else { return };
    let (node_address, problems) = (settings.advertise_address, Problems::of(directory));
    crate::leases::while_leading("virtual-ip", leads.clone(), tasks, move |term| {
        let problems = problems.clone();
        network::virtual_ip::hold(address, node_address, term.shutdown().clone(), move |error| match error {
            Some(error) => problems.report(&Problem::error(
                SUBJECT,
                error.chain(),
                "give an address on the network of an Ethernet interface",
            )),
            None => problems.clear(SUBJECT),
        })
    });
}

fn warn_of_idle_settings(directory: &Directory, settings: &Settings) {
    let options = &settings.control_plane;
    for (flag, is_set, feature, name) in [
        (
            "--load-balancer-pool",
            !options.load_balancer_pool.is_empty(),
            Feature::LoadBalancer,
            "load-balancer",
        ),
        ("--acme-email", options.acme_email.is_some(), Feature::Ingress, "ingress"),
    ] {
        if is_set && !settings.is_enabled(feature) {
            let message = format!("{flag} has no effect, because the feature is off");
            Problems::of(directory).report(&Problem::warning(
                name,
                message,
                format!("start with --enable {name}"),
            ));
        }
    }
}

fn ingress_config(
    directory: &Directory,
    settings: &Settings,
    gateways: watch::Receiver<Vec<IpAddr>>,
    leads: watch::Receiver<bool>,
    world: &World,
) -> Result<controller::Config> {
    let (options, [http_port, https_port]) = (&settings.control_plane, ports(settings)?);
    let (open_files, _) = getrlimit(Resource::RLIMIT_NOFILE).context("reading the limit on open files")?;
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    Ok(controller::Config {
        mode: match settings.is_enabled(Feature::Ingress) {
            true => controller::Mode::Enabled,
            false => controller::Mode::Disabled,
        },
        addresses: options.vip.map_or_else(|| settings.node_ips().iter().collect(), |vip| vec![vip.into()]),
        node_name: settings.node_name.clone(),
        leads,
        bind_address: settings.ranges.wildcard_address(),
        http_port,
        reserved_ports: reserved_ports(settings),
        translation: translation(settings)?,
        acme: acme_config(settings)?,
        proxy: data_plane::Config {
            threads: (cpus - 1).clamp(1, MAX_THREADS),
            limits: Limits::for_open_files(open_files),
            https_port,
            front_proxies: front_proxies(settings)?,
            hsts: options.ingress_hsts == Some(true),
            mark: Some(network::policy::INGRESS_MARK),
            source_addresses: gateways,
            access_log: options
                .ingress_access_log
                .filter(|is_on| *is_on)
                .map(|_| access_log(directory))
                .transpose()?,
            clock: world.clock.clone(),
        },
    })
}

fn access_log(directory: &Directory) -> Result<AccessLog> {
    let path = directory.logs().join("ingress.log");
    let log = RotatingLog::open(&path, components::logging::MAX_FILE_SIZE)
        .with_context(|| format!("opening {}", path.display()))?;
    let log = Mutex::new(log);
    // A full disk must not fail requests.
    Ok(Arc::new(move |line| {
        drop(log.lock().unwrap_or_else(PoisonError::into_inner).write_all(line.as_bytes()))
    }))
}
