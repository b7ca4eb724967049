//! The pods' way through the machine's firewall. Accepting in a table of ours would not help: every table has to accept.
//!
//! | the firewall | what is done |
//! | --- | --- |
//! | iptables' own chains refuse by default, as with Docker and ufw | rules of ours are inserted (`plan`, `native`) |
//! | firewalld | the pod CIDR becomes a source of the zone `trusted` (`firewalld`) |
//! | any other nftables table | it is reported with the rules that it needs (`other_tables`) |

mod firewalld;
mod listing;
mod native;
mod other_tables;
mod plan;

use std::net::IpAddr;
use std::time::Duration;

use linux::netlink::IpNet;
use linux::{iptables, nftables};
use tokio::time::{sleep, timeout};

use crate::status::{Failure, Part, Status};

/// How often it is looked whether the firewall was loaded anew.
const CHECK: Duration = Duration::from_secs(30);
/// The same while firewalld runs: each of its reloads cuts the pods off until then.
const CHECK_FIREWALLD: Duration = Duration::from_secs(5);
/// How long a node's start waits for the first round: longer than `iptables` waits for its lock, twice.
const FIRST: Duration = Duration::from_secs(15);

/// What has to pass. All of it is of IPv4.
#[derive(Clone, Debug)]
pub struct Config {
    /// What comes from it or goes to it is forwarded.
    pub bridge: String,
    /// So is what a Service leads to a pod of these ranges, and the answer.
    pub cluster_cidrs: Vec<IpNet>,
    /// Cluster IPs that lead to the machine itself. Pods reach it by these, and no other port is opened.
    pub own_services: Vec<IpAddr>,
}

/// Puts our rules in their place in iptables, if a chain needs them, and answers whether that has changed anything.
///
/// # Errors
/// Also if the table cannot be listed; the bridge is let through all the same.
pub async fn open(config: &Config) -> linux::Result<bool> {
    match iptables::list().await {
        Ok(listing) => apply(&plan::plan(config, &listing)).await,
        Err(error) => native::allow_forwarding(&config.bridge).await.and(Err(error)),
    }
}

/// Opens every firewall once, for fifteen seconds at most. The returned future does so again and again, until it is dropped.
pub async fn keep(config: Config, status: Status) -> impl Future<Output = ()> {
    let mut tables = TablesState::default();
    let (first, _) = tokio::join!(
        timeout(FIRST, open_iptables(&config, &status)),
        timeout(FIRST, tables.open(&config, &status))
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
            // Only while all is well: a failure is not worth a call of `firewall-cmd` every few seconds.
            let pause =
                if tables.has_firewalld && tables.generation.is_some() { CHECK_FIREWALLD } else { CHECK };
            sleep(pause).await;
            waited += pause;
            if waited >= CHECK {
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
        tracing::info!("the pods' rules in iptables now follow the firewall");
    }
    status.report(Part::Iptables, opened.err().map(|error| iptables_failure(config, &error)));
}

fn iptables_failure(Config { bridge, .. }: &Config, error: &linux::Error) -> Failure {
    Failure::warning(
        format!("a firewall may stop the traffic of pods: {}", error.chain()),
        format!(
            "if `sudo iptables -S` fails, repair it or switch between its variants nft and legacy; or make the firewall \
             accept what comes from the interface {bridge} and what is forwarded to it"
        ),
    )
}

/// What the last look at the nftables tables has found.
#[derive(Default)]
struct TablesState {
    /// The kernel's generation of the ruleset; `None` to look again even if that is unchanged.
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

/// The machine's firewalls as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Whether iptables lacks rules that [`open`] would insert.
    pub iptables_is_closed: bool,
    pub has_firewalld: bool,
    /// If firewalld rejects the traffic of pods: the commands that open it for good.
    pub firewalld_commands: Option<String>,
    /// What a start does not fix.
    pub failures: Vec<(Part, Failure)>,
}

/// Looks at the firewalls and changes nothing. Needs root.
pub async fn inspect(config: &Config) -> Inspection {
    let mut found = Inspection::default();
    let (rules, tables) = tokio::join!(iptables::list(), listing::firewalls());
    match rules {
        Ok(listing) => found.iptables_is_closed = !plan::plan(config, &listing).is_empty(),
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

/// Removes what [`keep`] has added.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    let bridge = &config.bridge;
    let removed = match iptables::list().await {
        Ok(listing) => apply(&plan::removal(bridge, &listing)).await.map(drop),
        Err(_) => native::forbid_forwarding(bridge).await,
    };
    // firewalld is opened only if this can be listed.
    let tables = listing::firewalls().await.unwrap_or_default();
    if let Some(table) = tables.iter().find(|table| table.name == firewalld::TABLE) {
        firewalld::close(table, &config.cluster_cidrs).await?;
    }
    removed
}

/// By which our rules are known.
fn comment(bridge: &str) -> String {
    format!("corten {bridge}")
}

async fn apply(lines: &str) -> linux::Result<bool> {
    if lines.is_empty() { Ok(false) } else { iptables::apply(lines).await.map(|()| true) }
}
