//! The crate's one error type: a complete message, and the gRPC code under which it is reported.

use std::fmt::Display;
use std::path::Path;

use tonic::Code;

#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    code: Code,
    message: String,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Error {
        Error { code, message: message.into() }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Error {
        Error::new(Code::Unknown, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Error {
        Error::new(Code::InvalidArgument, message)
    }

    pub(crate) fn wrong_state(message: impl Into<String>) -> Error {
        Error::new(Code::FailedPrecondition, message)
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.code == Code::NotFound
    }
}

/// Says what was being done when an error occurred.
pub(crate) trait Context<T> {
    fn context(self, doing: impl Display) -> Result<T>;
    fn at(self, doing: &str, path: &Path) -> Result<T>;
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn context(self, doing: impl Display) -> Result<T> {
        self.map_err(|error| Error::failed(format!("{doing}: {error}")))
    }

    fn at(self, doing: &str, path: &Path) -> Result<T> {
        self.context(format_args!("{doing} {}", path.display()))
    }
}

impl From<linux::Error> for Error {
    fn from(error: linux::Error) -> Error {
        Error::failed(error.chain())
    }
}

impl From<image_store::Error> for Error {
    fn from(error: image_store::Error) -> Error {
        Error::failed(error.to_string())
    }
}

impl From<Error> for tonic::Status {
    fn from(error: Error) -> tonic::Status {
        tonic::Status::new(error.code, error.message)
    }
}
