//! `/openapi/v2`: the whole API in one document, as JSON and as gnostic's protobuf
//! (`openapiv2/OpenAPIv2.proto`), which kubectl reads. It is generated for each request, one type at a time.

use std::{
    io::{self, Write},
    sync::Arc,
};

use apimachinery::{codec::protobuf::put_varint, schema::Resource};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, HeaderValue, Response, header};
use tree::{Map, Value, json};

use super::{non_resource_paths, paths, schemas, v2_paths};
use crate::apiservices::openapi::Specification;
use crate::body::Body;
use crate::response;
use crate::runtime_config::ServedResources;
use crate::state::ApiServer;

/// The media type that clients request, which is invalid, and the one in the response.
const LEGACY_PROTOBUF: [&str; 2] = ["application/com.github.proto-openapi.spec.v2@v1.0+protobuf", PROTOBUF];
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Responds in the first format that the client accepts.
pub fn respond(server: &ApiServer, headers: &HeaderMap) -> Response<Body> {
    let documents = &server.openapi;
    let custom = server.catalog.all();
    // The additions of extension servers.
    let others = server.aggregator.specification(server.storage.store(), |take| {
        let all = server.resources();
        let resources: Vec<&Resource> = all.iter().map(|resource| &**resource).collect();
        let known = schemas::built_in(&resources, &[], |name, schema| {
            take(name, older(schema));
            Ok(())
        });
        if let Err(error) = known {
            tracing::error!(%error, "failed to collect the types of the OpenAPI v2 document");
        }
    });
    let accept = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let first = accept.split([',', ';']).next().unwrap_or_default().trim();
    let protobuf = LEGACY_PROTOBUF.contains(&first);
    let media_type = if protobuf { PROTOBUF } else { "application/json" };
    let tag = format!("\"{}\"", documents.hash_of(&format!("{media_type}{}", others.sum), custom.iter()));
    let known = headers.get(header::IF_NONE_MATCH).is_some_and(|v| v.as_bytes() == tag.as_bytes());
    let mut response = if known {
        response::bytes(304, media_type, Bytes::new())
    } else {
        match make(&documents.served, &custom, &others, protobuf, response::wants_gzip(headers)) {
            Ok(bytes) => response::bytes(200, media_type, bytes),
            Err(error) => {
                tracing::error!(%error, "failed to generate the OpenAPI v2 document");
                return response::text(500, "failed to generate the document");
            }
        }
    };
    let out = response.headers_mut();
    if !known && response::wants_gzip(headers) {
        response::set_gzip(out);
    }
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        out.insert(header::ETAG, tag);
    }
    out.insert(header::VARY, HeaderValue::from_static("Accept-Encoding, Accept"));
    response
}

fn make(
    served: &ServedResources,
    custom: &[Arc<Resource>],
    added: &Specification,
    protobuf: bool,
    gzip: bool,
) -> io::Result<Vec<u8>> {
    if gzip {
        let mut out = GzEncoder::new(Vec::new(), Compression::fast());
        write(served, custom, added, protobuf, &mut out)?;
        return out.finish();
    }
    let mut out = Vec::new();
    write(served, custom, added, protobuf, &mut out)?;
    Ok(out)
}

fn write(
    served: &ServedResources,
    custom: &[Arc<Resource>],
    added: &Specification,
    protobuf: bool,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut resources: Vec<&Resource> = Vec::new();
    for resource in served.iter() {
        resources.push(resource);
    }
    resources.extend(custom.iter().map(|resource| &**resource));
    let resources = &*resources;
    let others: Vec<non_resource_paths::PathDocument> =
        non_resource_paths::all(served).into_iter().map(|(_, other)| other).collect();
    let types: Vec<&str> = others.iter().filter_map(|other| other.response_schema).collect();
    let all_paths = others.into_iter().map(|other| (other.path, other.item)).chain(paths::all(resources));
    if protobuf {
        let mut info = Message::default();
        info.text(1, "Kubernetes").text(2, &served.release.to_string());
        let mut head = Message::default();
        head.text(1, "2.0").message(2, &info).message(8, &Message::default());
        out.write_all(&head.0)?;
        for (path, item) in all_paths {
            let mut one = Message::default();
            one.message(2, &v2_paths::named_item(&path, &v2_paths::item(item)));
            let mut piece = Message::default();
            piece.message(8, &one);
            out.write_all(&piece.0)?;
        }
        for (path, item) in &added.paths {
            let mut one = Message::default();
            one.message(2, &v2_paths::named_item(path, item));
            let mut piece = Message::default();
            piece.message(8, &one);
            out.write_all(&piece.0)?;
        }
        for (name, definition) in &added.definitions {
            let mut definitions = Message::default();
            definitions.message(1, &named(name, definition));
            let mut piece = Message::default();
            piece.message(9, &definitions);
            out.write_all(&piece.0)?;
        }
        // Protobuf decoders merge a message that is sent in several pieces.
        return schemas::each(resources, &types, super::custom_resources::to_v2, |name, schema| {
            let mut definitions = Message::default();
            definitions.message(1, &named(name, &older(schema)));
            let mut piece = Message::default();
            piece.message(9, &definitions);
            out.write_all(&piece.0)
        });
    }
    let info = json!({"title": "Kubernetes", "version": served.release.to_string()});
    write!(out, r#"{{"swagger":"2.0","info":{info},"paths":{{"#)?;
    let mut separator = "";
    for (path, item) in all_paths {
        write!(out, "{separator}{}:{}", Value::from(path), v2_paths::item(item))?;
        separator = ",";
    }
    for (path, item) in &added.paths {
        write!(out, "{separator}{}:{item}", Value::from(path.as_str()))?;
        separator = ",";
    }
    out.write_all(br#"},"definitions":{"#)?;
    let mut separator = "";
    schemas::each(resources, &types, super::custom_resources::to_v2, |name, schema| {
        write!(out, "{separator}{}:{}", Value::from(name), older(schema))?;
        separator = ",";
        Ok(())
    })?;
    for (name, definition) in &added.definitions {
        write!(out, "{separator}{}:{definition}", Value::from(name.as_str()))?;
        separator = ",";
    }
    let scheme = json!({"BearerToken": {"description": "Bearer Token authentication", "type": "apiKey",
        "name": "authorization", "in": "header"}});
    write!(out, r#"}},"securityDefinitions":{scheme},"security":[{{"BearerToken":[]}}]}}"#)
}

/// Converts a v3 schema to v2: references have siblings, and there is one type where v3 allows several.
pub fn older(schema: Value) -> Value {
    let Value::Object(fields) = schema else { return schema };
    let mut out = Map::new();
    for (key, value) in fields {
        match (key.as_str(), value) {
            ("allOf", Value::Array(list)) => {
                let to = list.first().and_then(|one| one["$ref"].as_str()).unwrap_or_default();
                let name = to.rsplit('/').next().unwrap_or_default();
                out.insert("$ref".into(), format!("#/definitions/{name}").into());
            }
            ("$ref", Value::String(to)) => {
                let name = to.rsplit('/').next().unwrap_or_default();
                out.insert("$ref".into(), format!("#/definitions/{name}").into());
            }
            // Clients generated from v2 would send defaults as explicit values.
            ("default", _) => {}
            ("oneOf", _) => drop(out.insert("type".into(), "string".into())),
            ("properties", Value::Object(all)) => {
                let all: Map = all.into_iter().map(|(k, v)| (k, older(v))).collect();
                out.insert("properties".into(), all.into());
            }
            ("items" | "additionalProperties", value) => drop(out.insert(key, older(value))),
            (_, value) => drop(out.insert(key, value)),
        }
    }
    Value::Object(out)
}

/// Bytes of a protobuf message.
#[derive(Default)]
pub struct Message(pub Vec<u8>);

impl Message {
    pub fn texts(&mut self, tag: usize, list: &Value) {
        for text in list.as_array().into_iter().flatten().filter_map(Value::as_str) {
            self.text(tag, text);
        }
    }

    /// Writes an integer, even if it is zero.
    pub fn number(&mut self, tag: usize, value: usize) -> &mut Self {
        self.varint(tag << 3);
        self.varint(value);
        self
    }

    /// Writes a floating-point number, even if it is zero.
    pub fn double(&mut self, tag: usize, value: f64) -> &mut Self {
        self.varint(tag << 3 | 1);
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    fn varint(&mut self, value: usize) {
        put_varint(value as u64, &mut self.0);
    }

    fn bytes(&mut self, tag: usize, bytes: &[u8]) -> &mut Self {
        self.varint(tag << 3 | 2);
        self.varint(bytes.len());
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn text(&mut self, tag: usize, text: &str) -> &mut Self {
        self.bytes(tag, text.as_bytes())
    }

    pub fn message(&mut self, tag: usize, message: &Message) -> &mut Self {
        self.bytes(tag, &message.0)
    }

    /// A boolean, left out when false.
    pub fn flag(&mut self, tag: usize, on: bool) -> &mut Self {
        if on {
            self.varint(tag << 3);
            self.varint(1);
        }
        self
    }

    /// Writes a schema's validation bounds. Both versions number them alike, starting at the tag `first`.
    pub fn bounds(&mut self, first: usize, schema: &Value) {
        const DOUBLES: [&str; 3] = ["multipleOf", "maximum", "minimum"];
        const ALL: [&str; 13] = [
            "multipleOf",
            "maximum",
            "exclusiveMaximum",
            "minimum",
            "exclusiveMinimum",
            "maxLength",
            "minLength",
            "pattern",
            "maxItems",
            "minItems",
            "uniqueItems",
            "maxProperties",
            "minProperties",
        ];
        for (tag, name) in (first..).zip(ALL) {
            match &schema[name] {
                Value::Number(n) if DOUBLES.contains(&name) => {
                    self.double(tag, n.as_f64().unwrap_or_default())
                }
                Value::Number(n) => self.number(tag, n.as_i64().unwrap_or_default() as usize),
                Value::Bool(on) => self.flag(tag, *on),
                Value::String(text) => self.text(tag, text),
                _ => continue,
            };
        }
    }

    /// gnostic's `Any`: the value as YAML, and JSON is YAML.
    pub fn any(&mut self, tag: usize, value: &Value) -> &mut Self {
        let mut any = Message::default();
        any.text(2, &value.to_string());
        self.message(tag, &any)
    }
}

fn named(name: &str, schema: &Value) -> Message {
    let mut out = Message::default();
    out.text(1, name).message(2, &encode(schema));
    out
}

/// gnostic's `Schema`.
pub fn encode(schema: &Value) -> Message {
    let mut out = Message::default();
    for (key, value) in schema.as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        match key.as_str() {
            "$ref" => drop(out.text(1, text)),
            "format" => drop(out.text(2, text)),
            "description" => drop(out.text(4, text)),
            "title" => drop(out.text(3, text)),
            "default" => drop(out.any(5, value)),
            "example" => drop(out.any(30, value)),
            "enum" => {
                for one in value.as_array().into_iter().flatten() {
                    out.any(20, one);
                }
            }
            "required" => {
                for name in value.as_array().into_iter().flatten().filter_map(Value::as_str) {
                    out.text(19, name);
                }
            }
            "additionalProperties" => {
                let mut item = Message::default();
                match value {
                    Value::Bool(allowed) => item.number(2, usize::from(*allowed)),
                    schema => item.message(1, &encode(schema)),
                };
                out.message(21, &item);
            }
            "type" => {
                let mut item = Message::default();
                item.text(1, text);
                out.message(22, &item);
            }
            "items" => {
                let mut item = Message::default();
                item.message(1, &encode(value));
                out.message(23, &item);
            }
            "properties" => {
                let mut properties = Message::default();
                for (name, property) in value.as_object().into_iter().flatten() {
                    properties.message(1, &named(name, property));
                }
                out.message(25, &properties);
            }
            extension if extension.starts_with("x-") => {
                let mut item = Message::default();
                item.text(1, extension).any(2, value);
                out.message(31, &item);
            }
            _ => {}
        }
    }
    out.bounds(6, schema);
    out
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn bounds_in_protobuf() {
        let schema =
            json!({"minimum": 2, "maxLength": 300, "pattern": "a", "uniqueItems": true, "minProperties": 1});
        let two = [0x49, 0, 0, 0, 0, 0, 0, 0, 0x40];
        let rest = [0x58, 0xac, 2, 0x6a, 1, b'a', 0x80, 1, 1, 0x90, 1, 1];
        assert_eq!(encode(&schema).0, [&two[..], &rest].concat());
    }

    #[test]
    fn a_schema_of_v2() {
        let table = [
            (
                json!({"allOf": [{"$ref": "#/components/schemas/a.B"}], "default": {}, "description": "d"}),
                json!({"$ref": "#/definitions/a.B", "description": "d"}),
            ),
            (json!({"oneOf": [{"type": "string"}, {"type": "number"}]}), json!({"type": "string"})),
            (
                json!({"type": "array", "items": {"$ref": "#/components/schemas/a.B"}}),
                json!({"type": "array", "items": {"$ref": "#/definitions/a.B"}}),
            ),
        ];
        for (v3, v2) in table {
            assert_eq!(older(v3), v2);
        }
    }

    #[test]
    fn messages() {
        let schema = json!({"type": "string", "required": ["a"], "x-y": true});
        // required: 19, type: 22 { 1 }, extension: 31 { 1, 2 { 2 } }; keys come sorted.
        let expect = b"\x9a\x01\x01a\xb2\x01\x08\x0a\x06string\xfa\x01\x0d\x0a\x03x-y\x12\x06\x12\x04true";
        assert_eq!(encode(&schema).0, expect);
    }

    #[test]
    fn the_document_as_json() {
        let document: Value = serde_json::from_slice(
            &make(&ServedResources::default(), &[], &Specification::default(), false, false).unwrap(),
        )
        .unwrap();
        assert_eq!(document["swagger"], "2.0");
        let pod = &document["definitions"]["io.k8s.api.core.v1.Pod"];
        assert_eq!(pod["properties"]["spec"]["$ref"], "#/definitions/io.k8s.api.core.v1.PodSpec");
        let patch = &document["paths"]["/api/v1/nodes/{name}"]["patch"];
        assert_eq!(patch["consumes"][0], "application/json-patch+json");
        assert!(!document.to_string().contains("#/components/"));
        assert!(
            !make(&ServedResources::default(), &[], &Specification::default(), true, true)
                .unwrap()
                .is_empty()
        );
    }
}
