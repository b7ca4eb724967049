//! The error type of a sync.

/// Why a sync failed and must be retried.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request failed.
    #[error("{doing}")]
    Client {
        /// The operation that failed.
        doing: String,
        /// Why it failed.
        source: client::Error,
    },
    /// A precondition does not hold yet, but is expected to.
    #[error("{0}")]
    NotYet(String),
    /// The informer's store does not show a write yet. The retry follows within milliseconds.
    #[error("the informer cache has not caught up with a write: {0}")]
    Behind(String),
    /// Another client must act first, which may take long or never happen. This is not worth a warning.
    #[error("{0}")]
    Expected(String),
}

/// The result of a sync.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Adds a description of the operation to a request's error.
pub(crate) trait ErrorContext<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T>;
}

impl<T> ErrorContext<T> for client::Result<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|source| Error::Client { doing: what(), source })
    }
}

impl Error {
    /// The underlying client error, if any.
    pub fn client(&self) -> Option<&client::Error> {
        match self {
            Error::Client { source, .. } => Some(source),
            Error::NotYet(_) | Error::Behind(_) | Error::Expected(_) => None,
        }
    }

    /// The message with its causes, for a log line.
    pub fn chain(&self) -> String {
        match self {
            Error::Client { doing, source } => format!("{doing}: {}", source.chain()),
            other => other.to_string(),
        }
    }

    /// Only the causes, if there are any. For messages that already describe the operation.
    pub(crate) fn cause(&self) -> String {
        self.client().map_or_else(|| self.to_string(), |error| error.chain())
    }

    /// Whether this is an ordinary race, which a retry resolves and which is not worth a warning.
    pub fn is_race(&self) -> bool {
        self.is_conflict() || matches!(self, Error::Behind(_) | Error::Expected(_))
    }

    /// Whether this is a write conflict.
    pub fn is_conflict(&self) -> bool {
        self.client().is_some_and(|error| error.is_conflict())
    }
}
