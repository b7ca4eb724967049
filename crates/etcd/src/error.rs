//! The ways a request to the store, or opening it, can fail.

use std::io;
use std::sync::Arc;

/// Why a request was not served. Where etcd has the same error, the text is etcd's, because it reaches users
/// of the Kubernetes API.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted {
        /// The oldest revision that can still be read.
        compact_revision: i64,
    },
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision { revision: i64 },
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// A put that keeps the value or the lease found none to keep.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// Who may do what has changed since the request was checked.
    #[error("etcdserver: revision of auth store is old")]
    AuthOldRevision,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    #[error("etcdserver: request is too large")]
    TooLarge,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The disk had no room for the write, or the process no descriptor; the store is as before, and the next write may succeed.
    #[error("writing to the store's log: no space left on the disk, or too many open files")]
    NoSpace,
    /// The log cannot be written any more; what was read before can still be read.
    #[error("the store accepts no writes any more since {doing} failed")]
    Broken {
        doing: Arc<str>,
        #[source]
        source: Arc<io::Error>,
    },
    /// A value of an older revision could not be read back from the log.
    #[error("reading the store's history: {0}")]
    History(Arc<str>),
    /// Whether it was done shows later.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// What a store elsewhere has answered, in its words.
    #[error("{0}")]
    Remote(Arc<str>),
    /// What a [`crate::Transformer`] has against a write, in its words.
    #[error("{0}")]
    Transformation(Arc<str>),
    /// As [`Error::Timeout`]: the leader that had it leads no more.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// This member is not in its cluster any more.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    /// The store belongs to one process, and has no way to other members.
    #[error("this store has no peers: run it as a member of a cluster to add some")]
    Alone,
    /// The writer has ended, because the process is stopping.
    #[error("the store has been stopped")]
    Stopped,
}

/// Why a data directory could not be opened. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the data directory is in use by another process")]
    Locked,
    #[error("the data directory holds format version {found}, this build reads version {expected}")]
    Version { found: u32, expected: u32 },
    #[error("the directory is not a data directory of this store: it holds {found:?}")]
    Foreign { found: String },
    #[error("the data directory is that of a member of a cluster, and can only be opened as such")]
    Replicated,
    #[error("the data directory holds a store of its own, which cannot become part of this cluster")]
    NotEmpty,
    #[error("{file} is damaged at byte {offset}: {what}")]
    Damaged { file: String, offset: u64, what: &'static str },
    #[error("{doing}")]
    Io {
        doing: String,
        #[source]
        source: io::Error,
    },
}
