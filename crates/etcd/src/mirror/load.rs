//! Reading everything at one revision, in pages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::feed;
use super::names::Names;
use crate::client::{self, Client};
use crate::mvcc::View;
use crate::proto::etcdserverpb::{RangeRequest, ResponseHeader};

/// Keys in a page. Objects are at most a few times a mebibyte, and most are a kibibyte.
const PAGE: i64 = 1000;
/// For one page; a member that stalls is left.
const PATIENCE: Duration = Duration::from_secs(60);
/// After a page that has failed.
const PAUSE: Duration = Duration::from_secs(1);

/// etcd's newest revision. A member that does not tell it is left.
pub(super) async fn revision(client: &Client, names: &Names, patience: Duration) -> Result<i64, Status> {
    let answer = client::within(patience, client.kv().range(names.hello())).await;
    // Who answers `Unavailable` has been left already.
    if answer.as_ref().is_err_and(|status| status.code() == Code::DeadlineExceeded) {
        client.leave_member();
    }
    Ok(answer?.header.unwrap_or_default().revision)
}

/// A view with every key under our prefix. Nothing before its revision can be read.
pub(super) async fn load(client: &Client, names: &Names) -> Result<(View, ResponseHeader), Status> {
    let mut limit = PAGE;
    'anew: loop {
        let (mut key, range_end) = names.all();
        let mut view = View::default();
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit,
                revision: view.revision,
                ..RangeRequest::default()
            };
            let asked = Instant::now();
            let page = match client::within(PATIENCE, client.kv().range(request)).await {
                Ok(page) => page,
                // A member that stalls, or large objects on a slow link: the same page would never come.
                Err(status) if status.code() == Code::DeadlineExceeded => {
                    limit = (limit / 8).max(1);
                    tracing::warn!(limit, "reading etcd's keys takes long: going on in smaller pages");
                    client.leave_member();
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                // Compacted between two pages, or a member that has gone: from the beginning.
                Err(status) if again(&status) => {
                    tracing::warn!(error = status.message(), "reading etcd's keys: beginning anew");
                    client.leave_member();
                    tokio::time::sleep(PAUSE).await;
                    continue 'anew;
                }
                Err(status) => return Err(status),
            };
            if asked.elapsed() < PATIENCE / 8 {
                limit = PAGE.min(limit * 2);
            }
            let header = page.header.unwrap_or_default();
            if view.revision == 0 {
                view.revision = header.revision;
                view.compact_revision = header.revision;
            }
            let last = page.kvs.last().map(|kv| kv.key.clone());
            for kv in page.kvs {
                if let Some(name) = names.here(&kv.key) {
                    view.keys.insert(name.clone(), Arc::new(feed::key_value(name, kv)));
                }
            }
            match last {
                Some(last) if page.more => key = [last.as_ref(), b"\0"].concat().into(),
                _ => return Ok((view.loaded(), header)),
            }
        }
    }
}

fn again(status: &Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::Unavailable | Code::Unauthenticated | Code::Unknown)
}

/// A slice of what was received keeps all of that alive, so values are copied out of large answers.
pub(super) fn own(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
