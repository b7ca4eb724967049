//! Certificates that a component requests, renews or signs.

pub mod csr;
pub mod metrics;

use std::path::Path;

use controllers::AuthorityFiles;

/// A CA's certificate and key files, for the controllers that sign with it.
pub fn authority_files(certificate: &Path, key: &Path) -> AuthorityFiles {
    let files = [certificate.to_owned(), key.to_owned()];
    AuthorityFiles::new(move || Ok([std::fs::read(&files[0])?, std::fs::read(&files[1])?]))
}
