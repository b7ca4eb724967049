//! The cluster's own certificates. They are created at the first start, and renewed long before they expire,
//! without a restart.
//!
//! The crate [`pki`] issues and stores them. [`rotate`] renews them at run time and hands them to the servers
//! and clients that use them. A joined node has no CA key: it requests its certificates from the API server
//! ([`csr`]), and fetches the CA certificate when that is renewed ([`ca_refresh`]).
//!
//! `D/pki` uses kubeadm's names: `ca`, `apiserver`, `apiserver-kubelet-client`, `kubelet`, `admin`,
//! `front-proxy-ca` and `front-proxy-client`, each as `.crt` and `.key`. `sa.key` and `sa.pub` sign and
//! verify service account tokens. A certificate from the front proxy CA may assert any user, so that CA is
//! trusted for nothing else.

pub mod ca_refresh;
pub mod csr;
pub mod discovery;
pub mod metrics;
pub mod rotate;

use std::path::Path;

use controllers::AuthorityFiles;

/// A CA's certificate and key files, for the controllers that sign with it.
pub fn authority_files(certificate: &Path, key: &Path) -> AuthorityFiles {
    let files = [certificate.to_owned(), key.to_owned()];
    AuthorityFiles::new(move || Ok([std::fs::read(&files[0])?, std::fs::read(&files[1])?]))
}
