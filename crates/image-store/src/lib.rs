//! Images for the built-in container runtime: pulls, imports, and root file systems.
//!
//! Start at [`Store`]. [`ImageService`] serves it as the CRI's image service. The nodes of test clusters have
//! their layers in one [`shared`] store.
//!
//! A layer is stored once, unpacked, under its diff ID. It does not depend on the layers below it, so all
//! layers of an image are unpacked in parallel, while they download. `layout.rs` has the files on disk.
//!
//! **Invariants**
//!
//! - A layer counts only once its digests are verified and its files are durable, and an image only once its
//!   layers count and its own record is durable.
//! - A layer is deleted only when no image, root file system, pull or import uses it.
//! - Unpacking opens one path component at a time, and never lets the kernel follow a link.
//! - Removing an image or a root file system needs no free space.

mod blob_directory;
mod catalog;
mod digest;
mod files;
mod image;
mod import;
mod json;
mod layer;
mod layout;
pub mod manifest;
mod pull;
mod reference;
mod registry;
mod rootfs;
mod service;
pub mod shared;
mod store;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use blob_directory::BlobImage;
pub use cri::containerd::Credentials;
pub use digest::Digest;
pub use image::{Image, ImageConfig};
pub use import::names_in_archive;
pub use layer::unpack_layer;
pub use reference::Reference;
pub use registry::Rewrites;
pub use service::ImageService;
pub use shared::{ClusterImages, prune};
pub use store::Store;

/// The settings of a [`Store`].
#[derive(Debug, Clone)]
pub struct Config {
    /// The store's directory, which is created if it is missing. Root file systems are mounted below it, so
    /// a pod with a user namespace needs search permission (`o+x`) on its parents.
    pub root: PathBuf,
    pub snapshotter: Snapshotter,
    /// Directories in the format of containerd's `certs.d`, which are read at each pull.
    pub hosts_dirs: Vec<PathBuf>,
    /// By `host` or `host:port` of a registry or mirror. Used when a pull brings none for that host.
    pub credentials: BTreeMap<String, Credentials>,
    /// Names of images that the kubelet must not collect.
    pub pinned: Vec<String>,
    pub limits: Limits,
    /// For a node of a test cluster: the directory that has the [`shared`] store and its socket.
    pub shared_images: Option<PathBuf>,
}

impl Config {
    /// The defaults for a store in `root`.
    pub fn new(root: impl Into<PathBuf>) -> Config {
        Config {
            root: root.into(),
            snapshotter: Snapshotter::Auto,
            hosts_dirs: Vec::new(),
            credentials: BTreeMap::new(),
            pinned: Vec::new(),
            limits: Limits::default(),
            shared_images: None,
        }
    }
}

/// How layers become a root file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Snapshotter {
    /// The one that holds the store's images. For an empty store, overlayfs if a test mount works.
    #[serde(skip)]
    Auto,
    Overlay,
    /// overlayfs with `userxattr` (Linux 5.11), for the [`shared`] store of a user without root.
    #[serde(rename = "overlay-userxattr")]
    UserOverlay,
    /// Each container gets a copy of its image.
    Copy,
}

impl Snapshotter {
    /// The full name of one of overlayfs's extended attributes.
    fn overlay_xattr(self, name: &str) -> String {
        let namespace = if self == Snapshotter::UserOverlay { "user" } else { "trusted" };
        format!("{namespace}.overlay.{name}")
    }
}

/// Bounds on what a registry or an archive can make the store do.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The size of one layer, both compressed and uncompressed.
    pub layer_bytes: u64,
    /// The files, directories and links of one layer.
    pub layer_files: u64,
    /// The size of an image archive, uncompressed.
    pub archive_bytes: u64,
    /// The memory that a zstd layer may ask for. An archive may ask for four times as much.
    pub zstd_window_bytes: u64,
    /// How long a registry may be silent.
    pub stall_timeout: Duration,
    /// The wait after the first attempt at a download that brought nothing. It doubles with each further one.
    pub retry_delay: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            layer_bytes: 128 << 30,
            layer_files: 2_000_000,
            archive_bytes: 512 << 30,
            zstd_window_bytes: 4 * linux::memory::buffer_limit(128 << 20) as u64,
            stall_timeout: Duration::from_secs(60),
            retry_delay: Duration::from_millis(500),
        }
    }
}

/// How [`Store::mount_rootfs`] mounts an image.
#[derive(Debug, Clone, Default)]
pub struct RootfsOptions {
    /// For image volumes.
    pub read_only: bool,
    pub user_namespace: Option<UserNamespace>,
    /// The SELinux label of all files.
    pub selinux_label: Option<linux::selinux::Label>,
}

/// The user namespace in which the files must have the image's owners.
#[derive(Debug, Clone)]
pub struct UserNamespace {
    pub uids: Vec<cri::v1::IdMapping>,
    pub gids: Vec<cri::v1::IdMapping>,
    /// A namespace with these mappings.
    pub fd: Arc<OwnedFd>,
}

/// Disk space in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub bytes: u64,
    pub inodes: u64,
}

/// Each message is complete, with its cause. `tonic::Status::from` gives the CRI's code.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An image name or a key is malformed.
    #[error("{0}")]
    InvalidArgument(String),
    #[error("{0}")]
    NotFound(String),
    /// A manifest, layer or archive is malformed, unsupported, or not what its digest says.
    #[error("{0}")]
    Content(String),
    /// One of the [`Limits`] is exceeded.
    #[error("{0}")]
    Limit(String),
    /// A registry refuses the request.
    #[error("{0}")]
    Refused(String),
    /// A registry cannot be reached, or fails.
    #[error("{0}")]
    Unavailable(String),
    /// The store's directory or a `hosts.toml` cannot be used as it is.
    #[error("{0}")]
    Config(String),
    #[error("{doing}: {error}")]
    Io { doing: String, error: io::Error },
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// For `map_err`.
    fn io<E: Into<io::Error>>(doing: &str, path: &Path) -> impl FnOnce(E) -> Error {
        move |error| Error::Io { doing: format!("{doing} {}", path.display()), error: error.into() }
    }

    /// Puts `context` before the message.
    fn context(mut self, context: impl std::fmt::Display) -> Error {
        let (Error::InvalidArgument(text)
        | Error::NotFound(text)
        | Error::Content(text)
        | Error::Limit(text)
        | Error::Refused(text)
        | Error::Unavailable(text)
        | Error::Config(text)
        | Error::Io { doing: text, .. }) = &mut self;
        *text = format!("{context}: {text}");
        self
    }

    fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Error::Io { error, .. } if matches!(error.kind(), StorageFull | QuotaExceeded))
    }
}

impl From<linux::Error> for Error {
    fn from(error: linux::Error) -> Error {
        let cause = error.errno().map_or_else(|| error.kind().into(), io::Error::from_raw_os_error);
        Error::Io { doing: error.to_string(), error: cause }
    }
}

impl From<Error> for tonic::Status {
    fn from(error: Error) -> tonic::Status {
        let code = match error {
            Error::InvalidArgument(_) => tonic::Code::InvalidArgument,
            Error::NotFound(_) => tonic::Code::NotFound,
            _ => tonic::Code::Unknown,
        };
        tonic::Status::new(code, error.to_string())
    }
}
