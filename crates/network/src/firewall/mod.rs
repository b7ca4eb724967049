//! Opens the machine's firewall for pod traffic. An accept rule in our own table would not help, because
//! every table must accept a packet.
//!
//! | firewall | action |
//! | --- | --- |
//! | iptables chains that deny by default, as with Docker and ufw | our rules are inserted (`plan`, `native_nft`) |
//! | firewalld | the pod CIDR becomes a source of the zone `trusted` (`firewalld`) |
//! | any other nftables table | it is reported, with the rules that it needs (`other_tables`) |

mod firewalld;
mod listing;
mod native_nft;
mod other_tables;
mod plan;
mod tunnel_port;

pub(crate) use tunnel_port::open_udp_port;

use std::net::IpAddr;
use std::time::Duration;

use linux::netlink::IpNet;
use linux::nftables;
use tokio::time::{sleep, timeout};

use crate::ip_family::IpFamily;
use crate::iptables;
use crate::status::{Failure, Part, Status};

/// How often to check whether the firewall was reloaded.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The check interval while firewalld runs: each reload cuts the pods off until the next check.
const FIREWALLD_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long node startup waits for the first pass: more than twice as long as `iptables` waits for its lock.
const FIRST_PASS_TIMEOUT: Duration = Duration::from_secs(15);

/// The traffic to allow.
#[derive(Clone, Debug)]
pub struct Config {
    /// Forwarding from and to this bridge is allowed.
    pub bridge: String,
    /// Service traffic to pods in these CIDRs is allowed too, as are its replies.
    pub cluster_cidrs: Vec<IpNet>,
    /// Cluster IPs whose endpoint is the machine itself. Pods reach it through these, and no other port is
    /// opened.
    pub own_services: Vec<IpAddr>,
}

impl Config {
    /// Those of the pods.
    fn families(&self) -> Vec<IpFamily> {
        let is_used = |family: &IpFamily| self.cluster_cidrs.iter().any(|cidr| family.has(cidr.addr()));
        IpFamily::ALL.into_iter().filter(is_used).collect()
    }
}

/// Inserts our iptables rules into the chains that need them, and returns whether anything changed.
///
/// # Errors
/// Also if the table cannot be listed, although the bridge's traffic is then still allowed.
pub async fn open(config: &Config) -> linux::Result<bool> {
    let mut result = Ok(false);
    for family in config.families() {
        let opened = match list(family).await {
            Ok(listing) => apply(family, &plan::plan(config, family, &listing)).await,
            Err(error) => native_nft::allow_forwarding(family, &config.bridge).await.and(Err(error)),
        };
        result = result.and_then(|has_changed| Ok(opened? || has_changed));
    }
    result
}

/// Opens every firewall once, within fifteen seconds. The returned future repeats that periodically until it
/// is dropped.
pub async fn reconcile(config: Config, status: Status) -> impl Future<Output = ()> {
    let mut tables = TablesState::default();
    let (first, _) = tokio::join!(
        timeout(FIRST_PASS_TIMEOUT, open_iptables(&config, &status)),
        timeout(FIRST_PASS_TIMEOUT, tables.open(&config, &status))
    );
    if first.is_err() {
        let message = "iptables does not respond, so a firewall may stop the traffic of pods";
        status.report(
            Part::Iptables,
            Some(Failure::warning(message, "stop the program that holds /run/xtables.lock")),
        );
    }
    async move {
        let mut waited = Duration::ZERO;
        loop {
            // Poll quickly only while there is no failure, to avoid running `firewall-cmd` every few seconds.
            let pause = if tables.has_firewalld && tables.generation.is_some() {
                FIREWALLD_CHECK_INTERVAL
            } else {
                CHECK_INTERVAL
            };
            sleep(pause).await;
            waited += pause;
            if waited >= CHECK_INTERVAL {
                waited = Duration::ZERO;
                open_iptables(&config, &status).await;
            }
            tables.open(&config, &status).await;
        }
    }
}

async fn open_iptables(config: &Config, status: &Status) {
    let opened = open(config).await;
    if let Ok(true) = opened {
        tracing::info!("updated the iptables rules for pod traffic");
    }
    status.report(Part::Iptables, opened.err().map(|error| iptables_failure(config, &error)));
}

fn iptables_failure(Config { bridge, .. }: &Config, error: &linux::Error) -> Failure {
    Failure::warning(
        format!("a firewall may stop the traffic of pods: {}", error.chain()),
        format!(
            "if `sudo iptables -S` fails, repair it or switch between its nft and legacy variants; or \
             make the firewall accept traffic from the interface {bridge} and traffic forwarded to it"
        ),
    )
}

/// The result of the last check of the nftables tables.
#[derive(Default)]
struct TablesState {
    /// The kernel's ruleset generation; `None` forces another check even if that is unchanged.
    generation: Option<u32>,
    has_firewalld: bool,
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
        (self.has_firewalld, self.generation) = (table.is_some(), generation.filter(|_| failure.is_none()));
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
            is_closed |= !plan::plan(config, family, &list(family).await?).is_empty();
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

/// Removes what [`reconcile`] has added.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    let bridge = &config.bridge;
    let mut removed = Ok(());
    for family in config.families() {
        removed = removed.and(match list(family).await {
            Ok(listing) => apply(family, &plan::removal(bridge, &listing)).await.map(drop),
            Err(_) => native_nft::forbid_forwarding(family, bridge).await,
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
