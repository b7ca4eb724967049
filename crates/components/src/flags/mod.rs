//! Flag handling that several components, or a component and `up`, share: Go's flag syntax, upstream's
//! unsupported flags, configuration files, and common groups of flags.

pub(crate) mod component_config;
pub mod emulation;
pub mod eviction;
pub(crate) mod feature_gates;
pub mod go_compat;
pub(crate) mod logging_config;
pub mod parsed;
pub(crate) mod request_header;
pub(crate) mod tls_names;
pub(crate) mod unsupported;
mod upstream_defaults;
pub(crate) mod warnings;
