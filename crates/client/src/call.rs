//! Requests and responses without the type of their objects, so that all kinds share this code.

use api::meta::v1::{DeleteOptions, ObjectMeta};
use apimachinery::codec;
use bytes::Bytes;
use http::Method;
use serde::Serialize;

use crate::client::JSON;
use crate::request::{Query, path};
use crate::{Error, Gvr, ListParams, Patch, Result};

/// A request that can be sent again.
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) uri: String,
    /// Empty if there is no body.
    pub(crate) content_type: &'static str,
    pub(crate) accept: &'static str,
    pub(crate) body: Bytes,
}

impl Call {
    pub(crate) fn new(method: Method, uri: String, content_type: &'static str, body: Bytes) -> Call {
        Call { method, uri, content_type, accept: JSON, body }
    }

    pub(crate) fn get(gvr: Gvr, namespace: &str, name: &str) -> Result<Call> {
        Ok(Call::new(Method::GET, one(&gvr, namespace, name, "")?, "", Bytes::new()))
    }

    pub(crate) fn list(
        gvr: &Gvr,
        namespace: &str,
        params: &ListParams,
        accept: &'static str,
    ) -> Result<Call> {
        let mut query = Query::default();
        params.query(&mut query);
        let uri = query.on(path(gvr, namespace, "", "")?);
        Ok(Call { accept, ..Call::new(Method::GET, uri, "", Bytes::new()) })
    }

    pub(crate) fn create(gvr: Gvr, metadata: &ObjectMeta, body: Result<Bytes>) -> Result<Call> {
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        Ok(Call::new(Method::POST, path(&gvr, namespace, "", "")?, JSON, body?))
    }

    pub(crate) fn update(
        gvr: Gvr,
        metadata: &ObjectMeta,
        subresource: &str,
        body: Result<Bytes>,
    ) -> Result<Call> {
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let name = metadata.name.as_deref().unwrap_or_default();
        Ok(Call::new(Method::PUT, one(&gvr, namespace, name, subresource)?, JSON, body?))
    }

    pub(crate) fn patch(
        gvr: Gvr,
        namespace: &str,
        name: &str,
        patch: &Patch,
        subresource: &str,
    ) -> Result<Call> {
        let (uri, body) = patch_request(&gvr, namespace, name, patch, subresource)?;
        Ok(Call::new(Method::PATCH, uri, patch.content_type(), body))
    }

    pub(crate) fn delete(gvr: &Gvr, namespace: &str, name: &str, options: &DeleteOptions) -> Result<Call> {
        Ok(Call::new(Method::DELETE, one(gvr, namespace, name, "")?, JSON, delete_body(options)?))
    }
}

/// The body of a successful response. The method and the URI are for errors.
pub(crate) struct Reply {
    pub(crate) method: Method,
    pub(crate) uri: String,
    pub(crate) body: Bytes,
}

impl Reply {
    pub(crate) fn decode<T>(self, read: fn(&str) -> serde_json::Result<T>) -> Result<T> {
        match read(self.text()?) {
            Ok(decoded) => Ok(decoded),
            Err(error) => Err(self.decode_error(&error)),
        }
    }

    fn text(&self) -> Result<&str> {
        str::from_utf8(&self.body).map_err(|error| self.decode_error(&error))
    }

    fn decode_error(&self, error: &dyn std::fmt::Display) -> Error {
        Error::decode(format!("{} {}: {error}", self.method, self.uri))
    }
}

/// The URI and body of a patch request.
pub(crate) fn patch_request(
    gvr: &Gvr,
    namespace: &str,
    name: &str,
    patch: &Patch,
    subresource: &str,
) -> Result<(String, Bytes)> {
    let mut query = Query::default();
    patch.query(&mut query);
    Ok((query.on(one(gvr, namespace, name, subresource)?), json(patch.body())?))
}

/// The path of one object. An empty name is an error, because it would address the collection.
pub(crate) fn one(gvr: &Gvr, namespace: &str, name: &str, subresource: &str) -> Result<String> {
    if name.is_empty() {
        return Err(Error::request(format!("{} without a name", gvr.resource)));
    }
    path(gvr, namespace, name, subresource)
}

pub(crate) fn json<T: Serialize + ?Sized>(value: &T) -> Result<Bytes> {
    body_from(&|text| serde_json::to_writer(text, value))
}

/// As [`json`], with the encoder that `api` has compiled.
pub(crate) fn encode<K: api::Read + Serialize>(object: &K) -> Result<Bytes> {
    body_from(&|text| object.write_json(text))
}

/// Encodes a body with the same escapes as Go's encoder. Data that an API server stores byte for byte, such
/// as a ControllerRevision's, is then identical for Go clients and this one.
fn body_from(write: &dyn Fn(&mut Vec<u8>) -> serde_json::Result<()>) -> Result<Bytes> {
    let mut text = Vec::with_capacity(1024);
    write(&mut text).map_err(Error::request)?;
    // 0xe2 is the first byte of U+2028 and U+2029.
    if memchr::memchr3(b'<', b'>', b'&', &text).or_else(|| memchr::memchr(0xe2, &text)).is_none() {
        return Ok(text.into());
    }
    let mut escaped = Vec::with_capacity(text.len() + 64);
    codec::json::compact(&text, &mut escaped).map_err(Error::request)?;
    Ok(escaped.into())
}

pub(crate) fn delete_body(options: &DeleteOptions) -> Result<Bytes> {
    let named = DeleteOptions {
        api_version: Some("v1".into()),
        kind: Some("DeleteOptions".into()),
        ..options.clone()
    };
    json(&named)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_have_go_s_escapes() {
        let check = |text: &str, expect: &str| assert_eq!(json(text).unwrap(), expect.as_bytes());
        check("a = b", r#""a = b""#);
        check("a && b <c>\u{2028}", r#""a \u0026\u0026 b \u003cc\u003e\u2028""#);
        check("\u{2014}\n", "\"\u{2014}\\n\"");
    }
}
