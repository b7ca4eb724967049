//! Prints objects in the format of `-o`.

use std::cell::Cell;

use apimachinery::codec::{json, yaml};
use tree::Value;

use crate::cli::Args;
use crate::flags::DryRun;
use crate::formats::ExtraFormat;
use crate::object::{ValueExt as _, qualified_name};
use crate::{Result, fail, out, typed};

const FORMATS: &str = "go-template,go-template-file,json,jsonpath,jsonpath-as-json,jsonpath-file,kyaml,name,template,templatefile,yaml";

pub enum Format {
    /// The name and what was done: `pod/web created`.
    Message,
    Name,
    Json,
    Yaml,
    Extra(ExtraFormat),
}

pub struct Printer {
    pub format: Format,
    dry_run: DryRun,
    show_managed_fields: bool,
    has_printed: Cell<bool>,
}

impl Printer {
    /// Reads [`flags::OUTPUT`](crate::flags::OUTPUT).
    pub fn from_flags(args: &Args, dry_run: DryRun) -> Result<Printer> {
        Printer::with_default(args, dry_run, args.string("output"))
    }

    /// With the format that applies if neither `-o` nor `--template` is given.
    pub fn with_default(args: &Args, dry_run: DryRun, default: &str) -> Result<Printer> {
        let output = match args.is_set("output") {
            true => args.string("output"),
            false if !args.string("template").is_empty() => "go-template",
            false => default,
        };
        let format = match output.to_lowercase().as_str() {
            "" => Format::Message,
            "name" => Format::Name,
            "json" => Format::Json,
            "yaml" => Format::Yaml,
            _ => match ExtraFormat::from_flags(output, args)? {
                Some(format) => Format::Extra(format),
                None => fail!(
                    "unable to match a printer suitable for the output format {}, allowed formats are: {FORMATS}",
                    go_compat::quote(output)
                ),
            },
        };
        let show_managed_fields = args.bool("show-managed-fields");
        Ok(Printer { format, dry_run, show_managed_fields, has_printed: Cell::new(false) })
    }

    /// Whether the output is the objects themselves, and not only their names.
    pub fn prints_objects(&self) -> bool {
        !matches!(self.format, Format::Message | Format::Name)
    }

    /// Prints an object or a list. `operation` is what was done to it, such as `created`.
    pub fn print(&self, object: &Value, operation: &str) -> Result<()> {
        if let Format::Extra(ExtraFormat::GoTemplate(template)) = &self.format {
            return template.print(object);
        }
        out!("{}", self.render(object, operation)?);
        Ok(())
    }

    /// For commands that hold the object in a Go struct upstream; see [`typed`].
    pub fn print_typed(&self, object: &Value, operation: &str) -> Result<()> {
        out!("{}", self.render_typed(object, operation)?);
        Ok(())
    }

    pub fn render_typed(&self, object: &Value, operation: &str) -> Result<String> {
        match self.format {
            Format::Message | Format::Name => self.render(object, operation),
            Format::Json => Ok(indent_json(&typed::to_json(&self.visible(object))?)),
            _ => self.render(&typed::normalize(object)?, operation),
        }
    }

    pub fn render(&self, object: &Value, operation: &str) -> Result<String> {
        let is_first = !self.has_printed.replace(true);
        Ok(match &self.format {
            Format::Message if !operation.is_empty() => {
                names(object, &format!(" {operation}{}", self.dry_run.suffix()))
            }
            Format::Message | Format::Name => names(object, ""),
            Format::Json => to_indented_json(&self.visible(object)),
            Format::Yaml if is_first => yaml::to_string(&self.visible(object)),
            Format::Yaml => format!("---\n{}", yaml::to_string(&self.visible(object))),
            Format::Extra(format) if format.omits_managed_fields() => format.render(&self.visible(object))?,
            Format::Extra(format) => format.render(object)?,
        })
    }

    fn visible(&self, object: &Value) -> Value {
        let mut object = object.clone();
        if !self.show_managed_fields {
            remove_managed_fields(&mut object);
        }
        object
    }
}

fn names(object: &Value, suffix: &str) -> String {
    match object["items"].as_array() {
        Some(items) => items.iter().map(|item| names(item, suffix)).collect(),
        None => format!("{}{suffix}\n", qualified_name(object)),
    }
}

/// Removes `managedFields` from an object, or from the items of a list.
pub fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata") {
        metadata.remove_field("managedFields");
    }
    if let Some(items) = object.get_mut("items").and_then(Value::as_array_mut) {
        items.iter_mut().for_each(remove_managed_fields);
    }
}

/// The `List` in which commands print several objects.
pub fn list_of(items: Vec<Value>) -> Value {
    tree::json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": Value::from(items)})
}

/// JSON as `-o json` prints it, with a final newline.
pub fn to_indented_json(value: &Value) -> String {
    let mut compact = Vec::new();
    json::write_value(value, &mut compact);
    indent_json(&compact)
}

/// Indents compact JSON by four spaces, and adds a final newline.
pub fn indent_json(compact: &[u8]) -> String {
    indent_json_by(compact, 4)
}

/// Go's `json.Indent`, with a final newline.
pub fn indent_json_by(compact: &[u8], step: usize) -> String {
    let mut text = Vec::with_capacity(compact.len() * 2);
    let (mut depth, mut in_string) = (0_usize, false);
    let mut bytes = compact.iter().copied().peekable();
    let new_line = |text: &mut Vec<u8>, depth: usize| {
        text.push(b'\n');
        text.resize(text.len() + depth * step, b' ');
    };
    while let Some(byte) = bytes.next() {
        if !in_string && matches!(byte, b'}' | b']') {
            depth = depth.saturating_sub(1);
            new_line(&mut text, depth);
        }
        text.push(byte);
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => text.extend(bytes.next()),
            _ if in_string => {}
            b':' => text.push(b' '),
            b',' => new_line(&mut text, depth),
            b'{' | b'[' => match bytes.next_if(|next| matches!(next, b'}' | b']')) {
                Some(closing) => text.push(closing),
                None => {
                    depth += 1;
                    new_line(&mut text, depth);
                }
            },
            _ => {}
        }
    }
    text.push(b'\n');
    String::from_utf8_lossy(&text).into_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn json_is_indented_as_go_indents_it() {
        let value = tree::json!({"a": [], "b": [1, {"c": "x\",{<"}], "d": {}});
        let expected = "{\n    \"a\": [],\n    \"b\": [\n        1,\n        {\n            \"c\": \"x\\\",{\\u003c\"\n        }\n    ],\n    \"d\": {}\n}\n";
        assert_eq!(super::to_indented_json(&value), expected);
    }
}
