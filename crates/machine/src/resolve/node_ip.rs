//! Resolves the node IPs of a start: applies `--node-ip`, and follows the machine to a new address.

use anyhow::{Result, bail};
use settings::ip::dual_stack::NodeIps;
use settings::{Directory, Role, Settings};

use super::up_flags::Flags;
use crate::ip::node_ips;
use crate::node_address;

/// `settings` have the node IPs of the last start, unless this `is_first`.
pub fn resolve(
    directory: &Directory,
    mut settings: Settings,
    flags: &Flags,
    is_first: bool,
) -> Result<Settings> {
    let (before, is_ipv4) = (settings.node_ips(), settings.ranges.is_primarily_ipv4());
    let implied = node_address::implied(&settings.node.k3s, is_ipv4, Some(before.primary));
    settings.address_given |= implied.is_some();
    let named = flags.joined_ip.or(flags.node_ip).or(implied);
    let requested = settings.replaced_address.unwrap_or(before.primary);
    // A service repeats its `--node-ip`, also after the machine has lost that address.
    let is_same_request = !is_first && named.is_none_or(|ips| ips.iter().any(|ip| ip == requested));
    let mut given = named.unwrap_or(if settings.address_given { before } else { before.primary.into() });
    let mut replaced_address = None;
    if is_same_request {
        let primary = node_address::next(directory, &settings, flags.moved).unwrap_or(before.primary);
        replaced_address =
            Some(requested).filter(|requested| settings.address_given && *requested != primary);
        let is_valid = |other: &_| replaced_address.is_none() || !linux::tcp::is_foreign(*other);
        given = NodeIps { primary, secondary: given.of_family(!primary.is_ipv4()).filter(is_valid) };
    }
    let detect = |is_ipv4| {
        let kept = before.of_family(is_ipv4);
        let found = || node_address::detect(is_ipv4, kept, Some(given.primary));
        match settings.role() {
            // A worker has the families with which it has joined.
            Role::Worker => kept.filter(|_| flags.joined_ip.is_none()).map(|kept| found().unwrap_or(kept)),
            Role::Server | Role::Witness => found(),
        }
    };
    let NodeIps { primary, secondary } = node_ips::arrange(given, settings.ranges, detect)?;
    let has_moved = !is_first && primary != before.primary;
    if has_moved && settings.is_replicated() && (primary.is_loopback() || linux::tcp::is_foreign(primary)) {
        bail!(
            "--node-ip {primary}: the other servers must reach this one at one of its own addresses on a network"
        );
    }
    let has_workers = settings.role() == Role::Server && directory.has_workers();
    Ok(Settings {
        advertise_address: primary,
        secondary_address: secondary,
        address_interface: node_address::interface_of(primary)
            .or_else(|| settings.address_interface.clone().filter(|_| !has_moved)),
        replaced_address,
        former_address: (has_moved && has_workers).then_some(before.primary).or(settings.former_address),
        ..settings
    })
}
