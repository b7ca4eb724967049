//! Informers, as in client-go: a [`Reflector`] keeps a [`Store`] of one kind up to date, and handlers are
//! notified of each change.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use apimachinery::clock::Entropy;
use futures::future::BoxFuture;
use tasks::Tasks;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client::JSON;
use crate::dynamic::{METADATA, METADATA_LIST};
use crate::reflector::{Change, ObjectSink, Reflector};
use crate::{Client, Error, Gvr, Kind, ListParams, Object, Result, Store, key_of};

/// What happened to an object.
pub enum Event<K> {
    /// It is new to the store.
    Added(Arc<K>),
    /// It changed, or a relist returned it again, even unchanged. The UID is the same: an object that
    /// replaces another of the same name gives `Deleted` and `Added`.
    Updated {
        /// The previous state.
        old: Arc<K>,
        /// The new state.
        new: Arc<K>,
    },
    /// It was deleted. This is the last state seen, which may not be its final state.
    Deleted(Arc<K>),
}

impl<K> Event<K> {
    /// The object, in its newest known state.
    pub fn object(&self) -> &Arc<K> {
        match self {
            Event::Added(object) | Event::Deleted(object) => object,
            Event::Updated { new, .. } => new,
        }
    }
}

/// Removes unused fields from an object before it is cached.
pub(crate) type Trim<K> = Arc<dyn Fn(&mut K) + Send + Sync>;
type Handler<K> = Box<dyn FnMut(&Event<K>) + Send>;

/// Keeps a [`Store`] of one kind up to date, and notifies handlers of changes. Cheap to clone.
pub struct Informer<K> {
    inner: Arc<Inner<InformerCache<K>>>,
}

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Informer { inner: self.inner.clone() }
    }
}

struct Inner<C: ?Sized> {
    reflector: Reflector,
    running: AtomicBool,
    kept: C,
}

/// An [`InformerCache`] of any kind.
trait AnyCache: ObjectSink {
    fn synced(&self) -> &CancellationToken;
    fn drop_handlers(&self);
}

/// An informer of any kind. All kinds share its futures and their code.
#[derive(Clone)]
pub(crate) struct AnyInformer(Arc<Inner<dyn AnyCache>>);

/// The cached objects and their event handlers.
struct InformerCache<K> {
    store: Store<K>,
    /// The items received so far of a list in progress.
    listed: Store<K>,
    /// Locked while the store changes and handlers run. Handlers therefore see changes in order, and a
    /// handler that is added later neither misses a change nor sees one twice.
    handlers: Mutex<Vec<Handler<K>>>,
    trim: Trim<K>,
    /// Cancelled once the first list is in the store. A `watch` channel would wake its waiters in a
    /// nondeterministic order.
    synced: CancellationToken,
}

impl<K: Kind> Informer<K> {
    /// An informer for a typed kind, in one namespace or (if empty) in all. Only the selectors of `params`
    /// are used. Objects are cached without their managed fields.
    pub fn new(
        client: Client,
        namespace: &str,
        params: ListParams,
        entropy: Arc<dyn Entropy>,
    ) -> Informer<K> {
        Informer::build(client, K::gvr(), namespace, params, [JSON; 2], Arc::new(|_: &mut K| {}), entropy)
    }
}

impl<K: Object> Informer<K> {
    /// An informer for a resource in all namespaces, decoded into the caller's own type, which omits unused
    /// fields. `trim` modifies every object before it is cached, for example to share equal parts. Only the
    /// selectors of `params` are used.
    pub fn compact(
        client: Client,
        gvr: Gvr,
        params: ListParams,
        trim: impl Fn(&mut K) + Send + Sync + 'static,
        entropy: Arc<dyn Entropy>,
    ) -> Informer<K> {
        Informer::build(client, gvr, "", params, [JSON; 2], Arc::new(trim), entropy)
    }

    /// A metadata-only informer for any resource.
    pub fn metadata(
        client: Client,
        gvr: Gvr,
        namespace: &str,
        params: ListParams,
        entropy: Arc<dyn Entropy>,
    ) -> Informer<K> {
        let trim = Arc::new(|_: &mut K| {});
        Informer::build(client, gvr, namespace, params, [METADATA_LIST, METADATA], trim, entropy)
    }

    fn build(
        client: Client,
        gvr: Gvr,
        namespace: &str,
        params: ListParams,
        accept: [&'static str; 2],
        trim: Trim<K>,
        entropy: Arc<dyn Entropy>,
    ) -> Informer<K> {
        let [accept_list, accept_watch] = accept;
        let params = ListParams {
            label_selector: params.label_selector,
            field_selector: params.field_selector,
            ..ListParams::default()
        };
        let (listed, handlers, synced) = (Store::new(), Mutex::default(), CancellationToken::new());
        let kept = InformerCache { store: Store::new(), listed, handlers, trim, synced };
        let namespace = namespace.into();
        let reflector = Reflector { client, gvr, namespace, params, accept_list, accept_watch, entropy };
        let running = AtomicBool::new(false);
        Informer { inner: Arc::new(Inner { reflector, kept, running }) }
    }

    /// The resource that this informer watches.
    pub fn gvr(&self) -> &Gvr {
        &self.inner.reflector.gvr
    }

    /// The cached objects.
    pub fn store(&self) -> &Store<K> {
        &self.inner.kept.store
    }

    /// Calls `handler` with `Added` for each cached object, then for every change, in order. It runs inside
    /// the informer: it must be quick, and must not add a handler to this informer.
    pub fn add_handler(&self, mut handler: impl FnMut(&Event<K>) + Send + 'static) {
        let kept = &self.inner.kept;
        let mut handlers = kept.handlers();
        for object in kept.store.list() {
            handler(&Event::Added(object));
        }
        handlers.push(Box::new(handler));
    }

    /// Runs `read` under the handlers' lock, so the handlers have seen either all of a list or none of it.
    /// `read` must be as quick as a handler, and this must not be called from a handler.
    pub fn between_changes<T>(&self, read: impl FnOnce() -> T) -> T {
        let _quiet = self.inner.kept.handlers();
        read()
    }

    /// Whether the first list is in the store and the handlers have seen it.
    pub fn has_synced(&self) -> bool {
        self.inner.kept.synced.is_cancelled()
    }

    /// Waits for [`Informer::has_synced`]; false if `shutdown` came first.
    pub async fn wait_for_sync(&self, shutdown: &CancellationToken) -> bool {
        self.erased().wait_for_sync(shutdown).await
    }

    /// Runs in the background until shutdown. It is vital: after a panic, its handlers may have missed a change.
    pub fn start(&self, tasks: &Tasks) {
        self.erased().start(tasks);
    }

    /// Runs until `shutdown`, then drops the handlers. A second run of the same informer returns at once.
    pub async fn run(&self, shutdown: CancellationToken) {
        self.erased().run(shutdown).await;
    }

    pub(crate) fn erased(&self) -> AnyInformer {
        AnyInformer(self.inner.clone())
    }
}

impl AnyInformer {
    #[inline(never)]
    pub(crate) fn wait_for_sync(self, shutdown: &CancellationToken) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            tokio::select! {
                biased;
                () = self.0.kept.synced().cancelled() => true,
                () = shutdown.cancelled() => false,
            }
        })
    }

    pub(crate) fn start(self, tasks: &Tasks) {
        tasks.graceful().vital("informer", self.run(tasks.shutdown().clone()));
    }

    #[inline(never)]
    fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.0.running.swap(true, Ordering::SeqCst) {
                return;
            }
            let _running = HandlerGuard(&self.0.kept);
            tokio::select! {
                biased;
                () = shutdown.cancelled() => {}
                () = self.0.reflector.follow(&self.0.kept) => {}
            }
        })
    }
}

/// Drops the handlers when the run ends, however it ends. Most handlers hold a controller that holds the
/// informer, and that reference cycle would leak both.
struct HandlerGuard<'a>(&'a dyn AnyCache);

impl Drop for HandlerGuard<'_> {
    fn drop(&mut self) {
        self.0.drop_handlers();
    }
}

impl<K: Object> AnyCache for InformerCache<K> {
    fn synced(&self) -> &CancellationToken {
        &self.synced
    }

    fn drop_handlers(&self) {
        // The lock is released before the handlers are dropped.
        let handlers = std::mem::take(&mut *self.handlers());
        drop(handlers);
    }
}

fn notify<K>(handlers: &mut [Handler<K>], event: &Event<K>) {
    for handler in handlers {
        handler(event);
    }
}

impl<K: Object> InformerCache<K> {
    fn read(&self, object: &str) -> Result<Arc<K>> {
        let mut object = K::read(object).map_err(Error::decode)?;
        (self.trim)(&mut object);
        Ok(Arc::new(object))
    }

    fn put(&self, new: Arc<K>, handlers: &mut [Handler<K>]) {
        // The object was deleted and recreated while the watch was down. Handlers that keep state about the
        // old one must see the deletion before any worker can act on the new one.
        if let Some(old) = self.store.get(new.namespace(), new.name()).filter(|old| !old.is_same(&new)) {
            self.store.remove(&key_of(&*old));
            notify(handlers, &Event::Deleted(old));
        }
        let event = match self.store.put(new.clone()) {
            Some(old) => Event::Updated { old, new },
            None => Event::Added(new),
        };
        notify(handlers, &event);
    }

    fn handlers(&self) -> MutexGuard<'_, Vec<Handler<K>>> {
        self.handlers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Object> ObjectSink for InformerCache<K> {
    fn begin(&self) {
        self.listed.clear();
    }

    fn listed(&self, change: Change, object: &str) -> Result<()> {
        let object = self.read(object)?;
        match change {
            Change::Put => drop(self.listed.put(object)),
            Change::Remove => drop(self.listed.remove(&key_of(&*object))),
        }
        Ok(())
    }

    fn complete(&self) {
        let mut handlers = self.handlers();
        self.store.replace(&self.listed, &mut |event| notify(&mut handlers, event));
        drop(handlers);
        self.synced.cancel();
    }

    fn changed(&self, change: Change, object: &str) -> Result<String> {
        let object = self.read(object)?;
        let at = object.resource_version().to_owned();
        let mut handlers = self.handlers();
        match change {
            Change::Put => self.put(object, &mut handlers),
            Change::Remove if self.store.remove(&key_of(&*object)).is_none() => {}
            Change::Remove => notify(&mut handlers, &Event::Deleted(object)),
        }
        Ok(at)
    }

    fn reached(&self, resource_version: &str, listed: Option<Instant>) {
        self.store.reach(resource_version, listed);
    }

    fn interrupted(&self) {
        self.store.interrupt();
    }
}

#[cfg(test)]
mod tests {
    use api::core::v1::Service;

    use super::*;

    fn kept() -> InformerCache<Service> {
        let (listed, handlers, synced) = Default::default();
        InformerCache { store: Store::new(), listed, handlers, trim: Arc::new(|_| {}), synced }
    }

    #[test]
    fn a_list_counts_when_it_is_complete_and_as_it_is_then() {
        let kept = kept();
        let named = |name: &str| format!(r#"{{"metadata":{{"name":"{name}"}}}}"#);
        let names = || kept.store.keys().into_iter().map(|key| key.name).collect::<Vec<_>>();
        kept.changed(Change::Put, &named("old")).unwrap();
        kept.listed(Change::Put, &named("of-a-broken-list")).unwrap();
        kept.begin();
        for name in ["c", "b", "a"] {
            kept.listed(Change::Put, &named(name)).unwrap();
        }
        kept.listed(Change::Remove, &named("b")).unwrap();
        assert_eq!(names(), ["old"]);
        kept.complete();
        assert_eq!(names(), ["a", "c"]);
        assert!(kept.listed.is_empty(), "nothing is held twice");
    }

    #[test]
    fn a_task_woken_by_a_list_sees_all_of_it() {
        let (kept, (sender, receiver)) = (kept(), std::sync::mpsc::channel());
        let list = |uids: [&str; 2]| {
            for uid in uids {
                let object = tree::json!({"metadata": {"name": &uid[..1], "uid": uid}});
                kept.listed(Change::Put, &object.to_string()).unwrap();
            }
            kept.complete();
            receiver.try_iter().collect::<Vec<String>>()
        };
        let store = kept.store.clone();
        kept.handlers().push(Box::new(move |event| {
            let uid = |object: &Arc<Service>| object.metadata.uid.clone().unwrap();
            let all: String = store.list().iter().map(uid).collect();
            sender.send(format!("{} {all}", uid(event.object()))).unwrap();
        }));
        assert_eq!(list(["a", "b"]), ["a ab", "b ab"]);
        assert_eq!(list(["c", "d"]), ["a cd", "b cd", "c cd", "d cd"]);
        assert_eq!(
            list(["c", "d2"]),
            ["d c", "d2 cd2", "c cd2"],
            "but a successor only after the end was told"
        );
    }

    #[test]
    fn no_time_that_a_server_stores_stops_an_informer() {
        let kept = kept();
        for time in ["null", r#""9999-12-31T23:59:59Z""#, r#""9999-12-30T23:00:00Z""#] {
            let json = format!(
                r#"{{"metadata":{{"name":"a","resourceVersion":"7"}},"status":{{"conditions":[{{"lastTransitionTime":{time}}}]}}}}"#
            );
            assert!(serde_json::from_str::<Service>(&json).is_err());
            assert_eq!(kept.changed(Change::Put, &json).unwrap(), "7");
        }
    }
}
