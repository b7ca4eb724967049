//! Subscribes to the kernel's notifications about nftables, which include those about `iptables-nft`.

use std::io;
use std::time::Duration;

use nix::libc::NETLINK_NETFILTER;
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, Socket, TokioSocket};
use tokio::time::{Instant, sleep_until};

use super::{NFNL_SUBSYS_NFTABLES, attribute, message_type};

const NFNLGRP_NFTABLES: u32 = 7;
const NFT_MSG_NEWTABLE: u16 = 0;
const NFT_MSG_DELTABLE: u16 = 2;
const NFT_MSG_NEWCHAIN: u16 = 3;
const NFT_MSG_DELCHAIN: u16 = 5;
const NFT_MSG_NEWRULE: u16 = 6;
const NFT_MSG_DELRULE: u16 = 8;
const NFT_MSG_DESTROYTABLE: u16 = 26;
const NFT_MSG_DESTROYCHAIN: u16 = 27;
const NFT_MSG_DESTROYRULE: u16 = 28;
/// The same in messages about tables and about anything in them.
pub(super) const NFTA_TABLE: u16 = 1;
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_CHAIN_NAME: u16 = 3;

/// The kernel's limit for a datagram of notifications.
pub(super) const MAX_DATAGRAM: usize = 8192;
const QUEUE_BYTES: usize = 1 << 20;
/// Bounds the work if another program undoes each repair.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// A table, a chain or a rule that any program has added, changed or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    pub table: &'a str,
    /// `None` for the table itself.
    pub chain: Option<&'a str>,
}

impl Change<'_> {
    /// Whether it is about this table itself, or about one chain of it. Any flush of the table is.
    pub fn affects(&self, table: &str, chain: &str) -> bool {
        self.table == table && self.chain.is_none_or(|own| own == chain)
    }

    /// Whether it is about a built-in chain of this iptables table.
    pub fn affects_built_in_chain(&self, table: &str) -> bool {
        let chains = ["PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"];
        chains.iter().any(|chain| self.affects(table, chain))
    }
}

/// Tells the owner of some rules when to compare them with the kernel. Its own changes count too, so it must
/// write only what differs.
pub struct Watch {
    /// `None` if the kernel has no nfnetlink, and so no nftables.
    socket: Option<TokioSocket>,
    is_relevant: Box<dyn Fn(Change<'_>) -> bool + Send + Sync>,
    has_changed: bool,
    not_before: Instant,
}

impl Watch {
    /// Watches the calling thread's network namespace. Must be called within a tokio runtime.
    pub fn open(is_relevant: impl Fn(Change<'_>) -> bool + Send + Sync + 'static) -> Watch {
        let socket = TokioSocket::new(NETLINK_NETFILTER)
            .and_then(|socket| subscribe(socket.socket_ref(), QUEUE_BYTES).map(|()| socket))
            .inspect_err(|error| tracing::warn!("watching for nftables changes: {error}"));
        let is_relevant = Box::new(is_relevant);
        Watch { socket: socket.ok(), is_relevant, has_changed: false, not_before: Instant::now() }
    }

    /// Waits until there has been a relevant change since the last return. Cancel safe.
    pub async fn changed(&mut self) {
        let Some(socket) = &self.socket else { return std::future::pending().await };
        let mut datagram = vec![0; MAX_DATAGRAM];
        while !self.has_changed {
            // An error means that the queue has overflowed, so any change may have been lost.
            let length = socket.recv(&mut datagram).await.ok();
            self.has_changed =
                length.is_none_or(|length| changes(&datagram[..length]).any(&self.is_relevant));
        }
        sleep_until(self.not_before).await;
        self.skip_queued();
        self.not_before = Instant::now() + MIN_INTERVAL;
    }

    /// Discards the changes so far. Call it just before comparing the rules.
    pub fn skip_queued(&mut self) {
        self.has_changed = false;
        let Some(socket) = &self.socket else { return };
        let is_queued = || match socket.socket_ref().recv(&mut [0], 0) {
            Ok(_) => true,
            Err(error) => error.raw_os_error() == Some(nix::libc::ENOBUFS),
        };
        while is_queued() {}
    }
}

pub(super) fn subscribe(socket: &Socket, queue_bytes: usize) -> io::Result<()> {
    socket.bind_auto()?;
    socket.add_membership(NFNLGRP_NFTABLES)?;
    // In a user namespace this is refused, and large transactions only cause more comparisons.
    let _ = setsockopt(socket, sockopt::RcvBufForce, &queue_bytes);
    Ok(())
}

pub(super) fn messages(mut datagram: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(*datagram.first_chunk()?) as usize;
        let message = datagram.get(..length).filter(|message| !message.is_empty())?;
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

pub(super) fn string_attribute(message: &[u8], attribute_type: u16) -> Option<&str> {
    std::ffi::CStr::from_bytes_until_nul(attribute(message, attribute_type)?).ok()?.to_str().ok()
}

fn changes(datagram: &[u8]) -> impl Iterator<Item = Change<'_>> {
    messages(datagram).filter_map(change)
}

fn change(message: &[u8]) -> Option<Change<'_>> {
    let name = |kind| string_attribute(message, kind);
    let chain = match message_type(message)? ^ (NFNL_SUBSYS_NFTABLES << 8) {
        NFT_MSG_NEWTABLE | NFT_MSG_DELTABLE | NFT_MSG_DESTROYTABLE => None,
        NFT_MSG_NEWCHAIN | NFT_MSG_DELCHAIN | NFT_MSG_DESTROYCHAIN => Some(name(NFTA_CHAIN_NAME)?),
        NFT_MSG_NEWRULE | NFT_MSG_DELRULE | NFT_MSG_DESTROYRULE => Some(name(NFTA_RULE_CHAIN)?),
        _ => return None,
    };
    Some(Change { table: name(NFTA_TABLE)?, chain })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use tokio::time::timeout;

    use super::*;

    fn deleted_rule(table: &str, chain: &str) -> Vec<u8> {
        let mut message = vec![0; 20];
        for (kind, name) in [(NFTA_TABLE, table), (NFTA_RULE_CHAIN, chain)] {
            message.extend([name.len() as u16 + 5, kind].map(u16::to_ne_bytes).concat());
            message.extend(name.bytes());
            message.resize((message.len() + 1).next_multiple_of(4), 0);
        }
        let (length, kind) = (message.len() as u32, (NFNL_SUBSYS_NFTABLES << 8) | NFT_MSG_DELRULE);
        message[..4].copy_from_slice(&length.to_ne_bytes());
        message[4..6].copy_from_slice(&kind.to_ne_bytes());
        message
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn messages_are_read_whatever_follows_them(
            names in prop::collection::vec(("[a-z-]{1,9}", "[A-Z/]{1,9}"), 0..5),
            (offset, byte) in (0..32usize, any::<u8>()),
        ) {
            let mut damaged = deleted_rule("a", "b");
            damaged[offset] = byte;
            let whole = names.iter().flat_map(|(table, chain)| deleted_rule(table, chain));
            let datagram = Vec::from_iter(whole.chain(damaged));
            let expect = Vec::from_iter(names.iter().map(|(table, chain)| Change { table, chain: Some(chain) }));
            prop_assert!(Vec::from_iter(changes(&datagram)).starts_with(&expect));
        }
    }

    #[test]
    fn only_relevant_changes_are_reported_and_each_once() {
        if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
            return;
        }
        let run = async || {
            let mut watch = Watch::open(|change| change.affects("ours", "guarded"));
            for (script, is_relevant) in [
                ("table ip ours {\nchain guarded { accept; }\nchain service { accept; }\n}", true),
                ("table ip theirs {\nchain guarded { accept; }\n}", false),
                ("flush chain ip ours service", false),
                ("flush table ip ours", true),
                ("add table ip ours { flags dormant; }", true),
                ("delete table ip theirs", false),
                ("flush ruleset", true),
            ] {
                super::super::apply(script).await.unwrap();
                let limit = if is_relevant { Duration::from_secs(60) } else { MIN_INTERVAL * 2 };
                assert_eq!(timeout(limit, watch.changed()).await.is_ok(), is_relevant, "{script}");
            }
        };
        crate::netns::Namespace::new().unwrap().run_async(run).unwrap();
    }
}
