//! Lists the machines that are connected to the kubelet's port. A server that has moved makes itself known by
//! connecting there, which needs no further port on the node and no further rule in its firewall.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use ordered::CollectOrdered;

/// Besides the servers, only a few monitoring systems connect to a kubelet.
const MAX_CALLERS: usize = 16;

/// Pods are left out.
pub fn of_port(port: u16, pod_cidrs: &[IpNet]) -> Vec<IpAddr> {
    // A kernel without IPv6 lacks that table.
    let read = |name: &str| std::fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let mut all = parse(&(read("tcp") + &read("tcp6")), port);
    all.retain(|ip| !ip.is_loopback() && !pod_cidrs.iter().any(|cidr| cidr.contains(ip)));
    all.into_iter().take(MAX_CALLERS).collect()
}

/// The remote addresses of the sockets with this local port, in any state.
fn parse(table: &str, port: u16) -> BTreeSet<IpAddr> {
    let remote = |line: &str| {
        let mut ends = line.split_whitespace().skip(1).map(|end| end.split_once(':'));
        let ((_, local_port), (address, _)) = (ends.next()??, ends.next()??);
        parse_address(address)
            .filter(|ip| u16::from_str_radix(local_port, 16) == Ok(port) && !ip.is_unspecified())
    };
    table.lines().filter_map(remote).collect_set()
}

/// An address is printed as 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<IpAddr> {
    let bytes = hex::decode(text).ok()?;
    let (words, _) = bytes.as_chunks::<4>();
    let bytes = Vec::from_iter(words.iter().flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes()));
    let ipv4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    Some(ipv4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn only_the_remote_ends_of_the_port_count() {
        let table = "  sl  local_address rem_address   st\n\
             0: 00000000:280A 00000000:0000 0A\n\
             1: 010200C0:280A 090200C0:C350 01\n\
             2: 010200C0:C351 080200C0:280A 01\n\
             3: 00000000000000000000000000000000:280A 0000000000000000FFFF0000070200C0:C350 06\n\
             4: 00000000000000000000000000000000:280A B80D0120000000000000000001000000:C350 01\n\
             5: 010200C0:280A junk\n";
        let found = Vec::from_iter(parse(table, 10250).iter().map(IpAddr::to_string));
        assert_eq!(found, ["192.0.2.7", "192.0.2.9", "2001:db8::1"]);
    }
}
