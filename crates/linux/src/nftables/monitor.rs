//! Tells a table's owner that no other program has changed it, at a cost that does not follow the table's size.

use std::io::ErrorKind;

use nix::libc::{ENOBUFS, MSG_DONTWAIT, NETLINK_NETFILTER};
use rtnetlink::sys::Socket;

use super::watch::{MAX_DATAGRAM, NFTA_TABLE, messages, string_attribute, subscribe};
use super::{generation, parse_generation};
use crate::Result;

/// For about two thousand small transactions between two calls.
const QUEUE_BYTES: usize = 2 << 20;

/// Follows the kernel's notifications: those of a transaction name their tables, and end with its generation. They are
/// read only during a call, so they wake nothing. If any is lost, the table counts as changed.
#[derive(Debug, Default)]
pub struct TableMonitor {
    /// In any family.
    table: String,
    /// Without it, a transaction for any table counts as a change.
    socket: Option<Socket>,
    /// The last generation at which the table is known to have been as its owner left it.
    verified: Option<u32>,
    /// The generation at the last [`TableMonitor::is_unchanged`].
    latest: Option<u32>,
    /// Whether the notifications since the last generation have named the table.
    is_named: bool,
}

impl TableMonitor {
    /// Runs the owner's `transaction`, which replaces the whole `table`, and monitors that from then on. The calling
    /// thread's network namespace must stay the same.
    pub async fn replace(
        &mut self,
        table: &str,
        transaction: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let socket = Socket::new(NETLINK_NETFILTER).ok().filter(|it| subscribe(it, QUEUE_BYTES).is_ok());
        let latest = generation().ok();
        *self = TableMonitor { table: table.to_owned(), socket, verified: latest, latest, is_named: false };
        self.change(transaction).await
    }

    /// Runs one `transaction` of the owner. It must change the table.
    pub async fn change(&mut self, transaction: impl Future<Output = Result<()>>) -> Result<()> {
        let next = if self.is_unchanged() { self.latest.map(|it| it.wrapping_add(1)) } else { None };
        transaction.await.inspect_err(|_| self.verified = None)?;
        self.read_queue(true);
        // A large transaction overflows the queue, but then the generation may show that it was the only one.
        if next.is_some() && generation().ok() == next {
            (self.verified, self.is_named) = (next, false);
        }
        Ok(())
    }

    /// After `false`, list the table, and either replace it or call [`TableMonitor::mark_intact`].
    pub fn is_unchanged(&mut self) -> bool {
        self.read_queue(false);
        self.latest = generation().ok();
        self.latest.is_some() && self.verified == self.latest
    }

    /// Records that a listing after the last [`TableMonitor::is_unchanged`] was as it should be.
    pub fn mark_intact(&mut self) {
        (self.verified, self.is_named) = (self.latest, false);
    }

    /// With `expects_own`, one transaction may name the table. If that is another program's, the owner's is the second.
    fn read_queue(&mut self, mut expects_own: bool) {
        let Some(socket) = &self.socket else { return };
        let mut datagram = [0; MAX_DATAGRAM];
        loop {
            let length = match socket.recv(&mut datagram, MSG_DONTWAIT) {
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => {
                    self.verified = None;
                    if error.raw_os_error() == Some(ENOBUFS) { continue } else { return }
                }
            };
            for message in messages(&datagram[..length]) {
                let Some(generation) = parse_generation(message) else {
                    self.is_named |= string_attribute(message, NFTA_TABLE).is_none_or(|it| it == self.table);
                    continue;
                };
                let is_named = std::mem::take(&mut self.is_named);
                if self.verified == Some(generation.wrapping_sub(1))
                    && (!is_named || std::mem::take(&mut expects_own))
                {
                    self.verified = Some(generation);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::socket::{setsockopt, sockopt};

    use super::*;
    use crate::netns::Namespace;
    use crate::nftables::apply;

    const OURS: &str = "add table ip ours; delete table ip ours
        table ip ours { set s { type ipv4_addr; elements = { 192.0.2.1 }; }; chain c { accept; }; }";

    fn in_namespace(run: impl AsyncFnOnce(TableMonitor) + Send) {
        if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
            return;
        }
        let run = async || {
            let mut monitor = TableMonitor::default();
            assert!(!monitor.is_unchanged());
            apply("table ip theirs { set s { type ipv4_addr; }; }").await.unwrap();
            monitor.replace("ours", apply(OURS)).await.unwrap();
            run(monitor).await;
        };
        Namespace::new().unwrap().run_async(run).unwrap();
    }

    #[test]
    fn only_a_transaction_of_others_for_the_table_is_a_change() {
        in_namespace(async |mut monitor| {
            for (script, is_change) in [
                ("add element ip theirs s { 192.0.2.1 }", false),
                ("add chain ip theirs ours", false),
                ("delete element ip ours s { 192.0.2.1 }", true),
                ("flush set ip ours s", true),
                ("add counter ip ours n", true),
                ("add rule ip ours c drop", true),
            ] {
                // Before the owner's transaction, on either side of it within the call, and after it.
                for position in 0..4 {
                    let other = async |at| {
                        if at == position {
                            apply(&format!("add chain ip theirs c{position}\n{script}")).await.unwrap();
                        }
                    };
                    monitor.replace("ours", apply(OURS)).await.unwrap();
                    other(0).await;
                    let own = async {
                        other(1).await;
                        apply("add chain ip ours own").await?;
                        other(2).await;
                        Ok(())
                    };
                    monitor.change(own).await.unwrap();
                    other(3).await;
                    assert_eq!(monitor.is_unchanged(), !is_change, "{script}, {position}");
                    assert_eq!(monitor.is_unchanged(), !is_change, "{script}, {position}");
                    monitor.mark_intact();
                    assert!(monitor.is_unchanged());
                }
            }
        });
    }

    #[test]
    fn lost_notifications_are_a_change_unless_all_were_the_owners() {
        in_namespace(async |mut monitor| {
            let flood = |table: &str| {
                let addresses = (0..2000).map(|number| std::net::Ipv4Addr::from_bits(number).to_string());
                format!("add element ip {table} s {{ {} }}", Vec::from_iter(addresses).join(", "))
            };
            setsockopt(monitor.socket.as_ref().unwrap(), sockopt::RcvBuf, &MAX_DATAGRAM).unwrap();
            monitor.change(apply(&flood("ours"))).await.unwrap();
            apply("add chain ip theirs c").await.unwrap();
            assert!(monitor.is_unchanged());
            apply(&flood("theirs")).await.unwrap();
            assert!(!monitor.is_unchanged());
        });
    }
}
