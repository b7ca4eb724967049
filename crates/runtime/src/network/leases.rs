//! Allocates pod addresses, in the files of the `host-local` plugin: one for each address in use, which names
//! the sandbox, and one for each range with the address that was given last.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::net::IpAddr;
use std::path::Path;

use linux::netlink::IpNetExt as _;

use super::conflist::{BridgeNetwork, Range};
use super::{Error, INTERFACE, file_error};

/// The part of a large range that is used.
const MAX_ADDRESSES: u64 = 1 << 32;

/// The addresses to try. They start after `last`, so that a freed address is reused as late as possible.
fn candidates(range: Range, last: Option<IpAddr>) -> impl Iterator<Item = IpAddr> {
    let number = |address| match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    };
    let Range { subnet, gateway } = range;
    let host_bits = u32::from(subnet.max_prefix_len() - subnet.prefix_len());
    let size = 1u64.checked_shl(host_bits).map_or(MAX_ADDRESSES, |size| size.min(MAX_ADDRESSES));
    let offset =
        last.filter(|last| subnet.contains(last)).map(|last| number(last) - number(subnet.network()));
    let start = offset.and_then(|offset| u64::try_from(offset).ok()).unwrap_or(0) % size;
    let is_broadcast = move |address: &IpAddr| address.is_ipv4() && *address == subnet.broadcast();
    (1..=size)
        .filter_map(move |step| subnet.nth((start + step) % size))
        .filter(move |address| ![subnet.network(), gateway].contains(address) && !is_broadcast(address))
}

/// One address from each range.
pub fn allocate(network: &BridgeNetwork, id: &str) -> Result<Vec<IpAddr>, Error> {
    let directory = &network.lease_dir;
    fs::create_dir_all(directory).map_err(file_error("creating", directory))?;
    let ranges = network.ranges.iter().enumerate();
    ranges.map(|(index, range)| allocate_from(directory, index, *range, id)).collect()
}

fn allocate_from(directory: &Path, index: usize, range: Range, id: &str) -> Result<IpAddr, Error> {
    let last_file = directory.join(format!("last_reserved_ip.{index}"));
    let last = fs::read_to_string(&last_file).ok().and_then(|text| text.trim().parse().ok());
    for address in candidates(range, last) {
        let path = directory.join(address.to_string());
        let mut file = match File::create_new(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            created => created.map_err(file_error("creating", &path))?,
        };
        if let Err(error) = file.write_all(format!("{id}\r\n{INTERFACE}").as_bytes()) {
            // Without the ID, nothing would release it.
            let _ = fs::remove_file(&path);
            return Err(file_error("writing", &path)(error));
        }
        fs::write(&last_file, address.to_string()).map_err(file_error("writing", &last_file))?;
        return Ok(address);
    }
    Err(Error::NoAddress(range.subnet))
}

pub fn release(network: &BridgeNetwork, id: &str) -> Result<(), Error> {
    for entry in fs::read_dir(&network.lease_dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if fs::read_to_string(&path).is_ok_and(|text| text.lines().next() == Some(id)) {
            fs::remove_file(&path).map_err(file_error("removing", &path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(subnet: &str) -> Range {
        let subnet: ipnet::IpNet = subnet.parse().unwrap();
        Range { subnet, gateway: subnet.nth(1).unwrap() }
    }

    #[test]
    fn addresses_are_given_in_turn() {
        for (subnet, last, expect) in [
            ("10.0.0.0/29", None, "10.0.0.2 10.0.0.3 10.0.0.4"),
            ("10.0.0.0/29", Some("10.0.0.5"), "10.0.0.6 10.0.0.2 10.0.0.3"),
            ("10.0.0.0/29", Some("10.9.9.9"), "10.0.0.2 10.0.0.3 10.0.0.4"),
            ("10.0.0.0/30", Some("10.0.0.2"), "10.0.0.2"),
            ("fd00::/64", Some("fd00::ff"), "fd00::100 fd00::101 fd00::102"),
            ("fd00::/126", None, "fd00::2 fd00::3"),
        ] {
            let first = candidates(range(subnet), last.map(|last| last.parse().unwrap())).take(3);
            assert_eq!(Vec::from_iter(first.map(|it| it.to_string())).join(" "), expect, "{subnet} {last:?}");
        }
    }

    #[test]
    fn a_full_range_is_an_error_until_an_address_is_released() {
        let directory = tempfile::tempdir().unwrap();
        let (ranges, lease_dir) = (vec![range("10.0.0.0/30")], directory.path().join("n"));
        let network = BridgeNetwork { bridge: "b".into(), mtu: None, ranges, lease_dir };
        let first = allocate(&network, "a").unwrap();
        assert_eq!(fs::read_to_string(network.lease_dir.join("10.0.0.2")).unwrap(), "a\r\neth0");
        release(&network, "b").unwrap();
        assert!(matches!(allocate(&network, "b"), Err(Error::NoAddress(_))));
        release(&network, "a").unwrap();
        assert_eq!(allocate(&network, "b").unwrap(), first);
    }
}
