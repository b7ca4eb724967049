//! `kube-controller-manager`'s flags for signing certificates and service account tokens.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use controllers::{AuthorityFiles, Config, Signers};
use kinds::jwt::SigningKey;
use process::text::read;
use settings::flag_values::{duration, positive_duration};

use crate::certificates::authority_files;

#[derive(Args, Clone, Debug)]
pub struct SigningFlags {
    /// The certificate of the CA that signs CertificateSigningRequests; it is reloaded when it changes
    #[arg(long, value_name = "FILE")]
    cluster_signing_cert_file: Option<PathBuf>,
    /// The private key of --cluster-signing-cert-file
    #[arg(long, value_name = "FILE")]
    cluster_signing_key_file: Option<PathBuf>,
    /// The CA certificate of the signer kubernetes.io/kubelet-serving. With any per-signer CA, signers
    /// without one sign nothing
    #[arg(long, value_name = "FILE")]
    cluster_signing_kubelet_serving_cert_file: Option<PathBuf>,
    /// The private key of --cluster-signing-kubelet-serving-cert-file
    #[arg(long, value_name = "FILE")]
    cluster_signing_kubelet_serving_key_file: Option<PathBuf>,
    /// The CA certificate of the signer kubernetes.io/kube-apiserver-client-kubelet
    #[arg(long, value_name = "FILE")]
    cluster_signing_kubelet_client_cert_file: Option<PathBuf>,
    /// The private key of --cluster-signing-kubelet-client-cert-file
    #[arg(long, value_name = "FILE")]
    cluster_signing_kubelet_client_key_file: Option<PathBuf>,
    /// The CA certificate of the signer kubernetes.io/kube-apiserver-client
    #[arg(long, value_name = "FILE")]
    cluster_signing_kube_apiserver_client_cert_file: Option<PathBuf>,
    /// The private key of --cluster-signing-kube-apiserver-client-cert-file
    #[arg(long, value_name = "FILE")]
    cluster_signing_kube_apiserver_client_key_file: Option<PathBuf>,
    /// The CA certificate of the signer kubernetes.io/legacy-unknown
    #[arg(long, value_name = "FILE")]
    cluster_signing_legacy_unknown_cert_file: Option<PathBuf>,
    /// The private key of --cluster-signing-legacy-unknown-cert-file
    #[arg(long, value_name = "FILE")]
    cluster_signing_legacy_unknown_key_file: Option<PathBuf>,
    /// The maximum validity of signed certificates; a request may ask for less
    #[arg(long, value_name = "DURATION", default_value = "8760h", value_parser = duration)]
    cluster_signing_duration: Duration,
    /// The private key that signs the tokens in Secrets of type kubernetes.io/service-account-token; without
    /// it they get none
    #[arg(long, value_name = "FILE")]
    service_account_private_key_file: Option<PathBuf>,
    /// Delete auto-generated legacy service account tokens that have been unused for this long
    #[arg(long, value_name = "DURATION", default_value = "8760h", value_parser = positive_duration)]
    legacy_service_account_token_clean_up_period: Duration,
}

fn pair(name: &str, certificate: &Option<PathBuf>, key: &Option<PathBuf>) -> Result<Option<AuthorityFiles>> {
    match (certificate, key) {
        (None, None) => Ok(None),
        (Some(certificate), Some(key)) => Ok(Some(authority_files(certificate, key))),
        (None, Some(_)) => bail!("{name:?}: cannot specify key without cert"),
        (Some(_), None) => bail!("{name:?}: cannot specify cert without key"),
    }
}

impl SigningFlags {
    fn signers(&self) -> Result<Signers> {
        let own = Signers {
            kubelet_serving: pair(
                "cluster-signing-kubelet-serving",
                &self.cluster_signing_kubelet_serving_cert_file,
                &self.cluster_signing_kubelet_serving_key_file,
            )?,
            kubelet_client: pair(
                "cluster-signing-kubelet-client",
                &self.cluster_signing_kubelet_client_cert_file,
                &self.cluster_signing_kubelet_client_key_file,
            )?,
            kube_apiserver_client: pair(
                "cluster-signing-kube-apiserver-client",
                &self.cluster_signing_kube_apiserver_client_cert_file,
                &self.cluster_signing_kube_apiserver_client_key_file,
            )?,
            legacy_unknown: pair(
                "cluster-signing-legacy-unknown",
                &self.cluster_signing_legacy_unknown_cert_file,
                &self.cluster_signing_legacy_unknown_key_file,
            )?,
        };
        let shared = (&self.cluster_signing_cert_file, &self.cluster_signing_key_file);
        match shared {
            (None, None) => Ok(own),
            _ if !own.is_empty() => bail!(
                "cannot specify --cluster-signing-{{cert,key}}-file and other --cluster-signing-*-file flags at the \
                 same time"
            ),
            (Some(certificate), Some(key)) => Ok(Signers::all(&authority_files(certificate, key))),
            // With only one of the two files, upstream signs nothing and logs that.
            _ => Ok(Signers::default()),
        }
    }

    /// Applies the flags to `config`.
    pub fn apply(&self, config: &mut Config) -> Result<()> {
        config.signers = self.signers()?;
        config.signing_duration = self.cluster_signing_duration;
        config.legacy_token_clean_up_period = self.legacy_service_account_token_clean_up_period;
        if let Some(path) = &self.service_account_private_key_file {
            let key = SigningKey::from_pem(read(path)?.as_bytes());
            let key = key.with_context(|| format!("reading the key in {}", path.display()))?;
            config.service_account_key = Some(controllers::TokenKey::new(Arc::new(key)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        signing: SigningFlags,
    }

    #[test]
    fn which_signers() {
        let check = |flags: &str, expect: Result<[bool; 4], &str>| {
            let flags = flags.split_whitespace().map(|flag| format!("--cluster-signing-{flag}"));
            let line = Line::parse_from(std::iter::once("x".to_owned()).chain(flags));
            let got = line.signing.signers().map(|signers| {
                [
                    signers.kubelet_serving,
                    signers.kubelet_client,
                    signers.kube_apiserver_client,
                    signers.legacy_unknown,
                ]
                .map(|files| files.is_some())
            });
            match (got, expect) {
                (Err(got), Err(expect)) => assert!(got.to_string().contains(expect), "{got}"),
                (got, expect) => assert_eq!(got.unwrap(), expect.unwrap()),
            }
        };
        check("", Ok([false; 4]));
        check("cert-file=a key-file=b", Ok([true; 4]));
        check("cert-file=a", Ok([false; 4]));
        let client = "kube-apiserver-client-cert-file=a kube-apiserver-client-key-file=b";
        check(client, Ok([false, false, true, false]));
        check(&format!("{client} cert-file=a key-file=b"), Err("at the same time"));
        check("kubelet-serving-key-file=b", Err("cannot specify key without cert"));
        check("legacy-unknown-cert-file=b", Err("cannot specify cert without key"));
    }
}
