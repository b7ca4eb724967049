//! Builds responses from the registry's results.

use std::sync::Arc;

use apimachinery::status::Status;
use etcd::KeyValue;
use http::Response;
use tree::Value;

use super::{Call, table, transform};
use crate::body::Body;
use crate::negotiation::{Format, Output, Transform};
use crate::registry::generic::Outcome;
use crate::storage::metadata_only;
use crate::store_format::codec;
use crate::{crd, response};

impl Call<'_> {
    pub(super) fn respond(
        &self,
        code: u16,
        outcome: Outcome,
        output: Output,
    ) -> Result<Response<Body>, Status> {
        if self.unread {
            return Ok(response::empty(code));
        }
        match outcome {
            Outcome::Stored(kv) => self.respond_stored(code, &kv, output),
            Outcome::Object(value) => self.respond_value(code, value, output),
            Outcome::Done(status) => {
                let value = tree::to_value(status).map_err(Status::internal)?;
                Ok(response::value(code, &value, output))
            }
        }
    }

    /// Responds with a stored object. Plain JSON comes from the encoding cache.
    pub(super) fn respond_stored(
        &self,
        code: u16,
        kv: &Arc<KeyValue>,
        output: Output,
    ) -> Result<Response<Body>, Status> {
        let (storage, resource) = (&self.server.storage, self.resource);
        let mut response = match (output.transform, output.format) {
            (Transform::None, Format::Protobuf) => {
                response::bytes(code, output.format.media_type(), storage.protobuf(resource, kv)?)
            }
            (Transform::None, _) => response::json_text(code, storage.frame(resource, kv)?.object(), output),
            (Transform::Metadata(version), Format::Json) => {
                let mut json = Vec::new();
                metadata_only(&storage.frame(resource, kv)?, version, &mut json);
                response::json_text(code, json.into(), output)
            }
            _ => return self.respond_value(code, storage.decode(resource, kv)?, output),
        };
        response::compress(&self.headers, &mut response);
        Ok(response)
    }

    pub(super) fn respond_value(
        &self,
        code: u16,
        value: Value,
        output: Output,
    ) -> Result<Response<Body>, Status> {
        let mut response = match output.transform {
            Transform::None => {
                let mut json = Vec::new();
                match api_type(&value) {
                    Some(ty) => codec::write_json(ty, &value, &mut json),
                    None if crd::of(self.resource).is_some() => crd::write(&value, &mut json),
                    None => codec::write_json(self.resource.object, &value, &mut json),
                }
                response::json_text(code, json.into(), output)
            }
            Transform::Metadata(version) => {
                response::value(code, &transform::metadata(value, version), output)
            }
            Transform::MetadataList(_) => {
                return Err(Status::failure(
                    406,
                    "NotAcceptable",
                    format!(
                        "you requested PartialObjectMetadataList, but the requested object is not a list (*v1.{})",
                        self.resource.kind
                    ),
                ));
            }
            Transform::Table(version) => {
                let options = table::Options::parse(self.query)?;
                let metadata = value["metadata"].clone();
                let list = transform::ListMeta {
                    resource_version: metadata["resourceVersion"].as_str().unwrap_or_default().to_owned(),
                    ..transform::ListMeta::default()
                };
                // A subresource may have a different kind than its resource.
                let shown = match &value["kind"] {
                    Value::String(kind) if *kind != *self.resource.kind => {
                        table::TableColumns::of_other(self.resource, kind)
                    }
                    _ => table::TableColumns::of(self.resource),
                };
                let table = table::build(
                    &shown,
                    version,
                    options,
                    vec![value].into(),
                    &list,
                    self.server.clock.now(),
                );
                response::value(code, &table, output)
            }
        };
        response::compress(&self.headers, &mut response);
        Ok(response)
    }
}

/// The type of an object, from its apiVersion and kind.
fn api_type(value: &Value) -> Option<apimachinery::schema::TypeId> {
    let (group, version) = apimachinery::gvk::split(value["apiVersion"].as_str()?).ok()?;
    api::object_type(group, version, value["kind"].as_str()?)
}
