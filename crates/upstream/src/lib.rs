//! `cargo xtask upstream`: follows a release of Kubernetes (docs/dev/upstream.md). It is not part of the program.
//!
//! ```text
//! upstream's repository ──derive──▶ facts, in upstream/1.NN ──tables──▶ what the crates include
//!                                   facts of two versions ──checklist──▶ what needs a person
//! ```
//!
//! **Invariant.** Only [`repository`] reads upstream's files. Tests and builds need nothing but the committed facts.

pub mod checklist;
#[cfg(test)]
mod coverage;
pub mod derive;
pub mod facts;
mod go;
mod proto;
pub mod repository;
pub mod tables;
pub mod vectors;

use std::path::{Path, PathBuf};

/// The version whose tables the program has.
pub const SERVED: facts::Version = facts::Version { minor: 37 };

/// The root of Corten's repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
