//! The system's trusted CAs, loaded from where Go loads them: one bundle, and every file in some directories.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use ordered::StableSort;
use rustls::pki_types::CertificateDer;
use rustls_native_certs::load_certs_from_paths;

/// The first one that exists is used. `SSL_CERT_FILE` overrides them.
const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// `SSL_CERT_DIR` overrides them.
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// The system's CAs, for clients that configure none. Loaded once, as in Go.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    static READ: LazyLock<Vec<CertificateDer<'static>>> =
        LazyLock::new(|| read(|name| std::env::var_os(name)));
    READ.clone()
}

/// Returns each certificate once. Other files are skipped: these directories hold all sorts of files.
fn read(variable: impl Fn(&str) -> Option<OsString>) -> Vec<CertificateDer<'static>> {
    let given = |name: &str| variable(name).filter(|value| !value.is_empty());
    let bundle = given("SSL_CERT_FILE").map(PathBuf::from);
    let bundle = bundle.or_else(|| BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()));
    let mut found = load_certs_from_paths(bundle.as_deref(), None).certs;
    for directory in std::env::split_paths(&given("SSL_CERT_DIR").unwrap_or_else(|| DIRECTORIES.into())) {
        found.extend(load_certs_from_paths(None, Some(&directory)).certs);
    }
    found.stable_sort_by(|a, b| a.as_ref().cmp(b.as_ref()));
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bundle_and_the_directories_count_together() {
        let root = tempfile::tempdir().unwrap();
        let (bundle, directory) = (root.path().join("bundle"), root.path().join("certs"));
        let made = || rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert.pem();
        let twice = made();
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(&bundle, made() + &twice).unwrap();
        std::fs::write(directory.join("again.pem"), twice).unwrap();
        std::fs::write(directory.join("own.crt"), made()).unwrap();
        std::fs::write(directory.join("README"), "no certificate").unwrap();
        let found = read(|name| match name {
            "SSL_CERT_FILE" => Some(bundle.clone().into()),
            _ => Some(format!("/no/such/directory:{}", directory.display()).into()),
        });
        assert_eq!(found.len(), 3);
    }
}
