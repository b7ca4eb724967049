//! Values that are stored otherwise than their user sees them, as encrypted ones are. See [`Store::transformed`].

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::error::Error;
use crate::kv::KeyValue;
#[cfg(doc)]
use crate::store::Store;
use crate::txn::{Op, OpResponse, Txn, TxnResponse};
use crate::watch::{Batch, Event, EventKind};

/// Stands between a store and one of its users.
pub trait Transformer: Send + Sync {
    /// A stored version as the user sees it: the same one, or one with another value.
    fn read(&self, stored: &Arc<KeyValue>) -> Arc<KeyValue>;

    /// What is stored for a value.
    ///
    /// # Errors
    /// Why there is nothing; then nothing of the transaction is done.
    fn write(&self, key: &[u8], value: Bytes) -> Result<Bytes, String>;

    /// What has to be waited for before a value that somebody else has written can be read, if anything.
    fn prepare(&self, key: &[u8], stored: &Bytes) -> Option<BoxFuture<'static, ()>>;

    /// See [`Store::rereadings`].
    fn rereadings(&self) -> u64;
}

impl dyn Transformer {
    pub(crate) fn read_all<'a>(&self, kvs: impl IntoIterator<Item = &'a mut Arc<KeyValue>>) {
        kvs.into_iter().for_each(|kv| *kv = self.read(kv));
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

    pub(crate) fn read_batch(&self, batch: &Batch) -> Arc<Batch> {
        let read = |event: &Event| Event {
            kind: event.kind,
            kv: if event.kind == EventKind::Put { self.read(&event.kv) } else { Arc::clone(&event.kv) },
            prev: event.prev.as_ref().map(|prev| self.read(prev)),
        };
        Arc::new(Batch { revision: batch.revision, events: batch.events.iter().map(read).collect() })
    }
}
