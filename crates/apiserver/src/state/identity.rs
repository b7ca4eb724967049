//! The identity Leases of API servers, and the addresses that they publish for their peers.

use std::collections::BTreeMap;

use etcd::KeyRange;
use ordered::CollectOrdered;
use sha2::{Digest, Sha256};
use tree::Value;

use super::ApiServer;
use crate::connection::Address;
use crate::storage;

/// Key prefix; the name of a server's Lease follows.
pub(crate) const PEERS: &str = "/registry/peerserverleases/";

pub(crate) const IDENTITY_LABEL: &str = "apiserver.kubernetes.io/identity";

pub(crate) const IDENTITY: &str = "kube-apiserver";

/// The name prefix of a server's Lease.
const NAME: &str = "apiserver-";

/// The key range of the servers' Leases. It excludes other Leases, which are renewed far more often.
pub fn leases() -> Option<KeyRange> {
    let all = storage::prefix(api::resource("coordination.k8s.io", "v1", "leases")?, "kube-system").ok()?;
    Some(KeyRange::prefix([&all[..], NAME.as_bytes()].concat()))
}

/// The other servers that have a Lease: the holder identity by Lease name.
pub fn others(server: &ApiServer) -> BTreeMap<String, String> {
    let Some(resource) = api::resource("coordination.k8s.io", "v1", "leases") else { return BTreeMap::new() };
    let own = identity(&server.settings.hostname);
    let other = |lease: Value| {
        let (name, holder) = (lease["metadata"]["name"].as_str()?, lease["spec"]["holderIdentity"].as_str()?);
        let is_other = lease["metadata"]["labels"][IDENTITY_LABEL] == IDENTITY && name != own;
        is_other.then(|| (name.to_owned(), holder.to_owned()))
    };
    server.storage.read_all(resource, "kube-system").into_iter().filter_map(other).collect_map()
}

/// The address of the live server with this Lease name. The Lease's annotation is not used, or permission to
/// write a Lease would allow intercepting other users' requests.
pub fn peer(server: &ApiServer, name: &str) -> Option<Address> {
    let kv = server.storage.store().get(format!("{PEERS}{name}").as_bytes())?;
    let object = storage::decode(api::resource("", "v1", "endpoints")?, &kv.value).ok()?;
    let subset = &object["subsets"][0];
    let port = u16::try_from(subset["ports"][0]["port"].as_i64()?).ok()?;
    Some(Address { host: subset["addresses"][0]["ip"].as_str()?.to_owned(), port })
}

/// `apiserver-` and a hash of the length-prefixed hostname and component name, as upstream computes it.
pub(crate) fn identity(hostname: &str) -> String {
    const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut hash = Sha256::new();
    for part in [hostname, IDENTITY] {
        hash.update(u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        hash.update(part);
    }
    let sum = hash.finalize();
    let mut out = String::from(NAME);
    let (mut bits, mut count) = (0_u32, 0);
    for byte in &sum[..16] {
        bits = bits << 8 | u32::from(*byte);
        count += 8;
        while count >= 5 {
            count -= 5;
            out.push(LETTERS[(bits >> count & 31) as usize] as char);
        }
    }
    // Pad the remaining bits with zeros.
    out.push(LETTERS[(bits << (5 - count) & 31) as usize] as char);
    out
}
