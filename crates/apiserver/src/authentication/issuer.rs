//! Service account issuer discovery, which lets relying parties verify tokens:
//! `/.well-known/openid-configuration` and `/openid/v1/jwks`.

use ordered::StableSort;
use tree::{List, Value, json};

use super::jwt::Algorithm;
use super::service_account::Verifier;

pub const CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
pub const JWKS_PATH: &str = "/openid/v1/jwks";
pub const JWKS_MEDIA_TYPE: &str = "application/jwk-set+json";

/// The discovery document of the first issuer. `jwks_uri` is the external URL of [`jwks`].
pub fn configuration(verifier: &Verifier, jwks_uri: &str) -> Value {
    let mut algorithms: Vec<&str> = Vec::new();
    for key in &verifier.keys().published {
        let name = match key.algorithm {
            Algorithm::Es256 => "ES256",
            Algorithm::Es384 => "ES384",
            Algorithm::Es512 => "ES512",
            Algorithm::Rs256 => "RS256",
        };
        if !algorithms.contains(&name) {
            algorithms.push(name);
        }
    }
    algorithms.stable_sort();
    json!({
        "issuer": verifier.issuers().first(),
        "jwks_uri": jwks_uri,
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": algorithms,
    })
}

/// The public keys.
pub fn jwks(verifier: &Verifier) -> Value {
    let mut keys = List::new();
    for key in &verifier.keys().published {
        let key = key.to_jwk();
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    json!({ "keys": keys })
}
