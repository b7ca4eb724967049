//! Parts of stored objects, for tables and lists of metadata. A row has a few fields of a pod, and most of the pod need not be read.

use std::sync::Arc;

use apimachinery::{codec::protobuf::Head, schema::Resource};
use etcd::{KeyValue, Range};
use tree::Value;

use super::encoding::{Error, Frame};
use super::{METADATA_ONLY, Storage, codec, frames::shown_message, scan};

/// So many objects stand for the size of all.
const SAMPLE: usize = 16;

impl Storage {
    /// Whether a collection, of which these are some, is too large for its JSON to be kept: each list would push out what the next needs.
    pub fn is_too_large_to_keep(&self, resource: &Resource, namespace: &str, some: &[Arc<KeyValue>]) -> bool {
        let (Some(sample), Ok(prefix)) = (some.get(..SAMPLE), super::prefix(resource, namespace)) else {
            return false;
        };
        let each = sample.iter().map(|kv| kv.value.len()).sum::<usize>() / SAMPLE;
        let all = self.store.range(&Range::prefix(prefix).count_only());
        all.is_ok_and(|all| all.count.saturating_mul(each) > self.encodings.limit())
    }
}

/// What the JSON pointers lead to. `None`: the whole object has to be decoded, which also says what is wrong with it.
pub fn fields(resource: &Resource, kv: &KeyValue, wanted: &[&str]) -> Option<Value> {
    codec::pick(resource.object, shown_message(resource, kv)?, wanted)
}

/// A frame of which only [`Frame::metadata`] is the object's. `None` as above.
pub fn metadata(resource: &Resource, kv: &KeyValue) -> Option<Frame> {
    let message = shown_message(resource, kv)?;
    let (field, _) = scan::place(message, |tag| tag == 1)?;
    let ty = api::object_type("meta.k8s.io", "v1", METADATA_ONLY)?;
    let version = kv.mod_revision.to_string();
    let head = Head { resource_version: Some(&version), ..Head::default() };
    let write =
        |out: &mut Vec<u8>| codec::transcode(ty, &head, &message[field], None, out).map_err(Error::Decode);
    Frame::build("", "", write).ok().map(|made| made.frame)
}
