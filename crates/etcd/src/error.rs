//! The errors of store requests, and of opening a store.

use std::io;
use std::sync::Arc;

/// The error of a request. Where etcd has the same error, the text is etcd's, because it reaches users of the
/// Kubernetes API.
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
    /// A put that keeps the value or the lease found no existing key.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// Users or roles have changed since the request was authorized.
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
    /// The disk is full, or the process is out of file descriptors. The store is unchanged, and the next
    /// write may succeed.
    #[error("writing to the store's log: no space left on the disk, or too many open files")]
    NoSpace,
    /// The log can no longer be written. Reads still work.
    #[error("the store no longer accepts writes because {doing} failed")]
    Broken {
        doing: Arc<str>,
        #[source]
        source: Arc<io::Error>,
    },
    /// A value of an older revision could not be read back from the log.
    #[error("reading the store's history: {0}")]
    History(Arc<str>),
    /// The request may or may not have been applied.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// An error from an external etcd, with its message.
    #[error("{0}")]
    Remote(Arc<str>),
    /// A [`crate::Transformer`] rejected the write, with this message.
    #[error("{0}")]
    Transformation(Arc<str>),
    /// The leader that took the request lost its leadership. The outcome is unknown, as with
    /// [`Error::Timeout`].
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// This member has been removed from its cluster.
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
    /// The store is standalone, and has no peer transport.
    #[error("this store has no peers: run it as a member of a cluster to add some")]
    Alone,
    /// The writer has stopped, because the process is shutting down.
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
    #[error("the data directory belongs to a cluster member, and cannot be opened as a standalone store")]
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

/// The damage of a log that does not reach its end mark.
pub(crate) const LOST_WRITES: &str = "the log ends here, but later writes were acknowledged";

impl OpenError {
    /// Whether the log's end is lost and the rest can be replayed. Such a store opens, without the lost writes,
    /// once its file [`crate::END_MARK`] is removed.
    pub fn is_lost_end(&self) -> bool {
        matches!(self, OpenError::Damaged { what: LOST_WRITES, .. })
    }
}
