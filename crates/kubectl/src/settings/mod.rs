//! What kubectl's own files, kubeconfig and kuberc, have in common: typed decoding and safe rewriting.

pub mod paths;
pub mod schema;

use apimachinery::codec::yaml;
use tree::{Map, Value};

use crate::printer::{Format, Printer, indent_json};
use crate::{Result, error, out};

/// Parses a file's first YAML or JSON document. An empty document is an empty object.
pub fn parse(bytes: &[u8]) -> Result<Value> {
    let (value, _) = yaml::parse(bytes).map_err(|why| error!("{why}"))?;
    match value {
        Value::Null => Ok(Map::new().into()),
        Value::Object(_) => Ok(value),
        other => Err(error!("{}", schema::not_an_object(&other))),
    }
}

/// Prints a document in the format of `-o`.
pub fn print(printer: &Printer, shape: &'static schema::Struct, document: &Value) -> Result<()> {
    match printer.format {
        Format::Json => out!("{}", indent_json(shape.to_json(document).as_bytes())),
        _ => printer.print(document, "")?,
    }
    Ok(())
}

/// A string field, empty if it is absent.
pub fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// The elements of a list field.
pub fn items<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map_or(&[], |list| list.as_slice())
}

/// The elements of a list of strings.
pub fn texts<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    items(object, field).iter().map(|item| item.as_str().unwrap_or_default())
}

/// Removes fields from an object.
pub fn remove(object: &mut Value, fields: &[&str]) {
    if let Some(object) = object.as_object_mut() {
        object.retain(|name, _| !fields.contains(&name.as_str()));
    }
}
