//! Lists the certificates in a directory.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use ordered::StableSort;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::encoding::certificate_as_pem;
use crate::plan::CertificateInfo;

/// A kubelet keeps its earlier certificates beside the one that it uses.
const SUFFIXES: [&str; 2] = [".crt", "-current.pem"];

pub struct CertificateFile {
    /// The file's name without its suffix.
    pub name: String,
    pub path: PathBuf,
}

pub struct CertificateSummary {
    pub subject: String,
    pub issuer: String,
    pub is_ca: bool,
    pub info: CertificateInfo,
}

/// The files with certificates that are in use, sorted by name.
pub fn files(directory: &Path) -> Result<Vec<CertificateFile>> {
    let entries = directory.read_dir().and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.with_context(|| format!("listing {}", directory.display()))?;
    let mut files = Vec::from_iter(entries.iter().filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let name = SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix))?.to_owned();
        Some(CertificateFile { name, path: entry.path() })
    }));
    files.stable_sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

impl CertificateFile {
    /// Every certificate in the file, of which there is at least one.
    pub fn read(&self) -> Result<Vec<CertificateSummary>> {
        let read = || {
            let all = crate::identity::certificates(&certificate_as_pem(&std::fs::read(&self.path)?)?)?;
            ensure!(!all.is_empty(), "it has no certificate");
            all.iter().map(|der| summarize(der)).collect::<Result<_>>()
        };
        read().with_context(|| format!("reading {}", self.path.display()))
    }
}

fn summarize(der: &[u8]) -> Result<CertificateSummary> {
    let (_, certificate) = X509Certificate::from_der(der).context("a certificate is damaged")?;
    Ok(CertificateSummary {
        subject: certificate.subject().to_string(),
        issuer: certificate.issuer().to_string(),
        is_ca: certificate.is_ca(),
        info: CertificateInfo::of(&certificate),
    })
}

impl CertificateSummary {
    /// Its `notBefore` and `notAfter`. One without an end has the last day of 9999, which overflows a `Timestamp`.
    pub fn validity(&self) -> [Timestamp; 2] {
        [self.info.not_before, self.info.not_after]
            .map(|second| Timestamp::from_second(second).unwrap_or(Timestamp::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::issue::Subject;
    use crate::store::Store;

    #[test]
    fn certificates_in_use_are_listed_and_a_damaged_one_hides_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        let authority = Store::open(directory.path()).unwrap().authority("ca", "kubernetes", now).unwrap();
        let node = authority.sign_for(&Subject::client("system:node:a", &[]), now, 60).unwrap();
        let (node, bundle) = (node.certificate + &node.key, authority.pair.certificate.repeat(2));
        for (name, text) in [
            ("kubelet-client-2026.pem", &*node),
            ("kubelet-client-current.pem", &*node),
            ("bundle.crt", &*bundle),
            ("damaged.crt", "half"),
        ] {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        let files = files(directory.path()).unwrap();
        let counts = files.iter().map(|file| (&*file.name, file.read().ok().map(|all| all.len())));
        let expected = [("bundle", Some(2)), ("ca", Some(1)), ("damaged", None), ("kubelet-client", Some(1))];
        assert_eq!(Vec::from_iter(counts), expected);
        let node = files[3].read().unwrap().remove(0);
        assert_eq!((&*node.subject, &*node.issuer, node.is_ca), ("CN=system:node:a", "CN=kubernetes", false));
        assert_eq!(node.validity()[1].as_second(), 1_800_000_060);
    }
}
