//! Whether what answers in etcd's place takes transactions over several keys.
//!
//! kine takes only the few forms that upstream's API server sends. It also shows nothing to a watch of all keys, so that
//! the first write would be done and never answered.

use super::names::Names;
use super::{GREETING, MirrorError};
use crate::client::{self, Client};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{RequestOp, TxnRequest};

/// Tries a transaction that only reads. Any other failure passes: an etcd that is full or between leaders is still one.
pub(super) async fn check(client: &Client, names: &Names) -> Result<(), MirrorError> {
    let read = RequestOp { request: Some(Request::RequestRange(names.hello())) };
    let request = TxnRequest { success: vec![read; 2], ..TxnRequest::default() };
    match client::within(GREETING, client.kv().txn(request)).await {
        Err(status) if refuses_the_form(status.message()) => {
            Err(MirrorError::NoTransactions { said: status.message().to_owned() })
        }
        _ => Ok(()),
    }
}

/// In the words of kine, of its older releases, and of an etcd with `--max-txn-ops=1`.
fn refuses_the_form(message: &str) -> bool {
    ["etcdserver: unsupported operations", "unsupported transaction", "etcdserver: too many operations"]
        .iter()
        .any(|words| message.starts_with(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals() {
        for (message, expect) in [
            ("etcdserver: unsupported operations in txn request", true),
            ("unsupported transaction: success:<>", true),
            ("etcdserver: too many operations in txn request", true),
            ("etcdserver: mvcc: database space exceeded", false),
            ("etcdserver: revision of auth store is old", false),
            ("etcdserver: leader changed", false),
            ("context deadline exceeded", false),
        ] {
            assert_eq!(refuses_the_form(message), expect, "{message}");
        }
    }
}
