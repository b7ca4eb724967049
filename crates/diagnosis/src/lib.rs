//! The engine of `corten why`: follows an unhealthy object to the cause, and names the smallest fix.
//!
//! [`diagnose`] alternates two steps. The pure one, `analysis::analyze`, applies the `rules` to a snapshot, and
//! returns a [`Report`] and the reads that the rules missed. `gather` makes those requests and adds the
//! responses to the snapshot. When no read is missing, the report is final. So only what the rules follow is
//! read, and a request that fails becomes a line of [`Report::unknown`] only if it mattered.
//!
//! [`LocalNode::diagnose`] explains a node that is cut off from the API, from what its own machine sees.
//!
//! **Invariants.**
//! - The values of Secrets and ConfigMaps are dropped as they arrive, except for the [`backup_record`].
//! - A report's text has no control characters, and each word of its commands is quoted for a shell.
//! - Nothing is written, watched or spawned.

mod analysis;
pub mod backup_record;
mod fields;
mod gather;
mod listing;
mod local_node;
mod report;
mod resource;
mod rules;
mod snapshot;
#[cfg(test)]
mod tests;
mod text;
mod trend;
mod typos;
mod view;

use std::sync::Arc;

use apimachinery::clock::{Clock, Entropy};
use client::{ApiResource, Client};
use futures::future::BoxFuture;

pub use local_node::{LocalNode, ServerResponse};
pub use report::{Cause, Fix, Link, ObjectRef, Problem, Report, Severity};
pub use rules::{MOVING_FROM_BACKUP, MOVING_TO};

/// What to diagnose.
#[derive(Clone, Debug)]
pub enum Scope {
    /// One object. The namespace is ignored if the resource has none.
    Object { resource: ApiResource, namespace: String, name: String },
    /// Everything that is unhealthy in these namespaces. Empty: in the whole cluster.
    Namespaces(Vec<String>),
    /// A connection from a pod to a Service's port, which is a name or a number.
    Connection { from_namespace: String, pod: String, to_namespace: String, service: String, port: String },
}

/// Why there is no report.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An object that the scope names does not exist.
    #[error("{0}")]
    NotFound(String),
    /// An object that the scope names cannot be read.
    #[error("{0}")]
    Unreadable(String),
    /// The API server does not respond, or rejects the credentials.
    #[error("reading the cluster: {0}")]
    Cluster(String),
}

/// Reads what the scope needs with the client's permissions, and diagnoses it.
pub fn diagnose(
    client: Client,
    scope: Scope,
    clock: Arc<dyn Clock>,
    _entropy: Arc<dyn Entropy>,
) -> BoxFuture<'static, Result<Report, Error>> {
    Box::pin(gather::run(client, scope, clock))
}
