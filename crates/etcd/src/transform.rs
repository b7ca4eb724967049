//! Transforms values between their stored form and the user's, for example to encrypt them. See
//! [`Store::transformed`].

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::error::Error;
use crate::kv::KeyValue;
#[cfg(doc)]
use crate::store::Store;
use crate::txn::{Op, OpResponse, Txn, TxnResponse};
use crate::watch::{Batch, Event, EventKind};

/// Transforms the values of one store handle.
pub trait Transformer: Send + Sync {
    /// Transforms a stored version for the user. Returns `None` if it is unchanged.
    fn read(&self, stored: &KeyValue) -> Option<Arc<KeyValue>>;

    /// Transforms a value for storage.
    ///
    /// # Errors
    /// The reason for rejecting the value. No part of the transaction is applied then.
    fn write(&self, key: &[u8], value: Bytes) -> Result<Bytes, String>;

    /// A future to await, if any, before a value that another process wrote can be read.
    fn prepare(&self, key: &[u8], stored: &Bytes) -> Option<BoxFuture<'static, ()>>;

    /// See [`Store::rereadings`].
    fn rereadings(&self) -> u64;
}

impl dyn Transformer {
    pub(crate) fn read_all<'a>(&self, kvs: impl IntoIterator<Item = &'a mut Arc<KeyValue>>) {
        for kv in kvs {
            if let Some(read) = self.read(kv) {
                *kv = read;
            }
        }
    }

    pub(crate) fn write_txn(&self, txn: &mut Txn) -> Result<(), Error> {
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match op {
                Op::Put(put) if !put.keep.value => {
                    let stored = self.write(&put.key, std::mem::take(&mut put.value));
                    put.value = stored.map_err(|why| Error::Transformation(why.into()))?;
                }
                Op::Txn(inner) => self.write_txn(inner)?,
                Op::Put(_) | Op::Delete(_) | Op::Range(_) => {}
            }
        }
        Ok(())
    }

    pub(crate) fn read_txn(&self, txn: &mut TxnResponse) {
        for response in &mut txn.responses {
            match response {
                OpResponse::Put(put) => self.read_all([&mut put.kv].into_iter().chain(&mut put.prev)),
                OpResponse::Delete(delete) => self.read_all(&mut delete.deleted),
                OpResponse::Range(range) => self.read_all(&mut range.kvs),
                OpResponse::Txn(inner) => self.read_txn(inner),
            }
        }
    }

    /// All watchers share a batch. It is copied only if the transformer changes one of its values.
    pub(crate) fn read_batch(&self, stored: Arc<Batch>) -> Arc<Batch> {
        let mut own: Option<Vec<Event>> = None;
        for (at, event) in stored.events.iter().enumerate() {
            let kv = if event.kind == EventKind::Put { self.read(&event.kv) } else { None };
            let prev = event.prev.as_ref().and_then(|prev| self.read(prev));
            if kv.is_some() || prev.is_some() {
                own.get_or_insert_with(|| stored.events.to_vec())[at] = Event {
                    kind: event.kind,
                    kv: kv.unwrap_or_else(|| Arc::clone(&event.kv)),
                    prev: prev.or_else(|| event.prev.clone()),
                };
            }
        }
        let revision = stored.revision;
        own.map_or(stored, |events| Arc::new(Batch { revision, events: events.into_iter().collect() }))
    }
}
