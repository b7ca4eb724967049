//! Signing in, and each user's connection to the API server.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use apimachinery::clock::Entropy;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::{Access, HttpTransport};
use ring::digest::{SHA256, digest};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::response::{Error, Result};

/// How long the sign-in of a team's user lasts.
pub const TEAM_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Beyond this, a user's oldest session ends.
const MAX_SESSIONS_PER_USER: usize = 16;

pub struct Session {
    pub access: Access,
    /// Requests and sockets hold the transport, so its connections close with the last page.
    transport: Mutex<Weak<HttpTransport>>,
    user: String,
    started: Instant,
    expires: Option<Instant>,
    signed_out: CancellationToken,
}

impl Session {
    fn new(access: Access, lifetime: Option<Duration>) -> Session {
        let started = Instant::now();
        Session {
            access,
            transport: Mutex::default(),
            user: String::new(),
            started,
            expires: lifetime.map(|lifetime| started + lifetime),
            signed_out: CancellationToken::new(),
        }
    }

    pub fn transport(&self) -> Result<Arc<HttpTransport>> {
        let mut shared = lock(&self.transport);
        if let Some(transport) = shared.upgrade() {
            return Ok(transport);
        }
        let transport = Arc::new(HttpTransport::new(self.access.clone())?);
        *shared = Arc::downgrade(&transport);
        Ok(transport)
    }

    /// Runs `work` until the user signs out or the session expires.
    pub async fn while_valid(&self, work: impl Future<Output = ()>) {
        let work = self.signed_out.run_until_cancelled(work);
        match self.expires {
            Some(expires) => drop(tokio::time::timeout_at(expires, work).await),
            None => drop(work.await),
        }
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    /// Whether it has a user's own credentials, and not the kubeconfig's.
    pub fn is_of_team(&self) -> bool {
        self.expires.is_some()
    }

    /// Cancelling this ends the session.
    pub fn end_signal(&self) -> CancellationToken {
        self.signed_out.clone()
    }

    pub fn is_valid(&self) -> bool {
        !self.signed_out.is_cancelled() && self.expires.is_none_or(|expires| Instant::now() < expires)
    }

    pub fn sign_out(&self) {
        self.signed_out.cancel();
    }
}

pub struct Sessions {
    access: Access,
    entropy: Arc<dyn Entropy>,
    /// Secrets are kept as hashes, so that the time of a comparison tells nothing about them.
    unused_code: Mutex<Option<Vec<u8>>>,
    by_hash: Mutex<HashMap<Vec<u8>, Arc<Session>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn hash(secret: &str) -> Vec<u8> {
    digest(&SHA256, secret.as_bytes()).as_ref().to_vec()
}

impl Sessions {
    pub fn new(access: Access, entropy: Arc<dyn Entropy>) -> Sessions {
        Sessions { access, entropy, unused_code: Mutex::default(), by_hash: Mutex::default() }
    }

    /// The dashboard's own kubeconfig.
    pub fn cluster(&self) -> &Access {
        &self.access
    }

    pub fn new_secret(&self) -> String {
        let mut bytes = [0; 24];
        self.entropy.fill(&mut bytes);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub fn new_code(&self) -> String {
        let code = self.new_secret();
        *lock(&self.unused_code) = Some(hash(&code));
        code
    }

    /// Uses up the one-time code, and returns the key of a session with the kubeconfig's credentials.
    pub fn redeem(&self, code: &str) -> Result<String> {
        lock(&self.unused_code).take_if(|unused| *unused == hash(code)).ok_or_else(|| {
            Error::no_session("This link has been used already, or a newer one has replaced it.")
        })?;
        Ok(self.insert(Session::new(self.access.clone(), None), ""))
    }

    /// A session with these credentials and none of the kubeconfig's. It counts once it is inserted.
    pub fn candidate(&self, credentials: Access) -> Session {
        let Access { token, client_certificate, client_key, namespace, .. } = credentials;
        let mut access = Access { token, client_certificate, client_key, ..self.access.clone().anonymous() };
        if !namespace.is_empty() {
            access.namespace = namespace;
        }
        Session::new(access, Some(TEAM_LIFETIME))
    }

    /// Returns the session's key.
    pub fn insert(&self, session: Session, user: &str) -> String {
        let mut all = lock(&self.by_hash);
        all.retain(|_, session| session.is_valid());
        let of_user = all.values().filter(|session| session.user == user);
        if of_user.clone().count() >= MAX_SESSIONS_PER_USER
            && let Some(oldest) = of_user.min_by_key(|session| session.started)
        {
            oldest.sign_out();
        }
        let key = self.new_secret();
        all.insert(hash(&key), Arc::new(Session { user: user.to_owned(), ..session }));
        key
    }

    pub fn find(&self, key: &str) -> Result<Arc<Session>> {
        let mut all = lock(&self.by_hash);
        all.retain(|_, session| session.is_valid());
        all.get(&hash(key)).cloned().ok_or_else(|| Error::no_session("You are not signed in."))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering};

    use client::Secret;

    use super::*;

    struct Counter(AtomicU8);

    impl Entropy for Counter {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0.fetch_add(1, Ordering::Relaxed));
        }
    }

    fn sessions() -> Sessions {
        let secret = || Some(Secret::Inline(b"administrator".to_vec()));
        let access = Access { client_certificate: secret(), client_key: secret(), ..Access::default() };
        Sessions::new(access, Arc::new(Counter(AtomicU8::new(0))))
    }

    fn token(text: &str) -> Access {
        Access { token: Some(Secret::Inline(text.into())), ..Access::default() }
    }

    #[tokio::test]
    async fn a_code_works_once_and_only_the_latest() {
        let sessions = sessions();
        assert!(sessions.redeem("").is_err());
        let (old, code) = (sessions.new_code(), sessions.new_code());
        assert!(sessions.redeem(&old).is_err() && sessions.find(&code).is_err());
        let key = sessions.redeem(&code).unwrap();
        assert!(sessions.redeem(&code).is_err());
        sessions.find(&key).unwrap().sign_out();
        assert!(sessions.find(&key).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_team_session_has_only_its_token_and_expires_with_its_streams() {
        let sessions = sessions();
        let key = sessions.insert(sessions.candidate(token("own")), "ada");
        let session = sessions.find(&key).unwrap();
        assert_eq!(session.access.token, Some(Secret::Inline(b"own".to_vec())));
        assert!(session.access.client_certificate.is_none() && session.access.client_key.is_none());
        session.while_valid(std::future::pending()).await;
        assert!(sessions.find(&key).is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn many_sign_ins_end_only_that_users_sessions() {
        let sessions = sessions();
        let other = sessions.insert(sessions.candidate(token("a")), "other");
        let mut keys = Vec::new();
        for _ in 0..=MAX_SESSIONS_PER_USER {
            tokio::time::advance(Duration::from_secs(1)).await;
            keys.push(sessions.insert(sessions.candidate(token("b")), "busy"));
        }
        assert!(sessions.find(&keys[0]).is_err());
        assert!(keys[1..].iter().chain([&other]).all(|key| sessions.find(key).is_ok()));
    }
}
