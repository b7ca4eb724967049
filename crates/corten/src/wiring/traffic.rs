//! Starts what lets traffic in: the load balancer, the virtual IP, and the controller for Ingress and Gateway API.

use std::io::Write as _;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result, anyhow, bail, ensure};
use client::SharedInformers;
use ingress::data_plane::{self, AccessLog, Limits};
use ingress::{acme, controller};
use kubelet::MetricsSources;
use network::load_balancer::{self, Pool};
use nix::sys::resource::{Resource, getrlimit};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::sync::watch;

use super::network::status;
use super::node::{Admin, Parts};
use crate::cluster::Directory;
use crate::cluster::directory::Settings;
use crate::cluster::dual_stack::family_name;
use crate::cluster::options::Feature;
use crate::cluster::problems::{Problem, Problems};
use crate::logging::RotatingLog;
use crate::world::World;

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
    parts: &Parts,
) -> Result<()> {
    let (name, shutdown) = (settings.node_name.clone(), &parts.shutdown);
    // Whatever this node's settings are: the server decides which node announces an address.
    let (client, status) =
        (node.admin.map_or(node.informers.client(), |admin| &admin.client), status(directory));
    let speaker = load_balancer::speak(
        name,
        settings.advertise_address,
        node.informers,
        client,
        status,
        &world.entropy,
        shutdown.clone(),
    );
    parts.tracker.spawn(speaker);
    let Some(Admin { client: admin, leads, .. }) = node.admin else { return Ok(()) };

    let mode = match switch(settings, Feature::LoadBalancer) {
        Some(true) => load_balancer::Mode::Enabled,
        Some(false) => load_balancer::Mode::Disabled,
        None => load_balancer::Mode::AwaitingOptIn,
    };
    let (pool, client) = (pool(settings)?, admin.with_user_agent("corten-load-balancer"));
    let (informers, World { clock, entropy }) = (node.informers.clone(), world.clone());
    super::leases::while_leading(leads.clone(), parts, move |ended| {
        let config = load_balancer::Config { mode, pool: pool.clone() };
        load_balancer::Controller::build(config, client.clone(), &informers, clock.clone(), entropy.clone())
            .run(ended)
    });

    hold_virtual_ip(directory, settings, leads, parts);

    let config = ingress_config(directory, settings, node.gateways, leads.clone(), world)?;
    let ingress =
        controller::Controller::build(config, admin, node.informers, world.entropy.clone(), shutdown);
    let routing = ingress.routing();
    node.metrics.add(move || Box::pin(std::future::ready(routing.metrics())));
    parts.tracker.spawn(ingress.run(shutdown.clone()));
    warn_of_idle_settings(directory, settings);
    Ok(())
}

fn hold_virtual_ip(directory: &Directory, settings: &Settings, leads: &watch::Receiver<bool>, parts: &Parts) {
    const SUBJECT: &str = "--vip";
    let Some(address) = settings.control_plane.vip else { return };
    let (node_address, problems) = (settings.advertise_address, Problems::of(directory));
    super::leases::while_leading(leads.clone(), parts, move |ended| {
        let problems = problems.clone();
        network::virtual_ip::hold(address, node_address, ended, move |error| match error {
            Some(error) => problems.report(&Problem::error(
                SUBJECT,
                error.chain(),
                "give an address on the network of an Ethernet interface",
            )),
            None => problems.clear(SUBJECT),
        })
    });
}

/// Whether a feature is on. `None` if it is off only because the cluster was created without it.
fn switch(settings: &Settings, feature: Feature) -> Option<bool> {
    let is_enabled = settings.is_enabled(feature);
    (is_enabled || settings.node.disable.contains(&feature)).then_some(is_enabled)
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

/// Finds the errors in the settings that [`start`] reads.
pub fn validate(settings: &Settings) -> Result<()> {
    if let Some(vip) = settings.control_plane.vip {
        let in_cluster = settings.ranges.networks().iter().any(|range| range.contains(&IpAddr::V4(vip)));
        ensure!(
            settings.ranges.is_primarily_ipv4(),
            "--vip is not supported if the cluster's first CIDR is IPv6"
        );
        let is_special =
            vip.is_loopback() || vip.is_unspecified() || vip.is_multicast() || vip.is_broadcast();
        ensure!(
            !in_cluster && !is_special && settings.advertise_address != vip,
            "--vip {vip}: give a free address on the servers' network, which no node, pod or Service has"
        );
    }
    let pool = pool(settings)?;
    for is_ipv4 in [true, false] {
        let family = family_name(is_ipv4);
        ensure!(
            !pool.has_family(is_ipv4) || settings.ranges.services.of_family(is_ipv4).is_some(),
            "--load-balancer-pool has {family} addresses, and the cluster has no {family} CIDR"
        );
    }
    ports(settings)?;
    acme_config(settings)?;
    for host in
        settings.control_plane.ingress_shared_hosts.iter().filter(|host| !["", "*"].contains(&host.as_str()))
    {
        let errors = apimachinery::names::is_dns1123_subdomain(host.strip_prefix("*.").unwrap_or(host));
        ensure!(
            errors.is_empty(),
            "--ingress-shared-hosts {host:?}: give a host as Ingresses spell it, or * for all"
        );
    }
    Ok(())
}

fn pool(settings: &Settings) -> Result<Pool> {
    let ranges = settings.ranges.networks().into_iter();
    let reserved = Vec::from_iter(ranges.chain(settings.control_plane.vip.map(|vip| IpAddr::V4(vip).into())));
    Pool::parse(&settings.control_plane.load_balancer_pool, &reserved)
        .map_err(|error| anyhow!("--load-balancer-pool {error}"))
}

/// For HTTP and for HTTPS.
fn ports(settings: &Settings) -> Result<[u16; 2]> {
    let options = &settings.control_plane;
    let [http, https] = [options.ingress_http_port.unwrap_or(80), options.ingress_https_port.unwrap_or(443)];
    ensure!(
        http != https && http != 0 && https != 0,
        "--ingress-http-port and --ingress-https-port must be two ports from 1 to 65535"
    );
    Ok([http, https])
}

fn acme_config(settings: &Settings) -> Result<Option<acme::Config>> {
    let options = &settings.control_plane;
    let Some(email) = options.acme_email.clone() else {
        ensure!(
            options.acme_server.is_none() && options.acme_ca_file.is_none(),
            "--acme-server and --acme-ca-file need --acme-email"
        );
        return Ok(None);
    };
    let is_plain = |part: &str| {
        !part.is_empty() && part.bytes().all(|it| it.is_ascii_graphic() && !b"@,?<>".contains(&it))
    };
    if !email.split_once('@').is_some_and(|(user, domain)| is_plain(user) && is_plain(domain)) {
        bail!("--acme-email {email:?}: give one address, such as admin@example.org");
    }
    let server = options.acme_server.clone().unwrap_or_else(|| acme::LETS_ENCRYPT.to_owned());
    if !server.parse::<http::Uri>().is_ok_and(|url| url.scheme_str() == Some("https")) {
        bail!("--acme-server {server:?}: give the https:// URL of an ACME directory");
    }
    if let Some(file) = &options.acme_ca_file {
        CertificateDer::from_pem_file(file)
            .with_context(|| format!("--acme-ca-file: reading a certificate from {}", file.display()))?;
    }
    Ok(Some(acme::Config { email, server, ca_file: options.acme_ca_file.clone() }))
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
        mode: match switch(settings, Feature::Ingress) {
            Some(true) => controller::Mode::Enabled,
            Some(false) => controller::Mode::Disabled,
            None => controller::Mode::AwaitingOptIn,
        },
        addresses: options.vip.map_or_else(|| settings.node_ips().iter().collect(), |vip| vec![vip.into()]),
        node_name: settings.node_name.clone(),
        leads,
        bind_address: settings.ranges.wildcard_address(),
        http_port,
        shared_hosts: options.ingress_shared_hosts.clone(),
        acme: acme_config(settings)?,
        proxy: data_plane::Config {
            threads: (cpus - 1).clamp(1, MAX_THREADS),
            limits: Limits::for_open_files(open_files),
            https_port,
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
    let log = RotatingLog::open(&path, crate::logging::MAX_FILE_SIZE)
        .with_context(|| format!("opening {}", path.display()))?;
    let log = Mutex::new(log);
    // A full disk must not fail requests.
    Ok(Arc::new(move |line| {
        drop(log.lock().unwrap_or_else(PoisonError::into_inner).write_all(line.as_bytes()))
    }))
}
