//! The CSR signer. It signs approved CSRs for the `kubernetes.io` signers, each with its own CA.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::ByteString;
use api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use client::{Client, Key, Store, WorkQueue};
use kinds::certificates::signers::{CLIENT, KUBELET_CLIENT, LEGACY, ParsedCsr, SERVING, rejection_reason};
use ordered::CollectOrdered;

use super::authority::{self, Authority, SigningOptions};
use super::{QUEUE, WORKERS, conditions, has, is_issued};
use crate::context::{Context, enqueue_unless_deleted, name};
use crate::error::ErrorContext;
use crate::{Error, Result};

/// The minimum certificate lifetime in seconds, whatever the CSR requests.
const MIN_LIFETIME_SECONDS: i64 = 600;

/// A source for the current certificate and key of a CA, both in PEM.
#[derive(Clone)]
pub struct AuthorityFiles(Arc<dyn Fn() -> io::Result<[Vec<u8>; 2]> + Send + Sync>);

impl AuthorityFiles {
    /// `read` returns the certificate and the key. It is called again for every signature.
    pub fn new(read: impl Fn() -> io::Result<[Vec<u8>; 2]> + Send + Sync + 'static) -> AuthorityFiles {
        AuthorityFiles(Arc::new(read))
    }
}

impl fmt::Debug for AuthorityFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthorityFiles")
    }
}

/// The CA of each signer. `None` disables that signer.
#[derive(Clone, Debug, Default)]
pub struct Signers {
    /// `kubernetes.io/kubelet-serving`
    pub kubelet_serving: Option<AuthorityFiles>,
    /// `kubernetes.io/kube-apiserver-client-kubelet`
    pub kubelet_client: Option<AuthorityFiles>,
    /// `kubernetes.io/kube-apiserver-client`
    pub kube_apiserver_client: Option<AuthorityFiles>,
    /// `kubernetes.io/legacy-unknown`
    pub legacy_unknown: Option<AuthorityFiles>,
}

impl Signers {
    /// Uses one CA for all signers.
    pub fn all(files: &AuthorityFiles) -> Signers {
        let one = || Some(files.clone());
        Signers {
            kubelet_serving: one(),
            kubelet_client: one(),
            kube_apiserver_client: one(),
            legacy_unknown: one(),
        }
    }

    /// Whether all signers are disabled.
    pub fn is_empty(&self) -> bool {
        self.by_name().next().is_none()
    }

    fn by_name(&self) -> impl Iterator<Item = (&'static str, &AuthorityFiles)> {
        let all = [
            (SERVING, &self.kubelet_serving),
            (KUBELET_CLIENT, &self.kubelet_client),
            (CLIENT, &self.kube_apiserver_client),
            (LEGACY, &self.legacy_unknown),
        ];
        all.into_iter().filter_map(|(name, files)| Some((name, files.as_ref()?)))
    }

    /// Checks that the CA files can currently be loaded.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (name, files) in self.by_name() {
            let fault = |what: String| format!("failed to init {name} certificate controller: {what}");
            let [certificate, key] = (files.0)().map_err(|error| fault(error.to_string()))?;
            Authority::from_pem(&certificate, &key).map_err(|error| fault(error.to_string()))?;
        }
        Ok(())
    }
}

pub(crate) fn start(context: &Context) {
    let signers: BTreeMap<&str, Signer> = context
        .config
        .signers
        .by_name()
        .map(|(name, files)| (name, Signer { files: files.clone(), held: Mutex::default() }))
        .collect_map();
    if signers.is_empty() {
        tracing::info!("no signing CA is configured; certificate signing requests stay unsigned");
        return;
    }
    let requests = context.informers.get::<CertificateSigningRequest>();
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        requests: requests.store().clone(),
        signers,
    });
    let queue = WorkQueue::new();
    enqueue_unless_deleted(&requests, &queue);
    context.work(QUEUE, &queue, WORKERS, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

/// A CA's files, and their last valid content.
struct Signer {
    files: AuthorityFiles,
    held: Mutex<Option<LoadedCa>>,
}

struct LoadedCa {
    texts: [Vec<u8>; 2],
    authority: Arc<Authority>,
}

impl Signer {
    /// The current CA. If the files are unreadable or do not match, the previous CA stays in use, because
    /// they may be partly written.
    fn current(&self) -> Result<Arc<Authority>, String> {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let read = (self.files.0)().map_err(|error| error.to_string());
        let fresh = match (read, &*held) {
            (Ok(texts), Some(held)) if texts == held.texts => return Ok(held.authority.clone()),
            (Ok(texts), _) => Authority::from_pem(&texts[0], &texts[1])
                .map(|authority| LoadedCa { texts, authority: Arc::new(authority) })
                .map_err(|error| error.to_string()),
            (Err(error), _) => Err(error),
        };
        match (fresh, &*held) {
            (Ok(fresh), _) => Ok(held.insert(fresh).authority.clone()),
            (Err(error), Some(held)) => {
                tracing::warn!(error, "cannot reload the CA files; signing with the previous CA");
                Ok(held.authority.clone())
            }
            (Err(error), None) => Err(error),
        }
    }
}

/// What to do with a CSR.
#[derive(Debug, PartialEq)]
enum Plan {
    /// It is for another signer, or is not ready to be signed.
    Leave,
    /// It can never be signed.
    Fail(String),
    Sign(ParsedCsr),
}

fn plan(request: &CertificateSigningRequest) -> Result<Plan, String> {
    let is_true = |status: &str| status.is_empty() || status == "True";
    let failed = conditions(request).iter().any(|c| c.type_ == "Failed" && is_true(&c.status));
    if is_issued(request) || failed || !has(request, "Approved") || has(request, "Denied") {
        return Ok(Plan::Leave);
    }
    let csr = ParsedCsr::parse(&request.spec.request.0)
        .map_err(|error| format!("unable to parse csr {:?}: {error}", name(request)))?;
    let usages = request.spec.usages.as_deref().unwrap_or_default();
    Ok(match rejection_reason(&request.spec.signer_name, &csr, usages) {
        Some(fault) => Plan::Fail(fault),
        None => Plan::Sign(csr),
    })
}

/// The lifetime of the certificate, in seconds.
fn seconds(requested: Option<i32>, longest: Duration) -> i64 {
    let longest = i64::try_from(longest.as_secs()).unwrap_or(i64::MAX);
    requested.map_or(longest, |requested| i64::from(requested).max(MIN_LIFETIME_SECONDS).min(longest))
}

struct Controller {
    context: Context,
    client: Client,
    requests: Store<CertificateSigningRequest>,
    signers: BTreeMap<&'static str, Signer>,
}

impl Controller {
    async fn sync(&self, key: Key) -> Result<()> {
        let Some(found) = self.requests.get_key(&key) else { return Ok(()) };
        let Some(signer) = self.signers.get(&*found.spec.signer_name) else { return Ok(()) };
        let mut request = CertificateSigningRequest::clone(&found);
        let status = request.status.get_or_insert_default();
        match plan(&found).map_err(Error::NotYet)? {
            Plan::Leave => return Ok(()),
            Plan::Fail(message) => {
                status.conditions.get_or_insert_default().push(CertificateSigningRequestCondition {
                    type_: "Failed".into(),
                    status: "True".into(),
                    reason: Some("SignerValidationFailure".into()),
                    message: Some(message),
                    last_update_time: Some(self.context.now()),
                    last_transition_time: None,
                });
            }
            Plan::Sign(csr) => {
                let signed = self.sign(signer, &csr, &found);
                let signed = signed.map_err(|error| format!("error auto signing csr {key}: {error}"));
                status.certificate = Some(ByteString(signed.map_err(Error::NotYet)?.into_bytes()));
            }
        }
        match self.client.update_status(&request).await {
            Err(error) if error.is_not_found() => Ok(()),
            result => result.map(|_| ()).doing(|| format!("writing the status of csr {key}")),
        }
    }

    fn sign(
        &self,
        signer: &Signer,
        csr: &ParsedCsr,
        request: &CertificateSigningRequest,
    ) -> Result<String, String> {
        let mut serial = [0; 16];
        self.context.entropy.fill(&mut serial);
        let terms = SigningOptions {
            usages: request.spec.usages.as_deref().unwrap_or_default(),
            seconds: seconds(request.spec.expiration_seconds, self.context.config.signing_duration),
            now: self.context.clock.now(),
            serial,
        };
        signer.current()?.sign(csr, &terms).map_err(|error: authority::Error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    fn request(signer: &str, usages: &[&str], conditions: &[&str]) -> CertificateSigningRequest {
        let conditions: Vec<_> =
            conditions.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
        let mut request: CertificateSigningRequest = tree::from_value(json!({
            "metadata": {"name": "r"}, "spec": {"request": "", "signerName": signer, "usages": usages},
            "status": {"conditions": conditions}}))
        .unwrap();
        request.spec.request = ByteString(include_bytes!("testdata/node.csr").to_vec());
        request
    }

    /// Cases from upstream's `TestHandle`.
    #[test]
    fn plans() {
        let client = ["digital signature", "client auth"];
        let check = |request: &CertificateSigningRequest, expect: &str| {
            let got = match plan(request) {
                Ok(Plan::Leave) => "leave".to_owned(),
                Ok(Plan::Fail(why)) => why,
                Ok(Plan::Sign(csr)) => format!("sign {}", csr.common_name()),
                Err(error) => error,
            };
            assert_eq!(got, expect);
        };
        check(&request(KUBELET_CLIENT, &client, &[]), "leave");
        check(&request(KUBELET_CLIENT, &client, &["Denied"]), "leave");
        check(&request(KUBELET_CLIENT, &client, &["Approved", "Denied"]), "leave");
        check(&request(KUBELET_CLIENT, &client, &["Approved", "Failed"]), "leave");
        check(&request(KUBELET_CLIENT, &client, &["Approved"]), "sign system:node:a");
        check(&request(SERVING, &client, &["Approved"]), "DNS or IP subjectAltName is required");
        let mut other = request(KUBELET_CLIENT, &client, &["Approved"]);
        other.spec.request = ByteString(b"junk".to_vec());
        check(&other, "unable to parse csr \"r\": PEM block type must be CERTIFICATE REQUEST");
        other.status.as_mut().unwrap().certificate = Some(ByteString(b"PEM".to_vec()));
        check(&other, "leave");
    }

    /// Cases from upstream's `Test_signer_duration`.
    #[test]
    fn durations() {
        let year = Duration::from_secs(365 * 86_400);
        for (requested, longest, expect) in [
            (None, year, 365 * 86_400),
            (Some(3600), year, 3600),
            (Some(60), year, 600),
            (Some(i32::MAX), year, 365 * 86_400),
            (Some(600), Duration::from_secs(60), 60),
        ] {
            assert_eq!(seconds(requested, longest), expect, "{requested:?}");
        }
    }

    #[test]
    fn files_are_read_again() {
        let pair = |name: &str| match name {
            "rsa" => {
                [include_bytes!("testdata/rsa.crt").to_vec(), include_bytes!("testdata/rsa.key").to_vec()]
            }
            _ => [include_bytes!("testdata/p256.crt").to_vec(), include_bytes!("testdata/p256.key").to_vec()],
        };
        let now = Arc::new(Mutex::new(Some(pair("rsa"))));
        let disk = now.clone();
        let read = move || disk.lock().unwrap().clone().ok_or_else(|| io::Error::other("no such file"));
        let files = AuthorityFiles::new(read);
        let signer = Signer { files: files.clone(), held: Mutex::default() };
        let first = signer.current().unwrap();
        assert!(Arc::ptr_eq(&first, &signer.current().unwrap()));
        let [certificate, _] = pair("p256");
        *now.lock().unwrap() = Some([certificate, pair("rsa")[1].clone()]);
        assert!(Arc::ptr_eq(&first, &signer.current().unwrap()), "half of a new pair is not taken");
        *now.lock().unwrap() = Some(pair("p256"));
        assert!(!Arc::ptr_eq(&first, &signer.current().unwrap()));
        *now.lock().unwrap() = None;
        assert!(signer.current().is_ok());
        let error = Signers::all(&files).check().unwrap_err();
        assert!(error.contains("kubernetes.io/kubelet-serving") && error.contains("no such file"), "{error}");
    }
}
