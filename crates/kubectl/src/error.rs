//! Errors, and how upstream prints them (`cmdutil.CheckErr`).

use std::fmt;

use apimachinery::status::{Status, reason};

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug)]
pub enum Error {
    /// Printed after `error: `.
    Message(String),
    /// The server's response to a failed request.
    Status(Box<Status>),
    /// The request got no response.
    Connection { host: String, cause: String, refused: bool },
    /// The problems of an invalid kubeconfig.
    Configuration(Vec<String>),
    /// At least two errors; see [`Error::aggregate`].
    Aggregate(Vec<Error>),
    /// Printed as it is, unless it is empty.
    Exit { code: u8, message: String },
}

/// An [`Error::Message`] from a format string.
macro_rules! error {
    ($($format:tt)*) => { $crate::error::Error::Message(format!($($format)*)) };
}

/// Returns an [`Error::Message`].
macro_rules! fail {
    ($($format:tt)*) => { return Err($crate::error::Error::Message(format!($($format)*))) };
}

pub(crate) use {error, fail};

impl Error {
    /// Exits with this code, and prints nothing.
    pub fn silent(code: u8) -> Error {
        Error::Exit { code, message: String::new() }
    }

    /// `Ok` without errors, the error itself if there is one, and otherwise a flat aggregate.
    pub fn aggregate(errors: impl IntoIterator<Item = Error>) -> Result<()> {
        let mut flat: Vec<Error> = errors.into_iter().flat_map(Error::into_list).collect();
        match flat.len() {
            0 => Ok(()),
            1 => Err(flat.remove(0)),
            _ => Err(Error::Aggregate(flat)),
        }
    }

    /// The members of an aggregate, or else the error itself.
    pub fn into_list(self) -> Vec<Error> {
        match self {
            Error::Aggregate(errors) => errors,
            error => vec![error],
        }
    }

    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Status(status) => Some(status),
            _ => None,
        }
    }

    /// Whether the server responded with this reason, one of [`reason`].
    pub fn has_reason(&self, reason: &str) -> bool {
        self.status().is_some_and(|status| status.reason == reason)
    }

    pub fn is_not_found(&self) -> bool {
        self.has_reason(reason::NOT_FOUND)
    }

    /// Prefixes `error when VERB "SOURCE": `, unless `source` is empty. A status stays a status.
    pub fn with_source(self, verb: &str, source: &str) -> Error {
        if source.is_empty() {
            return self;
        }
        let message = format!("error when {verb} {}: {self}", go_compat::quote(source));
        match self {
            Error::Status(status) => Error::Status(Box::new(Status { message, ..*status })),
            _ => Error::Message(message),
        }
    }

    /// Prints a message without `error: `, as upstream does for some types of error.
    pub fn without_prefix(self) -> Error {
        match self {
            Error::Message(message) => Error::Exit { code: 1, message },
            error => error,
        }
    }

    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Exit { code, .. } => *code,
            _ => 1,
        }
    }

    /// The text for standard error when the program ends with this error.
    pub fn report(&self) -> String {
        match self {
            Error::Exit { message, .. } => message.clone(),
            Error::Status(status) if status.reason == reason::INVALID => invalid_report(status),
            Error::Configuration(problems) => bullet_list("Error in configuration: ", problems),
            Error::Aggregate(errors) => errors.iter().map(|error| error.line() + "\n").collect(),
            Error::Message(message) if !message.starts_with("error: ") => format!("error: {message}"),
            _ => self.line(),
        }
    }

    /// The text as one of several errors (`StandardErrorMessage`).
    pub fn line(&self) -> String {
        match self {
            Error::Status(status) => match &*status.reason {
                reason::UNAUTHORIZED => format!("error: You must be logged in to the server ({self})"),
                "" => format!("Error from server: {self}"),
                reason => format!("Error from server ({reason}): {self}"),
            },
            Error::Connection { host, refused: true, .. } => format!(
                "The connection to the server {host} was refused - did you specify the right host or port?"
            ),
            Error::Connection { cause, .. } => format!("Unable to connect to the server: {cause}"),
            _ => self.to_string(),
        }
    }
}

fn invalid_report(status: &Status) -> String {
    let details = status.details.clone().unwrap_or_default();
    let mut heading = "The request is invalid".to_owned();
    if !details.kind.is_empty() || !details.name.is_empty() {
        heading = format!("The {} {} is invalid", details.kind, go_compat::quote(&details.name));
    } else if !status.message.is_empty() && details.causes.is_empty() {
        heading = format!("{heading}: {}", status.message);
    }
    let causes = distinct(details.causes.iter().map(|cause| format!("{}: {}", cause.field, cause.message)));
    if causes.is_empty() { heading } else { bullet_list(&format!("{heading}: "), &causes) }
}

fn bullet_list(heading: &str, lines: &[String]) -> String {
    match lines {
        [line] => format!("{heading}{line}"),
        _ => lines.iter().fold(heading.to_owned(), |text, line| format!("{text}\n* {line}")),
    }
}

fn distinct(messages: impl Iterator<Item = String>) -> Vec<String> {
    messages.collect::<indexmap::IndexSet<_>>().into_iter().collect()
}

fn bracketed(messages: &[String]) -> String {
    match messages {
        [message] => message.clone(),
        _ => format!("[{}]", messages.join(", ")),
    }
}

/// What Go's `%v` prints for the error.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Message(message) | Error::Exit { message, .. } => f.write_str(message),
            Error::Status(status) => f.write_str(&status.message),
            Error::Connection { cause, .. } => f.write_str(cause),
            Error::Configuration(problems) => write!(f, "invalid configuration: {}", bracketed(problems)),
            Error::Aggregate(errors) => {
                f.write_str(&bracketed(&distinct(errors.iter().map(Error::to_string))))
            }
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        Error::Status(Box::new(status))
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::Message(os_message(&error))
    }
}

impl From<kubeconfig::replace::PathError> for Error {
    fn from(error: kubeconfig::replace::PathError) -> Error {
        path_error(error.operation, &error.path, &error.source)
    }
}

/// An operating system error in Go's words: `no such file or directory`.
pub fn os_message(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error ") {
        Some((message, _)) => message.to_lowercase(),
        None => text,
    }
}

/// Go's `*fs.PathError`: `open x: no such file or directory`.
pub fn path_error(operation: &str, path: impl AsRef<std::path::Path>, error: &std::io::Error) -> Error {
    error!("{operation} {}: {}", path.as_ref().display(), os_message(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(fields: tree::Value) -> Error {
        tree::from_value::<Status>(fields).unwrap().into()
    }

    #[test]
    fn errors_are_reported_as_upstream_reports_them() {
        let not_found = status(tree::json!({"reason": "NotFound", "message": "gone"}));
        let cause = |field: &str| tree::json!({"field": field, "message": "bad"});
        let invalid = |causes: tree::Value| {
            status(
                tree::json!({"reason": "Invalid", "details": {"kind": "Pod", "name": "a", "causes": causes}}),
            )
        };
        for (error, expected) in [
            (error!("no"), "error: no"),
            (error!("error: no"), "error: no"),
            (not_found.clone(), "Error from server (NotFound): gone"),
            (
                not_found.clone().with_source("creating", "a.yaml"),
                "Error from server (NotFound): error when creating \"a.yaml\": gone",
            ),
            (invalid(tree::json!([cause("x"), cause("x")])), "The Pod \"a\" is invalid: x: bad"),
            (
                invalid(tree::json!([cause("x"), cause("y")])),
                "The Pod \"a\" is invalid: \n* x: bad\n* y: bad",
            ),
            (
                Error::aggregate([error!("no"), not_found]).unwrap_err(),
                "no\nError from server (NotFound): gone\n",
            ),
        ] {
            assert_eq!(error.report(), expected);
        }
    }
}
