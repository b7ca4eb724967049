//! The storage layer: keys, encodings, reads and conditional writes of objects. There is no separate watch
//! cache: lists and watches read the store, through [`indexes`] if they select by a value.
//!
//! Keys and values match upstream's: `/registry/<prefix>[/<namespace>]/<name>`, and protobuf in a `k8s\0`
//! envelope.
//!
//! **Invariants.** Nothing is stored that cannot be read back ([`check_readable`]). The hot path does not
//! parse: stored bytes are spliced, and other encodings are built once per revision. The exception is JSON
//! for kinds with `Strategy::complete`.

pub(crate) mod corruption;
mod dimension;
pub mod encoding;
mod frames;
mod indexes;
mod items;
mod leases;
pub mod list;
mod renewals;
mod selection;
pub mod splice;
pub(crate) mod write_cache;
mod writes;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use apimachinery::{
    codec::{Encoding, is_readable, protobuf},
    field, gvk,
    schema::{Resource, Storage as Location},
    status::Status,
};
use bytes::Bytes;
use etcd::{KeyValue, Store};
use tree::{List, Value};

use self::{encoding::Encodings, write_cache::DefaultedObject};
use crate::encryption::{self, Encryption, Era};
use crate::metrics::StoreTimes;
use crate::store_format::{self, keys::prefix_string};
use crate::{conversion, crd, meta, strategy};

pub use self::{
    frames::{METADATA_ONLY, metadata_only},
    items::{ItemReader, Rows},
    renewals::MAX_DEFERRED_LEASE,
    selection::Selection,
    write_cache::{CachedWarnings, LastApply, WriteCache},
    writes::ExtraOperations,
};
pub use crate::store_format::keys::{ROOT, key, name_in, prefix, range};

/// The store, with its encoding cache.
#[derive(Clone)]
pub struct Storage {
    store: Store,
    /// The encryption layer that `store` goes through.
    pub(crate) encryption: Option<Arc<Encryption>>,
    encodings: Arc<Encodings>,
    indexes: Arc<indexes::Indexes>,
    evaluations: Arc<AtomicU64>,
    failed_keys: Arc<corruption::FailedKeys>,
    leases: Arc<leases::Leases>,
    last_loss: Arc<renewals::LastLoss>,
    /// The TTL of Events in seconds; 0 means none.
    event_ttl: i64,
    /// The metrics of store operations.
    pub times: StoreTimes,
}

impl Storage {
    /// The EndpointSlices of a Service.
    pub(crate) fn endpoint_slices(&self, namespace: &str, service: &str) -> tree::List {
        let Some(resource) = api::resource("discovery.k8s.io", "v1", "endpointslices") else {
            return tree::List::new();
        };
        let all = self.all(resource, namespace).into_iter();
        all.filter(|kv| {
            crate::store_format::scan::label(&kv.value, api::labels::SERVICE_NAME) == Some(service)
        })
        .filter_map(|kv| self.keep(resource, &kv).map(Arc::unwrap_or_clone))
        .collect()
    }

    /// `encoding_bytes` is the capacity of the encoding cache, and `event_ttl` the TTL of objects that
    /// expire.
    pub fn new(
        store: Store,
        encryption: Option<Arc<Encryption>>,
        encoding_bytes: usize,
        event_ttl: Duration,
    ) -> Self {
        let event_ttl = i64::try_from(event_ttl.as_secs()).unwrap_or(i64::MAX);
        let times = StoreTimes::default();
        let store = encryption.as_ref().map_or(store, |encryption| encryption.store());
        Self {
            last_loss: Arc::new(renewals::LastLoss::new(&store)),
            store,
            encryption,
            encodings: Encodings::new(encoding_bytes),
            indexes: Arc::default(),
            evaluations: Arc::default(),
            failed_keys: Arc::default(),
            leases: Arc::default(),
            event_ttl,
            times,
        }
    }

    /// The underlying store, for watches and for keys that are not objects.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Whether an object is encrypted with an outdated key or provider. Then even a no-op write stores it
    /// again, which is how keys are rotated.
    pub fn is_stale(&self, kv: &KeyValue) -> bool {
        self.encryption.as_ref().is_some_and(|encryption| encryption.is_stale(&kv.key))
    }

    /// See [`Encryption::era`].
    pub fn era(&self) -> Era {
        self.encryption.as_ref().map(|encryption| encryption.era()).unwrap_or_default()
    }

    /// See [`Encryption::check_rules_readable`].
    ///
    /// # Errors
    /// 503.
    pub fn check_rules_readable(&self, since: Era) -> Result<(), Status> {
        self.encryption.as_ref().map_or(Ok(()), |encryption| encryption.check_rules_readable(since))
    }

    /// See [`Encodings::forget_unread`].
    pub fn forget_unread_encodings(&self) {
        self.encodings.forget_unread();
    }

    /// The bytes in the encoding cache.
    pub fn encoding_bytes(&self) -> usize {
        self.encodings.used()
    }

    /// How many JSON documents, watch frames and other encodings have been built. Cache hits do not count.
    pub fn encodings_made(&self) -> u64 {
        self.encodings.made()
    }

    /// How often an object has been matched against selectors.
    pub fn selector_evaluations(&self) -> u64 {
        self.evaluations.load(Ordering::Relaxed)
    }

    /// The latest stored revision of an object.
    pub fn get(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<KeyValue>>, Status> {
        Ok(self.store.get(&key(resource, namespace, name)?))
    }

    /// The latest revision of an object, decoded into the resource's version; `None` if it does not exist.
    ///
    /// # Errors
    /// 500 if it cannot be decoded, 400 for an invalid name.
    pub fn read(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Option<Value>, Status> {
        self.get(resource, namespace, name)?.map(|kv| self.decode(resource, &kv)).transpose()
    }

    /// Every object of a resource, decoded; of all namespaces if `namespace` is empty. Objects that cannot be
    /// decoded are logged and left out.
    pub fn read_all(&self, resource: &Resource, namespace: &str) -> List {
        let Ok(prefix) = prefix(resource, namespace) else { return List::new() };
        let found = self.store.range(&etcd::Range::prefix(prefix)).map(|r| r.kvs).unwrap_or_default();
        let decoded = found.iter().filter_map(|kv| match self.decode(resource, kv) {
            Ok(value) => Some(value),
            Err(error) => {
                tracing::error!(key = %String::from_utf8_lossy(&kv.key), %error, "a stored object is unreadable");
                None
            }
        });
        decoded.collect()
    }

    /// The latest revision of an object, decoded once and cached, without managed fields. Meant for kinds
    /// with few objects that many writes read, since the value lives as long as the revision.
    pub fn kept(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.keep(resource, &*self.get(resource, namespace, name).ok()??)
    }

    /// Like [`Storage::kept`], for every object of a resource, in one namespace if that is given.
    pub fn cached_all(&self, resource: &Resource, namespace: &str) -> Vec<Arc<Value>> {
        self.all(resource, namespace).iter().filter_map(|kv| self.keep(resource, kv)).collect()
    }

    /// The latest revisions of all objects of a resource, in one namespace if that is given.
    pub fn all(&self, resource: &Resource, namespace: &str) -> Vec<Arc<KeyValue>> {
        let Ok(prefix) = prefix(resource, namespace) else { return Vec::new() };
        self.store.range(&etcd::Range::prefix(prefix)).map(|r| r.kvs).unwrap_or_default()
    }

    /// Whether there is any object of a resource, in one namespace if one is given.
    pub fn has_any(&self, resource: &Resource, namespace: &str) -> bool {
        prefix_string(resource, namespace, 0).is_ok_and(|prefix| self.store.has_prefix(prefix.as_bytes()))
    }

    /// Like [`Storage::kept`], for a given revision.
    pub fn keep(&self, resource: &Resource, kv: &KeyValue) -> Option<Arc<Value>> {
        let make = || {
            let mut object = self.decode(resource, kv).ok()?;
            meta::set(&mut object, "managedFields", None);
            Some(object)
        };
        let kept = self.encodings.object(kv, make)?;
        // The cached value has the first caller's API version, but a policy may name any version for its
        // parameters.
        let named = kept["apiVersion"].as_str().and_then(|api_version| gvk::split(api_version).ok());
        let fits = named == Some((&*resource.group, &*resource.version));
        if fits { Some(kept) } else { make().map(Arc::new) }
    }

    /// The warnings of a recorded no-op apply on this revision; `None` if the apply may change something.
    /// `apply` computes the hash, and is called only if any apply is recorded.
    pub fn unchanged_by(
        &self,
        kv: &KeyValue,
        apply: impl FnOnce() -> Option<[u8; 32]>,
    ) -> Option<Vec<String>> {
        encoding::unchanged_by(kv, apply)
    }

    /// Records a no-op apply by its hash, for [`Storage::unchanged_by`].
    pub fn note_unchanged(&self, kv: &KeyValue, apply: [u8; 32], warnings: Vec<String>) {
        self.encodings.note_unchanged(kv, apply, warnings);
    }

    /// The labels of an object, read without decoding it; `None` if it is not there.
    pub fn labels(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Option<BTreeMap<String, String>> {
        let kv = self.get(resource, namespace, name).ok()??;
        Some(
            crate::store_format::scan::labels(&kv.value)
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    /// A stored object as a value in the resource's version, with its resourceVersion.
    pub fn decode(&self, resource: &Resource, kv: &KeyValue) -> Result<Value, Status> {
        self.recall(resource, kv).map(|(value, _)| value)
    }

    /// Like [`Storage::decode`]. Also returns whether the value came from a recent write on this server,
    /// rather than from the bytes.
    pub(crate) fn recall(&self, resource: &Resource, kv: &KeyValue) -> Result<(Value, bool), Status> {
        match self.written(resource, kv) {
            Some(object) => Ok((object, true)),
            None => Ok((with_version(decode(resource, &kv.value)?, kv), false)),
        }
    }

    /// Caches a written object, as [`encode`] left it, for the next write. `found` has the reusable results
    /// of this write.
    pub(crate) fn note_written(
        &self,
        resource: &Resource,
        kv: &KeyValue,
        object: DefaultedObject,
        replaced: Option<&Arc<KeyValue>>,
        found: WriteCache,
    ) {
        let known = found.or(replaced.and_then(|kv| encoding::overwritten(kv)).unwrap_or_default());
        if uses_write_cache(resource) {
            let object = object.into_value();
            debug_assert_eq!(
                decode(resource, &kv.value).as_ref(),
                Ok(&object),
                "a written object decodes to a different value"
            );
            // Set the resourceVersion while the value is unshared; later it would take a copy.
            self.encodings.note_written(kv, with_version(object, kv), known, replaced);
        }
    }

    /// The write cache of a revision; empty unless it was written recently.
    pub fn known(&self, resource: &Resource, kv: &KeyValue) -> WriteCache {
        encoding::known(kv, |known| known.clone()).filter(|_| uses_write_cache(resource)).unwrap_or_default()
    }

    /// Sets [`WriteCache::applied`] on a recently written revision.
    pub fn note_applied(&self, kv: &KeyValue, applied: Arc<LastApply>) {
        // The previous value is dropped after the lock is released.
        drop(encoding::known(kv, |known| known.applied.replace(applied)));
    }

    /// The object that [`Storage::note_written`] cached.
    fn written(&self, resource: &Resource, kv: &KeyValue) -> Option<Value> {
        self.encodings.written(kv).filter(|_| uses_write_cache(resource))
    }

    /// One selectable field of an object's latest revision. `None` if the object does not exist, and empty if
    /// it lacks the field.
    ///
    /// # Errors
    /// 400 for an invalid name.
    pub fn field(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
        field: &str,
    ) -> Result<Option<String>, Status> {
        let Some(kv) = self.get(resource, namespace, name)? else { return Ok(None) };
        Ok(Some(self.fields(resource, &kv, |have| have.get(field).cloned()).unwrap_or_default()))
    }

    fn fields<T>(
        &self,
        resource: &Resource,
        kv: &KeyValue,
        read: impl FnOnce(&BTreeMap<String, String>) -> T,
    ) -> T {
        let make = || match self.written(resource, kv) {
            Some(object) => strategy::selectable_fields(resource, &object),
            None => selectable_fields(resource, kv),
        };
        // Other versions have other field names, so only those of the storage version are cached.
        match &resource.storage {
            Some(at) if is_plain(resource, at) => self.encodings.fields(kv, make, read),
            _ => read(&make()),
        }
    }
}

/// The values that field selectors see; none if the object cannot be decoded.
fn selectable_fields(resource: &Resource, kv: &KeyValue) -> BTreeMap<String, String> {
    let pointers = Vec::from_iter(strategy::selectable_pointers(resource));
    let object = frames::picked(resource, kv, &pointers).or_else(|| decode(resource, &kv.value).ok());
    object.map(|object| strategy::selectable_fields(resource, &object)).unwrap_or_default()
}

fn with_version(mut object: Value, kv: &KeyValue) -> Value {
    meta::set(&mut object, "resourceVersion", Some(itoa::Buffer::new().format(kv.mod_revision).into()));
    object
}

fn at_version(at: &Location) -> String {
    gvk::api_version(&at.group, &at.version)
}

/// Whether the resource is served in its storage version, so that the stored bytes need no conversion.
fn is_plain(resource: &Resource, at: &Location) -> bool {
    resource.group == at.group && resource.version == at.version
}

/// Whether a resource uses the write cache. Its values must equal what is stored, with no conversion and no
/// CRD that may change. Objects that expire are excluded, since they are rarely written twice.
pub(crate) fn uses_write_cache(resource: &Resource) -> bool {
    crd::of(resource).is_none()
        && !store_format::expires(resource)
        && resource.storage.as_ref().is_some_and(|at| is_plain(resource, at))
}

/// Decodes stored bytes into the resource's version, without a resourceVersion.
pub fn decode(resource: &Resource, value: &[u8]) -> Result<Value, Status> {
    let broken = |why: String| Status::internal(format_args!("unable to decode a stored object: {why}"));
    if let Some(why) = encryption::why_unreadable(value) {
        return Err(broken(why));
    }
    if let Some(custom) = crd::of(resource) {
        return custom.decode(value);
    }
    store_format::decode_built_in(resource, value).map_err(broken)
}

/// Encodes a value of the resource's version for storage. Removes its resourceVersion, which is not stored.
pub fn encode(resource: &Resource, object: &mut Value) -> Result<Bytes, Status> {
    encode_after(resource, object, None)
}

/// The revision that a write replaces, and its value from [`Storage::decode`].
pub type ReplacedRevision<'a> = (&'a KeyValue, &'a Value);

/// Like [`encode`], for an object that replaces another. Unchanged parts are not encoded again.
pub fn encode_after(
    resource: &Resource,
    object: &mut Value,
    replaced: Option<ReplacedRevision<'_>>,
) -> Result<Bytes, Status> {
    meta::set(object, "resourceVersion", None);
    if let Some(custom) = crd::of(resource) {
        return custom.encode(object);
    }
    let at = resource.storage.as_ref().ok_or_else(|| Status::internal("this resource is not stored"))?;
    let broken = |why: String| Status::internal(format_args!("unable to encode an object: {why}"));
    let stored = at_version(at);
    if is_plain(resource, at) {
        // For some kinds, the decoded value has fields that are not stored.
        let replaced = replaced.filter(|_| strategy::of(resource).complete.is_none());
        let earlier = replaced.and_then(|(kv, value)| {
            Some(protobuf::EarlierMessage { value, message: frames::stored_message(resource, kv)? })
        });
        return crate::store_format::codec::encode_after(at.object, &stored, &resource.kind, object, earlier)
            .map_err(broken);
    }
    let mut converted = in_stored_version(resource, at, object);
    if let Some(replaced) = replaced.filter(|_| resource.subresource("status").is_some()) {
        keep_unchanged((resource, at), &mut converted, replaced)?;
    }
    crate::store_format::codec::set_type_meta(&mut converted, &stored, &resource.kind);
    let value =
        crate::store_format::codec::encode(at.object, &stored, &resource.kind, &converted).map_err(broken)?;
    // One annotation in this version may be a long list in the storage version.
    check_readable(resource, &converted, value.len()).map(|()| value)
}

/// Converts to the storage version, and applies its defaults, which the writer's version may lack. Upstream
/// applies them on read.
fn in_stored_version(resource: &Resource, at: &Location, object: &Value) -> Value {
    let mut converted = object.clone();
    let from = (&*resource.group, &*resource.version);
    conversion::convert(&mut converted, &resource.kind, from, (&at.group, &at.version));
    kinds::defaults::apply(at.object, &mut converted);
    converted
}

/// An older version cannot express everything that is stored. So a spec or status that the writer did not
/// change keeps its stored value, instead of the round-tripped one.
fn keep_unchanged(
    (resource, at): (&Resource, &Location),
    converted: &mut Value,
    (kv, old): ReplacedRevision<'_>,
) -> Result<(), Status> {
    let Some(plain) = api::resource(&at.group, &at.version, &resource.plural) else { return Ok(()) };
    let mut stored = decode(plain, &kv.value)?;
    let before = in_stored_version(resource, at, old);
    for half in ["spec", "status"] {
        if converted[half] == before[half]
            && let Some(kept) = stored.get_mut(half)
        {
            converted[half] = kept.take();
        }
    }
    Ok(())
}

/// Checks that an object can be decoded again from its `length` stored bytes. An undecodable object would
/// fail every list that includes it.
///
/// # Errors
/// 413 if it cannot.
pub fn check_readable(resource: &Resource, object: &Value, length: usize) -> Result<(), Status> {
    /// A smaller value cannot have too many elements, and the protobuf encoder has checked its depth.
    const LONG: usize = 128 << 10;
    let is_good = match (crd::of(resource), length >= LONG) {
        (None, false) => true,
        (None, true) => is_readable(object, Encoding::Protobuf),
        (Some(_), false) => is_readable(object, Encoding::Json),
        (Some(_), true) => is_readable(&apimachinery::managed_fields::unfolded(object), Encoding::Json),
    };
    is_good.then_some(()).ok_or_else(|| {
        Status::request_entity_too_large("the object has too many elements or is nested too deeply")
    })
}

fn unreadable(kv: &KeyValue, error: &encoding::Error) -> Status {
    let key = String::from_utf8_lossy(&kv.key);
    let error = encryption::why_unreadable(&kv.value).unwrap_or_else(|| error.to_string());
    tracing::error!(%key, %error, "a stored object is unreadable");
    Status::internal(format_args!("unable to transform key {}: {error}", field::quote(&key)))
}

/// Converts a store error into a Status.
pub fn store_error(error: &etcd::Error) -> Status {
    match error {
        etcd::Error::Compacted { .. } => {
            Status::expired("The resourceVersion for the provided list is too old.")
        }
        etcd::Error::TooManyRequests => Status::too_many_requests(error.to_string(), 1),
        etcd::Error::Stopped => Status::service_unavailable("the API server is shutting down"),
        // Upstream passes etcd's message on, with an empty reason.
        _ => Status::failure(500, "", error.to_string()),
    }
}

/// Whether this is the Status from [`store_error`] for a value that is too large.
pub fn is_too_large(status: &Status) -> bool {
    *status == store_error(&etcd::Error::TooLarge)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn a_spec_that_is_stored_without_its_defaults_is_left_alone_too() {
        let [v1, v2] = ["v1", "v2"]
            .map(|version| api::resource("autoscaling", version, "horizontalpodautoscalers").unwrap());
        // `v1` can express only one CPU target.
        let cpu = |percent: i64| {
            let target = json!({"type": "Utilization", "averageUtilization": percent});
            json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
        };
        let spec = json!({"minReplicas": 1, "maxReplicas": 2, "metrics": [cpu(20), cpu(10)],
            "scaleTargetRef": {"kind": "Deployment", "name": "d"}, "behavior": {"scaleUp": {"selectPolicy": "Min"}}});
        let value = encode(v2, &mut json!({"metadata": {"name": "a"}, "spec": spec})).unwrap();
        let kv = KeyValue { value, ..KeyValue::default() };
        let old = decode(v1, &kv.value).unwrap();
        let mut new = old.clone();
        new["status"] = json!({"currentReplicas": 1, "desiredReplicas": 1});
        let written = encode_after(v1, &mut new, Some((&kv, &old))).unwrap();
        assert_eq!(decode(v2, &written).unwrap()["spec"], decode(v2, &kv.value).unwrap()["spec"]);
    }
}
