//! Image credential provider plugins: programs on the node that print a registry's credentials.
//!
//! Credentials are cached in memory only, for the images that the response names, and never across service
//! accounts. A plugin that fails or hangs delays only the pulls that it matches.

mod account;
mod config;
mod exec;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use api::core::v1::Pod;
use client::Client;
use cri::v1::AuthConfig;
use futures::future::join_all;
use ordered::StableSort;
use tokio::time::Instant;

use super::credentials::{canonical_name, matches};
use super::origins::Grant;
use account::Account;
use config::{ProviderConfig, TokenCacheType};
use exec::{CacheKeyType, Login, Request};

/// Upstream's limit for one call of a plugin.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Logins by image pattern.
type Logins = Arc<BTreeMap<String, Login>>;
/// The type, the image's name or registry or nothing, and the service account.
type CacheKey = (CacheKeyType, String, Option<Account>);
/// Credentials for a pull. Without a grant they are the node's, and open the image to all pods.
pub type Credentials = (AuthConfig, Option<Grant>);

/// `--image-credential-provider-config` and `--image-credential-provider-bin-dir`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CredentialProviderPaths {
    /// A `CredentialProviderConfig`, or a directory of them.
    pub config: PathBuf,
    pub bin_dir: PathBuf,
}

#[derive(Default)]
pub struct Providers {
    all: Vec<Provider>,
}

struct Provider {
    config: ProviderConfig,
    program: PathBuf,
    client: Client,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each entry with its expiry.
    cache: HashMap<CacheKey, (Logins, Instant)>,
    /// Pods that start together wait for one call, and then find its response in the cache.
    calls: HashMap<CacheKey, Weak<tokio::sync::Mutex<()>>>,
}

fn cache_key(kind: CacheKeyType, name: &str, account: &Option<Account>) -> CacheKey {
    let scope = match kind {
        CacheKeyType::Image => name,
        CacheKeyType::Registry => name.split('/').next().unwrap_or_default(),
        CacheKeyType::Global => "",
    };
    (kind, scope.to_owned(), account.clone())
}

impl Providers {
    pub fn load(paths: &CredentialProviderPaths, client: &Client) -> Result<Providers, String> {
        let provider = |config: ProviderConfig| {
            let program = paths.bin_dir.join(&config.name);
            if linux::program::find(&program).is_none() {
                return Err(format!(
                    "the credential provider {} is missing or not executable",
                    program.display()
                ));
            }
            Ok(Provider { config, program, client: client.clone(), state: Mutex::default() })
        };
        Ok(Providers {
            all: config::load(&paths.config)?.into_iter().map(provider).collect::<Result<_, _>>()?,
        })
    }

    fn matching(&self, image: &str) -> impl Iterator<Item = &Provider> {
        self.all
            .iter()
            .filter(move |provider| provider.config.match_images.iter().any(|it| matches(it, image)))
    }

    /// The credentials for an image, the most specific pattern first, and the errors of the providers that
    /// failed.
    pub async fn credentials(&self, pod: &Pod, image: &str) -> (Vec<Credentials>, Vec<String>) {
        let (name, mut found, mut errors) = (&canonical_name(image), Vec::new(), Vec::new());
        let calls = self.matching(image).map(|provider| async move {
            let timed_out = |_| Err(format!("no response within {} s", TIMEOUT.as_secs()));
            let result = tokio::time::timeout(TIMEOUT, provider.provide(pod, name)).await;
            (&provider.config.name, result.unwrap_or_else(timed_out))
        });
        for (provider, result) in join_all(calls).await {
            match result {
                Ok((logins, grant)) => {
                    for (pattern, login) in logins.iter().filter(|(pattern, _)| matches(pattern, image)) {
                        let (username, password) = (login.username.clone(), login.password.clone());
                        found.push((
                            pattern.clone(),
                            AuthConfig { username, password, ..Default::default() },
                            grant.clone(),
                        ));
                    }
                }
                Err(error) => {
                    errors.push(format!("The credential provider {provider} failed for {name}: {error}"))
                }
            }
        }
        // The sort is stable, so with equal patterns the earlier provider comes first.
        found.stable_sort_by(|a, b| b.0.cmp(&a.0));
        (found.into_iter().map(|(_, auth, grant)| (auth, grant)).collect(), errors)
    }

    /// The grant of the pod's service account, if a provider would pull the image in its name. No plugin runs.
    pub async fn grant(&self, pod: &Pod, image: &str) -> Option<Grant> {
        let name = account::name_of(pod)?;
        for provider in self.matching(image) {
            if let Some(required) = &provider.config.token_attributes
                && let Ok(Some(account)) = Account::read(&provider.client, pod, name, required).await
            {
                return Some(account.grant());
            }
        }
        None
    }
}

impl Provider {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn provide(&self, pod: &Pod, name: &str) -> Result<(Logins, Option<Grant>), String> {
        let mut account = None;
        if let Some(required) = &self.config.token_attributes {
            let own = account::name_of(pod);
            if let Some(own) = own {
                account = Account::read(&self.client, pod, own, required).await?;
            }
            if account.is_none() && required.require_service_account {
                return Ok(Default::default());
            }
        }
        let grant = account.as_ref().map(Account::grant);
        if let Some(logins) = self.cached(name, &account) {
            return Ok((logins, grant));
        }
        let _turn = self.queue(cache_key(CacheKeyType::Image, name, &account)).lock_owned().await;
        match self.cached(name, &account) {
            Some(logins) => Ok((logins, grant)),
            None => Ok((self.call(pod, name, &account).await?, grant)),
        }
    }

    fn cached(&self, name: &str, account: &Option<Account>) -> Option<Logins> {
        let (mut state, now) = (self.state(), Instant::now());
        state.cache.retain(|_, (_, expiry)| now < *expiry);
        let kinds = [CacheKeyType::Image, CacheKeyType::Registry, CacheKeyType::Global];
        kinds.into_iter().find_map(|kind| Some(state.cache.get(&cache_key(kind, name, account))?.0.clone()))
    }

    fn queue(&self, key: CacheKey) -> Arc<tokio::sync::Mutex<()>> {
        let mut state = self.state();
        state.calls.retain(|_, queue| queue.strong_count() > 0);
        let queue = state.calls.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        state.calls.insert(key, Arc::downgrade(&queue));
        queue
    }

    async fn call(&self, pod: &Pod, name: &str, account: &Option<Account>) -> Result<Logins, String> {
        let (mut token, mut token_life, mut is_per_token) = (String::new(), Duration::MAX, true);
        if let Some((account, required)) = account.as_ref().zip(self.config.token_attributes.as_ref()) {
            (token, token_life) =
                account.token(&self.client, pod, &required.service_account_token_audience).await?;
            is_per_token = required.cache_type == TokenCacheType::Token;
        }
        let request = Request {
            kind: "CredentialProviderRequest",
            api_version: &self.config.api_version,
            image: name,
            service_account_token: &token,
            service_account_annotations: account
                .as_ref()
                .map(|it| it.annotations.clone())
                .unwrap_or_default(),
        };
        let response = exec::run(&self.program, &self.config, &request).await?;
        let logins = Arc::new(response.auth.unwrap_or_default());
        if !is_per_token && logins.values().any(|login| login.password == token) {
            return Err("it returned the pod's token as a password, which needs cacheType: Token".into());
        }
        let life = response.cache_duration.unwrap_or(self.config.default_cache_duration).0;
        let life = if is_per_token { life.min(token_life) } else { life };
        if !life.is_zero() {
            let key = cache_key(response.cache_key_type, name, account);
            self.state().cache.insert(key, (logins.clone(), Instant::now() + life));
        }
        Ok(logins)
    }
}

#[cfg(test)]
mod tests;
