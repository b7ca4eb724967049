//! Keeps a search domain of the host that has a wildcard record out of pods' resolv.conf.
//!
//! With `ndots:5`, a pod tries `example.com.DOMAIN` before `example.com`, and so the wildcard captures every
//! outside name. The host is not affected, because it tries a name with a dot first. Upstream passes such a
//! domain on.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use api::core::v1::Pod;
use cri::v1::DnsConfig;
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesOrdered;
use ordered::StableSort;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::pod::dns;

/// Shaped like the names that pods look up, and registered in no search domain.
const PROBE_NAME: &str = "corten-wildcard-probe.com";
/// How long a name server that does not respond delays a sandbox.
const TIMEOUT: Duration = Duration::from_secs(1);
/// For how long new sandboxes use the last result.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Asks one name server, as resolv.conf has it, for the addresses of a name.
pub type DnsLookup = Box<dyn Fn(String, String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync>;

#[derive(Default)]
pub struct SearchDomains {
    /// Without it, pods get all domains.
    pub lookup: OnceLock<DnsLookup>,
    last: Mutex<ProbeResult>,
}

#[derive(Default)]
struct ProbeResult {
    host: DnsConfig,
    time: Option<Instant>,
    /// The domains that have a wildcard, each with its address.
    wildcards: BTreeMap<String, IpAddr>,
}

impl SearchDomains {
    /// The host's search domains that have a wildcard. `report` is called for each when it was probed anew.
    async fn wildcards(&self, host: &DnsConfig, report: impl Fn(&str, IpAddr)) -> Vec<String> {
        let Some(lookup) = self.lookup.get().filter(|_| !host.searches.is_empty()) else { return Vec::new() };
        let mut last = self.last.lock().await;
        if last.host != *host || last.time.is_none_or(|time| time.elapsed() >= MAX_AGE) {
            let probes = host.searches.iter().map(|domain| probe(lookup, &host.servers, domain));
            let mut wildcards = BTreeMap::new();
            for (domain, response) in host.searches.iter().zip(join_all(probes).await) {
                // While no name server responds, the earlier result stands.
                let address =
                    response.map_or(last.wildcards.get(domain).copied(), |all| all.first().copied());
                wildcards.extend(address.map(|address| (domain.clone(), address)));
            }
            wildcards.iter().for_each(|(domain, address)| report(domain, *address));
            *last = ProbeResult { host: host.clone(), time: Some(Instant::now()), wildcards };
        }
        last.wildcards.keys().cloned().collect()
    }
}

/// The response of the first server in the list that gives one.
async fn probe(lookup: &DnsLookup, servers: &[String], domain: &str) -> Option<Vec<IpAddr>> {
    let mut servers = servers.to_vec();
    // A server is asked for addresses of its own family, and most wildcards have only an IPv4 address.
    servers.stable_sort_by_key(|server| server.contains(':'));
    let ask = |server| timeout(TIMEOUT, lookup(server, format!("{PROBE_NAME}.{domain}")));
    let mut responses: FuturesOrdered<_> = servers.into_iter().map(ask).collect();
    loop {
        if let Ok(Ok(addresses)) = responses.next().await? {
            return Some(addresses);
        }
    }
}

impl Context {
    /// Removes the search domains from the `host`'s configuration that would capture this pod's lookups.
    pub async fn remove_wildcard_domains(&self, pod: &Pod, host: &mut DnsConfig) {
        if !dns::searches_before_outside_names(pod) {
            return;
        }
        let report = |domain: &str, address: IpAddr| {
            let message = format!(
                "the search domain {domain} resolves every name to {address}, so new pods do not search it"
            );
            self.events.node(true, "WildcardSearchDomain", &message);
        };
        let wildcards = self.search_domains.wildcards(host, report).await;
        host.searches.retain(|domain| !wildcards.contains(domain));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wildcard_is_found_and_remembered_while_the_servers_are_silent() {
        let (is_silent, queries) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (domains, shared) = (SearchDomains::default(), (is_silent.clone(), queries.clone()));
        let lookup: DnsLookup = Box::new(move |server, name| {
            shared.1.fetch_add(1, Relaxed);
            if shared.0.load(Relaxed) || server == "192.0.2.1" {
                return Box::pin(std::future::pending());
            }
            let address = name.ends_with(".wild.test").then_some(IpAddr::from([192, 0, 2, 99]));
            Box::pin(std::future::ready(Ok(Vec::from_iter(address))))
        });
        assert!(domains.lookup.set(lookup).is_ok());
        let wildcards = async |search: &str| {
            let host = dns::parse(&format!("nameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch {search}"));
            (domains.wildcards(&host, |_, _| {}).await.join(" "), queries.swap(0, Relaxed))
        };
        assert_eq!(wildcards("").await, (String::new(), 0));
        assert_eq!(wildcards("tame.test wild.test").await, ("wild.test".into(), 4));
        assert_eq!(wildcards("tame.test wild.test").await, ("wild.test".into(), 0));
        is_silent.store(true, Relaxed);
        tokio::time::sleep(MAX_AGE).await;
        assert_eq!(wildcards("tame.test wild.test").await, ("wild.test".into(), 4));
        assert_eq!(wildcards("tame.test").await, (String::new(), 2));
    }
}
