//! The context passed to every controller, the worker loop, and small shared functions.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::Read as _;
use api::meta::v1::{LabelSelector, ObjectMeta, Time};
use apimachinery::clock::{Clock, Entropy};
use apimachinery::labels::Selector;
use client::{
    Client, Event, Informer, Key, Kind, PartialObject, Recorder, SharedInformers, WorkQueue, key_of,
};
use futures::future::BoxFuture;
use serde::Serialize;
use tasks::Tasks;
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::error::ErrorContext;
use crate::{Config, Error, Metrics, Result};

/// The shortest retry delay while an informer lags behind a write. Usually it catches up sooner, and its
/// event requeues the key.
const MIN_LAG_RETRY: Duration = Duration::from_millis(100);
const MAX_LAG_RETRY: Duration = Duration::from_secs(5);

/// When each item began to wait for an informer. The retry delay grows with the wait, because some syncs send
/// a request each time.
struct InformerWaits<T>(Mutex<BTreeMap<T, Instant>>);

impl<T: Ord + Clone> InformerWaits<T> {
    /// Records the result of a sync. Returns the retry delay if the item is waiting for an informer.
    fn after(&self, item: &T, synced: &Result<()>) -> Option<Duration> {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !matches!(synced, Err(Error::Behind(_))) {
            since.remove(item);
            return None;
        }
        Some(
            (since.entry(item.clone()).or_insert_with(Instant::now).elapsed() / 4)
                .clamp(MIN_LAG_RETRY, MAX_LAG_RETRY),
        )
    }
}

/// A controller's sync function. It is boxed so that controllers share the worker code, and so that a sync's
/// future (50 KB for some) is allocated only while there is work.
type SyncFn<T> = Box<dyn Fn(T) -> BoxFuture<'static, Result<()>> + Send>;

/// The dependencies passed to each controller when it starts.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) informers: SharedInformers,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) config: Arc<Config>,
    /// Names its tasks after the controller.
    pub(crate) tasks: Tasks,
    /// The registry for work queue metrics.
    pub(crate) queues: Option<client::Metrics>,
    /// The registry for all other metrics.
    pub(crate) metrics: Metrics,
}

impl Context {
    /// A recorder for events of one component.
    pub(crate) fn recorder(&self, component: &str) -> Recorder {
        Recorder::start(self.client.clone(), component, "", self.clock.clone(), &self.tasks)
    }

    /// The current time in whole seconds, as the API stores it.
    pub(crate) fn now(&self) -> Time {
        whole_seconds(self.clock.now())
    }

    /// Waits for the informers that this controller has requested. Returns false if shutdown came first.
    pub(crate) async fn wait_for_sync(&self) -> bool {
        self.informers.wait_for_sync(self.tasks.shutdown()).await
    }

    /// Runs `workers` loops that take items from the queue, sync them, and requeue them on failure. They
    /// start once every informer that this controller requested has synced. `name` is upstream's queue name,
    /// used in metrics.
    pub(crate) fn work<T, F, Fut>(&self, name: &'static str, queue: &WorkQueue<T>, workers: usize, sync: F)
    where
        T: Ord + Clone + std::fmt::Debug + Send + 'static,
        F: Fn(T) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = Result<()>> + Send + 'static,
    {
        if let Some(metrics) = &self.queues {
            queue.measure(metrics, name);
        }
        let waits = Arc::new(InformerWaits(Mutex::default()));
        for _ in 0..workers {
            let sync = sync.clone();
            let sync: SyncFn<T> = Box::new(move |item| Box::pin(sync(item)));
            self.tasks.vital("worker", self.clone().worker(name, queue.clone(), waits.clone(), sync));
        }
    }

    async fn worker<T>(
        self,
        name: &'static str,
        queue: WorkQueue<T>,
        waits: Arc<InformerWaits<T>>,
        sync: SyncFn<T>,
    ) where
        T: Ord + Clone + std::fmt::Debug,
    {
        if !self.wait_for_sync().await {
            return;
        }
        while let Some(item) = queue.get().await {
            let span = tracing::error_span!("reconcile", controller = %name, object = ?item);
            // Otherwise one object that triggers a bug would stop all controllers, again and again.
            let synced = self.tasks.catch_panic("sync", sync(item.clone())).instrument(span.clone()).await;
            match synced {
                Some(synced) => span.in_scope(|| requeue(&queue, &item, waits.after(&item, &synced), synced)),
                None => queue.add_rate_limited(item.clone()),
            }
            queue.done(&item);
        }
    }
}

/// Queues an item again if its sync has failed. `lag` is the delay if it waits for an informer.
fn requeue<T: Ord + Clone>(queue: &WorkQueue<T>, item: &T, lag: Option<Duration>, synced: Result<()>) {
    let error = match synced {
        // Nothing can be created in a terminating namespace, and its content is about to be deleted.
        Err(error) if !error.client().is_some_and(|e| e.is_namespace_terminating()) => error,
        _ => return queue.forget(item),
    };
    if error.is_race() {
        tracing::debug!(error = %error.chain(), "retrying sync");
    } else {
        tracing::warn!(error = %error.chain(), "sync failed");
    }
    match lag {
        // Lag does not count as a failure. Otherwise the back-off would grow to a quarter of an hour.
        Some(delay) => queue.add_after(item.clone(), delay),
        // Conflicts stop once the informer catches up, but not every handler requeues the key then.
        None if error.is_conflict() => queue.add_rate_limited_within(item.clone(), MAX_LAG_RETRY),
        None => queue.add_rate_limited(item.clone()),
    }
}

/// Queues the key of each added or updated object.
pub(crate) fn enqueue_unless_deleted<K: client::Object>(informer: &Informer<K>, queue: &WorkQueue<Key>) {
    let queue = queue.clone();
    informer.add_handler(move |event| {
        if !matches!(event, Event::Deleted(_)) {
            queue.add(key_of(&**event.object()));
        }
    });
}

/// Truncates a time to whole seconds.
pub(crate) fn whole_seconds(now: jiff::Timestamp) -> Time {
    Time(jiff::Timestamp::from_second(now.as_second()).unwrap_or(now))
}

/// The key of an object's owner in the same namespace.
pub(crate) fn sibling(meta: &ObjectMeta, name: &str) -> Key {
    Key::new(meta.namespace.as_deref().unwrap_or_default(), name)
}

/// Converts a typed label selector for matching. An invalid one matches nothing.
pub(crate) fn selector(typed: &LabelSelector) -> Selector {
    let value = typed.to_tree().unwrap_or_default();
    Selector::of_value(&value).unwrap_or(Selector::nothing())
}

/// Formats a typed label selector as Go prints it, for messages.
pub(crate) fn selector_text(typed: Option<&LabelSelector>) -> String {
    let Some(typed) = typed else { return "nil".into() };
    let labels = typed.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},"));
    let expressions = typed.match_expressions.iter().flatten().map(|e| {
        let values = e.values.as_deref().unwrap_or_default().join(" ");
        format!("LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", e.key, e.operator)
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        labels.collect::<String>(),
        expressions.collect::<String>()
    )
}

/// Matches a `key=value` selector, as used by Services and ReplicationControllers.
pub(crate) fn matches_set(set: &BTreeMap<String, String>, labels: Option<&BTreeMap<String, String>>) -> bool {
    set.iter().all(|(key, value)| labels.and_then(|l| l.get(key)) == Some(value))
}

/// The name of an object, empty if it has none.
pub(crate) fn name<K: Kind>(object: &K) -> &str {
    object.metadata().name.as_deref().unwrap_or_default()
}

/// The namespace of an object, empty if it has none.
pub(crate) fn namespace<K: Kind>(object: &K) -> &str {
    object.metadata().namespace.as_deref().unwrap_or_default()
}

/// The uid of an object, empty if it has none.
pub(crate) fn uid<K: Kind>(object: &K) -> &str {
    object.metadata().uid.as_deref().unwrap_or_default()
}

/// An object with a replaced status. It holds references, because a template can be too large to copy.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WithStatus<'a, Spec, Status> {
    api_version: &'static str,
    kind: &'static str,
    metadata: &'a ObjectMeta,
    spec: Option<&'a Spec>,
    status: &'a Status,
}

/// Writes a status that only one controller writes, so a stale resourceVersion does not matter. `spec` is the
/// object's own. Returns the metadata of the written object, or `None` if it no longer exists.
pub(crate) async fn write_status<K: Kind, Spec: Serialize, Status: Serialize>(
    client: &Client,
    object: &K,
    spec: Option<&Spec>,
    status: &Status,
) -> Result<Option<PartialObject>> {
    match write_shared_status(client, object, object.metadata(), spec, status).await {
        Err(error) if error.is_conflict() => {
            let what = format!("{} {}", K::KIND, name(object));
            let all = client.dynamic(&K::gvr());
            let fresh = all.get_metadata(namespace(object), name(object)).await;
            let fresh = fresh.doing(|| format!("writing the status of {what}"))?.metadata;
            if fresh.uid != object.metadata().uid {
                return Err(Error::NotYet(format!(
                    "{what} was replaced by another object with the same name"
                )));
            }
            write_shared_status(client, object, &fresh, spec, status).await
        }
        result => result,
    }
}

/// Writes a status that has other writers too, so stale `metadata` causes a conflict. Returns the same as
/// [`write_status`].
pub(crate) async fn write_shared_status<K: Kind, Spec: Serialize, Status: Serialize>(
    client: &Client,
    object: &K,
    metadata: &ObjectMeta,
    spec: Option<&Spec>,
    status: &Status,
) -> Result<Option<PartialObject>> {
    let updated = WithStatus { api_version: K::API_VERSION, kind: K::KIND, metadata, spec, status };
    match client.update_status_brief(object, &updated).await {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some).doing(|| format!("writing the status of {} {}", K::KIND, name(object))),
    }
}

/// `None` for zero, as with Go's `omitempty`.
pub(crate) fn unless_zero(number: i32) -> Option<i32> {
    (number != 0).then_some(number)
}

#[cfg(test)]
mod tests {
    use apimachinery::status::{Status, reason};
    use client::{Body, Transport, TransportError};
    use futures::future::BoxFuture;

    use super::*;

    /// A stub transport, clock and entropy source: no responses, a fixed time and no randomness.
    struct StubEnvironment;

    impl Transport for StubEnvironment {
        fn send(
            &self,
            _request: http::Request<bytes::Bytes>,
        ) -> BoxFuture<'static, std::result::Result<http::Response<Body>, TransportError>> {
            Box::pin(std::future::pending())
        }
    }

    impl Clock for StubEnvironment {
        fn now(&self) -> jiff::Timestamp {
            jiff::Timestamp::UNIX_EPOCH
        }
    }

    impl Entropy for StubEnvironment {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(0);
        }
    }

    fn context() -> Context {
        let client = Client::new(Arc::new(StubEnvironment), "test");
        Context {
            informers: SharedInformers::new(client.clone(), Arc::new(StubEnvironment)),
            client,
            clock: Arc::new(StubEnvironment),
            entropy: Arc::new(StubEnvironment),
            config: Arc::default(),
            tasks: Tasks::default(),
            queues: None,
            metrics: Metrics::default(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_outlives_a_panic_and_tries_again() {
        let queue = WorkQueue::<u8>::new();
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel::<u8>();
        context().work("test", &queue, 1, move |item: u8| {
            let sender = sender.clone();
            async move {
                sender.send(item).unwrap();
                assert_ne!(item, 1, "the fault");
                Ok(())
            }
        });
        queue.add(1);
        queue.add(2);
        for expect in [1, 2, 1] {
            let next = tokio::time::timeout(Duration::from_secs(60), receiver.recv()).await;
            assert_eq!(next.unwrap(), Some(expect));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn conflicts_do_not_add_up_to_a_long_wait_after_another_failure() {
        let (queue, begun) = (WorkQueue::<()>::new(), Instant::now());
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        context().work("test", &queue, 1, move |()| {
            let is_late = begun.elapsed() < Duration::from_secs(120);
            sender.send(is_late).unwrap();
            let reason = if is_late { reason::CONFLICT } else { reason::ALREADY_EXISTS };
            let status = Status::failure(409, reason, "");
            std::future::ready(Err(client::Error::Status(status.into())).doing(String::new))
        });
        queue.add(());
        let mut next = async || tokio::time::timeout(2 * MAX_LAG_RETRY, receiver.recv()).await;
        while next().await.expect("a try after a conflict") == Some(true) {}
        assert!(next().await.is_ok());
        assert!(next().await.is_err(), "other failures do add up");
    }
}
