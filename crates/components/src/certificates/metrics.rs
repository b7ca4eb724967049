//! Upstream's metrics of the certificates that a kubelet renews through CertificateSigningRequests. The
//! kubelet itself reports when its serving certificate expires.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use exposition::Samples;
use jiff::Timestamp;
use pki::plan::parse_certificate;

use super::csr::Purpose;

/// Cheap to clone. It has series only for the certificates that are being renewed.
#[derive(Clone, Default)]
pub struct RenewalMetrics(Arc<Mutex<Renewals>>);

#[derive(Clone, Default)]
struct Renewals {
    client_file: Option<PathBuf>,
    client_errors: Option<u64>,
    server_errors: Option<u64>,
}

impl RenewalMetrics {
    fn renewals(&self) -> MutexGuard<'_, Renewals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the certificate in `file` is being renewed, with `errors` more failed attempts.
    pub fn record(&self, purpose: &Purpose, file: PathBuf, errors: u64) {
        let mut renewals = self.renewals();
        if *purpose == Purpose::Client {
            renewals.client_file = Some(file);
            *renewals.client_errors.get_or_insert(0) += errors;
        } else {
            *renewals.server_errors.get_or_insert(0) += errors;
        }
    }

    pub fn write(&self, page: &mut String, now: Timestamp) {
        let Renewals { client_file, client_errors, server_errors } = self.renewals().clone();
        let pem = client_file.and_then(|file| std::fs::read_to_string(file).ok());
        if let Some(certificate) = pem.and_then(|pem| parse_certificate(&pem)) {
            let help = "Seconds until the client certificate expires; negative if it has expired.";
            Samples::gauge(page, "kubelet_certificate_manager_client_ttl_seconds", help)
                .sample(&[], certificate.not_after - now.as_second());
        }
        for (name, errors) in [
            ("kubelet_certificate_manager_client_expiration_renew_errors", client_errors),
            ("kubelet_server_expiration_renew_errors", server_errors),
        ] {
            if let Some(errors) = errors {
                Samples::counter(page, name, "Number of failed renewals of the certificate.")
                    .sample(&[], errors);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pki::issue::{CertificateAuthority, Subject};

    use super::*;

    #[test]
    fn only_a_certificate_that_is_renewed_has_series() {
        let (directory, now) = (tempfile::tempdir().unwrap(), "2026-12-22T12:00:00Z".parse().unwrap());
        let authority = CertificateAuthority::new("kubernetes", None, now).unwrap();
        let pair = authority.sign_for(&Subject::client("system:node:n", &[]), now, 1000).unwrap();
        let file = directory.path().join("client.pem");
        std::fs::write(&file, pair.certificate).unwrap();
        let (metrics, mut page) = (RenewalMetrics::default(), String::new());
        metrics.write(&mut page, now);
        assert_eq!(page, "");
        for errors in [0, 1, 1] {
            metrics.record(&Purpose::Client, file.clone(), errors);
        }
        metrics.write(&mut page, now);
        let expected = [
            "kubelet_certificate_manager_client_ttl_seconds 1000",
            "kubelet_certificate_manager_client_expiration_renew_errors 2",
        ];
        assert_eq!(Vec::from_iter(page.lines().filter(|line| !line.starts_with('#'))), expected);
    }
}
