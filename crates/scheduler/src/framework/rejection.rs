//! Why a pod is rejected by one plugin.

use std::borrow::Cow;

/// The status code of a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Code {
    /// Removing other pods may resolve it.
    Unschedulable,
    /// Removing other pods cannot resolve it.
    Unresolvable,
    /// The plugin is waiting for an operation that it started.
    Pending,
    /// An error occurred. The pod is retried after a back-off.
    Error,
}

impl Code {
    /// Upstream's name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Code::Unschedulable => "Unschedulable",
            Code::Unresolvable => "UnschedulableAndUnresolvable",
            Code::Pending => "Pending",
            Code::Error => "Error",
        }
    }
}

impl std::fmt::Display for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Why a plugin rejects a pod, on one node or on all. It needs no allocation if there is one static reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub plugin: &'static str,
    pub code: Code,
    reasons: Reasons,
}

type Reason = Cow<'static, str>;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Reasons {
    One(Reason),
    Several(Vec<Reason>),
}

impl Rejection {
    pub fn new(plugin: &'static str, code: Code, reason: impl Into<Reason>) -> Rejection {
        Rejection { plugin, code, reasons: Reasons::One(reason.into()) }
    }

    pub fn unschedulable(plugin: &'static str, reason: impl Into<Reason>) -> Rejection {
        Rejection::new(plugin, Code::Unschedulable, reason)
    }

    pub fn unresolvable(plugin: &'static str, reason: impl Into<Reason>) -> Rejection {
        Rejection::new(plugin, Code::Unresolvable, reason)
    }

    /// A rejection for an internal error.
    pub fn error(plugin: &'static str, reason: impl Into<Reason>) -> Rejection {
        Rejection::new(plugin, Code::Error, reason)
    }

    /// Adds context to an error. Other rejections are unchanged.
    pub(crate) fn during(self, what: &str) -> Rejection {
        if self.code != Code::Error {
            return self;
        }
        Rejection::error(self.plugin, format!("running {what}: {}", self.message()))
    }

    pub fn several(plugin: &'static str, code: Code, reasons: Vec<Reason>) -> Rejection {
        Rejection { plugin, code, reasons: Reasons::Several(reasons) }
    }

    /// Upstream's texts: users and tests match on them.
    pub fn reasons(&self) -> &[Reason] {
        match &self.reasons {
            Reasons::One(reason) => std::slice::from_ref(reason),
            Reasons::Several(reasons) => reasons,
        }
    }

    pub fn message(&self) -> String {
        self.reasons().join(", ")
    }
}
