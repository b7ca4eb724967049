//! Sign-in at an OpenID Connect provider: the authorization code flow with PKCE.
//!
//! `provider` calls the provider, `authorization` sends the browser there and takes it back, `id_token` checks the
//! claims, and `renewal` keeps a session's token valid. The API server verifies a token's signature, and decides
//! who the user is.

mod authorization;
mod id_token;
mod provider;
mod renewal;

pub use authorization::Callback;
pub use provider::{OidcSettings, Provider};
pub use renewal::renewing;

/// The page to which the provider returns the browser. Headlamp's has the same name.
pub const CALLBACK_PATH: &str = "/oidc-callback";
