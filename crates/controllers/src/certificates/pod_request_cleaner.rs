//! The PodCertificateRequest cleaner. It deletes each request a quarter of an hour after its creation, whether
//! or not it was issued. By then the kubelet has the certificate, or creates another request.

use std::time::Duration;

use api::Resource;
use api::certificates::v1::PodCertificateRequest;
use api::meta::v1::DeleteOptions;
use client::{Gvr, Key, PartialObject, Store, WorkQueue, with_uid};
use jiff::SignedDuration;

use crate::Result;
use crate::context::{Context, enqueue_unless_deleted};
use crate::error::ErrorContext;

const TTL: SignedDuration = SignedDuration::from_mins(15);

fn gvr() -> Gvr {
    type Request = PodCertificateRequest;
    Gvr::new(Request::GROUP, Request::VERSION, Request::URL_PATH_SEGMENT)
}

pub(crate) fn start(context: &Context) {
    let (requests, queue) = (context.informers.metadata::<PartialObject>(&gvr()), WorkQueue::new());
    enqueue_unless_deleted(&requests, &queue);
    let shared = (context.clone(), requests.store().clone(), queue.clone());
    context.work("podcertificaterequest_cleaner", &queue, 1, move |key| {
        let (context, requests, queue) = shared.clone();
        async move { sync(&context, &requests, &queue, key).await }
    });
}

async fn sync(
    context: &Context,
    requests: &Store<PartialObject>,
    queue: &WorkQueue<Key>,
    key: Key,
) -> Result<()> {
    let Some(request) = requests.get_key(&key) else { return Ok(()) };
    let metadata = &request.metadata;
    let (Some(created), None) = (&metadata.creation_timestamp, &metadata.deletion_timestamp) else {
        return Ok(());
    };
    let left = Duration::try_from(TTL - context.clock.now().duration_since(created.0)).unwrap_or_default();
    if !left.is_zero() {
        queue.add_after(key, left);
        return Ok(());
    }
    let options = with_uid(DeleteOptions::default(), metadata.uid.as_deref().unwrap_or_default());
    match context.client.dynamic(&gvr()).delete(&key.namespace, &key.name, &options).await {
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        result => result.doing(|| format!("deleting PodCertificateRequest {key}")),
    }
}
