//! Static pods, which are defined by files on the node or by a URL. They run without the API server, which
//! sees them as mirror pods.

mod changes;
mod manifests;
mod mirrors;
pub mod url;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::Pod;
use futures::FutureExt as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::Context;
use crate::pod::spec;
use crate::pods::Pods;
use changes::{Changes, ReadScope};
use manifests::Manifests;

/// The interval at which mirror pods are synced.
const MIRROR_SYNC_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

type PodsByUid = BTreeMap<String, Arc<Pod>>;
/// The pods of one source; `None` until it has been read.
type Source = watch::Receiver<Option<PodsByUid>>;

/// Starts the directory's pods before it returns. The returned token is cancelled once all static pods are
/// known, which is delayed while the directory or the URL has never been read. Housekeeping waits for it,
/// because it treats pods without a worker as orphans.
pub fn begin(context: &Arc<Context>, pods: &Pods) -> CancellationToken {
    let (config, listed) = (&context.config, CancellationToken::new());
    if config.static_pod_path.is_none() && config.static_pod_url.is_none() {
        listed.cancel();
        return listed;
    }
    let (file_sender, files) = watch::channel(Some(PodsByUid::new()));
    if let Some(dir) = &config.static_pod_path {
        let mut changes = Changes::of(dir.clone(), config.file_check_frequency);
        let mut manifests = Manifests::new(dir.clone(), &config.node_name);
        let mut read = move |due: &ReadScope| {
            let found = manifests.read(due);
            file_sender.send_replace(manifests.is_listed().then_some(found));
        };
        read(&ReadScope::All);
        files.borrow().iter().for_each(|known| start(pods, known));
        context.tasks.vital("static-pod-files", async move {
            loop {
                read(&changes.next().await);
            }
        });
    }
    let (url_sender, from_url) = watch::channel(config.static_pod_url.is_none().then(PodsByUid::new));
    if let Some(url) = config.static_pod_url.clone() {
        let own = context.clone();
        context.tasks.vital("static-pod-url", async move { url::poll(&url, &own.config, url_sender).await });
    }
    context.tasks.vital("static-pods", run(context.clone(), pods.clone(), files, from_url, listed.clone()));
    listed
}

/// The pods of both sources. A file wins over the URL.
fn merge(files: Option<&PodsByUid>, from_url: Option<&PodsByUid>) -> PodsByUid {
    let mut all = files.cloned().unwrap_or_default();
    for (uid, pod) in from_url.into_iter().flatten() {
        if all.contains_key(uid) || all.values().any(|other| is_namesake(other, pod)) {
            tracing::warn!(
                pod = spec::full_name(pod),
                "skipping a pod of staticPodURL: a file defines it too"
            );
        } else {
            all.insert(uid.clone(), pod.clone());
        }
    }
    all
}

/// Follows the sources, and maintains the mirror pods.
async fn run(
    context: Arc<Context>,
    pods: Pods,
    mut files: Source,
    mut from_url: Source,
    listed: CancellationToken,
) {
    let refused = mirrors::RejectionTimes::default();
    let mut mirroring: Option<AbortOnDropHandle<()>> = None;
    let mut known = files.borrow().clone().unwrap_or_default();
    loop {
        let sources = [(manifests::SOURCE, &mut files), (url::SOURCE, &mut from_url)]
            .map(|(name, source)| (name, source.borrow_and_update().clone()));
        let found = merge(sources[0].1.as_ref(), sources[1].1.as_ref());
        let unread: Vec<_> =
            sources.iter().filter(|(_, pods)| pods.is_none()).map(|(name, _)| *name).collect();
        for (uid, pod) in &known {
            if !found.contains_key(uid) {
                pods.remove(pod);
            }
        }
        known = found;
        start(&pods, &known);
        if unread.is_empty() {
            listed.cancel();
        }
        let keep = async {
            while !(known.is_empty() && pods.mirrors().is_empty()) {
                start(&pods, &known);
                // Pods do not wait for the mirror sync, because the API server may depend on one of them. The
                // sync is not cancelled either: behind a slow webhook, no mirror pod would ever be created.
                if mirroring.as_ref().is_none_or(|round| round.is_finished()) {
                    let (known, unread) = (known.clone(), unread.clone());
                    let round = mirrors::sync(context.clone(), pods.clone(), known, unread, refused.clone());
                    mirroring = Some(AbortOnDropHandle::new(tokio::spawn(round.boxed())));
                }
                // Statuses are compared in memory: only a change costs a request.
                tokio::time::sleep(MIRROR_SYNC_INTERVAL).await;
            }
            std::future::pending().await
        };
        // A source that is not configured has no sender.
        tokio::select! {
            biased;
            never = keep => never,
            Ok(()) = files.changed() => {}
            Ok(()) = from_url.changed() => {}
        }
    }
}

/// Starts the pods that have no worker. A pod whose file changed waits until its predecessor, which holds its
/// ports and files, is gone. So does a pod whose file reappeared, because a terminating worker never resumes.
/// A file that sets a UID stays the same pod, as upstream, and its worker receives the update.
fn start(pods: &Pods, known: &BTreeMap<String, Arc<Pod>>) {
    for (uid, pod) in known {
        if let Some(handle) = pods.get(uid) {
            let desired = handle.desired.borrow().clone();
            let changed =
                spec::annotation(&desired.pod, spec::CONFIG_HASH) != spec::annotation(pod, spec::CONFIG_HASH);
            if changed && !desired.removed && is_namesake(&desired.pod, pod) {
                pods.put(pod.clone());
            }
            continue;
        }
        let is_former = |other: &Pod| {
            spec::is_static(other) && !known.contains_key(spec::uid(other)) && is_namesake(other, pod)
        };
        if !pods.list().iter().any(|handle| is_former(&handle.pod())) {
            if let Some(warning) = crate::pod::manifest::priority_warning(pod) {
                tracing::warn!(pod = spec::full_name(pod), "the static pod's priority: {warning}");
            }
            pods.put(pod.clone());
        }
    }
}

fn is_namesake(a: &Pod, b: &Pod) -> bool {
    (spec::namespace(a), spec::name(a)) == (spec::namespace(b), spec::name(b))
}
