//! Builds container images as files, without a registry or a daemon.
//!
//! Start at [`Image`]: it collects files and writes a docker-archive, which containerd imports. [`pause`]
//! builds the pause image, which holds a pod's namespaces open. [`program`] adds a host program with its
//! shared libraries, which is how the sample application and the tests get images of real programs.
//! [`components`] builds the image of Corten's own components for kubeadm. [`compression`] decompresses
//! layers and archives.
//!
//! This crate does not pull, push or unpack images.

pub mod archive;
pub mod components;
pub mod compression;
pub mod pause;
pub mod program;

pub use archive::Image;
pub use pause::pause;

/// An error in building an image.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("reading {path} for an image")]
    Read { path: String, source: std::io::Error },
    #[error("writing the image archive {path}")]
    Write { path: String, source: std::io::Error },
    #[error("listing the shared libraries of {program}: {detail}")]
    Libraries { program: String, detail: String },
    #[error("no pause program for the {0} architecture is built in: name an image with --pause-image")]
    Architecture(String),
}
