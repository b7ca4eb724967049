//! Brings the kernel up to date with the model, in whichever mode is configured.

use std::time::Duration;

use linux::sysctl;
use tasks::Tasks;

use crate::ipvs::{self, Ipvs};
use crate::model::{Cache, Node, Route, Scope, ServicePort, routes};
use crate::nftables::{self, Layout, Tables};
use crate::userspace::Userspace;
use crate::{Config, Mode, iptables};

/// How the kernel's state compares with what was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// No other program has touched ours, so nothing was compared.
    Unchanged,
    /// Ours is as it was applied.
    Intact,
    /// Another program has changed ours.
    Damaged,
    /// It was planned for other addresses than the machine has now.
    Outdated,
}

enum Backend {
    Nftables(Tables),
    Iptables,
    Ipvs(Ipvs),
    Userspace(Userspace),
}

pub struct Dataplane {
    config: Config,
    node: Node,
    pub services: Cache,
    backend: Backend,
    /// Of the nftables mode. `None` leaves the choice to each replacement, since `nft` may be upgraded.
    pub layout: Option<Layout>,
    /// Whether the kernel has the rules for the last commit of `services`, and for `config` and `node`.
    is_current: bool,
    has_removed_other_modes: bool,
    /// Why nftables could not be used, after a fallback to iptables.
    pub fallback_reason: Option<String>,
}

/// The result of [`Dataplane::sync`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncKind {
    Nothing,
    Update,
    /// Everything was planned, and the kernel's state before is unknown.
    Replacement,
}

fn by_family<'a>(
    config: &'a Config,
    node: &'a Node,
    ports: &[&'a ServicePort],
) -> Vec<(Scope<'a>, Vec<Route<'a>>)> {
    Scope::all(config, node).into_iter().map(|scope| (scope, routes(scope, ports.iter().copied()))).collect()
}

impl Dataplane {
    pub fn new(mut config: Config, tasks: &Tasks) -> Dataplane {
        config.ipv6 |= config.cluster_cidrs.iter().chain(&config.service_cidrs).any(|it| it.addr().is_ipv6());
        let backend = match config.mode {
            Mode::Nftables => Backend::Nftables(Tables::new()),
            Mode::Iptables => Backend::Iptables,
            Mode::Ipvs => Backend::Ipvs(Ipvs::default()),
            Mode::Userspace => Backend::Userspace(Userspace::new(tasks.clone())),
        };
        Dataplane {
            services: Cache::new(config.mode == Mode::Ipvs && config.ipvs.binds_external_addresses),
            config,
            node: Node::default(),
            backend,
            layout: None,
            is_current: false,
            has_removed_other_modes: false,
            fallback_reason: None,
        }
    }

    /// With the mode and the families that are in use.
    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn set_node(&mut self, node: Node) {
        self.is_current &= node == self.node;
        self.node = node;
    }

    /// Applies the changes of `services`. After a success the caller must commit them.
    pub async fn sync(&mut self) -> linux::Result<SyncKind> {
        if !self.config.ipv6
            && self.services.change().new.iter().any(|port| port.cluster_ip.is_ipv6())
            && sysctl::exists("net/ipv6")
        {
            (self.config.ipv6, self.is_current) = (true, false);
        }
        if self.is_current {
            match self.update().await {
                Ok(has_changed) => return Ok(if has_changed { SyncKind::Update } else { SyncKind::Nothing }),
                Err(error) => {
                    tracing::warn!(error = %error.chain(), "the rules could not be changed; replacing all of them")
                }
            }
        }
        self.is_current = false;
        if let Err(error) = self.replace().await {
            self.fall_back(error).await?;
        }
        self.is_current = true;
        // Only now, so that Services keep working while the mode changes.
        if !self.has_removed_other_modes {
            let removed = remove_modes(&self.config, Some(self.config.mode)).await;
            self.has_removed_other_modes = removed.is_ok();
            if let Err(error) = removed {
                tracing::warn!(error = %error.chain(), "the rules of another proxy mode may be left");
            }
        }
        Ok(SyncKind::Replacement)
    }

    /// Switches to iptables if nftables has never worked, refuses even the simplest rules, and iptables works.
    /// Otherwise it returns `error`, which is that of the configured mode.
    async fn fall_back(&mut self, error: linux::Error) -> linux::Result<()> {
        let is_untried = matches!(&self.backend, Backend::Nftables(tables) if !tables.has_worked());
        if !self.config.falls_back_to_iptables || !is_untried {
            return Err(error);
        }
        let Err(reason) = nftables::probe().await else { return Err(error) };
        let reason = reason.chain().lines().next().unwrap_or_default().to_owned();
        (self.config.mode, self.backend) = (Mode::Iptables, Backend::Iptables);
        if let Err(error) = self.replace().await {
            (self.config.mode, self.backend) = (Mode::Nftables, Backend::Nftables(Tables::new()));
            let cause = std::io::Error::other(error.chain());
            return Err(linux::Error::new(format!("{reason}; and with iptables"), cause));
        }
        self.fallback_reason = Some(reason);
        Ok(())
    }

    async fn replace(&mut self) -> linux::Result<()> {
        let families = by_family(&self.config, &self.node, &Vec::from_iter(self.services.ports()));
        match &mut self.backend {
            Backend::Nftables(tables) => {
                tables.layout = match self.layout {
                    Some(layout) => layout,
                    None => nftables::usable_layout().await,
                };
                tables.sync(nftables::plan_routes(tables.layout, &families)).await?;
            }
            Backend::Iptables => {
                for (scope, routes) in &families {
                    let rules = iptables::plan(*scope, routes, None);
                    iptables::replace(&self.config, scope.ipv4, &rules).await?;
                }
            }
            Backend::Ipvs(ipvs) => {
                ipvs.prepare(&self.config).await?;
                for (scope, routes) in &families {
                    ipvs.replace(*scope, routes).await?;
                }
            }
            Backend::Userspace(relays) => {
                for (scope, routes) in &families {
                    relays.replace(*scope, routes).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether anything changed in the kernel.
    async fn update(&mut self) -> linux::Result<bool> {
        let change = self.services.change();
        let [old, new] = [change.old, change.new].map(|ports| by_family(&self.config, &self.node, &ports));
        if let Backend::Nftables(tables) = &mut self.backend {
            let [old, new] = [old, new].map(|families| nftables::plan_services(tables.layout, &families));
            return tables.update(&old, new).await;
        }
        let mut has_changed = false;
        for ((scope, old), (_, new)) in old.iter().zip(&new) {
            has_changed |= match &mut self.backend {
                Backend::Ipvs(ipvs) => ipvs.update(*scope, old, new).await?,
                Backend::Userspace(relays) => relays.update(*scope, old, new).await?,
                _ => {
                    let [old, new] = [old, new].map(|routes| iptables::plan(*scope, routes, None));
                    iptables::update(scope.ipv4, &old, &new).await?
                }
            };
        }
        Ok(has_changed)
    }

    /// Compares the kernel with the last successful sync. If they differ, the next sync replaces everything.
    pub async fn check(&mut self) -> linux::Result<Check> {
        let found = self.compare().await?;
        self.is_current &= matches!(found, Check::Unchanged | Check::Intact);
        Ok(found)
    }

    async fn compare(&mut self) -> linux::Result<Check> {
        match &mut self.backend {
            Backend::Nftables(tables) => return tables.check().await,
            Backend::Userspace(relays) => relays.forget_expired_clients(),
            Backend::Iptables | Backend::Ipvs(_) => {}
        }
        for scope in Scope::all(&self.config, &self.node) {
            let found = if let Backend::Ipvs(ipvs) = &self.backend {
                let routes = routes(scope, self.services.ports());
                ipvs.check(scope, &routes).await?
            } else {
                let fixed = iptables::plan(scope, &[], None);
                iptables::check(scope.ipv4, &fixed).await
            };
            if found != Check::Intact {
                return Ok(found);
            }
        }
        Ok(Check::Intact)
    }

    /// Whether [`Dataplane::sweep`] has work.
    pub fn has_retired(&self) -> bool {
        matches!(&self.backend, Backend::Nftables(tables) if tables.has_retired())
    }

    /// Deletes the nftables chains that have been unused for `age`.
    pub async fn sweep(&mut self, age: Duration) -> linux::Result<()> {
        let Backend::Nftables(tables) = &mut self.backend else { return Ok(()) };
        tables.sweep(age).await.inspect_err(|_| self.is_current = false)
    }

    /// Sets `route_localnet`, which lets packets from 127.0.0.1 leave the machine. Call it only after a sync:
    /// the guard chain keeps other hosts and pods from exploiting it.
    pub fn open_loopback(&self) -> linux::Result<()> {
        let scope = Scope { config: &self.config, node: &self.node, ipv4: true };
        if !scope.has_loopback_node_ports() {
            return Ok(());
        }
        let name = format!("net/ipv4/conf/{}/route_localnet", self.config.bridge.as_deref().unwrap_or("all"));
        if sysctl::exists(&name) { sysctl::ensure(&name, "1").map(drop) } else { Ok(()) }
    }
}

/// A step that fails does not keep the others from being tried.
async fn remove_modes(config: &Config, except: Option<Mode>) -> linux::Result<()> {
    let is_nftables = except == Some(Mode::Nftables);
    let tables = if is_nftables { Ok(()) } else { nftables::cleanup(config).await };
    // The other modes replace each other's chains.
    let chains = if is_nftables || except.is_none() { iptables::cleanup(config).await } else { Ok(()) };
    let servers = if except == Some(Mode::Ipvs) { Ok(()) } else { ipvs::cleanup(config).await };
    tables.and(chains).and(servers)
}

/// Removes the rules of every mode for this configuration. Connections through them break.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    remove_modes(config, None).await
}
