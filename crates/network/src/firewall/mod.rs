//! The pods' way through a firewall that refuses by default in iptables' own chains, as docker's and ufw do. Accepting in a table of
//! ours would not help: every table has to accept. Other tables, such as firewalld's, are their owners' to open.

mod native;
mod plan;

use std::net::IpAddr;
use std::time::Duration;

use linux::iptables;
use linux::netlink::Prefix;

/// How often it is looked whether the firewall was loaded anew.
const CHECK: Duration = Duration::from_secs(30);
/// How long a node's start waits for the first round: longer than `iptables` waits for its lock, twice.
const FIRST: Duration = Duration::from_secs(15);

/// What has to pass. All of it is of IPv4.
#[derive(Clone, Debug)]
pub struct Config {
    /// What comes from it or goes to it is forwarded.
    pub bridge: String,
    /// So is what a Service leads to a pod of these ranges, and the answer.
    pub cluster_cidrs: Vec<Prefix>,
    /// Cluster IPs that lead to the machine itself. Pods reach it by these, and no other port is opened.
    pub own_services: Vec<IpAddr>,
}

/// Puts our rules in their place, if a chain needs them, and answers whether that has changed anything.
///
/// # Errors
/// Also if the table cannot be listed; the bridge is let through all the same.
pub async fn open(config: &Config) -> linux::Result<bool> {
    match iptables::list().await {
        Ok(listing) => apply(&plan::plan(config, &listing)).await,
        Err(error) => native::allow_forwarding(&config.bridge).await.and(Err(error)),
    }
}

/// Tries [`open`] once, for fifteen seconds at most. The answer does so again and again, until it is dropped.
pub async fn keep(config: Config) -> impl Future<Output = ()> {
    let first = tokio::time::timeout(FIRST, open_and_tell(&config, false)).await;
    let first = first
        .inspect_err(|_| tracing::warn!("iptables does not answer: a firewall may stop the pods' traffic"));
    let mut has_failed = first != Ok(true);
    async move {
        loop {
            tokio::time::sleep(CHECK).await;
            has_failed = !open_and_tell(&config, has_failed).await;
        }
    }
}

/// Whether it has worked. Of failures in a row only the first is in the log.
async fn open_and_tell(config: &Config, has_failed: bool) -> bool {
    let opened = open(config).await;
    match &opened {
        Ok(true) => tracing::info!("the pods' rules in iptables now follow the firewall"),
        Err(error) if !has_failed => {
            tracing::warn!("{}: a firewall may stop the pods' traffic", error.chain())
        }
        _ => {}
    }
    opened.is_ok()
}

/// Removes the rules of a bridge.
pub async fn cleanup(bridge: &str) -> linux::Result<()> {
    match iptables::list().await {
        Ok(listing) => apply(&plan::removal(bridge, &listing)).await.map(drop),
        Err(_) => native::forbid_forwarding(bridge).await,
    }
}

/// By which our rules are known.
fn comment(bridge: &str) -> String {
    format!("corten {bridge}")
}

async fn apply(lines: &str) -> linux::Result<bool> {
    if lines.is_empty() { Ok(false) } else { iptables::apply(lines).await.map(|()| true) }
}
