//! The `ipvs` mode: a virtual server for each frontend, whose address is bound to a dummy interface.
//!
//! IPVS only balances. Masquerading, source ranges and rejection are iptables rules, as upstream.

mod kernel;
mod netlink;
mod plan;
mod servers;
mod sets;

pub use plan::{diff, plan};

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use linux::netlink::Netlink;
use linux::{Error, sysctl};

use crate::iptables::{self, IpvsRules, Names, Ruleset};
use crate::model::{Frontend, Route, Scope};
use crate::{Check, Config};
use kernel::Kernel;
use plan::{State, Step};
use sets::Set;

const UPSTREAM_INTERFACE: &str = "kube-ipvs0";
const INTERFACE_PREFIX: &str = "ipvs";

/// What the last [`Ipvs::prepare`] found.
#[derive(Default)]
pub struct Ipvs {
    interface: u32,
    machine: BTreeSet<IpAddr>,
}

fn interface_name(config: &Config) -> String {
    let names = Names::of(&config.table);
    match names.fixed("").trim_end_matches('-').strip_prefix("CRT") {
        Some(id) => format!("{INTERFACE_PREFIX}{}", id.to_ascii_lowercase()),
        None => UPSTREAM_INTERFACE.to_owned(),
    }
}

/// Whether some proxy binds its Services' addresses to the interface of this name.
pub fn is_dummy_interface(name: &str) -> bool {
    name == UPSTREAM_INTERFACE || name.starts_with(INTERFACE_PREFIX)
}

/// Runs `work` on a blocking thread, with sockets in this thread's network namespace.
async fn with_kernel<T: Send + 'static>(
    config: &Config,
    doing: &str,
    work: impl FnOnce(&mut Kernel) -> io::Result<T> + Send + 'static,
) -> linux::Result<T> {
    let mut kernel = Kernel::open(config).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::new(doing, io::Error::other("the kernel lacks the module ip_vs")),
        _ => Error::new(doing, error),
    })?;
    linux::run_blocking(move || work(&mut kernel)).await.map_err(|error| Error::new(doing, error))
}

/// The machine's own addresses, and those of the interface with this index.
async fn addresses(interface: u32) -> linux::Result<(BTreeSet<IpAddr>, BTreeSet<IpAddr>)> {
    let netlink = Netlink::connect()?;
    let mut dummies = netlink.links().await?;
    dummies.retain(|link| is_dummy_interface(&link.name));
    let (mut machine, mut bound) = (BTreeSet::new(), BTreeSet::new());
    for found in netlink.addresses().await? {
        match found.prefix.addr() {
            // Each pod's interface adds one.
            IpAddr::V6(address) if address.is_unicast_link_local() => {}
            address if found.index == interface => _ = bound.insert(address),
            address if dummies.iter().all(|link| link.index != found.index) => _ = machine.insert(address),
            _ => {}
        }
    }
    Ok((machine, bound))
}

/// Whether the kernel has IPVS. It does not load the module on demand.
pub async fn load_module() -> bool {
    if servers::Servers::open().is_err() {
        let _ = linux::program::command("modprobe").arg("ip_vs").kill_on_drop(true).output().await;
    }
    servers::Servers::open().is_ok()
}

impl Ipvs {
    /// Call it before [`Ipvs::replace`].
    pub async fn prepare(&mut self, config: &Config) -> linux::Result<()> {
        load_module().await;
        let timeouts = config.ipvs.timeouts;
        with_kernel(config, "setting up IPVS", move |kernel| kernel.servers.set_timeouts(timeouts)).await?;
        // Masquerading needs conntrack. With the others, clients leave an endpoint that was removed.
        for name in ["conntrack", "expire_nodest_conn", "expire_quiescent_template"] {
            sysctl::ensure(&format!("net/ipv4/vs/{name}"), "1")?;
        }
        if config.ipvs.strict_arp {
            sysctl::ensure("net/ipv4/conf/all/arp_ignore", "1")?;
            sysctl::ensure("net/ipv4/conf/all/arp_announce", "2")?;
        }
        let (netlink, name) = (Netlink::connect()?, interface_name(config));
        if netlink.link(&name).await?.is_none() {
            let (doing, name) = (format!("creating the dummy interface {name}"), name.clone());
            with_kernel(config, &doing, move |kernel| kernel.create_dummy(&name)).await?;
        }
        self.interface = netlink.expect_link(&name).await?.index;
        self.machine = addresses(self.interface).await?.0;
        Ok(())
    }

    fn rules(&self, scope: Scope<'_>, routes: &[Route<'_>]) -> Ruleset {
        let names = Names::of(&scope.config.table);
        let [cluster_ips, bound, servers] = Set::ALL.map(|set| set.name(&names, scope.ipv4));
        let balances = |frontend: &Frontend| plan::balances(scope, &self.machine, frontend);
        iptables::plan(scope, routes, Some(&IpvsRules { balances: &balances, cluster_ips, bound, servers }))
    }

    async fn read(&self, scope: Scope<'_>) -> linux::Result<State> {
        let ipv4 = scope.ipv4;
        let state =
            with_kernel(scope.config, "reading the IPVS table", move |kernel| kernel.read(ipv4)).await?;
        let bound = addresses(self.interface).await?.1.into_iter().filter(|it| scope.has(it)).collect();
        Ok(State { bound, ..state })
    }

    async fn apply(&self, config: &Config, steps: Vec<Step>) -> linux::Result<bool> {
        if steps.is_empty() {
            return Ok(false);
        }
        let interface = self.interface;
        with_kernel(config, "changing the IPVS table", move |kernel| kernel.apply(interface, &steps)).await?;
        Ok(true)
    }

    /// Changes only the virtual servers that differ, so connections and affinity outlast a restart.
    pub async fn replace(&self, scope: Scope<'_>, routes: &[Route<'_>]) -> linux::Result<()> {
        let ipv4 = scope.ipv4;
        let create =
            move |kernel: &mut Kernel| Set::ALL.into_iter().try_for_each(|set| kernel.sets.create(set, ipv4));
        with_kernel(scope.config, "creating ipsets", create).await?;
        iptables::replace(scope.config, ipv4, &self.rules(scope, routes)).await?;
        let steps = diff(&self.read(scope).await?, &plan(scope, &self.machine, routes));
        self.apply(scope.config, steps).await.map(drop)
    }

    /// Returns whether anything changed. The rules come first, because they have the source ranges.
    pub async fn update(
        &self,
        scope: Scope<'_>,
        old: &[Route<'_>],
        new: &[Route<'_>],
    ) -> linux::Result<bool> {
        let has_changed =
            iptables::update(scope.ipv4, &self.rules(scope, old), &self.rules(scope, new)).await?;
        let steps = diff(&plan(scope, &self.machine, old), &plan(scope, &self.machine, new));
        Ok(self.apply(scope.config, steps).await? || has_changed)
    }

    pub async fn check(&self, scope: Scope<'_>, routes: &[Route<'_>]) -> linux::Result<Check> {
        if addresses(self.interface).await?.0 != self.machine {
            return Ok(Check::Outdated);
        }
        if self.read(scope).await? != plan(scope, &self.machine, routes) {
            return Ok(Check::Damaged);
        }
        Ok(iptables::check(scope.ipv4, &self.rules(scope, &[])).await)
    }
}

/// Removes our virtual servers, sets and interface. The iptables rules that use the sets must be gone.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    let (netlink, name) = (Netlink::connect()?, interface_name(config));
    // It is created first and deleted last.
    if netlink.link(&name).await?.is_none() {
        return Ok(());
    }
    let remove = |kernel: &mut Kernel| {
        for ipv4 in [true, false] {
            kernel.read(ipv4)?.servers.into_keys().try_for_each(|key| kernel.servers.delete_server(key))?;
            Set::ALL.into_iter().try_for_each(|set| kernel.sets.destroy(set, ipv4))?;
        }
        Ok(())
    };
    with_kernel(config, "removing the IPVS table", remove).await?;
    netlink.delete_link(&name).await
}
