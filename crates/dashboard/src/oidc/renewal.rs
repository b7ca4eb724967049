//! Renews a session's ID token shortly before it expires.
//!
//! A provider that rotates refresh tokens revokes the grant if one is used twice. A [`Plugin`] has one run at a time
//! for all requests, and finishes it even if they are cancelled, so each refresh token is used once and the next is
//! never lost.

use std::sync::Arc;
use std::time::Duration;

use client::{ExecCredentials, Plugin};
use futures::FutureExt as _;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::provider::{Provider, REFUSED, Tokens, refused};
use crate::response::Result;

const MAX_MARGIN: Duration = Duration::from_secs(60);
/// While the provider is unavailable, a token that is still valid is used this long before the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

struct Renewal {
    provider: Arc<Provider>,
    tokens: Tokens,
    /// In Unix seconds, because a monotonic clock stops while the machine sleeps. None before the first use.
    expires: Option<i64>,
    session_end: CancellationToken,
}

/// The credentials of a session. `session_end` is cancelled when the provider refuses to renew them.
pub fn renewing(provider: Arc<Provider>, tokens: Tokens, session_end: CancellationToken) -> Plugin {
    let renewal = Arc::new(Mutex::new(Renewal { provider, tokens, expires: None, session_end }));
    Plugin::with_runner(move || {
        let renewal = renewal.clone();
        async move { renewal.lock().await.credentials().await }.boxed()
    })
}

impl Renewal {
    async fn credentials(&mut self) -> Result<ExecCredentials, String> {
        let usable_for = match (self.expires, self.tokens.refresh.clone()) {
            // The session ends when the API server refuses the token.
            (_, None) => None,
            (None, _) => Some(self.begin_use()),
            (Some(expires), Some(refresh_token)) => match self.refresh(&refresh_token).await {
                Ok(()) => Some(self.begin_use()),
                Err(error) if error.reason == REFUSED => {
                    self.session_end.cancel();
                    return Err(error.message);
                }
                Err(error) => {
                    let left = u64::try_from(expires - self.provider.clock.now().as_second() - 1);
                    Some(Duration::from_secs(left.map_err(|_| error.message)?).min(RETRY_INTERVAL))
                }
            },
        };
        let until = usable_for.map(|duration| (self.provider.clock.now() + duration).to_string());
        ExecCredentials::from_status(
            &tree::json!({ "token": self.tokens.id.text, "expirationTimestamp": until }),
        )
    }

    /// Notes the expiry of a new token, and returns the time until its renewal.
    fn begin_use(&mut self) -> Duration {
        let lifetime = self.tokens.id.lifetime;
        self.expires = Some((self.provider.clock.now() + lifetime).as_second());
        lifetime - MAX_MARGIN.min(lifetime / 2)
    }

    async fn refresh(&mut self, refresh_token: &str) -> Result<()> {
        let grant = [("grant_type", "refresh_token"), ("refresh_token", refresh_token)];
        let new = self.provider.request_tokens(&grant).await?;
        // OpenID Connect Core, 12.2.
        if new.id.subject != self.tokens.id.subject {
            return Err(refused("The identity provider's ID token is for another user."));
        }
        self.tokens = Tokens { id: new.id, refresh: new.refresh.or(self.tokens.refresh.take()) };
        Ok(())
    }
}
