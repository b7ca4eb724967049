//! Rebuilds upstream's test objects, in which every field has a value that follows from its name or its tag
//! (`apitesting/roundtrip`). The facts have their digests, so a test knows that it has upstream's bytes.

use anyhow::{Context, Result, ensure};
use apimachinery::codec::{json, protobuf};
use apimachinery::schema::{Field, Schema, Shape, TypeId};
use base64::Engine as _;
use serde_json::{Value, json};

use crate::SERVED;
use crate::facts::{Facts, digest, json_digest};

pub struct Vector {
    /// Such as `core.v1.Pod`.
    pub name: String,
    pub ty: TypeId,
    pub json: Vec<u8>,
    /// With its envelope.
    pub pb: Vec<u8>,
}

/// The objects of the served version for whose group, version and kind there is a type.
///
/// # Errors
/// The tables or the codec give other JSON or protobuf than upstream's.
pub fn all(schema: &Schema, type_of: impl Fn((&str, &str, &str)) -> Option<TypeId>) -> Result<Vec<Vector>> {
    let (facts, mut vectors) = (Facts::read(SERVED)?, Vec::new());
    let protobuf_digests = facts.digests("protobuf");
    for (name, expected) in facts.digests("json") {
        let (group, version, kind) = kind_of(name).with_context(|| format!("{name} names no kind"))?;
        let Some(ty) = type_of((group, version, kind)) else { continue };
        let mut object = message(schema, ty, &[]);
        if schema[ty].fields.iter().any(is_type_meta) {
            object["apiVersion"] = format!("{group}/{version}").trim_start_matches('/').into();
            object["kind"] = kind.into();
        }
        let differs = |extension| {
            format!("this differs from upstream's api/testdata/HEAD/{name}.{extension}: {object}")
        };
        ensure!(json_digest(object.clone()) == expected, differs("json"));
        let json = object.to_string().into_bytes();
        let [api_version, kind] = ["apiVersion", "kind"].map(|key| object[key].as_str().unwrap_or_default());
        let value = json::decode(schema, ty, &json)?.value;
        let pb = protobuf::encode_enveloped(schema, ty, api_version, kind, &value, None)?;
        ensure!(protobuf_digests.get(name) == Some(&digest(&pb).as_str()), differs("pb"));
        vectors.push(Vector { name: name.to_owned(), ty, json, pb });
    }
    Ok(vectors)
}

fn kind_of(name: &str) -> Option<(&str, &str, &str)> {
    let (rest, kind) = name.rsplit_once('.')?;
    let (group, version) = rest.rsplit_once('.')?;
    Some((if group == "core" { "" } else { group }, version, kind))
}

fn is_type_meta(field: &Field) -> bool {
    field.tag == 0
}

/// `outer` are the types that contain this one. Upstream leaves out a list of any of them.
fn message(schema: &Schema, ty: TypeId, outer: &[TypeId]) -> Value {
    let outer = [outer, &[ty]].concat();
    let recurs = |field: &Field| matches!(&field.shape, Shape::List(list) if matches!(&list.element, Shape::Message(it) if outer.contains(it)));
    let fields = schema[ty].fields.iter().filter(|field| !is_type_meta(field) && !recurs(field));
    fields
        .map(|field| (field.name.to_string(), value(schema, &field.shape, &field.name, field.tag, &outer)))
        .collect()
}

fn value(schema: &Schema, shape: &Shape, name: &str, tag: u16, outer: &[TypeId]) -> Value {
    let date = format!("{}-01-01T01:01:01", 2000 + tag);
    match shape {
        Shape::String | Shape::IntOrString => format!("{name}Value").into(),
        Shape::Bool => true.into(),
        Shape::Int32 | Shape::Int64 => tag.into(),
        Shape::Double => (f64::from(tag) + 0.5).into(),
        Shape::Bytes => base64::engine::general_purpose::STANDARD.encode(&tag.to_le_bytes()[..1]).into(),
        Shape::Quantity => "0".into(),
        Shape::Time => format!("{date}Z").into(),
        Shape::MicroTime => format!("{date}.{tag:06}Z").into(),
        Shape::Duration => "1ns".into(),
        Shape::RawExtension => json!({
            "apiVersion": "example.com/v1", "kind": "CustomType", "spec": {"replicas": 1}, "status": {"available": 1},
        }),
        Shape::Message(ty) => message(schema, *ty, outer),
        Shape::List(list) => json!([value(schema, &list.element, name, tag, outer)]),
        // Upstream cannot set a time that is the value of a map.
        Shape::Map(map) if map.value == Shape::Time => json!({ format!("{name}Key"): null }),
        Shape::Map(map) => json!({ format!("{name}Key"): value(schema, &map.value, name, tag, outer) }),
        // Only FieldsV1 occurs: upstream has no test object of a CRD.
        Shape::FieldsV1
        | Shape::Json
        | Shape::SchemaOrBool(_)
        | Shape::SchemaOrArray(_)
        | Shape::SchemaOrStrings(_) => json!({}),
    }
}
