//! Encryption at rest, in upstream's formats, so each server can read the other's data.
//!
//! [`Encryption`] sits between the store and the rest of the server ([`etcd::Store::transformed`]), which
//! sees plaintext. The store, its log, its snapshots and its other clients see only ciphertext. Each version
//! is decrypted once, and the plaintext is cached as long as the version exists. Caches of the store reload
//! when a missing key returns.
//!
//! [`configuration`] parses the file, `providers` applies one configuration, `cipher` and `kms` encrypt,
//! `upkeep` does all asynchronous work, and `unreadable_objects` tracks the failures.
//!
//! **Invariant.** A value that cannot be decrypted is never treated as absent where that could admit a
//! request. It is replaced by a marker with the reason ([`why_unreadable`]), requests for it fail, and if it
//! belongs to [`RULES`], nothing is admitted.

mod cipher;
pub mod configuration;
mod kms;
mod providers;
#[cfg(test)]
mod tests;
mod unreadable_objects;
mod upkeep;

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError, Weak,
    atomic::{AtomicU64, Ordering},
};

use apimachinery::{
    clock::{Clock, Entropy},
    status::Status,
};
use arc_swap::ArcSwap;
use bytes::Bytes;
use etcd::{KeyValue, Store, Transformer};
use futures::future::BoxFuture;
use tokio::sync::Notify;

use self::providers::{DecryptedValue, Providers, resource_at};
use crate::store_format::keys::ROOT;

pub use self::upkeep::ConfigReader;

/// The prefix of every encrypted value.
const ENCRYPTED: &str = "k8s:enc:";
/// The prefix of the marker for a value that cannot be decrypted. The reason follows. It is never stored.
const UNREADABLE: &str = "k8s:enc:unreadable:";

/// Resources and groups whose objects reject requests, reserve addresses, or locate other objects.
const RULES: [&str; 8] = [
    "namespaces",
    "resourcequotas",
    "limitranges",
    "services",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "networking.k8s.io",
    "policy",
];

/// Whether a value, as the server sees it, could not be decrypted.
pub fn is_unreadable(value: &[u8]) -> bool {
    value.starts_with(ENCRYPTED.as_bytes())
}

/// The reason why a value [`is_unreadable`].
pub fn why_unreadable(value: &[u8]) -> Option<String> {
    is_unreadable(value).then(|| match value.strip_prefix(UNREADABLE.as_bytes()) {
        Some(why) => String::from_utf8_lossy(why).into_owned(),
        None => without_configuration(value),
    })
}

fn without_configuration(stored: &[u8]) -> String {
    format!("it is encrypted by {}, and there is no --encryption-provider-config", label(stored))
}

/// The provider and the key that an encrypted value names: `k8s:enc:aesgcm:v1:key1:`.
fn label(stored: &[u8]) -> String {
    let parts = stored[..stored.len().min(128)].split_inclusive(|byte| *byte == b':');
    parts.take(5).flat_map(<[u8]>::escape_ascii).map(char::from).collect()
}

/// Whether anything in a store is encrypted.
pub fn is_used(store: &Store) -> bool {
    objects(store).iter().any(|kv| is_unreadable(&kv.value))
}

/// The newest versions of all objects.
fn objects(store: &Store) -> Vec<Arc<KeyValue>> {
    store.range(&etcd::Range::prefix(format!("{ROOT}/"))).map(|found| found.kvs).unwrap_or_default()
}

fn is_rule(key: &[u8]) -> bool {
    resource_at(key)
        .is_some_and(|(group, plural)| RULES.contains(&if group.is_empty() { plural } else { group }))
}

/// The encryption settings.
pub struct Config {
    /// The text of the `EncryptionConfiguration`. `None` if there is none although data is or may become
    /// encrypted ([`is_used`], or by another server). Such data is then reported as unreadable.
    pub text: Option<String>,
    /// `--encryption-provider-config-automatic-reload`.
    pub reread: Option<ConfigReader>,
    /// `--etcd-prefix`.
    pub prefix: String,
}

/// Encrypts what a server writes to its store, and decrypts what it reads.
pub struct Encryption {
    /// The raw store, and its decrypting view.
    store: Store,
    clear: Store,
    lens: Arc<ValueTransformer>,
    upkeep: upkeep::Upkeep,
}

/// A generation counter that advances when unreadable rules become readable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Era(u64);

/// The value transformer that the store holds.
struct ValueTransformer {
    current: ArcSwap<Providers>,
    /// There is no configuration and none can be loaded later. This is the common case, and lists then skip
    /// decryption.
    is_keyless: bool,
    clock: Arc<dyn Clock>,
    /// Counts events that may make more values readable: new configurations and seeds.
    changes: Arc<AtomicU64>,
    /// The value of `changes` when they last may have made an unreadable value readable.
    rereadings: AtomicU64,
    /// How often `obstacle` has been cleared. Updated under its lock.
    lifted: AtomicU64,
    /// How often a reader got an unreadable value.
    misreadings: AtomicU64,
    /// Wakes the background task when that happens.
    alarm: Notify,
    /// The key and reason, if an object of [`RULES`] is unreadable.
    obstacle: Mutex<Option<String>>,
}

/// Cached on a stored version: a configuration, and its decryption result.
type DecryptionCache = Mutex<Option<(Weak<Providers>, Arc<KeyValue>)>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Encryption {
    /// Probes the plugins and scans the store. A plugin that is down or an object that cannot be decrypted
    /// does not prevent startup: it is logged, and fails a health check.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub async fn start(
        config: Config,
        store: &Store,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Arc<Self>, String> {
        let root = format!("/{}", config.prefix.trim_matches('/'));
        let rules = config.text.as_deref().map(configuration::read).transpose()?.unwrap_or_default();
        let providers = Providers::new(rules, &root, entropy.clone(), None);
        let lens = Arc::new(ValueTransformer {
            current: ArcSwap::from_pointee(providers),
            is_keyless: config.text.is_none() && config.reread.is_none(),
            clock,
            changes: Arc::default(),
            rereadings: AtomicU64::new(0),
            lifted: AtomicU64::new(0),
            misreadings: AtomicU64::new(0),
            alarm: Notify::new(),
            obstacle: Mutex::default(),
        });
        let upkeep = upkeep::Upkeep::new(config, root, entropy);
        let encryption =
            Arc::new(Self { store: store.clone(), clear: store.transformed(lens.clone()), lens, upkeep });
        encryption.tend().await;
        Ok(encryption)
    }

    /// The store with decrypted values.
    pub fn store(&self) -> Store {
        self.clear.clone()
    }

    /// Whether a key's current value would now be stored with another provider or key.
    pub fn is_stale(&self, key: &[u8]) -> bool {
        let providers = self.lens.current.load();
        self.store
            .get(key)
            .is_some_and(|kv| providers.open(key, &kv.value).is_ok_and(|opened| opened.is_stale))
    }

    /// Encrypts bytes that are kept outside the store, as a value at `key` would be.
    pub fn seal(&self, key: &[u8], plain: Bytes) -> Result<Bytes, String> {
        self.lens.write(key, plain)
    }

    /// The reverse of [`Encryption::seal`]. A failure has no effect on health or admission.
    pub async fn open(&self, key: &[u8], sealed: &Bytes) -> Result<Bytes, String> {
        self.decrypt(key, sealed).await.map(|opened| opened.plain)
    }

    /// Brings the result of an earlier [`Encryption::seal`] to today's first provider. Bytes that have it already,
    /// or that cannot be decrypted, are returned as they are.
    pub(crate) async fn reseal(&self, key: &[u8], sealed: Bytes) -> Result<Bytes, String> {
        if !sealed.starts_with(ENCRYPTED.as_bytes()) {
            return self.seal(key, sealed);
        }
        match self.decrypt(key, &sealed).await {
            Ok(opened) if opened.is_stale => self.seal(key, opened.plain),
            _ => Ok(sealed),
        }
    }

    /// Changes whenever [`Encryption::reseal`] may have new work. `None` while nothing is configured.
    pub(crate) fn generation(&self) -> Option<u64> {
        let changes = self.lens.changes.load(Ordering::Acquire);
        (!self.lens.current.load().is_empty()).then_some(changes)
    }

    async fn decrypt(&self, key: &[u8], sealed: &Bytes) -> Result<DecryptedValue, String> {
        if let Some(seed) = self.lens.prepare(key, sealed) {
            seed.await;
        }
        self.lens.current.load().open(key, sealed)
    }

    /// Call this before reading rules, and pass the result to [`Encryption::check_rules_readable`].
    pub fn era(&self) -> Era {
        Era(self.lens.lifted.load(Ordering::Acquire))
    }

    /// # Errors
    /// 503 if an object that requests are checked against is unreadable, or was at any time after `since`.
    pub fn check_rules_readable(&self, since: Era) -> Result<(), Status> {
        let refuse = |why: &String| Status::service_unavailable(format!("nothing is admitted while {why}"));
        lock(&self.lens.obstacle).as_ref().map(refuse).map_or(Ok(()), Err)?;
        if self.era() != since {
            return Err(Status::service_unavailable(
                "an object that admission depends on could not be decrypted when this request \
                 arrived; it can now, so try again",
            ));
        }
        Ok(())
    }
}

fn complaint(key: &[u8], why: &str) -> String {
    format!("{} is unreadable: {why}", String::from_utf8_lossy(key))
}

impl Transformer for ValueTransformer {
    fn read(&self, stored: &KeyValue) -> Option<Arc<KeyValue>> {
        let is_encrypted = stored.value.starts_with(ENCRYPTED.as_bytes());
        if self.is_keyless && !is_encrypted {
            return None;
        }
        let current = self.current.load();
        // An unencrypted version is returned as it is, and its cache slot belongs to its readers.
        let kept = is_encrypted.then(|| stored.derived.get_or_init(DecryptionCache::default));
        let mut kept = kept.as_deref().map(lock);
        if let Some(Some((by, plain))) = kept.as_deref()
            && by.as_ptr() == Arc::as_ptr(&current)
        {
            return Some(plain.clone());
        }
        let with = |value| {
            Arc::new(KeyValue {
                key: stored.key.clone(),
                value,
                derived: etcd::DerivedCache::default(),
                ..*stored
            })
        };
        match (current.open(&stored.key, &stored.value), kept.as_deref_mut()) {
            (Ok(opened), Some(kept)) => {
                Some(kept.insert((Arc::downgrade(&current), with(opened.plain))).1.clone())
            }
            (Ok(_), None) => None,
            (Err(why), _) => {
                if is_rule(&stored.key) {
                    *lock(&self.obstacle) = Some(complaint(&stored.key, &why));
                }
                self.misreadings.fetch_add(1, Ordering::AcqRel);
                self.alarm.notify_one();
                Some(with(format!("{UNREADABLE}{why}").into()))
            }
        }
    }

    fn write(&self, key: &[u8], value: Bytes) -> Result<Bytes, String> {
        self.current.load().seal(key, value, self.clock.now())
    }

    fn prepare(&self, key: &[u8], stored: &Bytes) -> Option<BoxFuture<'static, ()>> {
        let current = self.current.load();
        // Try only once, because the whole server waits for it.
        let (kms, seed) = current.seed_of(key, stored).filter(|(kms, seed)| kms.has(seed).is_none())?;
        let (kms, changes) = (kms.clone(), self.changes.clone());
        Some(Box::pin(async move {
            changes.fetch_add(kms.fetch(seed).await.into(), Ordering::AcqRel);
        }))
    }

    fn rereadings(&self) -> u64 {
        self.rereadings.load(Ordering::Acquire)
    }
}
