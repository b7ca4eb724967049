//! The cluster's own certificates: made at the first start, renewed long before they run out, never by restart.
//!
//! [`issue`] makes them, [`plan`] says which are due, [`Store`] keeps them as files (keys 0600), and [`rotate`]
//! renews them while the process runs and hands new ones to whoever serves or dials with them. A node whose control
//! plane is elsewhere has no authority to sign with: it asks the API server for its own ([`requested`]), and for the authority's when
//! that is renewed ([`trusted`]).
//!
//! Layout under `D/pki`, with kubeadm's names: `ca`, `apiserver`, `apiserver-kubelet-client`, `kubelet`, `admin`,
//! `front-proxy-ca` and `front-proxy-client`, each as `.crt` and `.key`; `sa.key` and `sa.pub` sign and verify service
//! account tokens. What the front proxy's authority signs may say who asks, so nobody else trusts it.

pub mod issue;
pub mod plan;
pub mod requested;
pub mod rotate;
pub mod store;
pub mod tls;
pub mod trusted;

use std::path::Path;

use controllers::AuthorityFiles;

pub use issue::Pair;
pub use store::Store;

/// An authority in two files, for the controllers that sign with it.
pub fn authority_files(certificate: &Path, key: &Path) -> AuthorityFiles {
    let files = [certificate.to_owned(), key.to_owned()];
    AuthorityFiles::new(move || Ok([std::fs::read(&files[0])?, std::fs::read(&files[1])?]))
}
