//! Why a pod is rejected: by one plugin on one node, and summarized over all nodes.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::node::NodeId;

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

/// Upstream's names.
impl std::fmt::Display for Code {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Code::Unschedulable => "Unschedulable",
            Code::Unresolvable => "UnschedulableAndUnresolvable",
            Code::Pending => "Pending",
            Code::Error => "Error",
        })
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

/// Why a pod fits no node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// How many nodes there are.
    pub nodes: usize,
    /// Set if PreFilter rejected the pod, which then applies to all nodes.
    pub pre_filter: Option<Rejection>,
    /// The distinct rejections. [`Diagnosis::nodes_refused`] maps nodes to them.
    rejections: Vec<Rejection>,
    refused: Vec<(NodeId, u16)>,
    /// The message from PostFilter.
    pub post_filter: String,
    /// PreFilter plugins that narrowed the candidates to nodes that then rejected the pod.
    pub narrowed: BTreeSet<&'static str>,
}

impl Diagnosis {
    pub fn new(nodes: usize) -> Diagnosis {
        Diagnosis { nodes, ..Diagnosis::default() }
    }

    pub fn add(&mut self, node: NodeId, rejection: &Rejection) {
        let at = self.rejections.iter().position(|known| known == rejection).unwrap_or_else(|| {
            self.rejections.push(rejection.clone());
            self.rejections.len() - 1
        });
        self.refused.push((node, u16::try_from(at).unwrap_or(u16::MAX)));
    }

    /// The nodes that rejected the pod, each with its rejection.
    pub fn nodes_refused(&self) -> impl Iterator<Item = (NodeId, &Rejection)> {
        self.refused.iter().filter_map(|(node, at)| Some((*node, self.rejections.get(usize::from(*at))?)))
    }

    /// Whether there was no node to evaluate.
    pub fn is_empty(&self) -> bool {
        self.nodes == 0
    }

    /// The plugins that rejected the pod. A retry is useful only after an event for one of them.
    pub fn plugins(&self) -> BTreeSet<&'static str> {
        self.of(|code| code != Code::Pending).chain(self.narrowed.iter().copied()).collect()
    }

    /// The plugins that are waiting for an operation that they started.
    pub fn pending(&self) -> BTreeSet<&'static str> {
        self.of(|code| code == Code::Pending).collect()
    }

    fn of(&self, which: impl Fn(Code) -> bool) -> impl Iterator<Item = &'static str> {
        let all = self.rejections.iter().chain(&self.pre_filter);
        all.filter(move |rejection| which(rejection.code)).map(|rejection| rejection.plugin)
    }
}

/// Upstream's `FitError`: tools and people read this in events.
impl std::fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        write!(f, "0/{} nodes are available:", self.nodes)?;
        if let Some(rejection) = &self.pre_filter {
            write!(f, " {}.", rejection.message())?;
        } else {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            for (_, rejection) in self.nodes_refused() {
                rejection.reasons().iter().for_each(|reason| *counts.entry(reason).or_default() += 1);
            }
            let absent = self.nodes.saturating_sub(self.refused.len());
            let plugins = Vec::from_iter(self.narrowed.iter().copied()).join(" ");
            let narrowed = format!("node(s) didn't satisfy plugin(s) [{plugins}]");
            if absent > 0 && !self.narrowed.is_empty() {
                *counts.entry(&narrowed).or_default() += absent;
            }
            let mut reasons: Vec<String> =
                counts.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
            reasons.sort();
            if !reasons.is_empty() {
                write!(f, " {}.", reasons.join(", "))?;
            }
        }
        if self.post_filter.is_empty() { Ok(()) } else { write!(f, " {}", self.post_filter) }
    }
}
