//! Who is asking? [`Authenticator::identify`] tries a proxy's headers, the client certificate, the bearer token, then
//! one among a WebSocket's protocols, and only where none was offered the anonymous user. If some were offered and none
//! is good, that is 401, never anonymous.
//!
//! One file per kind of credential: [`request_header`], [`x509`], [`service_account`] (over [`jwt`]),
//! [`legacy_token`], [`token_file`], [`bootstrap_token`], [`oidc`] (set by [`configuration`]), [`token_webhook`].
//! [`impersonation`] lets one user act as another, [`issuer`] publishes the keys, which a [`signer`] may hold.

pub mod bootstrap_token;
pub mod configuration;
pub mod impersonation;
pub mod issuer;
mod issuing;
pub mod key_set;
pub mod legacy_token;
pub mod oidc;
mod remarks;
pub mod request_header;
pub mod service_account;
pub mod signer;
pub mod token_file;
pub mod token_webhook;
mod websocket;
pub mod x509;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use apimachinery::field::aggregate_messages;
use apimachinery::status::Status;
use arc_swap::ArcSwap;
use http::{HeaderMap, header};
use jiff::{SignedDuration, Timestamp};
pub use kinds::jwt;
use sha2::{Digest, Sha256};
use tree::Value;

pub use self::remarks::Remark;
use crate::metrics::{KeyFetches, Wait, Waiting};
pub use crate::request::UserInfo;
use crate::server::Peer;

pub const ANONYMOUS: &str = "system:anonymous";
pub const AUTHENTICATED: &str = "system:authenticated";
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// The key in `extra` that names the credential: a token's `jti`, a certificate's fingerprint.
pub const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// Reads the newest stored object: `(resource, namespace, name)`, all of the core group.
pub type Lookup = dyn Fn(&str, &str, &str) -> Option<Value> + Send + Sync;

/// A proven identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authenticated {
    pub user: Arc<UserInfo>,
    /// The audiences that the credential and the server share. Empty where credentials have none.
    pub audiences: Vec<String>,
    pub remarks: Vec<Remark>,
}

impl From<Arc<UserInfo>> for Authenticated {
    fn from(user: Arc<UserInfo>) -> Self {
        Self { user, audiences: Vec::new(), remarks: Vec::new() }
    }
}

/// Why a token is not good here.
#[derive(Debug)]
pub struct Fault {
    why: String,
    /// It is a new token of the cluster, and what it names may be on its way from another server. Old ones and those for
    /// others are in strangers' hands, who must not fill the store's queue, where writes wait too.
    may_be_early: bool,
    /// It names a key that the signer may have by now.
    lacks_key: bool,
}

impl From<String> for Fault {
    fn from(why: String) -> Self {
        Self { why, may_be_early: false, lacks_key: false }
    }
}

/// Who has sent a request.
pub struct Sender {
    /// 401 with upstream's body if what they offer is not good, or if they offer nothing and anonymous requests are off
    /// there. Why a credential failed is logged and not told.
    pub user: Result<Arc<UserInfo>, Status>,
    /// Neither a good credential nor a bad one.
    pub offers_nothing: bool,
    pub remarks: Vec<Remark>,
}

impl From<Status> for Sender {
    fn from(refusal: Status) -> Self {
        Self { user: Err(refusal), offers_nothing: false, remarks: Vec::new() }
    }
}

/// How users prove who they are. Absent parts are off.
#[derive(Default)]
pub struct Config {
    pub anonymous: bool,
    /// With [`Config::anonymous`]: only there, if there are any.
    pub anonymous_paths: Vec<configuration::AnonymousCondition>,
    /// A proxy that is believed; its headers come before any other credential.
    pub request_header: Option<request_header::Verifier>,
    pub x509: Option<Arc<x509::Verifier>>,
    pub service_accounts: Option<Arc<service_account::Verifier>>,
    pub token_file: Option<token_file::Tokens>,
    /// `--enable-bootstrap-token-auth`.
    pub bootstrap_tokens: bool,
    /// Whose tokens are good besides the server's own.
    pub issuers: Vec<Arc<oidc::Issuer>>,
    /// Asked last.
    pub webhook: Option<token_webhook::Webhook>,
}

/// The chain of authenticators.
pub struct Authenticator {
    config: Config,
    anonymous: ArcSwap<configuration::Anonymous>,
    issuers: ArcSwap<Vec<Arc<oidc::Issuer>>>,
    cache: Cache<Authenticated>,
}

/// How long a token that was found good is taken for good, as upstream.
const TOKEN_CACHE: SignedDuration = SignedDuration::from_secs(10);
const TOKEN_CACHE_ENTRIES: usize = 4096;

impl Authenticator {
    pub fn new(mut config: Config) -> Self {
        let conditions = std::mem::take(&mut config.anonymous_paths);
        let anonymous = configuration::Anonymous { enabled: config.anonymous, conditions };
        let anonymous = ArcSwap::from_pointee(anonymous);
        let issuers = ArcSwap::from_pointee(std::mem::take(&mut config.issuers));
        Self { config, anonymous, issuers, cache: Cache::default() }
    }

    /// Believes other issuers from now on, and lets others in without a credential.
    pub fn reconfigure(&self, issuers: Vec<Arc<oidc::Issuer>>, anonymous: configuration::Anonymous) {
        self.issuers.store(Arc::new(issuers));
        self.anonymous.store(Arc::new(anonymous));
        self.cache.clear();
    }

    /// Finds out who sent these headers over a connection with this peer certificate, for this path.
    ///
    /// `catch_up` waits for what other servers have written, and says whether `lookup` may find more than it has.
    pub async fn identify<F: Future<Output = bool>>(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        path: &str,
        lookup: &Lookup,
        catch_up: impl Fn() -> F,
        now: Timestamp,
    ) -> Sender {
        let mut found = self.by_peer(peer, headers, now).map(|user| user.map(Authenticated::from));
        // The first that is good counts, whatever was bad before it.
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
            Ok(Some(found)) => Sender { user: Ok(found.user), offers_nothing: false, remarks: found.remarks },
            Ok(None) => {
                let anonymous = || Arc::new(UserInfo::new(ANONYMOUS, &[UNAUTHENTICATED]));
                let user = self.anonymous.load().allows(path).then(anonymous).ok_or_else(unauthorized);
                Sender {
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

    /// Whom the connection proves, or the proxy at its other end names. `None`: it offers nothing.
    fn by_peer(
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

    /// Whom the token of a request proves. Others are asked only about one that is not good here.
    async fn by_token<F: Future<Output = bool>>(
        &self,
        token: &str,
        lookup: &Lookup,
        catch_up: &impl Fn() -> F,
        now: Timestamp,
    ) -> Result<Authenticated, String> {
        let mut known = self.known(token, None, lookup, now);
        if lacks_key(&known) && crate::apart(|| self.fetch_keys()).await {
            known = self.known(token, None, lookup, now);
        }
        let may_be_early = matches!(known, Err(Some(Fault { may_be_early: true, .. })));
        if may_be_early && catch_up().await {
            known = self.known(token, None, lookup, now);
        }
        match known {
            Ok(found) => Ok(found),
            Err(fault) => {
                let found = crate::apart(|| self.ask(token, None, fault, now)).await?;
                found.ok_or_else(|| "invalid bearer token".to_owned())
            }
        }
    }

    /// Checks a bearer token, for `audiences` if given and else for the server's own. `None`: nobody knows this
    /// kind of token. `Err`: why it is not good, as all say who know it.
    pub fn authenticate_token<'a>(
        &'a self,
        token: &'a str,
        audiences: Option<&'a [String]>,
        lookup: &'a Lookup,
        now: Timestamp,
    ) -> impl Future<Output = Result<Option<Authenticated>, String>> + Send + use<'a> {
        let mut known = self.known(token, audiences, lookup, now);
        async move {
            if lacks_key(&known) && crate::apart(|| self.fetch_keys()).await {
                known = self.known(token, audiences, lookup, now);
            }
            match known {
                Ok(found) => Ok(Some(found)),
                Err(fault) => self.ask(token, audiences, fault, now).await,
            }
        }
    }

    /// Whether a signer has told its keys anew.
    async fn fetch_keys(&self) -> bool {
        let Some(signer) = self.signer() else { return false };
        let _waiting = Waiting::begin(Wait::Authentication);
        tokio::time::timeout(signer::VERIFY_TIMEOUT, signer.refresh()).await.unwrap_or(false)
    }

    fn signer(&self) -> Option<&signer::Signer> {
        self.config.service_accounts.as_ref()?.signer.as_deref()
    }

    /// What is known here of a token, or what is wrong with it so far, if anybody here knows its kind.
    fn known(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        lookup: &Lookup,
        now: Timestamp,
    ) -> Result<Authenticated, Option<Fault>> {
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

    /// Those whom others know: first the issuers, then the webhook.
    async fn ask(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        fault: Option<Fault>,
        now: Timestamp,
    ) -> Result<Option<Authenticated>, String> {
        let _waiting = Waiting::begin(Wait::Authentication);
        let mut faults: Vec<String> = Vec::from_iter(fault.map(|fault| fault.why));
        let issuers = self.issuers.load_full();
        let mut next = 0;
        while let Some(issuer) = issuers.get(next).cloned() {
            next += 1;
            match issuer.authenticate(token, now).await {
                Ok(Some(found)) => {
                    let authenticated = Authenticated::from(found.user);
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

    /// Who asks nobody outside. With a user whose token is worth remembering, until when.
    fn local(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        lookup: &Lookup,
        now: Timestamp,
    ) -> Result<Option<(Authenticated, Option<Timestamp>)>, Fault> {
        if let Some(user) = self.config.token_file.as_ref().and_then(|t| t.get(token)) {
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

    /// Believes clients' certificates of other authorities (PEM) from now on.
    ///
    /// # Errors
    /// When there is no certificate in it.
    pub fn trust_clients_of(&self, authorities: &[u8]) -> Result<(), x509::Error> {
        self.config.x509.as_ref().map_or(Ok(()), |verifier| verifier.rotate(authorities))
    }

    /// The same of proxies.
    ///
    /// # Errors
    /// When there is no certificate in it.
    pub fn trust_proxies_of(&self, authorities: &[u8]) -> Result<(), x509::Error> {
        self.config.request_header.as_ref().map_or(Ok(()), |verifier| verifier.rotate(authorities))
    }

    /// The subjects, in DER, of the authorities whose certificates count now: of clients, and of proxies.
    pub fn authorities(&self) -> Vec<Vec<u8>> {
        let clients = self.config.x509.iter().flat_map(|verifier| verifier.subjects());
        clients.chain(self.config.request_header.iter().flat_map(|verifier| verifier.subjects())).collect()
    }

    /// In Prometheus' text form. `server`: the name of the server's Lease.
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

    /// What verifies service account tokens, if they are on.
    pub fn service_accounts(&self) -> Option<&Arc<service_account::Verifier>> {
        self.config.service_accounts.as_ref()
    }

    /// The proxy that is believed, if there is one.
    pub fn request_header(&self) -> Option<&request_header::Verifier> {
        self.config.request_header.as_ref()
    }

    /// The certificates that clients' certificates must come from, in PEM.
    pub fn client_ca(&self) -> Option<String> {
        self.config.x509.as_ref().map(|v| v.ca_pem())
    }

    /// The server's own audiences, the default of TokenRequest and TokenReview.
    pub fn audiences(&self) -> &[String] {
        self.config.service_accounts.as_ref().map(|v| v.audiences()).unwrap_or_default()
    }
}

fn lacks_key(known: &Result<Authenticated, Option<Fault>>) -> bool {
    matches!(known, Err(Some(Fault { lacks_key: true, .. })))
}

/// Makes a user one of `system:authenticated`, as every authenticator but the anonymous one does.
fn authenticated(mut user: UserInfo) -> Arc<UserInfo> {
    if user.name != ANONYMOUS && !user.groups.iter().any(|g| g == AUTHENTICATED || g == UNAUTHENTICATED) {
        user.groups.push(AUTHENTICATED.into());
    }
    Arc::new(user)
}

/// Equal, compared without a short cut, so that time tells nothing about a secret but its length.
fn same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |d, (a, b)| d | (a ^ b)) == 0
}

/// Whether a token may have been meant, and [`http_plumbing::server::bearer_token`] has found none because of a blank too many.
fn has_blank(headers: &HeaderMap) -> bool {
    let value = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes().trim_ascii());
    value.and_then(|value| value.get(..8)).is_some_and(|start| start.eq_ignore_ascii_case(b"bearer  "))
}

/// What was found out about tokens, or other texts, a moment ago, by their hash. Full, it forgets all.
pub(crate) struct Cache<T>(Mutex<HashMap<[u8; 32], Cached<T>>>);

/// When it holds, and what.
type Cached<T> = (Range<Timestamp>, T);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    pub(crate) fn get(&self, token: &str, now: Timestamp) -> Option<T> {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (holds, found) = entries.get(&hash(token))?;
        // Not before it was found either, or it would last for as long as the clock is set back.
        holds.contains(&now).then(|| found.clone())
    }

    pub(crate) fn put(&self, token: &str, now: Timestamp, until: Timestamp, found: T) {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() >= TOKEN_CACHE_ENTRIES {
            entries.retain(|_, (holds, _)| holds.contains(&now));
            if entries.len() >= TOKEN_CACHE_ENTRIES {
                entries.clear();
            }
        }
        entries.insert(hash(token), (now..until, found));
    }

    fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

#[cfg(test)]
mod tests;
