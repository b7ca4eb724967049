//! Authentication. [`Authenticator::identify`] tries a front proxy's headers, the client certificate, the
//! bearer token, and a token in the WebSocket subprotocols. A request is anonymous only if it has no
//! credential at all. If it has credentials and none is valid, the result is 401.
//!
//! There is one file per kind of credential: [`request_header`], [`x509`], [`service_account`] (over
//! [`jwt`]), [`legacy_token`], [`token_file`], [`bootstrap_token`], [`oidc`] (set by [`configuration`]),
//! [`token_webhook`]. [`impersonation`] lets one user act as another, and [`issuer`] publishes the keys,
//! which an external [`signer`] may hold.
//!
//! Only `corten up` has [`user_token`]s, the `revocation` of users and nodes by [`records`], and the renewal for an
//! `expired_node`. Before it drops a key, it looks for clients with [`old_tokens`].

pub mod bootstrap_token;
pub mod configuration;
pub(crate) mod expired_node;
pub mod impersonation;
pub mod issuer;
pub mod key_set;
pub mod legacy_token;
pub mod oidc;
pub mod old_tokens;
pub mod records;
mod remarks;
pub mod request_header;
pub(crate) mod revocation;
pub mod service_account;
pub mod signer;
mod swept_map;
pub mod token_file;
mod token_issuer;
pub mod token_webhook;
pub mod user_token;
mod websocket;
pub mod x509;

use std::{
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

use apimachinery::{field::aggregate_messages, status::Status};
use arc_swap::ArcSwap;
use http::{HeaderMap, header};
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest, Sha256};
use tree::Value;

use self::swept_map::SweptMap;
use crate::metrics::{KeyFetches, Wait, WaitTimer};
use crate::request::Peer;

pub use kinds::jwt;

pub use self::remarks::Remark;
pub use crate::request::UserInfo;

pub const ANONYMOUS: &str = "system:anonymous";
pub const AUTHENTICATED: &str = "system:authenticated";
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The key in `extra` that names the credential: a token's `jti`, a certificate's fingerprint.
pub const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// Reads the newest stored object: `(resource, namespace, name)`, of the core group or one of the [`records`].
pub type Lookup = dyn Fn(&str, &str, &str) -> Option<Value> + Send + Sync;

/// An authenticated identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub user: Arc<UserInfo>,
    /// The audiences that the credential and the server share. Empty for credentials without audiences.
    pub audiences: Vec<String>,
    pub remarks: Vec<Remark>,
}

impl From<Arc<UserInfo>> for Identity {
    fn from(user: Arc<UserInfo>) -> Self {
        Self { user, audiences: Vec::new(), remarks: Vec::new() }
    }
}

/// Why a token was rejected locally.
#[derive(Debug)]
pub struct TokenError {
    why: String,
    /// The token is recent and meant for this cluster, so its objects may not have been replicated here yet.
    /// Old tokens and those for other audiences may be held by untrusted clients, which must not fill the
    /// store's queue and delay writes.
    may_be_early: bool,
    /// The token names an unknown key, which the signer may have by now.
    lacks_key: bool,
}

impl From<String> for TokenError {
    fn from(why: String) -> Self {
        Self { why, may_be_early: false, lacks_key: false }
    }
}

/// The result of authenticating a request.
pub struct AuthenticationResult {
    /// 401 with upstream's body if the credentials are invalid, or if there are none and the path does not
    /// allow anonymous requests. The reason for a failure is logged, and not returned to the client.
    pub user: Result<Arc<UserInfo>, Status>,
    /// The request had no credential, valid or invalid.
    pub offers_nothing: bool,
    pub remarks: Vec<Remark>,
}

impl From<Status> for AuthenticationResult {
    fn from(refusal: Status) -> Self {
        Self { user: Err(refusal), offers_nothing: false, remarks: Vec::new() }
    }
}

/// The configured authenticators. An absent one is disabled.
#[derive(Default)]
pub struct Config {
    pub anonymous: bool,
    /// If not empty, limits [`Config::anonymous`] to these paths.
    pub anonymous_paths: Vec<configuration::AnonymousCondition>,
    /// The trusted front proxy. Its headers take precedence over any other credential.
    pub request_header: Option<request_header::Verifier>,
    pub x509: Option<Arc<x509::Verifier>>,
    pub service_accounts: Option<Arc<service_account::Verifier>>,
    pub token_file: Option<token_file::Tokens>,
    /// `--enable-bootstrap-token-auth`.
    pub bootstrap_tokens: bool,
    /// Follow the [`records`] of users and removed nodes, and let nodes renew expired certificates.
    pub has_records: bool,
    /// External JWT issuers.
    pub issuers: Vec<Arc<oidc::Issuer>>,
    /// Tried last.
    pub webhook: Option<token_webhook::Webhook>,
}

/// The chain of authenticators.
pub struct Authenticator {
    config: Config,
    anonymous: ArcSwap<configuration::AnonymousConfig>,
    issuers: ArcSwap<Vec<Arc<oidc::Issuer>>>,
    cache: Cache<Identity>,
}

/// How long a valid token is cached, as upstream.
const TOKEN_CACHE: SignedDuration = SignedDuration::from_secs(10);
/// The limit of a cache that any client can fill.
const TOKEN_CACHE_ENTRIES: usize = 4096;
/// The limit of a cache of valid credentials. Each node has one, and so has each pod.
const MAX_CACHED_CREDENTIALS: usize = 1 << 18;

impl Authenticator {
    pub fn new(mut config: Config) -> Self {
        let conditions = std::mem::take(&mut config.anonymous_paths);
        let anonymous = configuration::AnonymousConfig { enabled: config.anonymous, conditions };
        let anonymous = ArcSwap::from_pointee(anonymous);
        let issuers = ArcSwap::from_pointee(std::mem::take(&mut config.issuers));
        config.x509.iter().filter(|_| config.has_records).for_each(|verifier| verifier.date_nodes());
        Self { config, anonymous, issuers, cache: Cache::of_credentials() }
    }

    /// Replaces the JWT issuers and the anonymous access settings.
    pub fn reconfigure(&self, issuers: Vec<Arc<oidc::Issuer>>, anonymous: configuration::AnonymousConfig) {
        self.issuers.store(Arc::new(issuers));
        self.anonymous.store(Arc::new(anonymous));
        self.cache.clear();
    }

    /// Authenticates a request from its headers, peer certificate and path.
    ///
    /// `catch_up` waits for the writes of other servers, and returns whether `lookup` may now find more.
    pub async fn identify<F: Future<Output = bool>>(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        path: &str,
        lookup: &Lookup,
        catch_up: impl Fn() -> F,
        now: Timestamp,
    ) -> AuthenticationResult {
        let mut found = self.by_peer(peer, headers, now).map(|user| user.map(Identity::from));
        // The first valid credential wins, even after invalid ones.
        if !matches!(found, Ok(Some(_)))
            && let Some(token) = http_plumbing::server::bearer_token(headers)
        {
            found = self.by_token(token, lookup, &catch_up, now).await.map(Some);
        }
        if !matches!(found, Ok(Some(_))) {
            match websocket::token(headers) {
                Ok(Some(token)) => found = self.by_token(&token, lookup, &catch_up, now).await.map(Some),
                Ok(None) => {}
                Err(why) => found = Err(why.to_owned()),
            }
        }
        let unauthorized = || Status::unauthorized("Unauthorized");
        match found {
            Ok(Some(found)) => {
                AuthenticationResult { user: Ok(found.user), offers_nothing: false, remarks: found.remarks }
            }
            Ok(None) => {
                let anonymous = || Arc::new(UserInfo::new(ANONYMOUS, &[UNAUTHENTICATED]));
                let user = self.anonymous.load().allows(path).then(anonymous).ok_or_else(unauthorized);
                AuthenticationResult {
                    user,
                    offers_nothing: true,
                    remarks: Vec::from_iter(has_blank(headers).then_some(Remark::Blank)),
                }
            }
            Err(why) => {
                tracing::warn!(error = %why, "could not authenticate a request");
                unauthorized().into()
            }
        }
    }

    /// The user of a request, if that is known without waiting for anything.
    pub(crate) fn identify_locally(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        lookup: &Lookup,
        now: Timestamp,
    ) -> Option<Arc<UserInfo>> {
        self.by_peer(peer, headers, now).ok().flatten().or_else(|| {
            let token = http_plumbing::server::bearer_token(headers)?;
            Some(self.known(token, None, lookup, now).ok()?.user)
        })
    }

    /// The user of the client certificate, or the one that a front proxy names. `None` if there is neither.
    pub(crate) fn by_peer(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        now: Timestamp,
    ) -> Result<Option<Arc<UserInfo>>, String> {
        let mut failure = None;
        match peer {
            Peer::Identity(user) => return Ok(Some(user.clone())),
            Peer::Tls { certificates, .. } if !certificates.is_empty() => {
                let proxy =
                    || Some(self.config.request_header.as_ref()?.authenticate(certificates, headers, now));
                let own = || Some(self.config.x509.as_ref()?.authenticate(certificates, now));
                for ask in [&proxy as &dyn Fn() -> Option<Result<_, String>>, &own] {
                    match ask() {
                        Some(Ok(Some(user))) => return Ok(Some(user)),
                        Some(Err(e)) => failure = Some(e),
                        Some(Ok(None)) | None => {}
                    }
                }
            }
            Peer::Tls { .. } | Peer::Plain => {}
        }
        failure.map_or(Ok(None), Err)
    }

    pub(crate) fn expired_node(
        &self,
        peer: &Peer,
        now: Timestamp,
    ) -> Option<expired_node::ExpiredCertificate> {
        let Peer::Tls { certificates, .. } = peer else { return None };
        self.config.x509.as_ref()?.expired_node(certificates.first()?, now)
    }

    /// The user of a request's token. Remote authenticators are called only if it is not valid locally.
    async fn by_token<F: Future<Output = bool>>(
        &self,
        token: &str,
        lookup: &Lookup,
        catch_up: &impl Fn() -> F,
        now: Timestamp,
    ) -> Result<Identity, String> {
        let mut known = self.known(token, None, lookup, now);
        if lacks_key(&known) && crate::boxed_future(|| self.fetch_keys()).await {
            known = self.known(token, None, lookup, now);
        }
        let may_be_early = matches!(known, Err(Some(TokenError { may_be_early: true, .. })));
        if may_be_early && catch_up().await {
            known = self.known(token, None, lookup, now);
        }
        match known {
            Ok(found) => Ok(found),
            Err(fault) => {
                let found = crate::boxed_future(|| self.ask(token, None, fault, now)).await?;
                found.ok_or_else(|| "invalid bearer token".to_owned())
            }
        }
    }

    /// Authenticates a bearer token for `audiences`, or for the server's own by default. `None` if no
    /// authenticator recognizes the token. `Err` has the errors of all that recognize it.
    pub fn authenticate_token<'a>(
        &'a self,
        token: &'a str,
        audiences: Option<&'a [String]>,
        lookup: &'a Lookup,
        now: Timestamp,
    ) -> impl Future<Output = Result<Option<Identity>, String>> + Send + use<'a> {
        let mut known = self.known(token, audiences, lookup, now);
        async move {
            if lacks_key(&known) && crate::boxed_future(|| self.fetch_keys()).await {
                known = self.known(token, audiences, lookup, now);
            }
            match known {
                Ok(found) => Ok(Some(found)),
                Err(fault) => self.ask(token, audiences, fault, now).await,
            }
        }
    }

    /// Fetches the external signer's keys, and returns whether that succeeded.
    async fn fetch_keys(&self) -> bool {
        let Some(signer) = self.signer() else { return false };
        let _waiting = WaitTimer::begin(Wait::Authentication);
        tokio::time::timeout(signer::VERIFY_TIMEOUT, signer.refresh()).await.unwrap_or(false)
    }

    fn signer(&self) -> Option<&signer::Signer> {
        self.config.service_accounts.as_ref()?.signer.as_deref()
    }

    /// Tries the cache and the local authenticators. A failure carries their errors, if any recognized the
    /// token.
    fn known(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        lookup: &Lookup,
        now: Timestamp,
    ) -> Result<Identity, Option<TokenError>> {
        if audiences.is_none()
            && let Some(found) = self.cache.get(token, now)
        {
            return Ok(found);
        }
        match self.local(token, audiences, lookup, now) {
            Ok(Some((found, expires))) => {
                if let Some(expires) = expires.filter(|_| audiences.is_none()) {
                    self.cache.put(token, now, expires.min(now + TOKEN_CACHE), found.clone());
                }
                Ok(found)
            }
            Ok(None) => Err(None),
            Err(fault) => Err(Some(fault)),
        }
    }

    /// Tries the remote authenticators: first the JWT issuers, then the webhook.
    async fn ask(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        fault: Option<TokenError>,
        now: Timestamp,
    ) -> Result<Option<Identity>, String> {
        let _waiting = WaitTimer::begin(Wait::Authentication);
        let mut faults: Vec<String> = Vec::from_iter(fault.map(|fault| fault.why));
        let issuers = self.issuers.load_full();
        let mut next = 0;
        while let Some(issuer) = issuers.get(next).cloned() {
            next += 1;
            match issuer.authenticate(token, now).await {
                Ok(Some(found)) => {
                    let authenticated = Identity::from(found.user);
                    if audiences.is_none() {
                        let until = found.expires.min(now + TOKEN_CACHE);
                        self.cache.put(token, now, until, authenticated.clone());
                    }
                    return Ok(Some(authenticated));
                }
                Ok(None) => {}
                Err(why) => faults.push(why),
            }
        }
        if let Some(webhook) = &self.config.webhook {
            match webhook.authenticate(token, audiences, now).await {
                Ok(Some(found)) => return Ok(Some(found)),
                Ok(None) => {}
                Err(why) => faults.push(why),
            }
        }
        match aggregate_messages(faults) {
            Some(why) => Err(why),
            None => Ok(None),
        }
    }

    /// Tries the authenticators that need no network call. A cacheable result comes with its expiry.
    fn local(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        lookup: &Lookup,
        now: Timestamp,
    ) -> Result<Option<(Identity, Option<Timestamp>)>, TokenError> {
        if let Some(user) = self.config.token_file.as_ref().and_then(|t| t.get(token)) {
            return Ok(Some((user.into(), None)));
        }
        if self.config.has_records
            && let Some(user) = user_token::authenticate(token, lookup)
        {
            return Ok(Some((user.into(), None)));
        }
        let mut fault = None;
        if let Some(verifier) = &self.config.service_accounts {
            match verifier.authenticate(token, audiences, lookup, now) {
                Ok(Some(found)) => return Ok(Some((found.authenticated, Some(found.expires)))),
                Ok(None) => {}
                Err(why) => fault = Some(why),
            }
        }
        if self.config.bootstrap_tokens
            && let Some(user) = bootstrap_token::authenticate(token, lookup, now)?
        {
            return Ok(Some((user.into(), None)));
        }
        fault.map_or(Ok(None), Err)
    }

    /// Verifies every token again at its next use.
    pub fn forget_tokens(&self) {
        self.cache.clear();
    }

    /// Replaces the client CA bundle (PEM).
    ///
    /// # Errors
    /// If it contains no certificate.
    pub fn trust_clients_of(&self, authorities: &[u8]) -> Result<(), x509::Error> {
        self.config.x509.as_ref().map_or(Ok(()), |verifier| verifier.rotate(authorities))
    }

    /// Replaces the front proxy CA bundle (PEM).
    ///
    /// # Errors
    /// If it contains no certificate.
    pub fn trust_proxies_of(&self, authorities: &[u8]) -> Result<(), x509::Error> {
        self.config.request_header.as_ref().map_or(Ok(()), |verifier| verifier.rotate(authorities))
    }

    /// The DER subjects of the currently trusted client CAs and front proxy CAs.
    pub fn authorities(&self) -> Vec<Vec<u8>> {
        let clients = self.config.x509.iter().flat_map(|verifier| verifier.subjects());
        clients.chain(self.config.request_header.iter().flat_map(|verifier| verifier.subjects())).collect()
    }

    /// Writes metrics in the Prometheus text format. `server` is the name of the server's Lease.
    pub fn write_metrics(&self, server: &str, out: &mut String) {
        let issuers = self.issuers.load_full();
        let fetches: Vec<_> = issuers.iter().map(|issuer| issuer.fetches()).collect();
        KeyFetches::write(&fetches, server, out);
        if let Some(verifier) = &self.config.x509 {
            verifier.write_metrics(out);
        }
        if let Some(verifier) = &self.config.service_accounts {
            verifier.uses.write_metrics(out);
        }
        if let Some(signer) = self.signer() {
            signer.write_metrics(out);
        }
    }

    /// The verifier of service account tokens, if they are enabled.
    pub fn service_accounts(&self) -> Option<&Arc<service_account::Verifier>> {
        self.config.service_accounts.as_ref()
    }

    /// The front proxy verifier, if one is configured.
    pub fn request_header(&self) -> Option<&request_header::Verifier> {
        self.config.request_header.as_ref()
    }

    /// The client CA bundle, in PEM.
    pub fn client_ca(&self) -> Option<String> {
        self.config.x509.as_ref().map(|v| v.ca_pem())
    }

    /// The server's own audiences, the default of TokenRequest and TokenReview.
    pub fn audiences(&self) -> &[String] {
        self.config.service_accounts.as_ref().map(|v| v.audiences()).unwrap_or_default()
    }
}

fn lacks_key(known: &Result<Identity, Option<TokenError>>) -> bool {
    matches!(known, Err(Some(TokenError { lacks_key: true, .. })))
}

/// Adds the group `system:authenticated`, as every authenticator but the anonymous one does.
fn authenticated(mut user: UserInfo) -> Arc<UserInfo> {
    if user.name != ANONYMOUS && !user.groups.iter().any(|g| g == AUTHENTICATED || g == UNAUTHENTICATED) {
        user.groups.push(AUTHENTICATED.into());
    }
    Arc::new(user)
}

/// Constant-time comparison, so that timing reveals only the length of a secret.
fn same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |d, (a, b)| d | (a ^ b)) == 0
}

/// Whether [`http_plumbing::server::bearer_token`] found no token only because of an extra space.
fn has_blank(headers: &HeaderMap) -> bool {
    let value = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes().trim_ascii());
    value.and_then(|value| value.get(..8)).is_some_and(|start| start.eq_ignore_ascii_case(b"bearer  "))
}

/// A short-lived cache of results, keyed by the hash of a token or another string. It is cleared when full.
pub(crate) struct Cache<T>(Mutex<SweptMap<[u8; 32], CacheEntry<T>>>);

/// The validity period and the value.
type CacheEntry<T> = (Range<Timestamp>, T);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::new(SweptMap::new(TOKEN_CACHE_ENTRIES)))
    }
}

impl<T: Clone> Cache<T> {
    /// A cache that only clients with valid credentials can fill.
    fn of_credentials() -> Self {
        Self(Mutex::new(SweptMap::new(MAX_CACHED_CREDENTIALS)))
    }

    pub(crate) fn get(&self, token: &str, now: Timestamp) -> Option<T> {
        let (key, cache) = (hash(token), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let (holds, found) = cache.entries.get(&key)?;
        // Check the start too, or setting the clock back would extend the entry's life.
        holds.contains(&now).then(|| found.clone())
    }

    pub(crate) fn put(&self, token: &str, now: Timestamp, until: Timestamp, found: T) {
        let (key, mut cache) = (hash(token), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        cache.insert(key, (now..until, found), |(holds, _)| holds.contains(&now));
    }

    fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entries.clear();
    }
}

fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

#[cfg(test)]
mod tests;
