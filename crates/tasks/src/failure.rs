//! The ways in which a task ends.

use std::any::Any;
use std::error::Error;
use std::fmt;

type BoxError = Box<dyn Error + Send + Sync>;

/// What a task returns to say that it has no more work, for example because its feature is off.
#[derive(Clone, Copy, Debug)]
pub struct Finished;

/// What a task may return. Before shutdown, anything but [`Finished`] is a failure.
pub trait Exit {
    #[doc(hidden)]
    fn into_result(self) -> Result<Finished, Cause>;
}

impl Exit for Finished {
    fn into_result(self) -> Result<Finished, Cause> {
        Ok(self)
    }
}

impl Exit for () {
    fn into_result(self) -> Result<Finished, Cause> {
        Err(Cause::EarlyEnd)
    }
}

/// For an endless loop, whose type `!` has no stable name.
impl Exit for <fn() -> ! as Function>::Output {
    fn into_result(self) -> Result<Finished, Cause> {
        self
    }
}

pub trait Function {
    type Output;
}

impl<T> Function for fn() -> T {
    type Output = T;
}

impl<T: Exit, E: Into<BoxError>> Exit for Result<T, E> {
    fn into_result(self) -> Result<Finished, Cause> {
        self.map_err(|error| Cause::Error(error.into()))?.into_result()
    }
}

#[derive(Debug)]
pub enum Cause {
    Panic(String),
    EarlyEnd,
    Error(BoxError),
}

impl Cause {
    pub(crate) fn of_panic(payload: Box<dyn Any + Send>) -> Cause {
        let text = payload.downcast_ref::<&str>().copied();
        let text = text.or(payload.downcast_ref::<String>().map(String::as_str));
        Cause::Panic(text.unwrap_or("no message").to_owned())
    }
}

/// Which task has failed, and how.
#[derive(Debug)]
pub struct Failure {
    task: String,
    cause: Cause,
}

impl Failure {
    pub(crate) fn new(task: String, cause: Cause) -> Failure {
        Failure { task, cause }
    }

    pub(crate) fn is_panic(&self) -> bool {
        matches!(self.cause, Cause::Panic(_))
    }

    /// The message, followed by those of its sources.
    pub(crate) fn chain(&self) -> String {
        let errors = std::iter::successors(Some(self as &dyn Error), |&error| error.source());
        errors.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Cause::Panic(message) => write!(f, "task {} panicked: {message}", self.task),
            Cause::EarlyEnd => write!(f, "task {} ended before shutdown", self.task),
            Cause::Error(_) => write!(f, "task {} failed", self.task),
        }
    }
}

impl Error for Failure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match &self.cause {
            Cause::Error(error) => Some(&**error),
            Cause::Panic(_) | Cause::EarlyEnd => None,
        }
    }
}
