//! Static pods, which are defined by files on the node. They run without the API server, which sees them as
//! mirror pods.

mod changes;
mod manifests;
mod mirrors;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::Pod;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::Context;
use crate::pod::spec;
use crate::pods::Pods;
use changes::{Changes, ReadScope};
use manifests::Manifests;

/// The interval at which mirror pods are synced.
const MIRROR_SYNC_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// Starts the directory's pods before it returns. The returned token is cancelled once all static pods are
/// known, which is delayed only if the directory is unreadable. Housekeeping waits for it, because it treats
/// pods without a worker as orphans.
pub fn begin(context: &Arc<Context>, pods: &Pods, shutdown: &CancellationToken) -> CancellationToken {
    let listed = CancellationToken::new();
    let Some(dir) = context.config.static_pod_path.clone() else {
        listed.cancel();
        return listed;
    };
    let changes = Changes::of(dir.clone(), context.config.file_check_frequency);
    let mut manifests = Manifests::new(dir, &context.config.node_name);
    let known = manifests.read(&ReadScope::All);
    start(pods, &known);
    let run = run(context.clone(), pods.clone(), manifests, changes, known, listed.clone());
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(run));
    listed
}

/// Keeps reading the directory, and maintains the mirror pods.
async fn run(
    context: Arc<Context>,
    pods: Pods,
    mut manifests: Manifests,
    mut changes: Changes,
    mut known: BTreeMap<String, Arc<Pod>>,
    listed: CancellationToken,
) {
    while !manifests.is_listed() {
        known = manifests.read(&changes.next().await);
    }
    start(&pods, &known);
    listed.cancel();
    let refused = mirrors::RejectionTimes::default();
    let mut mirroring: Option<AbortOnDropHandle<()>> = None;
    loop {
        let keep = async {
            while !(known.is_empty() && pods.mirrors().is_empty()) {
                start(&pods, &known);
                // Pods do not wait for the mirror sync, because the API server may depend on one of them. The
                // sync is not cancelled either: behind a slow webhook, no mirror pod would ever be created.
                if mirroring.as_ref().is_none_or(|round| round.is_finished()) {
                    let round = mirrors::sync(context.clone(), pods.clone(), known.clone(), refused.clone());
                    mirroring = Some(AbortOnDropHandle::new(tokio::spawn(round)));
                }
                // Statuses are compared in memory: only a change costs a request.
                tokio::time::sleep(MIRROR_SYNC_INTERVAL).await;
            }
            std::future::pending().await
        };
        let due = tokio::select! {
            biased;
            never = keep => never,
            due = changes.next() => due,
        };
        let found = manifests.read(&due);
        for (uid, pod) in &known {
            if !found.contains_key(uid) {
                pods.remove(pod);
            }
        }
        known = found;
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
            pods.put(pod.clone());
        }
    }
}

fn is_namesake(a: &Pod, b: &Pod) -> bool {
    (spec::namespace(a), spec::name(a)) == (spec::namespace(b), spec::name(b))
}
