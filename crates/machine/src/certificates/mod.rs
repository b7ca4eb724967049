//! The cluster's own certificates. They are created at the first start, and renewed long before they expire,
//! without a restart.
//!
//! The crate [`pki`] issues and stores them. [`rotate`] renews them at run time and hands them to the servers
//! and clients that use them. A joined node has no CA key: it requests its certificates from the API server
//! (`components::certificates::csr`), and fetches the CA certificate when that is renewed (`membership::ca_refresh`).
//! [`succession`] replaces keys, and [`expiry`] warns of a CA that cannot be renewed.
//!
//! `D/pki` uses kubeadm's names: `ca`, `apiserver`, `apiserver-kubelet-client`, `kubelet`, `admin`,
//! `front-proxy-ca` and `front-proxy-client`, each as `.crt` and `.key`. `sa.key` and `sa.pub` sign and
//! verify service account tokens. A certificate from the front proxy CA may assert any user, so that CA is
//! trusted for nothing else.

pub mod expiry;
pub mod rotate;
pub mod succession;
pub mod worker;

/// The name by which nodes verify an API server, whatever its address. Every server's certificate has it, and
/// no node gets a certificate for it.
pub const API_SERVER_NAME: &str = "kubernetes.default.svc";

/// The gauge of each certificate on a node, with the labels `issuer`, `name` and `subject`.
pub const EXPIRATION_METRIC: &str = "corten_certificate_expiration_timestamp_seconds";
