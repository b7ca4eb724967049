//! Chooses which requests of an HTTP/2 connection run in its urgent lane.
//!
//! That is decided before a request is authenticated, so it follows from the connection's earlier requests. The lane
//! opens with the first request if that is from a user who sends heartbeats, and otherwise with the first heartbeat.
//! No other client reaches the urgent runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::{Request, Response, Version};
use http_body::Body;
use http_plumbing::server::StreamExecutor;

use crate::flowcontrol::Heartbeat;
use crate::request::Peer;
use crate::state::ApiServer;

/// A larger body stays in the ordinary lane, because all other heartbeats would wait while it is parsed. A Node's
/// status with its fifty images is smaller.
const MAX_BODY_BYTES: u64 = 64 << 10;

pub(super) struct HeartbeatRouter {
    executor: StreamExecutor,
    /// For each shape, whether the last request was no heartbeat. A proxy's connection carries several users.
    is_demoted: [AtomicBool; 2],
}

/// A request with a heartbeat's shape that has no response yet.
pub(super) struct Candidate(Arc<HeartbeatRouter>, Heartbeat);

impl HeartbeatRouter {
    pub(super) fn new(executor: StreamExecutor) -> Arc<Self> {
        Arc::new(Self { executor, is_demoted: Default::default() })
    }

    /// Call it for the connection's first request, before [`Self::route`].
    pub(super) fn greet<B>(&self, server: &Arc<ApiServer>, peer: &Peer, request: &Request<B>) {
        if request.version() != Version::HTTP_2 {
            return;
        }
        let (lookup, now) = (server.lookup(), server.clock.now());
        if let Some(user) = server.authenticator.identify_locally(peer, request.headers(), &lookup, now)
            && server.revocations.as_ref().is_none_or(|revocations| revocations.check(&user).is_ok())
            && server.flow.expects_heartbeats_from(&user, server.storage.store())
        {
            self.executor.open_urgent_lane();
        }
    }

    /// Call it from hyper's service, for each request.
    pub(super) fn route<B: Body>(self: &Arc<Self>, request: &Request<B>) -> Option<Candidate> {
        let shape = Heartbeat::shape_of(request.method(), request.uri().path())?;
        if request.version() != Version::HTTP_2 {
            return None;
        }
        let is_small = request.body().size_hint().upper().is_some_and(|bytes| bytes <= MAX_BODY_BYTES);
        if is_small && !self.is_demoted[shape as usize].load(Relaxed) {
            self.executor.mark_urgent();
        }
        Some(Candidate(self.clone(), shape))
    }
}

impl Candidate {
    pub(super) fn complete<B>(self, response: &Response<B>) {
        let Candidate(router, shape) = self;
        let is_heartbeat = response.extensions().get::<Heartbeat>().is_some();
        router.is_demoted[shape as usize].store(!is_heartbeat, Relaxed);
        if is_heartbeat {
            router.executor.open_urgent_lane();
        }
    }
}
