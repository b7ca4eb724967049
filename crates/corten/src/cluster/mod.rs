//! What a cluster on this machine consists of: its directory, its ranges, what it needs, its kubeconfig.

pub mod address;
pub mod contents;
pub mod directory;
pub mod invitation;
pub mod kubeconfig;
pub mod options;
pub mod preflight;
pub mod problems;
pub mod ranges;
pub mod reserve;
pub mod routing;
pub mod settings;

pub use directory::Directory;
