//! Conversion of priority levels from the beta versions of `flowcontrol.apiserver.k8s.io`, which express
//! concurrency shares differently.

use kinds::ZERO_SHARES;
use tree::Value;

/// The first two betas call the shares "assured". Only JSON has field names, so only it is affected.
pub fn of_assured(level: &mut Value) {
    if let Some(limited) = level.pointer_mut("/spec/limited").and_then(Value::as_object_mut)
        && let Some(shares) = limited.remove("assuredConcurrencyShares")
    {
        limited.insert("nominalConcurrencyShares".into(), shares);
    }
    zero_is_the_default(level);
}

/// `v1` can express zero directly and rejects the annotation, which would make the object impossible to
/// update.
pub fn of_v1beta3(level: &mut Value) {
    let annotations = level.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    if annotations.and_then(|annotations| annotations.remove(ZERO_SHARES)).is_none() {
        zero_is_the_default(level);
    }
}

fn zero_is_the_default(level: &mut Value) {
    if let Some(shares) = level.pointer_mut("/spec/limited/nominalConcurrencyShares")
        && shares.as_i64() == Some(0)
    {
        *shares = Value::Null;
    }
}
