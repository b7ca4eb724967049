//! Reads and follows the machine's resolv.conf.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::time::Duration;

use linux::inotify::FileWatch;

use super::entry::NodeResolvers;

/// The bounds of the interval at which a file is read that cannot be watched, such as a missing one.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Symlinks may form a loop.
const MAX_SYMLINKS: usize = 8;

/// The machine's resolv.conf. Its name servers change with the network, and there may be none at boot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    pub path: PathBuf,
    /// Addresses that lead back to this server.
    pub own: Vec<IpAddr>,
}

/// The `nameserver` lines of a resolv.conf (resolv.conf(5)), without those that lead back to this server.
/// Lines that do not parse are skipped.
pub fn parse_resolv_conf(text: &str, own: &[IpAddr]) -> Vec<SocketAddr> {
    let servers = text.trim_start_matches('\u{feff}').lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let address = (words.next()? == "nameserver").then(|| words.next())??;
        parse_name_server(address)
    });
    servers.filter(|server| !own.contains(&server.ip())).collect()
}

/// Port 53 of an address. An IPv6 address may have a zone: the name or index of an interface, as in
/// `fe80::1%eth0`. `None` also if the machine has no interface of that name.
pub fn parse_name_server(text: &str) -> Option<SocketAddr> {
    let Some((address, zone)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, 53));
    };
    let index = nix::net::if_::if_nametoindex(zone).ok().or_else(|| zone.parse().ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, 53, 0, index).into())
}

impl ResolvConf {
    /// The file's servers. While it has none, `former` stay: a resolv.conf is empty while it is being written, and
    /// clients would cache a wrong NXDOMAIN.
    pub(super) fn read(&self, former: &[SocketAddr]) -> NodeResolvers {
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        let servers = parse_resolv_conf(&text, &self.own);
        let servers = if servers.is_empty() { former.to_vec() } else { servers };
        let names_any = text.lines().any(|line| line.split_whitespace().next() == Some("nameserver"));
        let unusable_file = (names_any && servers.is_empty()).then(|| self.path.display().to_string());
        NodeResolvers { servers, unusable_file }
    }

    /// Calls `changed` whenever the servers differ from the last ones, at first from `current`.
    pub(super) async fn follow(
        &self,
        mut current: NodeResolvers,
        changed: impl Fn(NodeResolvers),
    ) -> Infallible {
        let (watch, mut interval) = (FileWatch::open().ok(), MIN_POLL_INTERVAL);
        loop {
            // Before the read, so that no change is missed.
            let watch = watch.as_ref().filter(|watch| self.add_to(watch).is_ok());
            let latest = self.read(&current.servers);
            if latest != current {
                current = latest;
                changed(current.clone());
            }
            if let Some(watch) = watch {
                watch.changed().await;
                interval = MIN_POLL_INTERVAL;
            } else {
                tokio::time::sleep(interval).await;
                interval = MAX_POLL_INTERVAL.min(interval * 2);
            }
        }
    }

    /// Watches the file, which may be a mount, and the directories in which it or a symlink to it can be replaced.
    fn add_to(&self, watch: &FileWatch) -> linux::Result<()> {
        let target = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
        for path in std::iter::successors(std::path::absolute(&self.path).ok(), target).take(MAX_SYMLINKS) {
            watch.add(path.parent().unwrap_or(&path))?;
        }
        watch.add(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_usable_name_servers_are_read() {
        let text = "# x\nsearch a b\nnameserver 10.0.0.1\n nameserver  fd00::1 # y\nnameserver 10.244.0.1\nnameserver\nnameserver x\nnameserver fe80::1%missing\noptions ndots:5\n";
        let own = ["10.244.0.1".parse().unwrap()];
        let want: Vec<SocketAddr> = ["10.0.0.1:53", "[fd00::1]:53"].map(|a| a.parse().unwrap()).to_vec();
        assert_eq!(parse_resolv_conf(text, &own), want);
    }

    #[test]
    fn a_zone_names_the_interface_and_reaches_the_traffic_process() {
        let servers =
            parse_resolv_conf("nameserver fe80::1%lo\nnameserver fe80::2%7\nnameserver 10.0.0.1%lo", &[]);
        let sent = tree::to_value(NodeResolvers { servers, unusable_file: None }).unwrap();
        let received: NodeResolvers = tree::from_value(sent).unwrap();
        assert_eq!(
            received.servers,
            ["[fe80::1%1]:53", "[fe80::2%7]:53"].map(|it| it.parse::<SocketAddr>().unwrap())
        );
    }

    #[test]
    fn unusable_servers_differ_from_none_and_neither_replaces_usable_ones() {
        let directory = tempfile::tempdir().unwrap();
        let file = ResolvConf { path: directory.path().join("file"), own: vec![[10, 96, 0, 10].into()] };
        let former = NodeResolvers { servers: vec!["192.0.2.1:53".parse().unwrap()], unusable_file: None };
        for (text, is_unusable) in [
            ("search lan\n# nameserver 192.0.2.1", false),
            ("nameserver fe80::1%missing\nnameserver 10.96.0.10", true),
        ] {
            fs::write(&file.path, text).unwrap();
            assert_eq!(file.read(&[]).unusable_file.is_some(), is_unusable);
            assert_eq!(file.read(&former.servers), former);
        }
    }

    #[tokio::test]
    async fn the_file_is_followed_through_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let write = |name: &str, last: u8| fs::write(at(name), format!("nameserver 192.0.2.{last}")).unwrap();
        fs::create_dir(at("etc")).unwrap();
        symlink("../run/file", at("etc/link")).unwrap();
        let file = ResolvConf { path: at("etc/link"), own: Vec::new() };
        let (sender, mut changes) = tokio::sync::mpsc::unbounded_channel();
        let follow =
            async move { file.follow(NodeResolvers::default(), |it| sender.send(it).unwrap()).await };
        tokio::spawn(follow);
        tokio::task::yield_now().await;
        let mut expect = async |last: u8| {
            let change = tokio::time::timeout(Duration::from_secs(60), changes.recv()).await;
            assert_eq!(change.unwrap().unwrap().servers, [([192, 0, 2, last], 53).into()]);
        };
        fs::create_dir(at("run")).unwrap();
        write("run/file", 1);
        expect(1).await;
        write("run/file", 2);
        expect(2).await;
        write("run/new", 3);
        fs::rename(at("run/new"), at("run/file")).unwrap();
        expect(3).await;
        write("other", 4);
        fs::remove_file(at("etc/link")).unwrap();
        symlink(at("other"), at("etc/link")).unwrap();
        expect(4).await;
    }
}
