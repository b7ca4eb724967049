//! Starts what lets traffic in: the load balancer, the virtual IP, and the controller for Ingress and Gateway API.

use std::sync::Arc;

use anyhow::Result;
use apiserver::proxy::node_feed::NodeFeed;
use client::SharedInformers;
use ingress::controller::{self, NodeAddresses, ProxyLink};
use kubelet::MetricsSources;
use machine::configs::traffic::{acme_config, front_proxies, pool, ports, reserved_ports, translation};
use network::load_balancer;
use process::world::World;
use settings::options::Feature;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tasks::Tasks;
use tokio::sync::watch;
use traffic::{INGRESS_SETTINGS, IngressSettings, Section, Traffic, entry};

use crate::control_plane::Admin;
use crate::ingress_nodes::{self, IngressNodes};
use crate::ingress_ports::{self, WorkerPorts};
use crate::network_status::status;
use crate::{route_feed, saved_state, traffic_process};

/// What exists before the API server does. Cheap to clone.
#[derive(Clone)]
pub struct Edge {
    pub traffic: Traffic,
    /// Empty until the Nodes are known.
    nodes: Arc<watch::Sender<IngressNodes>>,
}

/// What the node's other parts provide.
pub struct Node<'a> {
    /// The caller starts them.
    pub informers: &'a SharedInformers,
    /// Only on the machine of the control plane.
    pub admin: Option<&'a Admin>,
    pub metrics: MetricsSources,
}

impl Edge {
    pub async fn start(directory: &Directory, tasks: &Tasks) -> Edge {
        Edge { traffic: traffic_process::start(directory, tasks).await, nodes: Arc::default() }
    }

    pub fn route_feed(&self) -> NodeFeed {
        route_feed::serve(self.traffic.clone(), self.nodes.subscribe())
    }

    pub fn start_controllers(
        &self,
        directory: &Directory,
        settings: &Settings,
        node: Node<'_>,
        world: &World,
        tasks: &Tasks,
    ) -> Result<()> {
        start_load_balancer(directory, settings, &node, world, tasks)?;
        let traffic = self.traffic.clone();
        node.metrics.add_ingress(move || {
            let traffic = traffic.clone();
            Box::pin(async move {
                exposition::filter_families(&traffic.metrics().await, |name| {
                    !crate::monitoring::is_of_dns_port(name)
                })
            })
        });
        let nodes = node.informers.get::<api::core::v1::Node>();
        ingress_nodes::follow(&nodes, self.nodes.clone());
        let (traffic, shutdown) = (self.traffic.clone(), tasks.shutdown().clone());
        let has_nodes = move || {
            let (nodes, traffic, shutdown) = (nodes.clone(), traffic.clone(), shutdown.clone());
            async move {
                if !nodes.wait_for_sync(&shutdown).await {
                    std::future::pending::<()>().await;
                }
                traffic.mark_connected();
            }
        };
        let listed = self.nodes.subscribe();
        let Some(Admin { client: admin, leads, .. }) = node.admin else {
            let client = node.informers.client().with_user_agent("corten-ingress");
            let follower = route_feed::Follower {
                traffic: self.traffic.clone(),
                client: client.clone(),
                problems: Problems::of(directory),
                entropy: world.entropy.clone(),
            };
            let ports = WorkerPorts {
                traffic: self.traffic.clone(),
                client,
                informers: node.informers.clone(),
                node_name: settings.node_name.clone(),
                bind_address: settings.ranges.wildcard_address(),
                reserved_ports: reserved_ports(settings),
                problems: Problems::of(directory),
                entropy: world.entropy.clone(),
            };
            let is_enabled = settings.is_enabled(Feature::Ingress);
            tasks.restarting("ingress-routes", move |tasks| {
                let (has_nodes, follower, ports, listed) =
                    (has_nodes(), follower.clone(), ports.clone(), listed.clone());
                async move {
                    has_nodes.await;
                    serve_while_labelled(is_enabled, follower, ports, listed, tasks).await;
                }
            });
            return Ok(());
        };

        crate::virtual_ip::hold(directory, settings, admin, leads, world, tasks);
        let (sender, node_addresses) = watch::channel(NodeAddresses::default());
        let config =
            ingress_config(directory, settings, &self.traffic, node_addresses, leads.clone(), world)?;
        let (admin, informers, entropy) = (admin.clone(), node.informers.clone(), world.entropy.clone());
        let has_vip = settings.control_plane.vip.is_some() && settings.runs_pods();
        tasks.restarting("ingress", move |tasks| {
            let (has_nodes, sender, mut listed) = (has_nodes(), sender.clone(), listed.clone());
            let own = config.addresses.clone();
            let ingress =
                controller::Controller::build(config.clone(), &admin, &informers, entropy.clone(), &tasks);
            async move {
                has_nodes.await;
                let follow = async {
                    loop {
                        let mut new = ingress_nodes::addresses(&listed.borrow_and_update());
                        if has_vip || new.public.is_empty() {
                            new.public.clone_from(&own);
                        }
                        sender.send_if_modified(|old| std::mem::replace(old, new) != *old);
                        if listed.changed().await.is_err() {
                            return;
                        }
                    }
                };
                tokio::select! {
                    biased;
                    () = follow => {}
                    () = ingress.run(tasks.shutdown().clone()) => {}
                }
            }
        });
        warn_of_idle_settings(directory, settings);
        Ok(())
    }
}

/// On a worker, whose `--disable` beats the label. `nodes` must have synced. Runs until it is dropped.
async fn serve_while_labelled(
    is_enabled: bool,
    follower: route_feed::Follower,
    ports: WorkerPorts,
    mut nodes: watch::Receiver<IngressNodes>,
    tasks: Tasks,
) {
    let is_listed = |all: &IngressNodes| all.contains_key(&ports.node_name);
    loop {
        if !is_enabled || !is_listed(&nodes.borrow()) {
            ports.close();
            follower.clear();
            drop(nodes.wait_for(is_listed).await);
        }
        if !is_enabled {
            ports.annotate(false).await;
        }
        let (sender, desired) = watch::channel(Vec::new());
        let keep_open = ports.run(desired, nodes.clone(), &tasks);
        tokio::select! {
            () = async { drop(nodes.wait_for(|all| !is_listed(all)).await) } => {}
            () = follower.run(&sender), if is_enabled => {}
            () = keep_open, if is_enabled => {}
        }
    }
}

fn start_load_balancer(
    directory: &Directory,
    settings: &Settings,
    node: &Node<'_>,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let (name, address) = (settings.node_name.clone(), settings.advertise_address);
    // Whatever this node's settings are: the server decides which node announces an address.
    let (client, status) =
        (node.admin.map_or(node.informers.client(), |admin| &admin.node_client), status(directory));
    let (informers, client, entropy) = (node.informers.clone(), client.clone(), world.entropy.clone());
    let shutdown = tasks.shutdown().clone();
    if settings.runs_pods() {
        // It replies until the process exits, however long the rest takes to stop.
        tasks.independent().restarting("address-announcer", move |tasks| {
            let node = (name.clone(), address);
            load_balancer::speak(node, &informers, &client, status.clone(), &entropy, shutdown.clone(), tasks)
        });
    }
    let Some(Admin { client: admin, leads, .. }) = node.admin else { return Ok(()) };

    let mode = match settings.is_enabled(Feature::LoadBalancer) {
        true => load_balancer::Mode::Enabled,
        false => load_balancer::Mode::Disabled,
    };
    let (pool, client) = (pool(settings)?, admin.with_user_agent("corten-load-balancer"));
    let (informers, World { clock, entropy }) = (node.informers.clone(), world.clone());
    crate::leases::while_leading("load-balancer", leads.clone(), tasks, move |term| {
        let config = load_balancer::Config { mode, pool: pool.clone() };
        let (client, informers, clock, entropy) =
            (client.clone(), informers.clone(), clock.clone(), entropy.clone());
        async move {
            // The saved Services may lack an address that another server has given out since.
            term.shutdown().run_until_cancelled(saved_state::until_replaced(&informers)).await;
            load_balancer::Controller::build(config, client, &informers, clock, entropy).run(term).await
        }
    });
    Ok(())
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
    traffic: &Traffic,
    node_addresses: watch::Receiver<NodeAddresses>,
    leads: watch::Receiver<bool>,
    world: &World,
) -> Result<controller::Config> {
    let (options, [http_port, https_port]) = (&settings.control_plane, ports(settings)?);
    let of_proxy = IngressSettings {
        https_port,
        front_proxies: front_proxies(settings)?,
        hsts: options.ingress_hsts == Some(true),
        has_access_log: options.ingress_access_log == Some(true),
    };
    let (of_routes, of_ports, bind_address) =
        (traffic.clone(), traffic.clone(), settings.ranges.wildcard_address());
    // Without a node, a server reaches no pod. It only passes the routes on to the workers.
    let (problems, serves) = (Problems::of(directory), settings.runs_pods());
    Ok(controller::Config {
        mode: match settings.is_enabled(Feature::Ingress) {
            true => controller::Mode::Enabled,
            false => controller::Mode::Disabled,
        },
        addresses: match options.vip {
            _ if !serves => Vec::new(),
            Some(vip) => vec![vip.into()],
            None => settings.node_ips().iter().collect(),
        },
        node_addresses,
        node_name: settings.node_name.clone(),
        leads,
        http_port,
        https_port,
        reserved_ports: reserved_ports(settings),
        translation: translation(settings)?,
        acme: acme_config(settings)?,
        proxy: ProxyLink {
            publish: Arc::new(move |is_complete, changes| {
                let settings = is_complete.then(|| entry(INGRESS_SETTINGS, Some(&of_proxy)));
                let changes = changes.into_iter().map(|(key, value)| (key, value.map(Arc::from)));
                of_routes.publish(Section::Ingress, is_complete, changes.chain(settings).collect());
            }),
            report: Arc::new(move |reason| match reason {
                Some(reason) => {
                    let remedy = "until then, this server does not serve the Ingress on it";
                    problems.report(&Problem::warning(ingress_ports::SUBJECT, reason, remedy));
                }
                None => problems.clear(ingress_ports::SUBJECT),
            }),
            open_ports: Arc::new(move |ports| match serves {
                true => of_ports.set_ingress_ports(bind_address, ports),
                false => Vec::new(),
            }),
        },
        clock: world.clock.clone(),
    })
}
