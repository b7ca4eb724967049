//! Opens the machine's firewall for pod traffic. An accept rule in our own table would not help, because
//! every table must accept a packet.
//!
//! | firewall | action |
//! | --- | --- |
//! | iptables chains that deny by default, as with Docker and ufw | our rules are inserted (`plan`, `native_nft`) |
//! | firewalld | the pod CIDR is forwarded, and reaches no further port of the host (`firewalld`) |
//! | any other nftables table | it is reported, with the rules that it needs (`other_tables`) |

mod firewalld;
mod listing;
mod native_nft;
mod other_tables;
mod plan;
mod tunnel_port;

pub(crate) use tunnel_port::open_udp_port;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use api::core::v1::Node;
use apimachinery::clock::Backoff;
use client::{Informer, Object as _};
use linux::netlink::IpNet;
use linux::nftables::{self, Change, Watch};
use ordered::CollectOrdered;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::ip_family::IpFamily;
use crate::iptables;
use crate::routes::Peer;
use crate::status::{Failure, Part, Status};

/// How often to check for changes without a notification, such as those of `iptables-legacy`.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The delay after a notification, because a reload takes several transactions.
const SETTLE: Duration = Duration::from_millis(200);
/// How long node startup waits for the first pass: more than twice as long as `iptables` waits for its lock.
const FIRST_PASS_TIMEOUT: Duration = Duration::from_secs(15);

/// The traffic to allow: the connections of pods, those of other nodes to pods, and those to published ports.
#[derive(Clone, Debug, Default)]
pub struct Config {
    pub bridge: String,
    pub cluster_cidrs: Vec<IpNet>,
    pub service_cidrs: Vec<IpNet>,
    /// Cluster IPs whose endpoint is the machine itself. Pods reach it through these, and no other port is
    /// opened.
    pub own_services: Vec<IpAddr>,
    /// The IPs of the other nodes. While they are unknown, those that are allowed stay so.
    pub nodes: Option<BTreeSet<IpAddr>>,
}

impl Config {
    /// Those of the pods.
    fn families(&self) -> Vec<IpFamily> {
        let is_used = |family: &IpFamily| self.cluster_cidrs.iter().any(|cidr| family.has(cidr.addr()));
        IpFamily::ALL.into_iter().filter(is_used).collect()
    }

    fn service_cidr(&self, family: IpFamily) -> Option<IpNet> {
        self.service_cidrs.iter().copied().find(|cidr| family.has(cidr.addr()))
    }

    /// The sources that may connect to this node's pods: the other nodes, and their pods.
    fn peers(&self, family: IpFamily) -> Option<Vec<IpNet>> {
        let nodes = self.nodes.as_ref()?;
        let pods = self.cluster_cidrs.iter().copied().filter(|_| !nodes.is_empty());
        let all = pods.chain(nodes.iter().copied().map(IpNet::from));
        Some(all.filter(|cidr| family.has(cidr.addr())).collect())
    }
}

/// Inserts our iptables rules into the chains that need them, and returns whether anything changed.
///
/// # Errors
/// Also if the table cannot be listed, although the bridge's traffic is then still allowed.
pub async fn open(config: &Config) -> linux::Result<bool> {
    insert_rules(config).await.map(|opened| opened.has_changed)
}

struct IptablesPass {
    has_changed: bool,
    /// Whether the rules would be others with other nodes.
    depends_on_nodes: bool,
}

async fn insert_rules(config: &Config) -> linux::Result<IptablesPass> {
    let (mut result, mut depends_on_nodes) = (Ok(false), false);
    for family in config.families() {
        let opened = match list_if_used(family).await {
            Ok(None) => Ok(false),
            Ok(Some(listing)) => {
                depends_on_nodes |= plan::denies_forwarding(&listing);
                apply(family, &plan::plan(config, family, &listing)).await
            }
            Err(error) => native_nft::allow_forwarding(config, family).await.and(Err(error)),
        };
        result = result.and_then(|has_changed| Ok(opened? || has_changed));
    }
    result.map(|has_changed| IptablesPass { has_changed, depends_on_nodes })
}

/// Opens every firewall once, within fifteen seconds.
pub async fn open_all(config: &Config, status: &Status) {
    let mut tables = TablesState::default();
    let (first, _) = tokio::join!(
        timeout(FIRST_PASS_TIMEOUT, open_iptables(config, status)),
        timeout(FIRST_PASS_TIMEOUT, tables.open(config, status))
    );
    if first.is_err() {
        let message = "iptables does not respond, so a firewall may stop the traffic of pods";
        status.report(
            Part::Iptables,
            Some(Failure::warning(message, "stop the program that holds /run/xtables.lock")),
        );
    }
}

/// Keeps every firewall open after reloads, and for the current nodes. Runs until it is dropped.
pub async fn maintain(mut config: Config, node_name: &str, nodes: &Informer<Node>, status: &Status) {
    let (mut reloads, mut tables, mut repairs) = (Watch::open(is_of_firewall), TablesState::default(), 0);
    let mut node_changes = watch_node_ips(nodes);
    let never = CancellationToken::new();
    loop {
        reloads.skip_queued();
        node_changes.mark_unchanged();
        if nodes.has_synced() {
            let all = nodes.store().list();
            let others = all.iter().filter(|node| node.name() != node_name);
            config.nodes = Some(others.flat_map(|node| node_ips(node)).collect_set());
        }
        let (pass, ()) = tokio::join!(open_iptables(&config, status), tables.open(&config, status));
        // Our own change causes a notification too. If each pass finds work, another program is undoing it.
        repairs = if pass.has_changed { repairs + 1 } else { 0 };
        let pause = Backoff::new(SETTLE, CHECK_INTERVAL).delay(repairs);
        tokio::select! {
            () = reloads.changed() => sleep(pause).await,
            Ok(()) = node_changes.changed(), if pass.depends_on_nodes => {}
            _ = nodes.wait_for_sync(&never), if config.nodes.is_none() => {}
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Whether a change may have closed a firewall. The chains that programs keep adding to iptables do not.
fn is_of_firewall(change: Change<'_>) -> bool {
    let is_foreign_table = change.chain.is_none() && !change.table.starts_with("corten-");
    is_foreign_table || change.table == "firewalld" || change.affects_built_in_chain("filter")
}

fn node_ips(node: &Node) -> Vec<IpAddr> {
    let peer = Peer::of(node);
    [peer.internal_ips, peer.external_ips].concat()
}

/// Changes when a node comes, goes or gets other IPs.
fn watch_node_ips(nodes: &Informer<Node>) -> watch::Receiver<()> {
    let (sender, changes) = watch::channel(());
    nodes.add_handler(move |event| match event {
        client::Event::Updated { old, new } if node_ips(old) == node_ips(new) => {}
        _ => sender.send_replace(()),
    });
    changes
}

async fn open_iptables(config: &Config, status: &Status) -> IptablesPass {
    let opened = insert_rules(config).await;
    status.report(Part::Iptables, opened.as_ref().err().map(|error| iptables_failure(config, error)));
    let pass = opened.unwrap_or(IptablesPass { has_changed: false, depends_on_nodes: true });
    if pass.has_changed {
        tracing::info!("updated the iptables rules for pod traffic");
    }
    pass
}

fn iptables_failure(Config { bridge, .. }: &Config, error: &linux::Error) -> Failure {
    Failure::warning(
        format!("a firewall may stop the traffic of pods: {}", error.chain()),
        format!(
            "if `sudo iptables -S` fails, repair it or switch between its nft and legacy variants; or \
             make the firewall forward traffic from the interface {bridge}, and accept connections after DNAT"
        ),
    )
}

/// The result of the last check of the nftables tables.
#[derive(Default)]
struct TablesState {
    /// The kernel's ruleset generation; `None` forces another check even if that is unchanged.
    generation: Option<u32>,
}

impl TablesState {
    async fn open(&mut self, config: &Config, status: &Status) {
        let generation = nftables::generation().ok();
        if generation.is_some() && generation == self.generation {
            return;
        }
        self.generation = None;
        let tables = match listing::firewalls().await {
            Ok(tables) => tables,
            Err(error) => return status.report(Part::OtherTables, Some(listing_failure(&error))),
        };
        status.report(Part::OtherTables, other_tables::examine(config, &tables));
        let table = tables.iter().find(|table| table.name == firewalld::TABLE);
        let failure = match table {
            Some(table) => firewalld::open(table, &config.cluster_cidrs).await,
            None => None,
        };
        self.generation = generation.filter(|_| failure.is_none());
        status.report(Part::Firewalld, failure);
    }
}

fn listing_failure(error: &linux::Error) -> Failure {
    Failure::warning(
        format!("a firewall may stop the traffic of pods: {}", error.chain()),
        "make `sudo nft list ruleset` work",
    )
}

/// The current state of the machine's firewalls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Whether iptables lacks rules that [`open`] would insert.
    pub iptables_is_closed: bool,
    pub has_firewalld: bool,
    /// If firewalld rejects pod traffic: the commands that open it permanently.
    pub firewalld_commands: Option<String>,
    /// Failures that starting the node does not fix.
    pub failures: Vec<(Part, Failure)>,
}

/// Inspects the firewalls without changing them. Needs root.
pub async fn inspect(config: &Config) -> Inspection {
    let mut found = Inspection::default();
    let is_closed = async {
        let mut is_closed = false;
        for family in config.families() {
            let listing = list_if_used(family).await?;
            is_closed |= listing.is_some_and(|listing| !plan::plan(config, family, &listing).is_empty());
        }
        linux::Result::Ok(is_closed)
    };
    let (is_closed, tables) = tokio::join!(is_closed, listing::firewalls());
    match is_closed {
        Ok(is_closed) => found.iptables_is_closed = is_closed,
        Err(error) => found.failures.push((Part::Iptables, iptables_failure(config, &error))),
    }
    let failure = match &tables {
        Ok(tables) => other_tables::examine(config, tables),
        Err(error) => Some(listing_failure(error)),
    };
    found.failures.extend(failure.map(|failure| (Part::OtherTables, failure)));
    if let Some(table) = tables.iter().flatten().find(|table| table.name == firewalld::TABLE) {
        let closed = firewalld::without_zone(table, &config.cluster_cidrs);
        found.has_firewalld = true;
        found.firewalld_commands = (!closed.is_empty()).then(|| firewalld::commands(&closed));
    }
    found
}

/// Removes what [`maintain`] has added.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    let bridge = &config.bridge;
    let mut removed = Ok(());
    for family in config.families() {
        removed = removed.and(match list(family).await {
            Ok(listing) => apply(family, &plan::removal(bridge, &listing)).await.map(drop),
            Err(_) => native_nft::forbid_forwarding(config, family).await,
        });
    }
    // firewalld is opened only if this can be listed.
    let tables = listing::firewalls().await.unwrap_or_default();
    if let Some(table) = tables.iter().find(|table| table.name == firewalld::TABLE) {
        firewalld::close(table, &config.cluster_cidrs).await?;
    }
    removed
}

/// The comment that identifies our rules.
fn comment(bridge: &str) -> String {
    format!("corten {bridge}")
}

/// `None` if the machine has neither the program nor a table that it would have created.
async fn list_if_used(family: IpFamily) -> linux::Result<Option<String>> {
    let missing = match list(family).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => error,
        listing => return listing.map(Some),
    };
    let (legacy, table_family) = match family {
        IpFamily::V4 => ("/proc/thread-self/net/ip_tables_names", nftables::Family::Ip),
        IpFamily::V6 => ("/proc/thread-self/net/ip6_tables_names", nftables::Family::Ip6),
    };
    let mut is_used = std::fs::read_to_string(legacy).is_ok_and(|names| names.contains("filter"));
    for chain in ["INPUT", "FORWARD"] {
        is_used |= nftables::list_chain(table_family, "filter", chain).await?.is_some();
    }
    if is_used { Err(missing) } else { Ok(None) }
}

async fn list(family: IpFamily) -> linux::Result<String> {
    match family {
        IpFamily::V4 => linux::iptables::list().await,
        IpFamily::V6 => iptables::list(family, "filter").await,
    }
}

async fn apply(family: IpFamily, lines: &str) -> linux::Result<bool> {
    match family {
        _ if lines.is_empty() => return Ok(false),
        IpFamily::V4 => linux::iptables::apply(lines).await?,
        IpFamily::V6 => iptables::apply(family, "filter", lines).await?,
    }
    Ok(true)
}
