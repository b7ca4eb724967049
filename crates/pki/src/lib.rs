//! A small public key infrastructure: CAs and certificates in kubeadm's layout. It knows no Kubernetes API.
//!
//! [`issue`] creates CAs and certificates, [`plan`] decides when one must be reissued, and [`store`] keeps
//! them as files, written atomically by [`mod@file`]. [`identity`] hands them to rustls in a form that can be
//! replaced at run time. [`layout`] names the certificates of a control plane. [`encoding`] reads a
//! user's own CA, [`bundle`] reads files with several CAs, and [`inventory`] lists a directory. The current time is
//! always an argument.

pub mod bundle;
pub mod encoding;
pub mod file;
pub mod identity;
pub mod inventory;
pub mod issue;
pub mod layout;
pub mod plan;
mod resign;
pub mod store;
