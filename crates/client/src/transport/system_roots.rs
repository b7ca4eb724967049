//! The authorities that the machine believes, found where Go finds them: in one bundle, and in every file of some directories.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The first that is there counts. `SSL_CERT_FILE` takes their place.
const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// `SSL_CERT_DIR` takes their place.
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// As PEM. Read once, as by Go.
pub(super) static SYSTEM_ROOTS: LazyLock<String> = LazyLock::new(|| read(|name| std::env::var_os(name)));

/// Each certificate once. What is none, or cannot be used, is passed over: these directories hold all sorts of files.
fn read(variable: impl Fn(&str) -> Option<OsString>) -> String {
    let given = |name: &str| variable(name).filter(|value| !value.is_empty());
    let bundle = given("SSL_CERT_FILE").map(PathBuf::from);
    let bundle = bundle.or_else(|| BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()));
    let directories = given("SSL_CERT_DIR").unwrap_or_else(|| DIRECTORIES.into());
    let entries =
        std::env::split_paths(&directories).filter_map(|path| std::fs::read_dir(path).ok()).flatten();
    let files = bundle.into_iter().chain(entries.flatten().map(|entry| entry.path()));
    let mut found = BTreeSet::new();
    for text in files.filter(|file| file.is_file()).filter_map(|file| std::fs::read(file).ok()) {
        found.extend(CertificateDer::pem_slice_iter(&text).flatten().map(|certificate| certificate.to_vec()));
    }
    let mut pem = String::new();
    for der in found {
        if RootCertStore::empty().add(CertificateDer::from(der.as_slice())).is_ok() {
            pem.push_str("-----BEGIN CERTIFICATE-----\n");
            STANDARD.encode_string(&der, &mut pem);
            pem.push_str("\n-----END CERTIFICATE-----\n");
        }
    }
    pem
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
        let broken = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        std::fs::write(directory.join("broken"), broken).unwrap();
        let pem = read(|name| match name {
            "SSL_CERT_FILE" => Some(bundle.clone().into()),
            _ => Some(format!("/no/such/directory:{}", directory.display()).into()),
        });
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        assert_eq!(found.unwrap().len(), 3);
    }
}
