//! Renders an OpenAPI v3 schema as upstream's `plaintext` template does.

use std::fmt::Write as _;

use apimachinery::patch::strategic_merge::go_print;
use tree::Value;

use crate::object::ValueExt as _;

/// How many values of an enum are shown in a list of fields.
const SHORT_ENUM: usize = 4;
/// Bounds the walk through items, values and `allOf`, which references can make circular.
const MAX_WRAPPERS: usize = 32;

/// Lists so many `levels` of fields, or else one level with descriptions. `None` if the path names no field.
pub fn explain(document: &Value, root: &Value, path: &[&str], levels: Option<usize>) -> Option<String> {
    let schemas = Schemas { document };
    let (mut text, mut schema) = (String::new(), root);
    for name in path {
        schema = schemas.layers(schema).into_iter().find_map(|layer| layer["properties"].get(*name))?;
    }
    if let Some(name) = path.last() {
        let values: String = enum_values(schema).iter().map(|value| format!("\n    {value}")).collect();
        let heading = if values.is_empty() { "" } else { "ENUM:" };
        let _ = write!(text, "FIELD: {name} <{}>\n{heading}{values}\n\n", schemas.type_name(schema));
    }
    let descriptions = schemas.layers(schema).into_iter().filter_map(|layer| layer["description"].as_str());
    let description: String =
        descriptions.filter(|text| !text.is_empty()).map(|text| format!("{text}\n")).collect();
    let _ = writeln!(
        text,
        "DESCRIPTION:\n{}",
        block(if description.is_empty() { "<empty>" } else { &description }, 76, 4)
    );
    text += &external_docs(schemas.resolve(schema), 0, 76);
    let mut fields = String::new();
    schemas.list_fields(schema, levels, &mut Vec::new(), &mut fields);
    if !fields.is_empty() {
        let _ = write!(text, "FIELDS:\n{fields}");
    }
    Some(text)
}

struct Schemas<'a> {
    document: &'a Value,
}

impl<'a> Schemas<'a> {
    fn resolve(&self, schema: &'a Value) -> &'a Value {
        schema["$ref"]
            .text()
            .strip_prefix('#')
            .and_then(|pointer| self.document.pointer(pointer))
            .unwrap_or(schema)
    }

    /// A schema and those that it wraps, resolved, outermost first.
    fn layers(&self, schema: &'a Value) -> Vec<&'a Value> {
        let (mut layers, mut pending) = (Vec::new(), vec![schema]);
        while let Some(layer) =
            pending.pop().filter(|_| layers.len() < MAX_WRAPPERS).map(|layer| self.resolve(layer))
        {
            layers.push(layer);
            let wrapped =
                layer["allOf"].items().iter().chain([&layer["items"], &layer["additionalProperties"]]);
            pending.extend(wrapped.filter(|inner| has_content(inner)).rev());
        }
        layers
    }

    /// `ancestors` holds, for each enclosing level, the schema whose fields are being listed.
    fn list_fields(
        &self,
        schema: &'a Value,
        levels: Option<usize>,
        ancestors: &mut Vec<&'a Value>,
        text: &mut String,
    ) {
        let indent = 2 * (ancestors.len() + 1);
        for layer in self.layers(schema) {
            // The root was not reached through a reference, and so is listed once more inside itself.
            if ancestors.iter().skip(1).any(|ancestor| std::ptr::eq(*ancestor, layer)) {
                continue;
            }
            for (name, field) in layer["properties"].entries() {
                let required = if layer["required"].items().iter().any(|item| item == name) {
                    " -required-"
                } else {
                    ""
                };
                let _ = writeln!(text, "{:indent$}{name}\t<{}>{required}", "", self.type_name(field));
                let mut values = enum_values(field);
                if values.len() > SHORT_ENUM {
                    values.splice(SHORT_ENUM.., ["....".to_owned()]);
                }
                if !values.is_empty() {
                    let _ = writeln!(text, "{:indent$}enum: {}", "", values.join(", "));
                }
                if let Some(limit) = levels {
                    ancestors.push(layer);
                    if ancestors.len() < limit {
                        self.list_fields(field, levels, ancestors, text);
                    }
                    ancestors.pop();
                } else {
                    let description = field["description"].as_str().filter(|text| !text.is_empty());
                    let description =
                        block(description.unwrap_or("<no description>"), 78 - indent, indent + 2);
                    let _ =
                        writeln!(text, "{description}\n{}", external_docs(field, indent + 2, 76 - indent));
                }
            }
        }
    }

    fn type_name(&self, schema: &'a Value) -> String {
        let plain = |schema: &'a Value| schema["type"].as_str().filter(|name| *name != "object");
        if has_content(&schema["items"]) {
            format!("[]{}", self.type_name(&schema["items"]))
        } else if has_content(&schema["additionalProperties"]) {
            format!("map[string]{}", self.type_name(&schema["additionalProperties"]))
        } else if let ([only], false) = (schema["allOf"].items(), has_content(&schema["properties"])) {
            self.type_name(only)
        } else {
            let referenced =
                schema["$ref"].as_str().and_then(|reference| reference.rsplit(['/', '.']).next());
            plain(self.resolve(schema)).or(referenced).unwrap_or("Object").to_owned()
        }
    }
}

fn has_content(schema: &Value) -> bool {
    schema.entries().next().is_some()
}

fn enum_values(schema: &Value) -> Vec<String> {
    schema["enum"]
        .items()
        .iter()
        .map(|value| if value == "" { "\"\"".to_owned() } else { go_print(value) })
        .collect()
}

fn external_docs(schema: &Value, indent: usize, width: usize) -> String {
    let docs = &schema["externalDocs"];
    let mut text =
        if has_content(docs) { format!("\n{:indent$}EXTERNAL DOCS:\n", "") } else { String::new() };
    let inner = if indent == 0 { 4 } else { indent + 2 };
    text.extend(docs["description"].as_str().map(|description| block(description, width, inner) + "\n"));
    text.extend(docs["url"].as_str().map(|url| format!("{:inner$}URL: {url}\n", "")));
    text
}

/// Wraps text between words, and indents every line, also an empty last one.
fn block(text: &str, width: usize, indent: usize) -> String {
    let mut lines = Vec::new();
    for mut rest in text.split('\n') {
        let is_space = |character: char| character.is_whitespace() && character != '\u{a0}';
        let mut line = String::new();
        while !rest.is_empty() {
            let (space, after) = rest.split_at(rest.find(|c| !is_space(c)).unwrap_or(rest.len()));
            let (word, after) = after.split_at(after.find(is_space).unwrap_or(after.len()));
            let used = line.chars().count() + space.chars().count();
            // A word that is too long for any line moves to the next one only if this one has text.
            if used + word.chars().count().min(width - 1) <= width {
                line += space;
            } else if !word.is_empty() {
                lines.push(std::mem::take(&mut line));
            }
            line += word;
            rest = after;
        }
        lines.push(line);
    }
    lines.iter().map(|line| format!("{:indent$}{line}", "")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn circular_schemas_end() {
        let node = json!({"$ref": "#/node"});
        let document = json!({"node": {"properties": {"next": node, "list": {"$ref": "#/list"}}}, "list": {"items": {"$ref": "#/list"}}});
        let text = explain(&document, &document["node"], &[], Some(usize::MAX)).unwrap();
        assert!(
            text.ends_with("FIELDS:\n  list\t<list>\n  next\t<node>\n    list\t<list>\n    next\t<node>\n"),
            "{text}"
        );
        assert_eq!(explain(&document, &document["node"], &["list", "nope"], None), None);
    }

    #[test]
    fn text_is_wrapped_between_words() {
        assert_eq!(block("aa bb  cc\n- dddddddd e\n", 5, 1), " aa bb\n cc\n -\n dddddddd\n e\n ");
    }

    #[test]
    fn the_depth_can_be_limited() {
        let within = |name: &str, inner: Value| json!({"properties": {name: inner}});
        let root = within("a", within("b", within("c", json!({"type": "string"}))));
        let fields = |levels| {
            explain(&root, &root, &[], Some(levels)).unwrap().split_once("FIELDS:\n").unwrap().1.to_owned()
        };
        assert_eq!(fields(1), "  a\t<Object>\n");
        assert_eq!(fields(2), "  a\t<Object>\n    b\t<Object>\n");
    }
}
