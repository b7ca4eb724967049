//! Reads lists from the store: selection, resourceVersion semantics and pagination.
//!
//! A page reads no further than its last item, and the remainder is counted once for all pages.

use std::{sync::Arc, time::Duration};

use apimachinery::{schema::ResourceRef, status::Status};
use bytes::Bytes;
use etcd::{KeyValue, Range, SelectResponse};
use tokio::time::timeout;

use super::{Selection, Storage, store_error};
use crate::continue_token;
use crate::options::{ListOptions, Match};

/// How long a read waits for a future revision.
const WAIT: Duration = Duration::from_secs(3);

/// One page of a list.
#[derive(Debug)]
pub struct Listing {
    pub items: Vec<Arc<KeyValue>>,
    /// The list's resourceVersion.
    pub revision: i64,
    /// Empty on the last page.
    pub continue_token: String,
    /// The number of remaining items, if known.
    pub remaining: Option<usize>,
}

const EXPIRED: &str = "The resourceVersion for the provided list is too old.";
const INCONSISTENT: &str = "The provided continue parameter is too old to display a consistent list result. You \
     can start a new list without the continue parameter, or use the continue token in this response to retrieve \
     the remainder of the results. Continuing with the provided token results in an inconsistent list - objects \
     that were created, modified, or deleted between the time the first chunk was returned and now may show up in \
     the list.";

impl Storage {
    /// Lists a resource's objects, restricted to a namespace if that is given.
    ///
    /// # Errors
    /// 410 if the revision is compacted, 504 if it is not reached in time, 400 for an invalid continue token.
    pub async fn list(
        &self,
        resource: &ResourceRef,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<Listing, Status> {
        let prefix = super::prefix(resource, namespace)?;
        let selection = Selection::new(resource, options.labels.clone(), options.fields.clone());
        let scope = selection.scope(resource, namespace)?;
        let mut keys = scope.clone();
        let requested = options.resource_version.unwrap_or(0);
        let mut revision = 0;
        let paging = !options.continue_token.is_empty();
        let mut start = String::new();
        if paging {
            let token = continue_token::decode(&options.continue_token)?;
            let first = [&prefix, token.start.as_bytes()].concat();
            keys.start = keys.start.max(Bytes::from(first));
            start = token.start;
            revision = self.wait_for(token.revision.max(0).unsigned_abs()).await?;
        } else if requested > 0 {
            let requested = self.wait_for(requested).await?;
            // A first page with a resourceVersion is read at exactly that version, for backward
            // compatibility.
            let exact = options.resource_version_match == Some(Match::Exact)
                || (options.limit > 0 && options.resource_version_match.is_none());
            if exact {
                revision = requested;
            }
        }
        // A list with resourceVersion 0 is not paginated (upstream's `computeListLimit`).
        let limit = if options.resource_version == Some(0) { 0 } else { options.limit };
        let began = tokio::time::Instant::now();
        let found = if selection.is_everything() {
            self.counted(Range::new(keys).revision(revision).limit(limit))
        } else {
            let found = self.select(resource, &selection, &scope, (&keys, revision, limit)).await;
            found.map(|found| (found, None))
        };
        self.times.observe("list", resource, began, found.is_ok());
        let (SelectResponse { revision, kvs: items, more }, remaining) =
            found.map_err(|error| match error {
                etcd::Error::Compacted { .. } if paging => {
                    let mut status = Status::expired(INCONSISTENT);
                    status.metadata.continue_token = continue_token::encode(&start, -1);
                    status
                }
                etcd::Error::Compacted { .. } => Status::expired(EXPIRED),
                error => store_error(&error),
            })?;
        let mut listing = Listing { items, revision, continue_token: String::new(), remaining };
        if more && let Some(last) = listing.items.last() {
            let last =
                std::str::from_utf8(last.key.get(prefix.len()..).unwrap_or_default()).unwrap_or_default();
            listing.continue_token = continue_token::encode_after(last, revision);
        }
        Ok(listing)
    }

    /// A page of a list without selectors, and how many objects follow it, if any do.
    fn counted(&self, page: Range) -> Result<(SelectResponse, Option<usize>), etcd::Error> {
        let found = self.store.range(&page)?;
        let revision = if page.revision > 0 { page.revision } else { found.revision };
        let remaining = found.more.then(|| found.count - found.kvs.len());
        Ok((SelectResponse { revision, kvs: found.kvs, more: found.more }, remaining))
    }

    /// Waits until the store has reached the client's resourceVersion.
    ///
    /// # Errors
    /// 504 with the cause `ResourceVersionTooLarge`, as upstream.
    pub async fn wait_for(&self, version: u64) -> Result<i64, Status> {
        let too_large =
            || Status::too_large_resource_version(version, self.store.revision().unsigned_abs(), 1);
        let requested = i64::try_from(version).map_err(|_| too_large())?;
        if requested > self.store.revision() {
            match timeout(WAIT, self.store.wait_for(requested)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => return Err(store_error(&error)),
                Err(_) => return Err(too_large()),
            }
        }
        Ok(requested)
    }
}
