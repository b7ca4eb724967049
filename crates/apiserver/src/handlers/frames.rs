//! Filters store events for one watcher, and turns them into watch frames. Most frames are cached bytes.

use std::sync::Arc;

use apimachinery::{clock::Clock, schema::ResourceRef, status::Status};
use bytes::Bytes;
use etcd::{Event, EventKind, KeyValue};
use tree::{Value, json};

use super::{table, transform};
use crate::negotiation::{Format, Output, Transform};
use crate::storage::{self, Selection, Storage, corruption, encoding::Form, splice};
use crate::store_format::codec;
use crate::{crd, response};

/// The output format of one watch.
#[derive(Clone, Copy)]
enum Shape {
    Json,
    /// Any other format that is built from the stored bytes.
    Other(Form),
    /// Table rows. Column definitions are sent only once.
    Table(&'static str, table::Options),
}

pub(super) struct View {
    storage: Storage,
    clock: Arc<dyn Clock>,
    resource: ResourceRef,
    pub(super) selection: Selection,
    format: Format,
    shape: Shape,
    reports_corruption: bool,
}

pub(super) fn too_old(requested: i64, oldest: i64) -> Status {
    Status::expired(format!("too old resource version: {requested} ({oldest})"))
}

impl View {
    pub(super) fn new(call: &super::Call<'_>, output: Output, selection: Selection) -> Result<Self, Status> {
        let shape = match (output.transform, output.format) {
            _ if call.peer_view.is_some() => Shape::Other(Form::NetworkPeer),
            (Transform::None, Format::Protobuf) => Shape::Other(Form::Protobuf),
            (Transform::None, _) => Shape::Json,
            (Transform::Table(version), _) => Shape::Table(version, table::Options::parse(call.query)?),
            (Transform::Metadata(version) | Transform::MetadataList(version), Format::Protobuf) => {
                Shape::Other(Form::ProtobufMetadata(version))
            }
            (Transform::Metadata(version) | Transform::MetadataList(version), _) => {
                Shape::Other(Form::Metadata(version))
            }
        };
        Ok(Self {
            storage: call.server.storage.clone(),
            clock: call.server.clock.clone(),
            resource: call.resource.clone(),
            selection,
            format: output.format,
            shape,
            reports_corruption: call.server.gates.enabled(corruption::GATE),
        })
    }

    pub(super) fn selects(&self, kv: &KeyValue) -> bool {
        self.selection.has(&self.storage, &self.resource, kv)
    }

    /// The frame for an object that exists when the watch starts.
    pub(super) fn initial(&mut self, kv: &KeyValue) -> Result<Bytes, Status> {
        self.frame("ADDED", kv, kv)
    }

    /// The frame for an event, if the watcher should see it. An object that starts to match is ADDED. One
    /// that stops matching is DELETED, with its last matching state and the resourceVersion of the change.
    pub(super) fn event(&mut self, event: &Event) -> Result<Option<Bytes>, Status> {
        let before = event.prev.as_ref().filter(|prev| self.selects(prev));
        let now = event.kind == EventKind::Put && self.selects(&event.kv);
        // The object's previous revision is no longer available.
        let orphan = event.prev.is_none() && (event.kv.version > 1 || event.kind == EventKind::Delete);
        match (before, now) {
            (Some(_), true) => self.frame("MODIFIED", &event.kv, &event.kv).map(Some),
            (None, true) if orphan => self.frame("MODIFIED", &event.kv, &event.kv).map(Some),
            (None, true) => self.frame("ADDED", &event.kv, &event.kv).map(Some),
            (Some(last), false) => self.frame("DELETED", last, &event.kv).map(Some).map_err(|status| {
                let is_reported = self.reports_corruption && event.kind == EventKind::Delete;
                corruption::deletion_error(&self.resource, last).filter(|_| is_reported).unwrap_or(status)
            }),
            // The watcher may have the object, and would never remove it.
            (None, false) if orphan => Err(too_old(event.kv.mod_revision - 1, event.kv.mod_revision)),
            (None, false) => Ok(None),
        }
    }

    /// See [`Storage::watch_frame`].
    fn frame(&mut self, event: &'static str, state: &KeyValue, at: &KeyValue) -> Result<Bytes, Status> {
        match self.shape {
            Shape::Json => self.storage.json_frame(&self.resource, event, state, at),
            Shape::Other(form) => self.storage.watch_frame(&self.resource, form, event, state, at),
            Shape::Table(..) => {
                let mut object = self.storage.decode(&self.resource, state)?;
                object["metadata"]["resourceVersion"] = json!(at.mod_revision.to_string());
                Ok(self.made(event, object))
            }
        }
    }

    /// The frame for a decoded or synthetic object.
    fn made(&mut self, event: &str, object: Value) -> Bytes {
        let json = match &mut self.shape {
            Shape::Json | Shape::Other(Form::NetworkPeer) => object,
            Shape::Other(Form::Metadata(version)) => transform::metadata(object, version),
            Shape::Other(Form::ProtobufMetadata(version)) => {
                return packed(event, &transform::metadata(object, version));
            }
            Shape::Other(Form::Protobuf) => return packed(event, &object),
            Shape::Table(version, options) => {
                let list = transform::ListMeta {
                    resource_version: object["metadata"]["resourceVersion"]
                        .as_str()
                        .unwrap_or_default()
                        .into(),
                    ..transform::ListMeta::default()
                };
                let now = self.clock.now();
                let table = table::build(
                    &table::TableColumns::of(&self.resource),
                    version,
                    *options,
                    vec![object].into(),
                    &list,
                    now,
                );
                options.headers = false;
                table
            }
        };
        line(event, &json)
    }

    /// A BOOKMARK event. `initial` marks the end of the initial events (KEP-3157).
    pub(super) fn bookmark(&mut self, revision: i64, initial: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if initial {
            metadata["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let mut object = json!({
            "kind": self.resource.kind,
            "apiVersion": self.resource.api_version(),
            "metadata": metadata,
        });
        // Fill in the other fields as Go writes an empty object. This cannot fail for so small a value.
        if crd::of(&self.resource).is_none() {
            let _ = codec::normalize(self.resource.object, &mut object);
        }
        self.made("BOOKMARK", object)
    }

    /// The ERROR event that ends a watch. A Status is never transformed.
    pub(super) fn error(&self, status: &Status) -> Bytes {
        let status = tree::to_value(status).unwrap_or_default();
        match self.format {
            Format::Protobuf => packed("ERROR", &status),
            _ => line("ERROR", &status),
        }
    }
}

/// Wraps an object in a JSON frame.
fn line(event: &str, object: &Value) -> Bytes {
    storage::encoding::frame(event, |out| response::write_json(object, out)).into()
}

/// Wraps an object in a protobuf frame, by its declared kind. Only called for built-in kinds.
fn packed(event: &str, object: &Value) -> Bytes {
    splice::frame(event, &response::protobuf(object).unwrap_or_default()).into()
}
