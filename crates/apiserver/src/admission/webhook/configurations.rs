//! The cache of webhook configurations, each parsed once per stored revision.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use apimachinery::schema::Resource;
use arc_swap::ArcSwap;
use bytes::Bytes;
use etcd::KeyValue;
use tree::Value;

use super::review::Version;
use crate::admission::{expression::MatchConditions, matching::Criteria};
use crate::state::ApiServer;
use crate::webhook::{Error, Target, credentials::Credentials};

/// The default timeout in seconds, as in API defaulting.
const TIMEOUT: i64 = 10;

/// One entry of `webhooks`.
pub struct Hook {
    pub name: String,
    /// The name of the hook's configuration.
    pub configuration: String,
    /// Distinguishes hooks with the same name.
    pub uid: String,
    /// The match criteria, or the error in its selectors.
    pub criteria: Result<Criteria, String>,
    pub conditions: MatchConditions,
    /// `failurePolicy: Ignore`.
    pub ignores_failures: bool,
    pub timeout: Duration,
    pub side_effects: SideEffects,
    /// `reinvocationPolicy: IfNeeded`.
    pub is_reinvoked: bool,
    /// `None` if the hook supports no review version that this server does.
    pub version: Option<Version>,
    client: Value,
    target: OnceLock<Result<Target, String>>,
}

/// Whether a hook may be called for a dry run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SideEffects {
    Unspecified,
    /// `None`, `NoneOnDryRun`.
    NotOnDryRun,
    Some,
}

impl Hook {
    /// `index` counts the hooks of this name within the configuration.
    fn read(configuration: &str, hook: &Value, uid_prefix: &str, index: usize) -> Self {
        let text = |field: &str| hook[field].as_str().unwrap_or_default();
        let conditions = hook["matchConditions"].as_array().map(tree::List::as_slice).unwrap_or_default();
        let versions = hook["admissionReviewVersions"].as_array().into_iter().flatten();
        let seconds = hook["timeoutSeconds"].as_i64().unwrap_or(TIMEOUT).clamp(1, 30);
        Self {
            name: text("name").to_owned(),
            configuration: configuration.to_owned(),
            uid: format!("{uid_prefix}{configuration}/{}/{index}", text("name")),
            criteria: Criteria::of_webhook(hook).map_err(|e| e.to_string()),
            conditions: MatchConditions::of_webhook(conditions),
            ignores_failures: text("failurePolicy") == "Ignore",
            timeout: Duration::from_secs(seconds.unsigned_abs()),
            side_effects: match text("sideEffects") {
                "" => SideEffects::Unspecified,
                "None" | "NoneOnDryRun" => SideEffects::NotOnDryRun,
                _ => SideEffects::Some,
            },
            is_reinvoked: text("reinvocationPolicy") == "IfNeeded",
            version: Version::first_of(versions.filter_map(Value::as_str)),
            client: hook["clientConfig"].clone(),
            target: OnceLock::new(),
        }
    }

    /// The hook's endpoint, resolved on the first call. `credentials` are those for its type, mutating or
    /// validating.
    ///
    /// # Errors
    /// If its `clientConfig` is invalid.
    pub fn target(&self, server: &ApiServer, credentials: &Credentials) -> Result<&Target, Error> {
        let made = self.target.get_or_init(|| {
            server.webhooks.target(&self.client, credentials).map_err(|error| match error {
                Error::Configuration(why) => why,
                other => other.to_string(),
            })
        });
        made.as_ref().map_err(|why| Error::Configuration(why.clone()))
    }
}

/// The configurations of one kind, stored and static, in name order.
pub struct Configurations {
    plural: &'static str,
    known: ArcSwap<HookCache>,
    pub(super) static_hooks: ArcSwap<Vec<Arc<Hook>>>,
}

#[derive(Default)]
struct HookCache {
    read: Vec<ParsedConfiguration>,
    hooks: Arc<[Arc<Hook>]>,
}

/// One configuration at one revision.
struct ParsedConfiguration {
    key: Bytes,
    version: Option<i64>,
    hooks: Vec<Arc<Hook>>,
}

impl Configurations {
    pub fn new(plural: &'static str) -> Self {
        Self { plural, known: ArcSwap::default(), static_hooks: ArcSwap::default() }
    }

    pub fn set_static(&self, configurations: &[Value]) {
        // A stored configuration may have taken a static one's name before that was forbidden.
        let hooks = configurations.iter().flat_map(|configuration| hooks_of(configuration, "manifest/"));
        self.static_hooks.store(Arc::new(hooks.collect()));
    }

    /// All currently stored hooks. Cheap if nothing has changed, and cheaper if nothing is configured.
    pub fn current(&self, server: &ApiServer) -> Arc<[Arc<Hook>]> {
        let Some(resource) = api::resource("admissionregistration.k8s.io", "v1", self.plural) else {
            return Arc::default();
        };
        let known = self.known.load();
        if known.read.is_empty() && !server.storage.has_any(resource, "") {
            return known.hooks.clone();
        }
        let stored = server.storage.all(resource, "");
        let same = |(read, kv): (&ParsedConfiguration, &Arc<KeyValue>)| {
            read.version == version(kv) && read.key == kv.key
        };
        if known.read.len() == stored.len() && known.read.iter().zip(&stored).all(same) {
            return known.hooks.clone();
        }
        let read: Vec<ParsedConfiguration> = stored
            .iter()
            .map(|kv| {
                let before = known.read.iter().find(|read| same((read, kv)));
                let hooks = match before {
                    Some(before) => before.hooks.clone(),
                    None => read(server, resource, kv),
                };
                ParsedConfiguration { key: kv.key.clone(), version: version(kv), hooks }
            })
            .collect();
        let hooks: Arc<[Arc<Hook>]> = read.iter().flat_map(|read| read.hooks.iter().cloned()).collect();
        self.known.store(Arc::new(HookCache { read, hooks: hooks.clone() }));
        hooks
    }
}

/// The revision; `None` while the value cannot be decrypted, which can change without a write.
fn version(kv: &KeyValue) -> Option<i64> {
    (!crate::encryption::is_unreadable(&kv.value)).then_some(kv.mod_revision)
}

fn read(server: &ApiServer, resource: &Resource, kv: &KeyValue) -> Vec<Arc<Hook>> {
    match server.storage.decode(resource, kv) {
        Ok(configuration) => hooks_of(&configuration, ""),
        Err(error) => {
            let key = String::from_utf8_lossy(&kv.key);
            tracing::error!(%key, %error, "ignoring an unreadable webhook configuration");
            Vec::new()
        }
    }
}

fn hooks_of(configuration: &Value, uid_prefix: &str) -> Vec<Arc<Hook>> {
    let name = configuration["metadata"]["name"].as_str().unwrap_or_default();
    let mut count = BTreeMap::<&str, usize>::new();
    let hooks = configuration["webhooks"].as_array().into_iter().flatten();
    let read = hooks.map(|hook| {
        let index = count.entry(hook["name"].as_str().unwrap_or_default()).or_default();
        *index += 1;
        Arc::new(Hook::read(name, hook, uid_prefix, *index - 1))
    });
    read.collect()
}
