//! The errors of starting a container, and when the start is retried.

use jiff::{SignedDuration, Timestamp};

/// A failed start is retried after this delay, or when an object that the pod refers to changes.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// The waiting reasons, with upstream's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    InvalidImageName,
    ImageInspectError,
    ErrImageNeverPull,
    ErrImagePull,
    ImagePullBackOff,
    CrashLoopBackOff,
    CreateContainerConfigError,
    CreateContainerError,
    RunContainerError,
    PostStartHookError,
}

impl Reason {
    /// The reason as it appears in a status.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::InvalidImageName => "InvalidImageName",
            Reason::ImageInspectError => "ImageInspectError",
            Reason::ErrImageNeverPull => "ErrImageNeverPull",
            Reason::ErrImagePull => "ErrImagePull",
            Reason::ImagePullBackOff => "ImagePullBackOff",
            Reason::CrashLoopBackOff => "CrashLoopBackOff",
            Reason::CreateContainerConfigError => "CreateContainerConfigError",
            Reason::CreateContainerError => "CreateContainerError",
            Reason::RunContainerError => "RunContainerError",
            Reason::PostStartHookError => "PostStartHookError",
        }
    }

    /// Whether the container had been created when its start failed.
    pub fn leaves_container(self) -> bool {
        matches!(self, Reason::RunContainerError | Reason::PostStartHookError)
    }
}

/// A failed start, as shown in the container's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartError {
    pub reason: Reason,
    pub message: String,
    /// The end of the back-off; `None` for the default delay.
    pub again: Option<Timestamp>,
}

impl StartError {
    pub fn new(reason: Reason, message: impl Into<String>) -> StartError {
        StartError { reason, message: message.into(), again: None }
    }

    /// When to retry.
    pub fn next_try(&self, now: Timestamp) -> Timestamp {
        // After a failed pull, sync again soon, so that the status shows `ImagePullBackOff`.
        let pause =
            if self.reason == Reason::ErrImagePull { SignedDuration::from_secs(1) } else { RETRY_DELAY };
        self.again.unwrap_or_else(|| now.checked_add(pause).unwrap_or(now))
    }
}
