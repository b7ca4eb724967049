//! The WireGuard tunnel. The private key is in the kernel, and in a file for the next boot. The public key and its age
//! are annotations of the Node.

pub(super) mod key_file;
mod netlink;
mod plan;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use api::core::v1::Node;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::Patch;
use linux::netlink::Link;
use ordered::CollectOrdered;
use rtnetlink::LinkWireguard;
use tokio::time::{Instant, timeout};
use tree::json;

use self::netlink::{Device, DeviceState};
use self::plan::{KernelPeer, Key, KeyCopy, KeyState};
use super::kernel::{Kernel, explain};
use super::peers::{KEY_CREATED, PUBLIC_KEY, Peer};
use super::{Config, KeyEnvironment};
use crate::status::Failure;

pub const PORT: u16 = 51820;
pub const PREFIX: &str = "cwg";

const API_TIMEOUT: Duration = Duration::from_secs(10);
/// The least time between two keys, in case something keeps removing the annotations.
const MIN_KEY_INTERVAL: Duration = Duration::from_secs(2);
/// The delay after a rotation that could not be published. Each attempt interrupts the traffic.
const ROTATION_RETRY: Duration = Duration::from_secs(3600);
/// How long a Ready node may be without a session before that is reported.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(50);

pub struct WireGuard {
    pub interface: String,
    environment: KeyEnvironment,
    /// What the file has; `None` until it has been read.
    saved_key: Option<Option<Key>>,
    /// When a key was last tried, and the failure if it could not be published.
    last_attempt: Option<(Instant, Option<Failure>)>,
    /// Since when each Ready node has been without a session.
    silent: BTreeMap<String, Instant>,
}

impl WireGuard {
    pub fn new(config: &Config, environment: KeyEnvironment) -> WireGuard {
        WireGuard {
            interface: config.interface(PREFIX),
            environment,
            saved_key: None,
            last_attempt: None,
            silent: BTreeMap::new(),
        }
    }

    pub async fn sync(
        &mut self,
        kernel: &Kernel,
        mtu: u32,
        own: &Peer,
        peers: &[&Peer],
    ) -> Result<Option<Failure>, Failure> {
        let link = self.ensure_link(kernel).await.map_err(failure)?;
        // Up first, with any port: the routes need it so, even if our port is taken.
        kernel.configure(&link, mtu, &own.pod_cidrs).await.map_err(failure)?;
        let device = Device::open(link.index).await.map_err(device_failure)?;
        let mut state = device.read().await.map_err(device_failure)?;
        let copy = plan::key_copy(state.private_key, self.saved_key().await);
        if let Some(KeyCopy::ToKernel(key)) = copy {
            device.set_private_key(&key).await.map_err(device_failure)?;
            state = device.read().await.map_err(device_failure)?;
        }
        if state.port != PORT {
            device.set_port(PORT).await.map_err(device_failure)?;
        }
        // The key first: a new peer is greeted at once.
        let mut outcome = self.sync_key(&device, &state, own).await;
        for change in plan::changes(own, peers, &state.peers, self.environment.clock.now()) {
            let changed = device.change(&change).await.map_err(device_failure);
            outcome = outcome.and_then(|warning| changed.map(|()| warning));
        }
        let silent = self.silent_peers(own, peers, &state.peers);
        // A key that was just published changes the Node, and is saved by the sync that follows.
        let unsaved = match copy {
            Some(KeyCopy::ToFile(key)) => self.save_key(key).await,
            _ => None,
        };
        outcome.map(|warning| silent.or(warning).or(unsaved))
    }

    /// Adds or removes one peer after a [`WireGuard::sync`]. No other peer may have its key or its CIDRs.
    pub async fn change_peer(
        &self,
        index: u32,
        own: &Peer,
        [old, new]: [Option<&Peer>; 2],
    ) -> linux::Result<()> {
        let removal = old.and_then(plan::public_key).map(plan::Change::Remove);
        let additions = plan::changes(own, new.as_slice(), &[], self.environment.clock.now());
        let failed = |error| linux::Error::new("changing a WireGuard peer", error);
        let device = Device::open(index).await.map_err(failed)?;
        for change in removal.into_iter().chain(additions) {
            device.change(&change).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn saved_key(&mut self) -> Option<Key> {
        if self.saved_key.is_none() {
            let path = self.environment.file.clone();
            self.saved_key = Some(linux::run_blocking(move || key_file::read(&path)).await);
        }
        self.saved_key.flatten()
    }

    /// Returns a warning if it fails.
    async fn save_key(&mut self, key: Key) -> Option<Failure> {
        let path = self.environment.file.clone();
        let Err(error) = linux::run_blocking(move || key_file::write(&path, &key)).await else {
            self.saved_key = Some(Some(key));
            return None;
        };
        let path = self.environment.file.display();
        let message = format!("after a boot, the tunnel would wait for a server: writing {path}: {error}");
        Some(Failure::warning(message, "free space in the data directory"))
    }

    async fn ensure_link(&self, kernel: &Kernel) -> linux::Result<Link> {
        let name = &self.interface;
        if kernel.netlink.link(name).await?.is_none() {
            let added = kernel.handle.link().add(LinkWireguard::new(name).build()).execute().await;
            added.map_err(|error| explain(format!("creating the WireGuard interface {name}"), error))?;
        }
        kernel.netlink.expect_link(name).await
    }

    async fn sync_key(
        &mut self,
        device: &Device,
        state: &DeviceState,
        own: &Peer,
    ) -> Result<Option<Failure>, Failure> {
        let KeyEnvironment { client, clock, .. } = &self.environment;
        let judge = |own: &Peer| plan::key_state(state.public_key, own, clock.now());
        // A Node that does not exist yet brings another sync.
        if judge(own) == KeyState::Current || own.created.is_none() {
            return Ok(None);
        }
        if let Some((when, unpublished)) = &self.last_attempt {
            if unpublished.is_some() && judge(own) == KeyState::Due && when.elapsed() < ROTATION_RETRY {
                return Ok(unpublished.clone());
            }
            tokio::time::sleep_until(*when + MIN_KEY_INTERVAL).await;
        }
        // The informer may lag behind our own write. And without the API server, the old key has to stay.
        let (key_state, result) = match in_time(client.get::<Node>("", &own.name)).await {
            // It is from the node's saved state.
            Ok(node) if node.metadata.resource_version.is_none() => {
                (judge(own), Some(unpublished("no server responds")))
            }
            Ok(node) => match judge(&Peer::of(&node)) {
                KeyState::Current => return Ok(None),
                key_state => {
                    let result = self.replace_key(device, state, &own.name).await?;
                    self.last_attempt = Some((Instant::now(), result.clone()));
                    (key_state, result)
                }
            },
            Err(reason) => (judge(own), Some(unpublished(&reason))),
        };
        match result {
            Some(failure) if key_state == KeyState::Unusable => Err(Failure { is_error: true, ..failure }),
            result => Ok(result),
        }
    }

    /// Returns a warning if the new key could not be published. The old one is then in use again.
    async fn replace_key(
        &self,
        device: &Device,
        old: &DeviceState,
        name: &str,
    ) -> Result<Option<Failure>, Failure> {
        let KeyEnvironment { client, clock, entropy, .. } = &self.environment;
        let mut private_key = [0; 32];
        entropy.fill(&mut private_key);
        device.set_private_key(&private_key).await.map_err(device_failure)?;
        let public_key = device.read().await.map_err(device_failure)?.public_key.unwrap_or_default();
        let annotations = ordered::btree_map([
            (PUBLIC_KEY, STANDARD.encode(public_key)),
            (KEY_CREATED, format!("{:.0}", clock.now())),
        ]);
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let Err(reason) = in_time(client.patch::<Node>("", name, &patch)).await else {
            tracing::info!("published a new WireGuard key");
            return Ok(None);
        };
        if let Some(key) = &old.private_key {
            device.set_private_key(key).await.map_err(device_failure)?;
        }
        Ok(Some(unpublished(&reason)))
    }

    fn silent_peers(&mut self, own: &Peer, peers: &[&Peer], present: &[KernelPeer]) -> Option<Failure> {
        let now = self.environment.clock.now();
        let connected = ordered::btree_set(present.iter().filter(|it| it.is_connected(now)).map(|it| it.key));
        let is_silent =
            |peer: &Peer| peer.is_ready && plan::public_key(peer).is_none_or(|key| !connected.contains(&key));
        let silent: Vec<&Peer> = peers.iter().copied().filter(|peer| is_silent(peer)).collect();
        let since = |peer: &Peer| self.silent.get(&peer.name).copied().unwrap_or_else(Instant::now);
        self.silent = silent.iter().map(|peer| (peer.name.clone(), since(peer))).collect_map();
        let is_late =
            |peer: &&Peer| self.silent.get(&peer.name).is_some_and(|it| it.elapsed() >= SILENCE_TIMEOUT);
        let late: Vec<&Peer> = silent.into_iter().filter(is_late).collect();
        let (first, others) = late.split_first()?;
        let name = &first.name;
        let others =
            if others.is_empty() { String::new() } else { format!(", nor with {} more", others.len()) };
        Some(match plan::public_key(first).and(plan::endpoint(own, first)) {
            Some(endpoint) => Failure::warning(
                format!("no WireGuard handshake with node {name} at {endpoint}{others}"),
                format!(
                    "one of two nodes must be reachable on the UDP port {PORT}: open or forward it, and give a node \
                     behind NAT its --node-external-ip"
                ),
            ),
            None => Failure::warning(
                format!(
                    "no WireGuard handshake with node {name}, which has no key or no usable address{others}"
                ),
                "run `corten check` there; it needs this release of Corten",
            ),
        })
    }
}

async fn in_time<T, E: std::fmt::Display>(request: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    match timeout(API_TIMEOUT, request).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no response within {} s", API_TIMEOUT.as_secs())),
    }
}

fn unpublished(reason: &str) -> Failure {
    Failure::warning(
        format!("a new WireGuard key cannot be published in the Node: {reason}"),
        "Corten keeps trying; start the API server, or remove what blocks it, such as a webhook",
    )
}

fn device_failure(error: io::Error) -> Failure {
    failure(linux::Error::new("configuring WireGuard", error))
}

fn failure(error: linux::Error) -> Failure {
    let remedy = match error.kind() {
        ErrorKind::Unsupported => {
            "install the kernel module wireguard, or choose another --pod-network".to_owned()
        }
        ErrorKind::AddrInUse => {
            format!("move the program or VPN that has the UDP port {PORT} (`sudo wg`) to another")
        }
        _ => "see `sudo wg`; Corten keeps trying".to_owned(),
    };
    Failure::error(format!("pods on other nodes cannot be reached: {}", error.chain()), remedy)
}
