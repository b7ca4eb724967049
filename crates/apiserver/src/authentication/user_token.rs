//! The tokens of `corten user add`: `corten_SECRET_NAME`. They are random, so they depend on no key of the
//! cluster, and the user's [record](super::records) has only their hash.

use std::sync::Arc;

use apimachinery::clock::Entropy;
use tree::Value;

use super::records::{self, USER};
use super::{CREDENTIAL_ID, Lookup, UserInfo, authenticated, hash, same};

const PREFIX: &str = "corten_";
const SECRET_BYTES: usize = 32;
/// What the [`CREDENTIAL_ID`] of such a user begins with. The token's hash follows.
const ID_PREFIX: &str = "UserTokenSHA256=";
pub const MAX_NAME_BYTES: usize = 128;

/// Whether a user may have this name. Without a colon, it is none of Kubernetes' own.
pub fn is_valid_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+@".contains(&byte))
}

/// A new token, and the record that makes it valid.
pub fn generate(name: &str, entropy: &dyn Entropy) -> (String, Value) {
    let mut secret = [0; SECRET_BYTES];
    entropy.fill(&mut secret);
    let token = format!("{PREFIX}{}_{name}", hex::encode(secret));
    let record = USER.role(name, &hex::encode(hash(&token)));
    (token, record)
}

/// `None` if this is not the token of a user that exists.
pub(super) fn authenticate(token: &str, lookup: &Lookup) -> Option<Arc<UserInfo>> {
    let (_, name) = token.strip_prefix(PREFIX)?.split_once('_').filter(|(_, name)| is_valid_name(name))?;
    let (record, hash) = (lookup(records::RESOURCE, "", &USER.role_name(name))?, hex::encode(hash(token)));
    if !has_hash(&record, name, &hash) {
        return None;
    }
    let mut user = UserInfo::new(name, &[]);
    user.uid = record["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
    user.extra.insert(CREDENTIAL_ID.into(), vec![format!("{ID_PREFIX}{hash}")]);
    Some(authenticated(user))
}

/// The hash of the token with which this user has authenticated, if it is one of these.
pub(super) fn hash_of(user: &UserInfo) -> Option<&str> {
    user.extra.get(CREDENTIAL_ID)?.first()?.strip_prefix(ID_PREFIX)
}

/// A finalizer does not keep a deleted user's token valid.
pub(super) fn has_hash(record: &Value, name: &str, hash: &str) -> bool {
    record["metadata"]["deletionTimestamp"].is_null()
        && USER.value(name, record).is_some_and(|stored| same(stored.as_bytes(), hash.as_bytes()))
}
