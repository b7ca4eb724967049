//! The node's half: containerd, kubelet, pod network, Service proxy and DNS.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Access, Client, HttpTransport, Secret, SharedInformers};
use cri::containerd::{Containerd, Images, Mirror};
use kubelet::Kubelet;
use kubelet::config::{Signal, Threshold};
use linux::cgroup::Cgroups;
use linux::netlink::Prefix;
use network::{cni, firewall, proxy, routes};
use tokio::sync::mpsc::Sender;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::pod_network::PodNetwork;
use super::{World, volumes};
use crate::certificates::requested::{Purpose, Requested};
use crate::certificates::trusted;
use crate::cluster::directory::Settings;
use crate::cluster::{Directory, invitation, preflight, reserve};
use crate::commands::up::Progress;
use crate::components::{kube_proxy_checks, kube_proxy_pages};

/// The image that holds a pod's namespaces open; made by this program at the first start.
pub const PAUSE: &str = "corten.local/pause:1";

/// What a part of the node needs of the rest.
#[derive(Clone)]
pub struct Parts {
    pub tracker: TaskTracker,
    pub failed: Sender<anyhow::Error>,
    pub shutdown: CancellationToken,
}

impl Parts {
    /// Runs a part without which the cluster cannot go on.
    fn spawn_vital(&self, what: &'static str, part: impl Future<Output = Result<()>> + Send + 'static) {
        let (failed, shutdown) = (self.failed.clone(), self.shutdown.clone());
        self.tracker.spawn(async move {
            if let Err(error) = part.await
                && !shutdown.is_cancelled()
            {
                let _ = failed.try_send(error.context(what));
            }
        });
    }
}

/// The container runtime: ours, or one that was there before.
pub enum Runtime {
    Own(Box<cri::containerd::Handle>, Images),
    Given(String),
}

impl Runtime {
    fn endpoint(&self, directory: &Directory) -> String {
        match self {
            Runtime::Own(..) => format!("unix://{}", directory.containerd_socket().display()),
            Runtime::Given(endpoint) => endpoint.clone(),
        }
    }
}

/// The configuration of the cluster's own containerd.
pub fn containerd_config(directory: &Directory, mirrors: &[Mirror]) -> cri::containerd::Config {
    let mut config = cri::containerd::Config::below(&directory.containerd());
    config.sandbox_image = PAUSE.to_owned();
    config.cni_conf_dir = directory.cni();
    config.mirrors = mirrors.to_vec();
    if let Some(plugins) = preflight::cni_directory() {
        config.cni_bin_dir = plugins;
    }
    config
}

/// `docker.io=http://127.0.0.1:5000`.
fn mirrors(given: &[String]) -> Vec<Mirror> {
    let mut mirrors: Vec<Mirror> = Vec::new();
    for (registry, endpoint) in given.iter().filter_map(|mirror| mirror.split_once('=')) {
        match mirrors.iter_mut().find(|mirror| mirror.registry == registry) {
            Some(mirror) => mirror.endpoints.push(endpoint.to_owned()),
            None => mirrors.push(Mirror {
                registry: registry.to_owned(),
                endpoints: vec![endpoint.to_owned()],
                skip_verify: false,
            }),
        }
    }
    mirrors
}

/// Removes the files that were written for these mirrors. One that somebody has changed is theirs, and stays.
pub fn forget_mirrors(directory: &Directory, given: &[String]) -> Result<()> {
    let place = containerd_config(directory, &[]).certs_dir();
    for mirror in mirrors(given) {
        let file = place.join(&mirror.registry).join("hosts.toml");
        if std::fs::read_to_string(&file).is_ok_and(|text| text == mirror.hosts_toml()) {
            std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
            // containerd does not look at `_default` for a registry that has a directory. Other files keep it.
            let _ = std::fs::remove_dir(place.join(&mirror.registry));
        }
    }
    Ok(())
}

/// Starts containerd, unless another runtime is given.
pub fn start_runtime(directory: &Directory, settings: &Settings, parts: &Parts) -> Result<Runtime> {
    cni::sweep(&cni_config(directory, settings));
    if let Some(endpoint) = &settings.container_runtime_endpoint {
        return Ok(Runtime::Given(endpoint.clone()));
    }
    let config = containerd_config(directory, &mirrors(&settings.registry_mirrors));
    let images = Images::new(&config);
    let containerd = Containerd::build(config).context("preparing containerd")?;
    let handle = containerd.handle();
    let shutdown = parts.shutdown.clone();
    parts.spawn_vital("running containerd", async move { Ok(containerd.run(shutdown).await?) });
    Ok(Runtime::Own(Box::new(handle), images))
}

/// Imports the pause image and the archives of `D/images` that the runtime does not have in this form yet.
async fn import_images(directory: Directory, runtime: &Runtime) -> Result<()> {
    let Runtime::Own(handle, images) = runtime else { return Ok(()) };
    handle.ready().await.context("starting containerd")?;
    if handle.client().image_status(PAUSE).await?.is_none() {
        let file = directory.containerd().join("pause.tar");
        oci::pause(PAUSE)?.write_to(&file)?;
        images.import(&file).await.context("importing the pause image")?;
    }
    let listing = std::fs::read_dir(directory.images())
        .with_context(|| format!("listing {}", directory.images().display()))?;
    let mut files: Vec<PathBuf> =
        listing.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    let done = directory.containerd().join("imported.json");
    let mut known: std::collections::BTreeMap<String, String> =
        std::fs::read(&done).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default();
    for file in files {
        let stamp = std::fs::metadata(&file).ok().map(|data| {
            use std::os::unix::fs::MetadataExt;
            format!("{} {}.{}", data.size(), data.mtime(), data.mtime_nsec())
        });
        let (Some(stamp), name) = (stamp, file.display().to_string()) else { continue };
        if known.get(&name) == Some(&stamp) {
            continue;
        }
        match images.import(&file).await {
            Ok(names) => {
                tracing::info!(file = %file.display(), images = %names.join(" "), "imported");
                let root = directory.kubelet();
                match linux::aside(move || kubelet::note_import(&root, &names)).await {
                    Ok(()) => drop(known.insert(name, stamp)),
                    Err(error) => tracing::error!(file = %file.display(), "writing an import down: {error}"),
                }
            }
            // One bad archive must not keep the node from starting.
            Err(error) => tracing::error!(file = %file.display(), "importing an archive: {error}"),
        }
    }
    let text = serde_json::to_vec_pretty(&known)?;
    crate::certificates::store::write_file(&done, &text, 0o644)
}

/// As whom the parts of the node talk to the API server.
pub struct Clients {
    pub kubelet: Client,
    pub proxy: Client,
    /// Makes volumes on this node.
    pub volumes: Client,
    /// Makes the objects of the cluster's DNS, on the machine of the control plane.
    pub admin: Option<Client>,
}

impl Clients {
    /// Those of a node whose control plane is elsewhere. All are the kubelet, whose certificates are renewed from now
    /// on.
    pub fn invited(
        directory: &Directory,
        settings: &Settings,
        world: &World,
        parts: &Parts,
        progress: &Progress,
    ) -> Result<Clients> {
        let [own, serving] = own_certificates(directory, settings, world);
        let text = std::fs::read_to_string(directory.node_conf())
            .with_context(|| format!("reading {}", directory.node_conf().display()))?;
        let invited = invitation::read(&text)?;
        if let Some(advice) = invited.told.outdated(settings.advertise_address) {
            progress.say(&advice);
        }
        serving.offer(Some(&invited.kubelet))?;
        let way = Arc::new(HttpTransport::new(access(directory, settings, world)?)?);
        let client = |agent: &str| Client::new(way.clone(), agent);
        for certificate in [own, serving] {
            parts.tracker.spawn(certificate.rotate(client("kubelet"), parts.shutdown.clone()));
        }
        let (clock, shutdown) = (world.clock.clone(), parts.shutdown.clone());
        parts.tracker.spawn(trusted::follow(directory.authority(), client("kubelet"), clock, shutdown));
        Ok(Clients {
            kubelet: client("kubelet"),
            proxy: client("kube-proxy"),
            volumes: client("local-path-provisioner"),
            admin: None,
        })
    }
}

/// How a node whose control plane is elsewhere reaches that, with the certificates that it has now.
pub fn access(directory: &Directory, settings: &Settings, world: &World) -> Result<Access> {
    let [own, _] = own_certificates(directory, settings, world);
    let certificate_authority = Some(Secret::File(directory.authority()));
    own.adopt(Access { certificate_authority, ..Access::from_kubeconfig(&directory.node_conf(), None)? })
}

/// What a node whose control plane is elsewhere shows the API server, and what it serves with.
fn own_certificates(directory: &Directory, settings: &Settings, world: &World) -> [Requested; 2] {
    let name = &settings.node_name;
    [Purpose::Client, Purpose::Serving(name.clone(), settings.advertise_address)]
        .map(|purpose| Requested::new(directory.pki(), name, purpose, world.clone()))
}

/// Opens the pods' way through iptables, and keeps it open from now on.
pub async fn open_firewall(directory: &Directory, settings: &Settings, parts: &Parts) {
    let passage = firewall::keep(firewall_config(directory, settings)).await;
    parts.tracker.spawn(parts.shutdown.clone().run_until_cancelled_owned(passage));
}

/// Everything on the node that talks to the API server.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    clients: Clients,
    runtime: Runtime,
    world: &World,
    parts: &Parts,
) -> Result<()> {
    let endpoint = runtime.endpoint(directory);
    // Before the kubelet: after a reboot it starts pods at once.
    import_images(directory.clone(), &runtime).await?;
    let mut config = kubelet_config(directory, settings, &endpoint)?;
    if settings.server.is_some() {
        let [_, serving] = own_certificates(directory, settings, world);
        (config.tls_cert_file, config.tls_private_key_file) = (serving.current(), serving.current());
    }
    let kubelet = Kubelet::build(config, clients.kubelet, world.clock.clone(), world.entropy.clone())
        .await
        .context("starting the kubelet")?;
    let sandboxes = kubelet.sandboxes();
    parts.tracker.spawn(kubelet.run(parts.shutdown.clone()));
    volumes::provision(directory, settings, clients.volumes, world, parts);

    let informers = SharedInformers::new(clients.proxy.clone(), world.entropy.clone());
    let proxy = proxy::Proxy::build(proxy_config(directory, settings), &informers, world.entropy.clone());
    let services = proxy.handle();
    kube_proxy_checks::start(
        proxy.handle(),
        clients.proxy.clone(),
        &settings.node_name,
        world,
        &parts.shutdown,
    );
    // Nobody has asked for a port to the outside, and there is no flag to shut it.
    let ports = [kube_proxy_pages::HEALTH, kube_proxy_pages::METRICS]
        .map(|at| std::net::SocketAddr::from(([127, 0, 0, 1], at.port())));
    kube_proxy_pages::start_where_free(ports, proxy.handle(), world.clock.clone(), &parts.shutdown).await;
    parts.tracker.spawn(proxy.run(parts.shutdown.clone()));
    parts.tracker.spawn(routes::run(routes_config(settings), informers.clone(), parts.shutdown.clone()));
    let reserve = reserve::make(directory.clone());
    parts.tracker.spawn(parts.shutdown.clone().run_until_cancelled_owned(reserve));
    let network = PodNetwork {
        directory: directory.clone(),
        settings: settings.clone(),
        services,
        admin: clients.admin,
        sandboxes,
        informers,
        world: world.clone(),
        shutdown: parts.shutdown.clone(),
    };
    parts.spawn_vital("setting up the pod network", network.run());
    Ok(())
}

/// systemd-resolved listens where no pod can ask. As under kubeadm, pods get the servers that it asks itself.
const RESOLVED_STUB: &str = "nameserver 127.0.0.53";
const RESOLVED: &str = "/run/systemd/resolve/resolv.conf";

fn kubelet_config(directory: &Directory, settings: &Settings, endpoint: &str) -> Result<kubelet::Config> {
    let mut config = kubelet::Config::new(&settings.node_name);
    config.root_dir = directory.kubelet();
    config.pod_logs_dir = directory.logs().join("pods");
    config.container_logs_dir = None;
    let named = std::fs::read_to_string(&config.resolver_config).unwrap_or_default();
    if named.lines().any(|line| line.trim() == RESOLVED_STUB) && std::path::Path::new(RESOLVED).exists() {
        config.resolver_config = RESOLVED.into();
    }
    config.container_runtime_endpoint = endpoint.to_owned();
    config.cluster_dns = vec![settings.ranges.dns_address()];
    config.cluster_domain = settings.cluster_domain.clone();
    config.port = settings.kubelet_port;
    config.healthz = None;
    config.tls_cert_file = directory.pki().join("kubelet.crt");
    config.tls_private_key_file = directory.pki().join("kubelet.key");
    config.client_ca_file = Some(directory.authority());
    config.cgroup_root = cgroup_root(settings);
    config.node_ips = vec![settings.advertise_address];
    // What was imported cannot be pulled again, and the runtime may be somebody else's too.
    config.image_gc.only_pulled = true;
    // The disk is not the cluster's alone, and often nearly full: by upstream's shares of it, no image would stay and every
    // pod would be evicted. Of a small disk no more is asked than upstream asks.
    (config.image_gc.high_percent, config.image_gc.low_percent) = (95, 90);
    let (bytes, inodes) = (Threshold::Lesser(500 << 20, 0.10), Threshold::Lesser(10_000, 0.05));
    config.eviction.hard.extend([
        (Signal::NodeBytes, bytes),
        (Signal::NodeInodes, inodes),
        (Signal::ImageBytes, bytes),
        (Signal::ImageInodes, inodes),
    ]);
    // A download that fills the disk is no reason to end every pod, one after the other.
    config.eviction.only_if_it_helps = true;
    settings.eviction.merge_into(&mut config.eviction).map_err(anyhow::Error::msg)?;
    config.allowed_unsafe_sysctls = settings.allowed_unsafe_sysctls.clone();
    Ok(config)
}

/// Pods of several clusters on one machine have groups of their own.
fn cgroup_root(settings: &Settings) -> String {
    format!("/corten-{}", settings.id)
}

pub fn prefix(range: crate::cluster::ranges::Range) -> Option<Prefix> {
    range.to_string().parse().ok()
}

pub fn proxy_config(directory: &Directory, settings: &Settings) -> proxy::Config {
    let names = cni::names(&directory.root);
    proxy::Config {
        table: names.table,
        cluster_cidrs: prefix(settings.ranges.pods).into_iter().collect(),
        service_cidrs: prefix(settings.ranges.services).into_iter().collect(),
        bridge: Some(names.bridge),
        foreign_interfaces: Some(names.all_bridges.to_owned()),
        ..proxy::Config::new(&settings.node_name)
    }
}

fn firewall_config(directory: &Directory, settings: &Settings) -> firewall::Config {
    let ranges = &settings.ranges;
    firewall::Config {
        bridge: cni::names(&directory.root).bridge,
        cluster_cidrs: prefix(ranges.pods).into_iter().collect(),
        own_services: vec![ranges.api_server_address(), ranges.dns_address()],
    }
}

pub fn routes_config(settings: &Settings) -> routes::Config {
    routes::Config {
        node_name: settings.node_name.clone(),
        cluster_cidrs: prefix(settings.ranges.pods).into_iter().collect(),
    }
}

pub fn cni_config(directory: &Directory, settings: &Settings) -> cni::Config {
    let names = cni::names(&directory.root);
    cni::Config {
        network: names.table,
        bridge: names.bridge,
        // The Node has them.
        pod_cidrs: Vec::new(),
        service_cidrs: prefix(settings.ranges.services).into_iter().collect(),
        conf_dir: directory.cni(),
        state_dir: directory.root.join("ipam"),
        mtu: None,
    }
}

/// Whether the cluster's control groups are there, as they are from its start until `corten down` or a reboot.
pub fn has_cgroups(settings: &Settings) -> bool {
    Cgroups::discover().is_ok_and(|groups| groups.exists(&cgroup_root(settings)))
}

/// How long processes that were killed may take to go.
const ENDING: Duration = Duration::from_secs(5);

/// Removes the cluster's control groups. They are empty by now, unless containerd has lost sight of something.
pub fn remove_cgroups(settings: &Settings) -> Result<()> {
    let groups = Cgroups::discover()?;
    let root = cgroup_root(settings);
    if groups.exists(&root) {
        let begin = std::time::Instant::now();
        while groups.kill(&root)? > 0 && begin.elapsed() < ENDING {
            std::thread::sleep(Duration::from_millis(20));
        }
        groups.remove(&root)?;
    }
    Ok(())
}
