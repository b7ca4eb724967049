//! The dynamic client, for resources that are known only at run time (client-go's `dynamic` and `metadata`).

use api::meta::v1::DeleteOptions;
use apimachinery::codec;
use bytes::Bytes;
use http::Method;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tree::Value;

use crate::call::{json, one, patch_request};
use crate::client::{JSON, read_items};
use crate::request::path;
use crate::{Client, Error, Gvr, List, ListParams, PartialObject, Patch, Result};

/// The `Accept` header that requests `PartialObjectMetadata` instead of the whole object.
pub(crate) const METADATA: &str =
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
/// The same for lists.
pub(crate) const METADATA_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// A client for one resource, given by group, version and plural. Objects are JSON values, or metadata only.
#[derive(Clone)]
pub struct Dynamic {
    client: Client,
    gvr: Gvr,
}

impl Dynamic {
    pub(crate) fn new(client: Client, gvr: Gvr) -> Dynamic {
        Dynamic { client, gvr }
    }

    /// Which resource this is.
    pub fn gvr(&self) -> &Gvr {
        &self.gvr
    }

    /// Reads one object.
    pub async fn get(&self, namespace: &str, name: &str) -> Result<Value> {
        let uri = one(&self.gvr, namespace, name, "")?;
        whole(self.client.call(Method::GET, uri, "", Bytes::new())).await
    }

    /// Reads one object's metadata, without managed fields.
    pub async fn get_metadata(&self, namespace: &str, name: &str) -> Result<PartialObject> {
        self.client.brief(Method::GET, one(&self.gvr, namespace, name, "")?, "", METADATA, Bytes::new()).await
    }

    /// Reads a subresource of one object.
    pub async fn get_subresource<T: DeserializeOwned>(
        &self,
        namespace: &str,
        name: &str,
        subresource: &str,
    ) -> Result<T> {
        self.client.call(Method::GET, one(&self.gvr, namespace, name, subresource)?, "", Bytes::new()).await
    }

    /// Lists one namespace, or with an empty `namespace` all of them. Do not write the items back: see
    /// [`api::Read::read`].
    pub async fn list(&self, namespace: &str, params: &ListParams) -> Result<List<Value>> {
        read_items(self.client.list_as(&self.gvr, namespace, params, JSON).await?)
    }

    /// Lists metadata only.
    pub async fn list_metadata(&self, namespace: &str, params: &ListParams) -> Result<List<PartialObject>> {
        read_items(self.client.list_as(&self.gvr, namespace, params, METADATA_LIST).await?)
    }

    /// Creates an object in a namespace.
    pub async fn create(&self, namespace: &str, object: &Value) -> Result<Value> {
        whole(self.client.call(Method::POST, path(&self.gvr, namespace, "", "")?, JSON, json(object)?)).await
    }

    /// Replaces an object, or a subresource of it.
    pub async fn update(
        &self,
        namespace: &str,
        name: &str,
        object: &Value,
        subresource: &str,
    ) -> Result<Value> {
        let uri = one(&self.gvr, namespace, name, subresource)?;
        whole(self.client.call(Method::PUT, uri, JSON, json(object)?)).await
    }

    /// Patches an object, or a subresource of it.
    pub async fn patch(
        &self,
        namespace: &str,
        name: &str,
        patch: &Patch,
        subresource: &str,
    ) -> Result<Value> {
        let (uri, body) = patch_request(&self.gvr, namespace, name, patch, subresource)?;
        whole(self.client.call(Method::PATCH, uri, patch.content_type(), body)).await
    }

    /// Patches an object and returns its metadata, without managed fields.
    pub async fn patch_metadata(&self, namespace: &str, name: &str, patch: &Patch) -> Result<PartialObject> {
        let (uri, body) = patch_request(&self.gvr, namespace, name, patch, "")?;
        self.client.brief(Method::PATCH, uri, patch.content_type(), METADATA, body).await
    }

    /// Deletes an object.
    pub async fn delete(&self, namespace: &str, name: &str, options: &DeleteOptions) -> Result<()> {
        self.client.delete_as(&self.gvr, namespace, name, options).await
    }

    /// Deletes everything that the parameters select in a namespace.
    pub async fn delete_collection(
        &self,
        namespace: &str,
        options: &DeleteOptions,
        params: &ListParams,
    ) -> Result<()> {
        self.client.delete_collection_as(&self.gvr, namespace, options, params).await
    }
}

/// Decodes the whole object, to any depth that the server accepts, because the caller may write it back.
async fn whole(result: impl Future<Output = Result<Box<RawValue>>>) -> Result<Value> {
    codec::json::parse(result.await?.get().as_bytes()).map(|(object, _)| object).map_err(Error::decode)
}
