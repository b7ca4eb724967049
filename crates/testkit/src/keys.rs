//! The load generator of `cargo xtask bench etcd`, which works the same for Corten's etcd and upstream's.
//!
//! [`connection`] makes gRPC calls with minimal overhead, because it shares the machine with the server.
//! [`calls`] runs closed-loop clients, and [`watchers`] measures watch latency. [`overwrite`] measures disk
//! use and pauses when a few keys change often. [`log`] measures Corten's store without a server.

pub mod calls;
pub mod connection;
pub mod log;
pub mod overwrite;
pub mod watchers;

use bytes::Bytes;
use etcd::proto::etcdserverpb::PutRequest;

/// The size of every value, in bytes.
pub const VALUE_BYTES: usize = 1024;

/// A key's name.
pub fn key(number: usize) -> Bytes {
    format!("bench/{number:08}").into()
}

/// A put request for a key. Each `round` has a different value.
pub fn put(number: usize, round: usize) -> PutRequest {
    let mut value = vec![b'v'; VALUE_BYTES];
    let round = (round as u64).to_le_bytes();
    value.iter_mut().zip(round).for_each(|(byte, other)| *byte = other);
    PutRequest { key: key(number), value: value.into(), ..PutRequest::default() }
}
