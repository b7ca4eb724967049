//! etcd's command-line tools, with upstream's commands, flags, output and exit codes.
//!
//! | module | tool |
//! | --- | --- |
//! | [`ctl`] | `etcdctl`, the client of the v3 API |
//! | [`ctl_v2`] | `etcdctl` with `ETCDCTL_API=2`, the client of the v2 API |
//! | [`utl`] | `etcdutl`, for snapshot files and the data directories of stopped members |
//!
//! The gRPC client, the store and the file formats are in the `etcd` crate.

pub mod ctl;
pub mod ctl_v2;
mod go;
pub mod utl;
