//! Auth tokens, which a client presents after logging in with a password.
//!
//! etcd's simple tokens are random, and reach every member through the replicated log. Here they are signed
//! with a secret that all members share, so they need no replication. As in etcd, using a token extends its
//! life.

use std::collections::HashMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::hmac;

use super::jwt::Jwt;
use super::rules::{Identity, Rules};
use crate::server::World;
use crate::settings::SECRET;
use crate::sync::Mutex;

/// An invalid `--auth-token`.
#[derive(Debug, thiserror::Error)]
pub enum TokenConfigError {
    #[error("invalid auth token option {0:?}")]
    Option(String),
    #[error("{0:?} is given twice")]
    Twice(String),
    #[error("unknown auth token type {0:?}: use simple or jwt")]
    Kind(String),
    #[error("invalid duration {0:?}")]
    Duration(String),
    #[error("unsupported signing method {0:?}")]
    Method(String),
    #[error("reading {path}")]
    File {
        path: String,
        #[source]
        source: std::io::Error,
    },
    #[error("invalid token signing key: {0}")]
    Key(&'static str),
}

/// The provider that issues and verifies tokens.
pub enum Tokens {
    Simple(SimpleTokens),
    Jwt(Jwt),
}

impl Tokens {
    /// Parses etcd's `--auth-token` (`simple`, or `jwt` with options), and reads the files that it names.
    /// `ttl` applies to simple tokens; zero means etcd's default of five minutes.
    ///
    /// # Errors
    /// See [`TokenConfigError`].
    pub fn parse(text: &str, ttl: Duration) -> Result<Tokens, TokenConfigError> {
        let ttl = if ttl.is_zero() { Duration::from_secs(300) } else { ttl };
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options = HashMap::new();
        for part in parts {
            let (name, value) = part
                .split_once('=')
                .filter(|(_, value)| !value.contains('='))
                .ok_or_else(|| TokenConfigError::Option(part.into()))?;
            if options.insert(name, value).is_some() {
                return Err(TokenConfigError::Twice(name.into()));
            }
        }
        match kind {
            "simple" => {
                Ok(Tokens::Simple(SimpleTokens { ttl: ttl.as_secs().max(1), used: Mutex::default() }))
            }
            "jwt" => Jwt::new(&options).map(Tokens::Jwt),
            other => Err(TokenConfigError::Kind(other.into())),
        }
    }

    /// Issues a token for a user. Returns `None` if this member can only verify tokens.
    pub fn make(&self, user: &str, rules: &Rules, world: &World) -> Option<String> {
        match self {
            Tokens::Simple(simple) => {
                let expires = (world.seconds)().saturating_add(simple.ttl);
                let claim = format!("{}.{expires}", BASE64.encode(user));
                let mac = hmac::sign(&rules.signing_key(user)?, claim.as_bytes());
                Some(format!("{claim}.{}", BASE64.encode(mac)))
            }
            Tokens::Jwt(jwt) => jwt.make(user, rules.revision, (world.seconds)()),
        }
    }

    pub fn check(&self, token: &str, rules: &Rules, world: &World) -> Option<Identity> {
        let now = (world.seconds)();
        match self {
            Tokens::Simple(simple) => simple.check(token, rules, now),
            Tokens::Jwt(jwt) => jwt.check(token, now),
        }
    }
}

pub struct SimpleTokens {
    /// The lifetime in seconds, from the last use.
    ttl: u64,
    /// The expiry times of the tokens that have been used on this member.
    used: Mutex<HashMap<String, u64>>,
}

impl SimpleTokens {
    fn check(&self, token: &str, rules: &Rules, now: u64) -> Option<Identity> {
        let (claim, mac) = token.rsplit_once('.')?;
        let (user, expires) = claim.split_once('.')?;
        let user = String::from_utf8(BASE64.decode(user).ok()?).ok()?;
        hmac::verify(&rules.signing_key(&user)?, claim.as_bytes(), &BASE64.decode(mac).ok()?).ok()?;
        let expires: u64 = expires.parse().ok()?;
        let mut used = self.used.lock();
        if used.get(token).copied().unwrap_or(expires).max(expires) <= now {
            used.remove(token);
            return None;
        }
        if let Some(until) = used.get_mut(token) {
            *until = now + self.ttl;
        } else {
            // This is rare, because clients reuse their tokens.
            used.retain(|_, until| *until > now);
            used.insert(token.to_owned(), now + self.ttl);
        }
        Some(Identity { user, revision: rules.revision })
    }
}

impl Rules {
    /// The key is derived from the password hash, so deleting the user or changing the password revokes its
    /// tokens.
    fn signing_key(&self, user: &str) -> Option<hmac::Key> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, self.secret()?);
        let password = &self.users.get(user)?.password;
        Some(hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&secret, password).as_ref()))
    }

    pub(super) fn secret(&self) -> Option<&[u8]> {
        self.settings().get(SECRET).map(|secret| secret.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use prost::Message as _;

    use super::*;
    use crate::mvcc::tree::Tree;
    use crate::proto::authpb::User;
    use crate::settings::USERS;

    fn rules(secret: &'static str, password: &'static str) -> Rules {
        let mut settings = Tree::default();
        settings.insert(SECRET.into(), secret.into());
        for name in ["ann", "bob"] {
            let user = User { name: name.into(), password: password.into(), ..Default::default() };
            settings.insert([USERS, name.as_bytes()].concat().into(), user.encode_to_vec().into());
        }
        Rules::new(&settings)
    }

    #[test]
    fn simple_tokens_end() {
        let now = Arc::new(AtomicU64::new(1000));
        let clock = now.clone();
        let world = World {
            seconds: Arc::new(move || clock.load(Ordering::Relaxed)),
            random: Arc::new(|bytes| bytes.fill(1)),
            spawn_blocking: Arc::new(|work| work()),
        };
        let tokens = Tokens::parse("simple", Duration::from_secs(300)).unwrap();
        let original = rules("secret", "password");
        let token = tokens.make("ann", &original, &world).unwrap();
        let user = |token: &str, rules: &Rules| tokens.check(token, rules, &world).map(|who| who.user);
        let ann = Some("ann".to_owned());
        assert_eq!(user(&token, &original), ann);
        assert_eq!(user(&token, &rules("other", "password")), None);
        assert_eq!(user(&token, &rules("secret", "new")), None);
        let forged = token.replacen(&BASE64.encode("ann"), &BASE64.encode("bob"), 1);
        for wrong in ["", ".", "a.b.c", "abc.1", &forged, &token[..token.len() - 1]] {
            assert_eq!(user(wrong, &original), None, "{wrong}");
        }
        // Each use gives it another five minutes.
        for at in [1299, 1598] {
            now.store(at, Ordering::Relaxed);
            assert_eq!(user(&token, &original), ann, "{at}");
        }
        now.store(1898, Ordering::Relaxed);
        assert_eq!(user(&token, &original), None);
        assert_eq!(user(&token, &original), None);
    }

    #[test]
    fn no_time_to_live_is_the_default() {
        let tokens = Tokens::parse("simple", Duration::ZERO);
        assert!(matches!(tokens, Ok(Tokens::Simple(SimpleTokens { ttl: 300, .. }))));
    }
}
