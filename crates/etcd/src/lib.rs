//! The store: etcd's data model in one process. It has revisions, reads at older revisions, transactions with
//! compares, leases, watches from a revision, and compaction. On disk it is a group-committed, checksummed
//! log with streamed snapshots.
//!
//! Start with [`Store`], a cheap handle, and [`Writer`], a blocking state machine on the one thread that owns
//! the disk. A request goes `Store` → queue → `mvcc::sequence` (the state machine) → `log`, and then becomes
//! visible: first in the view that readers load, then to watchers, then in the response. `disk` has the real
//! files, and a simulated disk that loses unsynced writes.
//!
//! **Invariants.** No reader, watcher or client sees a revision before its batch is durable, except that of a
//! [renewal](Store::renew) in a store that is configured for them. A transaction compares against the sequenced
//! state, which may not be visible yet. After a crash, no revision that was visible is issued again. A failed sync
//! is never retried.
//!
//! The crate knows nothing of Kubernetes: keys and values are bytes. [`raft`] replicates a store, [`server`]
//! serves it, and [`mirror`] provides one over an external etcd. A handle can have a [`Transformer`], which
//! is how encryption at rest works. An [`Index`] serves selective lists and watches.
//! The store reads no clock, starts no threads and draws no random numbers:
//! the caller supplies all three. `etcdctl` and `etcdutl` are in the crate `etcd-cli`.
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Instant;
//!
//! use etcd::disk::RealDisk;
//! use etcd::{Config, Put, Range, Store};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let directory = tempfile::tempdir()?;
//! let (store, writer) = Store::open(Config::default(), Arc::new(RealDisk::new(directory.path())))?;
//! let start = Instant::now();
//! std::thread::spawn(move || writer.run(|| start.elapsed()));
//!
//! let first = store.put(Put::new("/color", "red")).await?.revision;
//! assert!(store.put_if(Put::new("/color", "green"), first).await?.is_ok());
//! // The key has changed since that revision.
//! assert!(store.put_if(Put::new("/color", "blue"), first).await?.is_err());
//!
//! assert_eq!(store.get(b"/color").unwrap().value, "green");
//! assert_eq!(store.range(&Range::key("/color").revision(first))?.kvs[0].value, "red");
//! # Ok(())
//! # }
//! ```

mod backup;
pub mod bbolt;
pub mod boxed_stream;
pub mod client;
pub mod disk;
mod error;
pub mod go;
mod hash;
mod index;
mod kv;
mod lease;
mod log;
mod member;
pub mod mirror;
mod mvcc;
mod populate;
pub mod proto;
mod queue;
pub mod raft;
mod random;
pub mod recipes;
mod renewals;
mod replay;
pub mod server;
pub mod settings;
mod snapshot;
mod store;
mod sync;
mod transform;
mod txn;
mod upkeep;
pub mod v2;
mod watch;
mod writer;

pub use backup::{Backup, restore};
pub use error::{Error, OpenError};
pub use index::{Index, Term};
pub use kv::{DerivedCache, KeyRange, KeyValue};
pub use lease::{LeaseGrantResponse, LeaseTimeToLiveResponse, MAX_TTL};
pub use log::end_mark::END_MARK;
pub use log::quarantine::{QUARANTINE_DIR, quarantine_store};
pub use member::{Member, MemberChange, Status, validate_member_url};
pub use populate::populate;
pub use queue::urgently;
pub use replay::{ReplayError, replay_upstream_requests};
pub use settings::SettingsChange;
pub use store::{Config, Hash, Store};
pub use transform::Transformer;
pub use txn::{
    Compare, DeleteResponse, KeptFields, Op, OpResponse, Put, PutResponse, Range, RangeResponse, Relation,
    SelectResponse, Target, Txn, TxnResponse,
};
pub use watch::{Batch, Event, EventKind, Watch, WatchStream};
pub use writer::{Step, Writer};
