//! Load on an etcd, Corten's or upstream's, in the same way: what is behind `cargo xtask bench etcd`.
//!
//! [`connection`] makes calls with as little work of its own as possible, since it shares the machine with the
//! server. [`calls`] are many clients that each wait for their answer; [`watchers`] watch; [`overwrite`] looks at how
//! much disk many changes of few keys take, and at pauses; [`log`] is Corten's store by itself, without a server.

pub mod calls;
pub mod connection;
pub mod log;
pub mod overwrite;
pub mod watchers;

use bytes::Bytes;
use etcd::proto::etcdserverpb::PutRequest;

/// Bytes of every value.
pub const VALUE: usize = 1024;

/// A key's name.
pub fn key(number: usize) -> Bytes {
    format!("bench/{number:08}").into()
}

/// Sets a key; `round` makes the value another one.
pub fn put(number: usize, round: usize) -> PutRequest {
    let mut value = vec![b'v'; VALUE];
    let round = (round as u64).to_le_bytes();
    value.iter_mut().zip(round).for_each(|(byte, other)| *byte = other);
    PutRequest { key: key(number), value: value.into(), ..PutRequest::default() }
}
