//! The background task of encryption: it probes KMS plugins, reloads the configuration, and scans for
//! unreadable objects.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use apimachinery::clock::Entropy;
use etcd::KeyValue;
use exposition::Samples;

use super::{
    Config, Encryption, configuration, is_rule, lock, objects,
    providers::Providers,
    unreadable_objects::{UnreadableObjects, is_needed_to_start},
};
use crate::metrics::Reloads;

/// Maximum and minimum interval between rounds.
const ROUND: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);

/// Reads the current text of the configuration.
pub type ConfigReader = Box<dyn Fn() -> Result<String, String> + Send + Sync>;

pub(super) struct Upkeep {
    reread: Option<ConfigReader>,
    root: String,
    entropy: Arc<dyn Entropy>,
    reloads: Reloads,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Why the configuration in the file was rejected.
    refused: Option<String>,
    /// `None` if the store must be scanned.
    found: Option<UnreadableObjects>,
    /// Whether everything that [`is_needed_to_start`] has been readable at some point.
    has_started: bool,
    /// The count of unreadable reads at the last scan, and at the last request to reload caches.
    surveyed: u64,
    repaired: u64,
}

impl Upkeep {
    pub(super) fn new(config: Config, root: String, entropy: Arc<dyn Entropy>) -> Self {
        let reloads = Reloads::default();
        config.text.as_deref().inspect(|text| reloads.begin(text));
        Self { reread: config.reread, root, entropy, reloads, state: Mutex::default() }
    }
}

impl Encryption {
    /// Runs [`Encryption::tend`] periodically, and soon after a reader hits an unreadable value.
    pub async fn keep(&self) {
        loop {
            tokio::time::sleep(PAUSE).await;
            let _ = tokio::time::timeout(ROUND - PAUSE, self.lens.alarm.notified()).await;
            self.tend().await;
        }
    }

    /// One round: probes the plugins, reloads the file, and scans the store if needed.
    pub async fn tend(&self) {
        self.probe(&self.lens.current.load_full()).await;
        self.reload().await;
        let (misreadings, state) = (self.lens.misreadings.load(Ordering::Acquire), &self.upkeep.state);
        let is_news = std::mem::replace(&mut lock(state).surveyed, misreadings) != misreadings;
        let before = lock(state).found.clone();
        if is_news || before.as_ref().is_none_or(|found| found.count() > 0) {
            self.survey(before).await;
        }
    }

    /// Whether this is the text of the configuration that is in force.
    pub fn is_using(&self, text: &str) -> bool {
        self.upkeep.reloads.is_in_use(text)
    }

    async fn probe(&self, providers: &Providers) {
        let now = self.lens.clock.now();
        futures::future::join_all(providers.plugins().map(|kms| kms.probe(now))).await;
    }

    async fn reload(&self) {
        let Some(reread) = &self.upkeep.reread else { return };
        let text = reread();
        if text.as_ref().is_ok_and(|text| self.upkeep.reloads.is_in_use(text)) {
            lock(&self.upkeep.state).refused = None;
            return;
        }
        let taken = match text {
            Ok(text) => self.take(&text).await.map(|()| text),
            Err(why) => Err(why),
        };
        self.upkeep.reloads.tried(taken.as_deref().ok(), self.lens.clock.now());
        let mut state = lock(&self.upkeep.state);
        match taken {
            Ok(_) => {
                tracing::info!("reloaded the encryption configuration");
                (state.refused, state.found) = (None, None);
            }
            Err(why) if state.refused.as_ref() == Some(&why) => {}
            Err(why) => {
                tracing::error!(
                    "failed to reload the encryption configuration; keeping the previous one: {why}"
                );
                state.refused = Some(why);
            }
        }
    }

    /// Activates a configuration, once its plugins are healthy and have decrypted their seeds.
    async fn take(&self, text: &str) -> Result<(), String> {
        let (before, upkeep) = (self.lens.current.load_full(), &self.upkeep);
        let rules = configuration::read(text)?;
        let providers = Providers::new(rules, &upkeep.root, upkeep.entropy.clone(), Some(&before));
        self.probe(&providers).await;
        providers.plugins().try_for_each(|kms| kms.health())?;
        self.fetch_seeds(&providers, &objects(&self.store)).await;
        self.lens.current.store(Arc::new(providers));
        self.lens.changes.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    async fn fetch_seeds(&self, providers: &Providers, stored: &[Arc<KeyValue>]) {
        let mut requested = BTreeSet::new();
        for (kms, seed) in stored.iter().filter_map(|kv| providers.seed_of(&kv.key, &kv.value)) {
            let is_missing = kms.has(&seed) != Some(true) && kms.health().is_ok();
            if is_missing && requested.insert((&kms.plugin.name, seed.clone())) && kms.fetch(seed).await {
                self.lens.changes.fetch_add(1, Ordering::AcqRel);
            }
        }
    }

    /// Scans the objects that are not known to be readable, and logs changes.
    async fn survey(&self, before: Option<UnreadableObjects>) {
        let known = lock(&self.lens.obstacle).clone();
        let (mut found, current) =
            (UnreadableObjects::as_of(self.store.revision()), self.lens.current.load_full());
        let mut stored = objects(&self.store);
        stored.retain(|kv| before.as_ref().is_none_or(|before| before.is_in_doubt(kv)));
        self.fetch_seeds(&current, &stored).await;
        let mut stale = 0;
        for kv in &stored {
            match current.open(&kv.key, &kv.value) {
                Ok(opened) => stale += usize::from(opened.is_stale),
                Err(why) => found.add(&kv.key, &why),
            }
            tokio::task::coop::consume_budget().await;
        }
        // Reload caches before any request is admitted again.
        self.call_for_rereading();
        let mut standing = lock(&self.lens.obstacle);
        // An error that a reader hit meanwhile may be newer than `stored`, so keep it until the next round.
        *standing = found.first(is_rule).or(standing.take().filter(|met| Some(met) != known.as_ref()));
        if known.is_some() && standing.is_none() {
            self.lens.lifted.fetch_add(1, Ordering::AcqRel);
        }
        drop(standing);
        if before.is_none() && stale > 0 {
            tracing::info!(
                objects = stale,
                "some objects are not stored with the first provider; any write updates them"
            );
        }
        let summary = |found: &UnreadableObjects| found.example().map(|example| (found.count(), example));
        if let Some((objects, example)) =
            summary(&found).filter(|now| Some(now) != before.as_ref().and_then(summary).as_ref())
        {
            tracing::error!(objects, "some objects cannot be decrypted: {example}");
        }
        let mut state = lock(&self.upkeep.state);
        state.has_started |= found.first(is_needed_to_start).is_none();
        state.found = Some(found);
    }

    /// Makes caches reload, if a reader got an unreadable value and more may be readable since the last call.
    fn call_for_rereading(&self) {
        let (lens, mut state) = (&self.lens, lock(&self.upkeep.state));
        let (misreadings, changes) =
            (lens.misreadings.load(Ordering::Acquire), lens.changes.load(Ordering::Acquire));
        if misreadings != state.repaired && lens.rereadings.swap(changes, Ordering::AcqRel) != changes {
            state.repaired = misreadings;
        }
    }

    /// Whether the `kms-providers` health check exists. As upstream, it also does if a reload could add a
    /// plugin.
    pub(crate) fn has_plugins(&self) -> bool {
        self.upkeep.reread.is_some() || self.lens.current.load().plugins().next().is_some()
    }

    pub(crate) fn check_plugins(&self) -> Result<(), String> {
        self.lens.current.load().plugins().try_for_each(|kms| kms.health())
    }

    /// # Errors
    /// If a required object has been unreadable since startup. A later failure leaves the server ready, or
    /// one object could take all servers out of service at once.
    pub(crate) fn has_started(&self) -> Result<(), String> {
        let state = lock(&self.upkeep.state);
        state
            .found
            .as_ref()
            .filter(|_| !state.has_started)
            .and_then(UnreadableObjects::example)
            .map_or(Ok(()), Err)
    }

    /// Writes the metrics. `server` is the name of the server's Lease.
    pub(crate) fn write_metrics(&self, server: &str, out: &mut String) {
        let state = lock(&self.upkeep.state);
        Samples::gauge(out, "corten_storage_unreadable_objects", "Stored objects that cannot be decrypted.")
            .sample(&[], state.found.as_ref().map_or(0, UnreadableObjects::count));
        self.upkeep.reloads.write("encryption", server, out);
    }
}
