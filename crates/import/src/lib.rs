//! `corten import`: takes over the k3s or the kubeadm node of a machine. docs/decisions/0041-import.md has the design.
//!
//! [`Plan::of`] only reads. `k3s` or `kubeadm` find the old files and translate the settings. On the first server they
//! also load the datastore into `objects`, and edit those. [`Plan::apply`] then writes a data directory that is ready
//! to start.
//!
//! **Invariants**
//!
//! - Whatever can be refused is refused before the first write.
//! - The old files do not change, except for the volumes of `--move-volumes` and the kubelet's folder.
//!   Both are renamed last.
//! - Until an import has finished, nothing starts in its data directory, and it can be repeated.

mod apply;
mod cluster;
mod config;
mod datastore;
mod draft;
mod files;
mod host;
mod images;
mod joining;
mod journal;
mod k3s;
mod keys;
mod kubeadm;
mod objects;
mod old_kubelet;
mod options;
mod plan;
mod report;
mod space;
mod validation;
mod volumes;

pub use journal::refuse_unfinished;
pub use options::{Options, Source};
pub use plan::Plan;
