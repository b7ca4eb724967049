//! Controllers for bootstrap tokens, which establish trust between a new node and the cluster.
//!
//! [`signer`] signs the `cluster-info` ConfigMap that a joining node reads first. [`token_cleaner`] deletes
//! expired tokens.

pub(crate) mod signer;
pub(crate) mod token_cleaner;

use api::core::v1::Secret;
use client::{Informer, ListParams};
use jiff::Timestamp;

use crate::context::{Context, namespace};

const TYPE: &str = "bootstrap.kubernetes.io/token";
const NAMESPACE: &str = "kube-system";

fn informer(context: &Context) -> Informer<Secret> {
    context.informers.select(ListParams::fields(format!("type={TYPE}")))
}

fn is_token(secret: &Secret) -> bool {
    secret.type_.as_deref() == Some(TYPE) && namespace(secret) == NAMESPACE
}

fn data<'a>(secret: &'a Secret, key: &str) -> &'a str {
    let found = secret.data.as_ref().and_then(|data| data.get(key));
    found.and_then(|bytes| std::str::from_utf8(&bytes.0).ok()).unwrap_or_default()
}

/// The token's expiry time. An unparsable date counts as long expired.
fn expiration(secret: &Secret) -> Option<Timestamp> {
    match data(secret, "expiration") {
        "" => None,
        text => Some(apimachinery::time::timestamp(text).unwrap_or(Timestamp::MIN)),
    }
}
