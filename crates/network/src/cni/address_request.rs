//! Chooses the addresses of the next sandbox.
//!
//! The CRI cannot ask for an address. But `host-local` and the built-in runtime both give the first free one after
//! the last that they gave, which they read from a file.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use linux::netlink::IpNet;

use super::{Config, leases};

/// While it exists, the next sandbox gets the requested addresses. Afterwards allocation goes on where it was.
pub struct AddressRequest {
    /// Each file with its former content.
    cursors: Vec<(PathBuf, Vec<u8>)>,
}

impl AddressRequest {
    /// An address that is in use, or outside `cluster_cidrs`, is not requested. Those CIDRs are in the order of the
    /// node's pod CIDRs.
    pub fn new(config: &Config, cluster_cidrs: &[IpNet], addresses: &[IpAddr]) -> AddressRequest {
        let (directory, mut cursors) = (leases::directory(config), Vec::new());
        for address in addresses.iter().filter(|address| !directory.join(address.to_string()).exists()) {
            let Some(index) = cluster_cidrs.iter().position(|cidr| cidr.contains(address)) else { continue };
            let path = directory.join(format!("last_reserved_ip.{index}"));
            let former = fs::read(&path).unwrap_or_default();
            let previous = match address {
                IpAddr::V4(address) => IpAddr::V4(address.to_bits().saturating_sub(1).into()),
                IpAddr::V6(address) => IpAddr::V6(address.to_bits().saturating_sub(1).into()),
            };
            match fs::create_dir_all(&directory).and_then(|()| fs::write(&path, previous.to_string())) {
                Ok(()) => cursors.push((path, former)),
                Err(error) => {
                    tracing::warn!("requesting the address {address} in {}: {error}", path.display())
                }
            }
        }
        AddressRequest { cursors }
    }
}

impl Drop for AddressRequest {
    fn drop(&mut self) {
        for (path, former) in &self.cursors {
            if let Err(error) = fs::write(path, former) {
                tracing::warn!("writing {}: {error}", path.display());
            }
        }
    }
}
