//! The CSR cleaner, which deletes CertificateSigningRequests that are finished or have been pending for too
//! long.

use std::sync::Arc;
use std::time::Duration;

use api::certificates::v1::CertificateSigningRequest;
use api::meta::v1::{DeleteOptions, Time};
use client::{Client, Key, Store, WorkQueue, with_uid};
use go_compat::pem;
use jiff::{SignedDuration, Timestamp};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{QUEUE, conditions, is_issued};
use crate::Result;
use crate::context::{Context, enqueue_unless_deleted, uid};
use crate::error::ErrorContext;

/// How long an issued, denied or failed CSR is kept.
const FINISHED_TTL: SignedDuration = SignedDuration::from_hours(1);
/// How long a CSR may wait for its approval or its certificate.
const PENDING_TTL: SignedDuration = SignedDuration::from_hours(24);

pub(crate) fn start(context: &Context) {
    let requests = context.informers.get::<CertificateSigningRequest>();
    let queue = WorkQueue::new();
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        requests: requests.store().clone(),
        queue: queue.clone(),
    });
    enqueue_unless_deleted(&requests, &queue);
    context.work(QUEUE, &queue, 1, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

/// When the CSR should be deleted, unless it changes before then.
fn plan(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let after = |since: Option<&Time>, time: SignedDuration| since?.0.checked_add(time).ok();
    let issued = is_issued(request);
    let mut due = Vec::new();
    for condition in conditions(request) {
        let since = condition.last_update_time.as_ref();
        due.push(match (&*condition.type_, issued) {
            ("Denied" | "Failed", _) => after(since, FINISHED_TTL),
            ("Approved", true) => after(since, FINISHED_TTL).into_iter().chain(expiry(request)).min(),
            ("Approved", false) => after(since, PENDING_TTL),
            _ => None,
        });
    }
    if conditions(request).is_empty() {
        due.push(after(request.metadata.creation_timestamp.as_ref(), PENDING_TTL));
    }
    due.into_iter().flatten().min()
}

fn expiry(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let certificate = request.status.as_ref()?.certificate.as_ref()?;
    let blocks = pem::blocks(&certificate.0);
    let (_, certificate) = X509Certificate::from_der(&blocks.first()?.content).ok()?;
    Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
}

struct Controller {
    context: Context,
    client: Client,
    requests: Store<CertificateSigningRequest>,
    queue: WorkQueue<Key>,
}

impl Controller {
    async fn sync(&self, key: Key) -> Result<()> {
        let Some(request) = self.requests.get_key(&key) else { return Ok(()) };
        let Some(due) = plan(&request) else { return Ok(()) };
        let left = due.duration_since(self.context.clock.now());
        if let Ok(left) = Duration::try_from(left) {
            // Timestamps have a resolution of one second.
            self.queue.add_after(key, left + Duration::from_secs(1));
            return Ok(());
        }
        let options = with_uid(DeleteOptions::default(), uid(&*request));
        match self.client.delete::<CertificateSigningRequest>("", &key.name, &options).await {
            Err(error) if !error.is_not_found() && !error.is_conflict() => {
                Err(error).doing(|| format!("deleting csr {key}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::ByteString;
    use tree::json;

    /// Cases from upstream's `TestCleanerWithApprovedExpiredCSR`.
    #[test]
    fn ends() {
        let hours = |expect: Option<i64>| expect.map(|hours| hours * 3600);
        let check = |conditions: &[&str], certificate: Option<&[u8]>, expect: Option<i64>| {
            let conditions: Vec<_> = conditions
                .iter()
                .map(|kind| json!({"type": kind, "status": "True", "lastUpdateTime": "1970-01-02T00:00:00Z"}))
                .collect();
            let mut request: CertificateSigningRequest = tree::from_value(json!({
                "metadata": {"creationTimestamp": "1970-01-01T00:00:00Z"},
                "spec": {"request": "", "signerName": "x"}, "status": {"conditions": conditions}}))
            .unwrap();
            request.status.as_mut().unwrap().certificate = certificate.map(|text| ByteString(text.to_vec()));
            assert_eq!(plan(&request).map(|due| due.as_second()), hours(expect), "{conditions:?}");
        };
        check(&[], None, Some(24));
        check(&["Approved"], None, Some(48));
        check(&["Approved"], Some(b"no certificate"), Some(25));
        check(&["Denied"], None, Some(25));
        check(&["Failed"], None, Some(25));
        check(&["Approved", "Failed"], None, Some(25));
        check(&["Other"], None, None);
    }

    #[test]
    fn what_has_expired_goes_at_once() {
        let mut request: CertificateSigningRequest = tree::from_value(json!({"metadata": {},
            "spec": {"request": "", "signerName": "x"}, "status": {"conditions": [
                {"type": "Approved", "status": "True", "lastUpdateTime": "9000-01-01T00:00:00Z"}]}}))
        .unwrap();
        let certificate = include_bytes!("testdata/p256.crt");
        request.status.as_mut().unwrap().certificate = Some(ByteString(certificate.to_vec()));
        assert_eq!(plan(&request), expiry(&request));
        assert!(plan(&request).is_some());
    }
}
