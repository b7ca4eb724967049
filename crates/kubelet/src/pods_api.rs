//! The pods API: gRPC on a Unix socket, through which agents on the node read and watch its pods without the
//! API server.
//!
//! A watch is told only which pod has changed, and sends that pod as it is now. So a slow client skips
//! intermediate states, and never misses the last one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use api::core::v1::Pod;
use api::meta::v1::ObjectMeta;
use apimachinery::codec::protobuf;
use futures::StreamExt as _;
use plugin_api::pods::pods_server::{self, PodsServer};
use plugin_api::pods::{
    EventType, GetPodRequest, GetPodResponse, ListPodsRequest, ListPodsResponse, WatchPodsEvent,
    WatchPodsRequest,
};
use sha2::{Digest as _, Sha256};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use crate::context::Context;
use crate::plugins;
use crate::pods::Pods;
use crate::rate_limit::{RateLimit, TokenBucket};

/// Upstream's limit for lists and gets.
const RATE_LIMIT: RateLimit = RateLimit { qps: 100, burst: 10 };

struct Service {
    pods: Pods,
    /// Each is cancelled once the pods of a source are known.
    sources_listed: [CancellationToken; 2],
    bucket: TokenBucket,
}

pub async fn serve(context: Arc<Context>, pods: Pods, sources_listed: [CancellationToken; 2]) {
    let socket = plugins::create_directory(&context, "pods-api").join("pods-api.sock");
    let server = PodsServer::new(Service { pods, sources_listed, bucket: TokenBucket::new(RATE_LIMIT) });
    plugins::serve_socket(&context, &socket, unix_grpc::Router::default().with(server)).await;
}

/// The pod with the kubelet's own status; `None` once its source has removed it.
fn current(pods: &Pods, uid: &str) -> Option<Pod> {
    let handle = pods.get(uid).filter(|handle| !handle.desired.borrow().removed)?;
    let mut pod = handle.pod_with_status();
    pod.status.get_or_insert_default().phase.get_or_insert_with(|| "Pending".into());
    Some(pod)
}

fn encode(pod: &Pod) -> Result<Vec<u8>, Status> {
    let id =
        api::object_type("", "v1", "Pod").ok_or_else(|| Status::internal("the Pod schema is missing"))?;
    protobuf::to_vec(api::schema(), id, pod)
        .map_err(|error| Status::internal(format!("encoding a pod: {error}")))
}

impl Service {
    fn check_ready(&self) -> Result<(), Status> {
        match self.sources_listed.iter().all(CancellationToken::is_cancelled) {
            true => Ok(()),
            false => Err(Status::failed_precondition("Kubelet is initializing")),
        }
    }

    fn admit(&self) -> Result<(), Status> {
        match self.bucket.try_acquire() {
            true => self.check_ready(),
            false => Err(Status::resource_exhausted("rejected by rate limit")),
        }
    }
}

#[tonic::async_trait]
impl pods_server::Pods for Service {
    async fn list_pods(&self, _: Request<ListPodsRequest>) -> Result<Response<ListPodsResponse>, Status> {
        self.admit()?;
        let all = self.pods.uids().into_iter().filter_map(|uid| current(&self.pods, &uid));
        Ok(Response::new(ListPodsResponse { pods: all.map(|pod| encode(&pod)).collect::<Result<_, _>>()? }))
    }

    async fn get_pod(&self, request: Request<GetPodRequest>) -> Result<Response<GetPodResponse>, Status> {
        self.admit()?;
        let uid = request.into_inner().pod_uid;
        let missing = || Status::not_found(format!("pod with UID {uid} not found"));
        Ok(Response::new(GetPodResponse { pod: encode(&current(&self.pods, &uid).ok_or_else(missing)?)? }))
    }

    async fn watch_pods(
        &self,
        _: Request<WatchPodsRequest>,
    ) -> Result<Response<BoxStream<WatchPodsEvent>>, Status> {
        self.check_ready()?;
        let changes = self.pods.subscribe();
        let (pods, due) = (self.pods.clone(), self.pods.uids().into());
        let watch = Watch { pods, changes, due, is_synced: false, sent: BTreeMap::new() };
        let events = futures::stream::try_unfold(watch, |mut watch| async move {
            Ok::<_, Status>(watch.next().await?.map(|event| (event, watch)))
        });
        Ok(Response::new(events.boxed()))
    }
}

struct Watch {
    pods: Pods,
    changes: broadcast::Receiver<String>,
    /// The UIDs of the pods that may differ from what was sent.
    due: VecDeque<String>,
    is_synced: bool,
    /// By UID: the pod's names, and the hash of its last message.
    sent: BTreeMap<String, (ObjectMeta, [u8; 32])>,
}

impl Watch {
    async fn next(&mut self) -> Result<Option<WatchPodsEvent>, Status> {
        loop {
            while let Some(uid) = self.due.pop_front() {
                if let Some((kind, pod)) = self.change_of(uid)? {
                    return Ok(Some(WatchPodsEvent { r#type: kind.into(), pod }));
                }
            }
            if !std::mem::replace(&mut self.is_synced, true) {
                return Ok(Some(WatchPodsEvent {
                    r#type: EventType::InitialSyncComplete.into(),
                    pod: Vec::new(),
                }));
            }
            match self.changes.recv().await {
                Ok(uid) => self.due.push_back(uid),
                Err(RecvError::Lagged(_)) => {
                    self.due.extend(ordered::btree_set(self.sent.keys().cloned().chain(self.pods.uids())));
                }
                Err(RecvError::Closed) => return Ok(None),
            }
        }
    }

    fn change_of(&mut self, uid: String) -> Result<Option<(EventType, Vec<u8>)>, Status> {
        let Some(pod) = current(&self.pods, &uid) else {
            let Some((metadata, _)) = self.sent.remove(&uid) else { return Ok(None) };
            return Ok(Some((EventType::Deleted, encode(&Pod { metadata, ..Pod::default() })?)));
        };
        let message = encode(&pod)?;
        let ObjectMeta { name, namespace, .. } = pod.metadata;
        let names = ObjectMeta { name, namespace, uid: Some(uid.clone()), ..ObjectMeta::default() };
        let hash: [u8; 32] = Sha256::digest(&message).into();
        Ok(match self.sent.insert(uid, (names, hash)) {
            None => Some((EventType::Added, message)),
            Some((_, last)) => (last != hash).then_some((EventType::Modified, message)),
        })
    }
}
