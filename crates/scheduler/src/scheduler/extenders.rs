//! The scheduling cycle with extenders: the scheduler filters the nodes, the extenders filter and score them,
//! and the scheduler chooses.

use std::sync::Arc;

use super::SchedulerState;
use super::decide::{Attempt, NextPod, Outcome, post_filter};
use crate::cycle::{Failure, FeasibleNodes};
use crate::extender;
use crate::framework::{CycleState, Diagnosis, Profile, Rejection};
use crate::pod::PodInfo;

/// The extenders' results.
struct ExtenderResults {
    /// The remaining nodes, each with the extenders' score.
    nodes: Vec<(Arc<str>, i64)>,
    refused: Vec<(Arc<str>, Rejection)>,
}

impl SchedulerState {
    /// Schedules one pod. Other pods wait meanwhile, as they do upstream.
    pub(super) async fn consult(&self, next: NextPod) -> Attempt {
        let Some(profile) = self.profiles.iter().nth(next.profile) else {
            return next.ended(Outcome::Skipped);
        };
        let mut outcome = self.find(&next, &next.pod, profile).await;
        if outcome.is_none() {
            // The extenders rejected the nominated node, so evaluate all nodes.
            let mut free = PodInfo::clone(&next.pod);
            free.nominated_node_name = Box::default();
            outcome = self.find(&next, &Arc::new(free), profile).await;
        }
        next.ended(outcome.unwrap_or(Outcome::Skipped))
    }

    /// `None` if the extenders reject the pod's nominated node.
    async fn find(&self, next: &NextPod, pod: &Arc<PodInfo>, profile: &Profile) -> Option<Outcome> {
        let (found, names) = {
            let mut core = self.settled_core();
            let super::Core { cluster, deciders, .. } = &mut *core;
            let found = deciders[next.profile].feasible(pod, cluster, profile);
            let nodes = found.as_ref().map(|feasible| feasible.nodes().to_vec()).unwrap_or_default();
            let names: Vec<Arc<str>> = nodes.into_iter().map(|id| cluster.node(id).name.clone()).collect();
            (found, names)
        };
        let mut feasible = match found {
            Ok(feasible) => feasible,
            Err(Failure::Error(rejection)) => return Some(self.failed(&mut self.core(), pod, &rejection)),
            Err(Failure::Unfit(diagnosis, state)) => {
                return Some(self.make_room(&next.pod, profile, diagnosis, &state, None).await);
            }
        };
        let judged = match self.judge(pod, names.clone()).await {
            Ok(judged) => judged,
            Err(rejection) => return Some(self.failed(&mut self.core(), pod, &rejection)),
        };
        let mut scores = Vec::new();
        {
            let mut core = self.core();
            // Nodes may have been added or deleted meanwhile.
            let mut known = names.iter();
            feasible.retain(|id| {
                let (name, node) = (known.next(), core.cluster.node(*id));
                let name = name.filter(|name| node.exists() && node.name == **name);
                let left = name.and_then(|name| judged.nodes.iter().find(|(left, _)| left == name));
                scores.extend(left.map(|(_, score)| *score));
                left.is_some()
            });
            if !feasible.nodes().is_empty() {
                let decision = feasible.choose(&scores, pod, &mut core.cluster, profile, self.tie());
                return Some(self.accept(&mut core, &next.pod, profile, decision));
            }
            if matches!(names.as_slice(), [only] if **only == *pod.nominated_node_name) {
                return None;
            }
            for (name, rejection) in &judged.refused {
                if let Some(node) = core.cluster.find(name) {
                    feasible.refused.add(node.id, rejection);
                }
            }
        }
        let FeasibleNodes { refused, state, .. } = feasible;
        Some(self.make_room(&next.pod, profile, refused, &state, Some(extender::NAME)).await)
    }

    /// Runs PostFilter, whose preemption the extenders may have to accept. `refused_by` is an additional
    /// source of rejections.
    async fn make_room(
        &self,
        pod: &Arc<PodInfo>,
        profile: &Profile,
        mut diagnosis: Box<Diagnosis>,
        state: &CycleState,
        refused_by: Option<&'static str>,
    ) -> Outcome {
        let mut done = post_filter(&self.settled_core().cluster, pod, profile, &mut diagnosis, state);
        if let Some(later) = done.later.take() {
            done = done.then(later.await);
        }
        self.refuse(&mut self.core(), pod, diagnosis, done, refused_by)
    }

    async fn judge(&self, pod: &PodInfo, names: Vec<Arc<str>>) -> Result<ExtenderResults, Rejection> {
        let extenders = &self.handle.extenders;
        let whole = extenders.whole(pod).await?;
        let left = extenders.filter(pod, &whole, names).await?;
        let scores = match left.nodes.as_slice() {
            [] | [_] => vec![0; left.nodes.len()],
            nodes => extenders.prioritize(pod, &whole, nodes).await,
        };
        Ok(ExtenderResults { nodes: left.nodes.into_iter().zip(scores).collect(), refused: left.refused })
    }
}

#[cfg(test)]
mod tests {
    use apimachinery::clock::{Clock, Entropy};
    use bytes::Bytes;
    use client::{Body, Client, SharedInformers, Transport, TransportError, full_body};
    use futures::future::BoxFuture;
    use tree::{Value, json};

    use super::*;
    use crate::config::Config;
    use crate::extender::tests::extenders;
    use crate::scheduler::Scheduler;
    use crate::trial::Trial;

    /// A stub environment: the time is always 1970, ties pick the first node, and every pod read returns the
    /// same pod on node a.
    struct World;

    impl Clock for World {
        fn now(&self) -> jiff::Timestamp {
            jiff::Timestamp::UNIX_EPOCH
        }
    }

    impl Entropy for World {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(0);
        }
    }

    impl Transport for World {
        fn send(
            &self,
            _request: http::Request<Bytes>,
        ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
            let pod = json!({"metadata": {"name": "p", "namespace": "n", "uid": "p"},
                "spec": {"containers": [], "nodeName": "a"}});
            Box::pin(async move { Ok(http::Response::new(full_body(pod.to_string()))) })
        }
    }

    /// Schedules a pod in a cluster with nodes a, b and c.
    async fn decide(each: &[(Value, Value)], nominated: &str) -> (Arc<SchedulerState>, Attempt) {
        let (shared, next) = taken_up(each, nominated);
        let attempt = shared.consult(next).await;
        (shared, attempt)
    }

    /// The same setup, stopped before the extenders are called.
    fn taken_up(each: &[(Value, Value)], nominated: &str) -> (Arc<SchedulerState>, NextPod) {
        let client = Client::new(Arc::new(World), "test");
        let informers = SharedInformers::new(client.clone(), Arc::new(World));
        let mut scheduler =
            Scheduler::build(Config::default(), client, Arc::new(World), Arc::new(World), informers).unwrap();
        let shared = Arc::get_mut(&mut scheduler.shared).unwrap();
        shared.handle.extenders = extenders(&shared.handle, each).0;
        let trial = Trial::new(Vec::new());
        for name in ["a", "b", "c"] {
            let node = json!({"metadata": {"name": name}, "status": {"allocatable": {"pods": "9"}}});
            shared.core().cluster.set_node(Arc::new(tree::from_value(node).unwrap()));
        }
        let pod = trial.pod(json!({"metadata": {"name": "p", "namespace": "n"},
            "spec": {"containers": []}, "status": {"nominatedNodeName": nominated}}));
        shared.set_nomination(&mut shared.core(), &pod, nominated);
        shared.core().queue.set(pod, &[], shared.now());
        let (attempts, requested) = shared.decide();
        assert!(attempts.is_empty());
        (scheduler.shared, requested.unwrap())
    }

    #[tokio::test]
    async fn extenders_have_a_say() {
        let check = async |each: &[(Value, Value)], nominated: &str, expect: &str| {
            let got = match decide(each, nominated).await.1.outcome {
                Outcome::Place(place) => place.node.to_string(),
                Outcome::Refused(failed) => failed.message,
                Outcome::Skipped => String::new(),
            };
            assert_eq!(got, expect, "{each:?} {nominated}");
        };
        let filter = |response: Value| (json!({"prioritizeVerb": "", "preemptVerb": ""}), response);
        let rank = |response: Value| (json!({"filterVerb": "", "preemptVerb": ""}), response);
        check(&[filter(json!({"NodeNames": ["b"]}))], "", "b").await;
        let best = json!([{"Host": "c", "Score": 5}, {"Host": "b", "Score": 4}]);
        check(&[rank(best.clone())], "", "c").await;
        check(&[filter(json!({"NodeNames": ["a", "b"]})), rank(best)], "", "b").await;
        let nowhere = "0/3 nodes are available: preemption: 0/3 nodes are available: 3 \
                       Preemption is not helpful for scheduling.";
        // The nominated node is chosen, unless an extender rejects it.
        check(&[filter(json!({"NodeNames": ["b"]}))], "b", "b").await;
        check(&[filter(json!({"NodeNames": []}))], "b", nowhere).await;
        let full =
            json!({"NodeNames": [], "FailedAndUnresolvableNodes": {"a": "full", "b": "full", "c": "broken"}});
        let why = "0/3 nodes are available: 1 broken, 2 full. preemption: 0/3 nodes are \
                   available: 3 Preemption is not helpful for scheduling.";
        check(&[filter(full)], "", why).await;
        check(&[filter(json!({"Error": "broken"}))], "", "broken").await;
    }

    /// An extender that does not respond may still have bound the pod.
    #[tokio::test]
    async fn a_binding_that_seems_to_have_failed() {
        for (node, is_there) in [("a", true), ("b", false)] {
            let filter = (json!({"bindVerb": "", "prioritizeVerb": ""}), json!({"NodeNames": [node]}));
            let bind = (json!({"filterVerb": "", "prioritizeVerb": ""}), json!({"code": 500}));
            let (shared, attempt) = decide(&[filter, bind], "").await;
            shared.clone().finish(attempt).await;
            assert_eq!(shared.core().cluster.pods(), usize::from(is_there), "{node}");
        }
    }

    #[tokio::test]
    async fn nothing_is_held_for_a_pod_that_goes_meanwhile() {
        for left in [json!(["b"]), json!([])] {
            let filter = (json!({"prioritizeVerb": "", "preemptVerb": ""}), json!({"NodeNames": left}));
            let (shared, next) = taken_up(&[filter], "");
            shared.core().queue.remove(next.pod.uid);
            let attempt = shared.consult(next).await;
            assert!(matches!(attempt.outcome, Outcome::Skipped));
            assert_eq!(shared.core().cluster.pods(), 0);
        }
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the list is told on another thread")]
    async fn no_room_is_looked_for_in_the_midst_of_a_list() {
        let filter = (json!({"prioritizeVerb": "", "preemptVerb": ""}), json!({"NodeNames": ["b"]}));
        let (shared, next) = taken_up(&[filter], "");
        let ((begins, begun), listing) = (std::sync::mpsc::channel(), shared.clone());
        let (decides, decided) = std::sync::mpsc::channel::<()>();
        let list = std::thread::spawn(move || {
            listing.pods.between_changes(|| {
                begins.send(()).unwrap();
                let _ = decided.recv_timeout(std::time::Duration::from_millis(300));
                let full = json!({"metadata": {"name": "b"}, "status": {"allocatable": {"pods": "0"}}});
                listing.core().cluster.set_node(Arc::new(tree::from_value(full).unwrap()));
            });
        });
        begun.recv().unwrap();
        assert!(matches!(shared.consult(next).await.outcome, Outcome::Refused(_)));
        drop(decides);
        list.join().unwrap();
    }
}
