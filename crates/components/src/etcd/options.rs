//! Turns etcd's settings into the configuration of the server, the cluster and Raft.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use etcd::raft::Start;
use etcd::server::{Compaction, Config};
use ordered::StableSort;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY as SHA1, digest};

use super::sources::EtcdSettings;

/// A listen address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenAddress {
    pub address: SocketAddr,
    pub secure: bool,
}

pub struct Options {
    pub data: PathBuf,
    pub clients: Vec<ListenAddress>,
    pub metrics: Vec<ListenAddress>,
    pub peers: Vec<ListenAddress>,
    pub cluster: Cluster,
    pub server: Config,
}

/// This member and the initial cluster, with the IDs that etcd would compute.
pub struct Cluster {
    pub id: u64,
    pub member: etcd::Member,
    pub members: Vec<etcd::Member>,
    /// The cluster already runs, and this member has been added to it.
    pub join: bool,
    pub raft: etcd::raft::Config,
}

impl Options {
    pub fn new(given: &EtcdSettings) -> Result<Options> {
        let name = given.get("name").to_owned();
        if given.has("listen-client-urls") && !given.has("advertise-client-urls") {
            bail!("--advertise-client-urls is required when --listen-client-urls is set explicitly");
        }
        let data = match given.get("data-dir") {
            "" => format!("{name}.etcd"),
            given => given.to_owned(),
        };
        let cluster = cluster(given, name)?;
        Ok(Options {
            data: data.into(),
            clients: listen(given, "listen-client-urls")?,
            metrics: listen(given, "listen-metrics-urls")?,
            peers: listen(given, "listen-peer-urls")?,
            cluster,
            server: server(given)?,
        })
    }
}

fn server(given: &EtcdSettings) -> Result<Config> {
    let quota: i64 = given.number("quota-backend-bytes")?;
    let progress = match given.has("experimental-watch-progress-notify-interval") {
        true => "experimental-watch-progress-notify-interval",
        false => "watch-progress-notify-interval",
    };
    let retention =
        Compaction::parse(given.get("auto-compaction-mode"), given.get("auto-compaction-retention"));
    let election: u64 = given.number("election-timeout")?;
    let heartbeat: u64 = given.number("heartbeat-interval")?;
    if heartbeat == 0 || election < 5 * heartbeat || election > 50_000 {
        bail!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        );
    }
    let default = Config::default();
    let (every, timeout) =
        (given.duration("grpc-keepalive-interval")?, given.duration("grpc-keepalive-timeout")?);
    Ok(Config {
        max_request_bytes: given.number("max-request-bytes")?,
        max_txn_ops: given.number("max-txn-ops")?,
        quota_bytes: match quota {
            0 => default.quota_bytes,
            quota => u64::try_from(quota).ok(),
        },
        compaction: retention.context("--auto-compaction-retention")?,
        max_concurrent_streams: match given.number::<u32>("max-concurrent-streams")? {
            0 => default.max_concurrent_streams,
            most => most,
        },
        keep_alive_interval: (!every.is_zero() && !timeout.is_zero()).then_some(every),
        keep_alive_timeout: timeout,
        // 1.5 election timeouts, rounded up to whole seconds.
        min_lease_ttl: (election * 3 / 2).div_ceil(1000) as i64,
        progress_interval: match given.duration(progress)? {
            Duration::ZERO => default.progress_interval,
            interval => interval,
        },
        common_name_is_user: given.switch("client-cert-auth"),
        gateway: given.switch("enable-grpc-gateway"),
        cors: given.list("cors"),
        v2: given.switch("enable-v2"),
        bcrypt_cost: given.number("bcrypt-cost")?,
        ..default
    })
}

/// Splits a URL into whether it is HTTPS, host and port.
pub fn split(url: &str) -> Result<(bool, &str, u16)> {
    let (scheme, rest) = url.split_once("://").with_context(|| format!("{url:?} is not a URL"))?;
    let secure = match scheme {
        "http" => false,
        "https" => true,
        _ => bail!("URL scheme must be http or https: {url}"),
    };
    let (host, port) = rest
        .rsplit_once(':')
        .with_context(|| format!("URL address does not have the form \"host:port\": {url}"))?;
    if port.contains('/') {
        bail!("URL must not contain a path: {url}");
    }
    let port = port.parse().ok().with_context(|| format!("{url:?} has no port"))?;
    Ok((secure, host.trim_start_matches('[').trim_end_matches(']'), port))
}

fn listen(given: &EtcdSettings, name: &str) -> Result<Vec<ListenAddress>> {
    let one = |url: &String| {
        let (secure, host, port) = split(url)?;
        let address = match host {
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            host => host.parse().ok().with_context(|| format!("expected IP in URL for binding ({url})"))?,
        };
        Ok(ListenAddress { address: SocketAddr::new(address, port), secure })
    };
    given.list(name).iter().map(one).collect::<Result<_>>().with_context(|| format!("--{name}"))
}

fn cluster(given: &EtcdSettings, name: String) -> Result<Cluster> {
    let mut advertised = given.list("initial-advertise-peer-urls");
    let client_urls = given.list("advertise-client-urls");
    for url in advertised.iter().chain(&client_urls) {
        split(url)?;
    }
    let join = match given.get("initial-cluster-state") {
        "new" => false,
        "existing" => true,
        _ => bail!("--initial-cluster-state must be new or existing"),
    };
    let mut urls: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in given.list("initial-cluster") {
        let (name, url) =
            part.split_once('=').with_context(|| format!("--initial-cluster: {part:?} is not NAME=URL"))?;
        split(url)?;
        urls.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    if urls.is_empty() {
        urls.insert(name.clone(), advertised.clone());
    }
    let token = given.get("initial-cluster-token");
    let mut members: Vec<etcd::Member> = Vec::new();
    for (name, mut peer_urls) in urls {
        peer_urls.sort();
        let id = id(format!("{}{token}", peer_urls.concat()).as_bytes());
        members.push(etcd::Member { id, name, peer_urls, client_urls: vec![], is_learner: false });
    }
    members.stable_sort_by_key(|member| member.id);
    let Some(own) = members.iter().find(|member| member.name == name) else {
        bail!("couldn't find local name {name:?} in the initial cluster configuration");
    };
    advertised.sort();
    if own.peer_urls != advertised {
        bail!(
            "--initial-cluster has {} but --initial-advertise-peer-urls is {}: they must be the same",
            own.peer_urls.join(","),
            advertised.join(",")
        );
    }
    let ids: Vec<u8> = members.iter().flat_map(|member| member.id.to_be_bytes()).collect();
    let member = etcd::Member { client_urls, ..own.clone() };
    let start = if join { Start::Join } else { Start::Bootstrap(members.clone()) };
    Ok(Cluster { id: id(&ids), member, members, join, raft: raft(given, start)? })
}

fn raft(given: &EtcdSettings, start: Start) -> Result<etcd::raft::Config> {
    let (heartbeat, election): (u64, u64) =
        (given.number("heartbeat-interval")?, given.number("election-timeout")?);
    Ok(etcd::raft::Config {
        start,
        heartbeat: Duration::from_millis(heartbeat),
        election: u32::try_from(election / heartbeat.max(1)).unwrap_or(u32::MAX),
        // Upstream's `ReqTimeout`.
        request_timeout: Duration::from_secs(5) + 2 * Duration::from_millis(election),
        max_learners: given.number("max-learners")?,
        strict: given.switch("strict-reconfig-check"),
        seed: 0,
    })
}

/// The first 8 bytes of the SHA-1 digest, as a number.
fn id(bytes: &[u8]) -> u64 {
    let digest = digest(&SHA1, bytes);
    digest.as_ref().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::sources::{Invocation, read};

    fn options(args: &[&str]) -> Result<Options> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).into()).collect();
        match read(&args, [])? {
            Invocation::Run(given) => Options::new(&given),
            other => panic!("{other:?}"),
        }
    }

    /// The expected IDs are those that upstream's etcd 3.5.30 computes for these flags.
    #[test]
    fn ids_are_etcds() {
        let peers = "http://127.0.0.1:23800";
        let options = options(&[
            "--initial-advertise-peer-urls",
            peers,
            "--initial-cluster",
            &format!("default={peers}"),
        ]);
        let options = options.unwrap();
        let cluster = options.cluster;
        assert_eq!((cluster.member.id, cluster.id), (0x2e12_59d4_15f2_a040, 0x0482_76a8_f75b_6a87));
    }

    #[test]
    fn what_is_refused() {
        let two = "a=http://127.0.0.1:2380,b=http://127.0.0.1:3380";
        for (args, words) in [
            (&["--listen-client-urls=http://127.0.0.1:1"][..], "--advertise-client-urls is required"),
            (&["--name=a", "--initial-cluster", two], "must be the same"),
            (&["--initial-cluster", two], "couldn't find local name"),
            (&["--initial-cluster=default=http://127.0.0.1:1"], "must be the same"),
            (&["--listen-metrics-urls=http://example.com:1"], "expected IP"),
            (&["--listen-metrics-urls=unix://a:1"], "http or https"),
            (&["--auto-compaction-mode=daily"], "unknown compaction mode"),
            (&["--election-timeout=200"], "5 times"),
            (&["--initial-cluster-state=old"], "new or existing"),
        ] {
            let error = options(args).err().expect("is refused");
            assert!(format!("{error:#}").contains(words), "{args:?}: {error:#}");
        }
    }

    #[test]
    fn what_they_mean() {
        let options =
            options(&["--quota-backend-bytes=-1", "--auto-compaction-retention=2", "--name=x"]).unwrap();
        assert_eq!(options.server.quota_bytes, None);
        assert_eq!(
            options.server.compaction,
            Some(Compaction::Periodic(std::time::Duration::from_secs(7200)))
        );
        assert_eq!(options.server.min_lease_ttl, 2);
        assert_eq!(options.data, PathBuf::from("x.etcd"));
        let listen = ListenAddress { address: "127.0.0.1:2379".parse().unwrap(), secure: false };
        assert_eq!((options.clients, options.metrics), (vec![listen], vec![]));
    }

    #[test]
    fn zero_is_the_default_or_off() {
        let args = [
            "--max-concurrent-streams=0",
            "--watch-progress-notify-interval=0",
            "--grpc-keepalive-timeout=0",
        ];
        let server = options(&args).unwrap().server;
        assert_eq!((server.max_concurrent_streams, server.keep_alive_interval), (u32::MAX, None));
        assert_eq!(server.progress_interval, Duration::from_secs(600));
    }
}
