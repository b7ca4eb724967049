//! API Priority and Fairness (KEP-1040), and the max-in-flight limits that apply without it.
//!
//! With `--enable-priority-and-fairness` (the default), flow schemas assign requests to priority levels
//! ([`classify`]), and each level has its share of the seats and its own queues ([`levels`]). Without it
//! there are two limits, for mutating and for read-only requests. Either way, excess requests get 429 with
//! `Retry-After` ([`retry`]).
//!
//! A list takes seats in proportion to its size ([`estimate`]), and so does a watch during its initial
//! events. Requests wait in shuffle-sharded queues ([`queues`]). Other long-running requests (logs, exec)
//! take no seat. A [`heartbeat`] waits only for the other heartbeats of its level.
//!
//! Two things are simpler than upstream: levels lend idle seats immediately instead of every ten seconds, and
//! a write takes no seats for its watchers.

mod classify;
mod dump;
mod estimate;
mod heartbeat;
mod levels;
mod queues;
mod retry;
mod seat_hold;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use apimachinery::clock::Clock;
use arc_swap::ArcSwap;
use http::{HeaderName, HeaderValue, Method, Response, header};
use tree::Value;

use self::{
    classify::Rules,
    levels::{Claim, Levels, Seat},
};
use crate::authorization::{Attributes, PRIVILEGED_GROUP, SyncedResources};
use crate::body::Body;
use crate::crd::Catalog;
use crate::request::{Query, RequestInfo, UserInfo};
use crate::response;
use crate::storage::Storage;

pub use self::heartbeat::Heartbeat;
pub use self::levels::Refusal;
pub use self::seat_hold::busy;

pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const FLOW_SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const PRIORITY_LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// The parts of the server that flow control reads.
pub struct Context<'a> {
    pub storage: &'a Storage,
    pub catalog: &'a Catalog,
    pub clock: &'a dyn Clock,
}

/// Admits, queues or rejects requests.
pub struct FlowControl {
    fair: bool,
    /// The in-flight limits for read-only and for mutating requests.
    limits: (u32, u32),
    in_flight: (Arc<AtomicU32>, Arc<AtomicU32>),
    /// Read-only and mutating requests that the max-in-flight limits rejected.
    pub dropped: (AtomicU32, AtomicU32),
    /// The default limit on the wait for a seat.
    time_limit: Duration,
    followed: SyncedResources,
    /// The stored objects by plural and name.
    objects: Mutex<BTreeMap<(String, String), Value>>,
    changed: AtomicBool,
    rules: ArcSwap<Rules>,
    levels: Levels,
    sizes: estimate::Sizes,
    /// By level.
    backoffs: Mutex<BTreeMap<Arc<str>, retry::Backoff>>,
}

/// A request's classification, and its seats if it takes any. Dropped when the response is ready: see
/// [`Permit::release_after`].
#[derive(Default)]
pub struct Permit {
    flow_schema_uid: Option<HeaderValue>,
    priority_level_uid: Option<HeaderValue>,
    /// `Retry-After` in seconds, if a level rejected the request.
    retry_after: Option<i64>,
    heartbeat: Option<Heartbeat>,
    _seat: Option<Seat>,
    _counted: Option<InFlightGuard>,
}

struct InFlightGuard(Arc<AtomicU32>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Permit {
    pub fn is_heartbeat(&self) -> bool {
        self.heartbeat.is_some()
    }

    /// Adds the headers with the UIDs of the request's flow schema and priority level, and marks the response to a
    /// heartbeat.
    pub fn mark(&self, response: &mut Response<Body>) {
        if let Some(heartbeat) = self.heartbeat {
            response.extensions_mut().insert(heartbeat);
        }
        let marks =
            [(FLOW_SCHEMA_UID, &self.flow_schema_uid), (PRIORITY_LEVEL_UID, &self.priority_level_uid)];
        for (name, uid) in marks {
            if let Some(uid) = uid {
                response.headers_mut().insert(name, uid.clone());
            }
        }
    }
}

impl FlowControl {
    /// `limits` are the in-flight limits for read-only and for mutating requests; their sum is the number of
    /// seats. Without fairness, 0 means no limit.
    pub fn new(fair: bool, limits: (u32, u32), request_timeout: Duration) -> Self {
        let find = |plural| api::resource(GROUP, "v1", plural);
        let followed = ["flowschemas", "prioritylevelconfigurations"].into_iter().filter_map(find).collect();
        let rules = Rules::new([].into_iter(), [].into_iter());
        let levels = Levels::new(limits.0.saturating_add(limits.1).max(1));
        levels.set(rules.levels());
        Self {
            fair,
            limits,
            in_flight: Default::default(),
            dropped: Default::default(),
            time_limit: request_timeout / 4,
            followed: SyncedResources::new(followed),
            objects: Mutex::default(),
            changed: AtomicBool::new(false),
            rules: ArcSwap::from_pointee(rules),
            levels,
            sizes: estimate::Sizes::default(),
            backoffs: Mutex::default(),
        }
    }

    /// Acquires seats for a request, queuing it fairly among the flows if necessary. It waits for up to a
    /// quarter of `timeout`, or of the server's request timeout.
    ///
    /// # Errors
    /// The server is overloaded.
    pub async fn admit(
        &self,
        context: &Context<'_>,
        user: &UserInfo,
        (method, info): (&Method, &RequestInfo),
        query: &Query,
        timeout: Option<Duration>,
    ) -> Result<Permit, (Permit, Refusal)> {
        if !self.fair {
            return self.count(user, info).map_err(|refusal| (Permit::default(), refusal));
        }
        // A watch is treated like a list until its initial events are sent. After that it holds no seat.
        if info.is_long_running() && info.verb != "watch" {
            return Ok(Permit::default());
        }
        self.catch_up(context.storage.store());
        let rules = self.rules.load();
        let class = rules.classify(user, &Attributes::from(info));
        let mut admitted = Permit {
            flow_schema_uid: class.schema.uid.clone(),
            priority_level_uid: class.level.uid.clone(),
            heartbeat: Heartbeat::shape_of(method, &info.path)
                .filter(|shape| shape.has_priority_in(&class.level.name)),
            ..Permit::default()
        };
        let is_limited = class.level.limited.is_some();
        let width = if is_limited { self.sizes.estimate(context, info, query) } else { 1 };
        let (level, flow) = (class.level.name.clone(), class.flow(user, &info.namespace));
        let schema = class.schema.name.clone();
        drop(rules);
        let claim = Claim {
            level: &level,
            schema: &schema,
            flow,
            width,
            is_heartbeat: admitted.is_heartbeat(),
            user,
            info,
        };
        match self.levels.enter(claim, timeout.map_or(self.time_limit, |all| all / 4)).await {
            Ok(seat) => {
                admitted._seat = Some(seat);
                // A list from memory finishes before the next one is polled, so it would never find the seats
                // taken. Without this yield, a flood of lists would queue for a thread ahead of all other
                // requests, instead of in its level's queues.
                if is_limited && info.verb == "list" {
                    tokio::task::yield_now().await;
                }
                Ok(admitted)
            }
            // The level's back-off grows to half a minute, by which time a node is almost NotReady.
            Err(refusal) if admitted.is_heartbeat() => Err((admitted, refusal)),
            Err(refusal) => {
                let mut backoffs = self.backoffs.lock().unwrap_or_else(PoisonError::into_inner);
                let backoff = backoffs.entry(level.clone()).or_default();
                admitted.retry_after = Some(backoff.refuse(context.clock.now().as_second()));
                Err((admitted, refusal))
            }
        }
    }

    /// Whether the user is a node or a component that elects a leader. Administrators are not.
    pub fn expects_heartbeats_from(&self, user: &UserInfo, store: &etcd::Store) -> bool {
        if !self.fair {
            return false;
        }
        self.catch_up(store);
        let rules = self.rules.load();
        ["kube-node-lease", "kube-system"].into_iter().any(|namespace| {
            let renewal = Attributes {
                is_resource: true,
                verb: "update",
                group: "coordination.k8s.io",
                resource: "leases",
                namespace,
                ..Attributes::default()
            };
            let level = rules.classify(user, &renewal).level;
            level.limited.is_some() && Heartbeat::Lease.has_priority_in(&level.name)
        })
    }

    /// Whether any request is executing or queued. Long-running requests count only while they start.
    pub fn is_busy(&self) -> bool {
        let (reads, writes) = &self.in_flight;
        self.levels.is_busy() || [reads, writes].iter().any(|count| count.load(Ordering::Acquire) > 0)
    }

    /// Applies the max-in-flight limits.
    fn count(&self, user: &UserInfo, info: &RequestInfo) -> Result<Permit, Refusal> {
        if info.is_long_running() {
            return Ok(Permit::default());
        }
        let (limit, in_flight, dropped) = match info.reads() {
            true => (self.limits.0, &self.in_flight.0, &self.dropped.0),
            false => (self.limits.1, &self.in_flight.1, &self.dropped.1),
        };
        let before = in_flight.fetch_add(1, Ordering::AcqRel);
        let counted = InFlightGuard(in_flight.clone());
        // Privileged users must be able to fix an overloaded cluster.
        let exempt = || user.groups.iter().any(|group| group == PRIVILEGED_GROUP);
        if limit != 0 && before >= limit && !exempt() {
            dropped.fetch_add(1, Ordering::Relaxed);
            return Err(Refusal::ConcurrencyLimit);
        }
        Ok(Permit { _counted: Some(counted), ..Permit::default() })
    }

    /// Applies the flow schemas and levels that were written since the last request.
    fn catch_up(&self, store: &etcd::Store) {
        let objects = || self.objects.lock().unwrap_or_else(PoisonError::into_inner);
        self.followed.catch_up(store, |resource, _, name, object| {
            let key = (resource.plural.to_string(), name.to_owned());
            match object {
                Some(object) => drop(objects().insert(key, object.clone())),
                None => drop(objects().remove(&key)),
            }
            self.changed.store(true, Ordering::Release);
        });
        if !self.changed.load(Ordering::Acquire) {
            return;
        }
        let objects = objects();
        if self.changed.load(Ordering::Acquire) {
            let of = |plural: &'static str| {
                objects.iter().filter(move |((p, _), _)| p == plural).map(|(_, object)| object)
            };
            let rules = Rules::new(of("flowschemas"), of("prioritylevelconfigurations"));
            self.levels.set(rules.levels());
            self.rules.store(Arc::new(rules));
            // Cleared last: a request that sees no change uses the rules without taking the lock.
            self.changed.store(false, Ordering::Release);
        }
    }

    /// Writes the metrics in the Prometheus text format.
    pub fn write_metrics(&self, out: &mut String) {
        if !self.fair {
            let help = "[BETA] Number of requests rejected by the max-in-flight limits.";
            let mut family = exposition::Samples::counter(out, "apiserver_dropped_requests_total", help);
            for (kind, dropped) in [("readOnly", &self.dropped.0), ("mutating", &self.dropped.1)] {
                family.sample(&[("request_kind", kind)], dropped.load(Ordering::Relaxed));
            }
            return;
        }
        self.levels.write_metrics(out);
    }
}

/// Handles `/debug/api_priority_and_fairness/…`; `None` for other paths.
pub fn handle(
    flow: &FlowControl,
    clock: &dyn Clock,
    info: &RequestInfo,
    query: &Query,
) -> Option<Response<Body>> {
    let what = info.path.strip_prefix(dump::PREFIX)?;
    let levels = flow.fair.then_some(&flow.levels)?;
    let with_details = query.get("includeRequestDetails").is_some_and(|value| !value.is_empty());
    let rows = match what {
        "dump_requests" => levels.waiting(with_details, clock.now()),
        other => levels.dump(other)?,
    };
    Some(response::bytes(200, "text/plain; charset=utf-8", dump::table(&rows)))
}

/// The 429 response. As upstream, it is plain text, not a Status.
pub fn refused(admitted: &Permit) -> Response<Body> {
    let mut response = response::text(429, "Too many requests, please try again later.");
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(admitted.retry_after.unwrap_or(1)));
    admitted.mark(&mut response);
    response
}
