//! Replacements within the JSON or YAML that a string holds, as in a ConfigMap's `config.yaml`.

use apimachinery::codec::{json, yaml};
use tree::{Text, Value};

use super::replacements::overwrite;
use crate::budget::Budget;
use crate::node::{Node, Scalar};
use crate::{Result, documents, field_path};

pub fn replace(
    field: &mut Scalar,
    path: &[Text],
    value: &Node,
    initial: Option<&Node>,
    budget: &Budget,
) -> Result<()> {
    let mut document = parse(&field.text, budget)?;
    let mut old_texts = Vec::new();
    field_path::visit_targets(&mut document, path, initial, &mut |target, rest| {
        if rest.is_empty() {
            budget.spend(value.size())?;
            old_texts.push(Text::new(target.raw_text()));
            overwrite(target, value);
        }
        Ok(())
    })?;
    if old_texts.is_empty() {
        fail!("the text in the target has no field {}", path.join("."));
    }
    let result = document.to_value()?;
    let text = if field.text.trim_start().starts_with(['{', '[']) {
        let mut encoded = Vec::new();
        write_json(
            &result,
            (field.text.contains('\n') && field.text.contains("  ")).then_some(0),
            &mut encoded,
        );
        String::from_utf8_lossy(&encoded).into_owned()
    } else {
        let edited = edit(&field.text, &old_texts, value.raw_text(), &result, budget)?;
        edited.unwrap_or_else(|| yaml::to_string(&result)).trim().to_owned()
    };
    field.set(text, field.tag);
    Ok(())
}

fn parse(text: &str, budget: &Budget) -> Result<Node> {
    let mut nodes = documents::nodes(text, budget)?;
    if nodes.len() > 1 {
        fail!("the text in the target has several documents");
    }
    Ok(nodes.pop().map(|(_, node)| node).unwrap_or_default())
}

/// Changes the old values in the text itself, which keeps comments and the order of keys. `None` if no such edit
/// gives the `expected` value.
fn edit(
    text: &str,
    old_texts: &[Text],
    new: &str,
    expected: &Value,
    budget: &Budget,
) -> Result<Option<String>> {
    let mut text = text.to_owned();
    let distance = |text: &str| Some(differences(&parse(text, budget).ok()?.to_value().ok()?, expected));
    let Some(mut remaining) = distance(&text) else { return Ok(None) };
    let spellings = [new.to_owned(), yaml::to_string(&new.into()).trim_end().to_owned()];
    for old in old_texts.iter().filter(|old| !old.is_empty()) {
        let places = text.match_indices(old.as_str()).map(|(at, _)| (&text[..at], &text[at + old.len()..]));
        let edits =
            places.flat_map(|(before, after)| spellings.iter().map(move |new| [before, new, after].concat()));
        let mut edits = edits.take_while(|edited| budget.spend(edited.len()).is_ok());
        if let Some(better) =
            edits.find_map(|edited| Some((distance(&edited).filter(|it| *it < remaining)?, edited)))
        {
            (remaining, text) = better;
        }
    }
    budget.spend(0)?;
    Ok((remaining == 0).then_some(text))
}

/// How many values differ. A different structure counts as far more.
fn differences(one: &Value, other: &Value) -> usize {
    match (one, other) {
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            one.iter().zip(other.iter()).map(|(one, other)| differences(one, other)).sum()
        }
        (Value::Object(one), Value::Object(other)) if one.keys().eq(other.keys()) => {
            one.values().zip(other.values()).map(|(one, other)| differences(one, other)).sum()
        }
        (Value::Array(_) | Value::Object(_), _) => 1 << 32,
        _ => usize::from(one != other),
    }
}

/// As Go's `json.MarshalIndent` at this depth, or on one line.
fn write_json(value: &Value, depth: Option<usize>, out: &mut Vec<u8>) {
    let entries: Vec<(Option<&Text>, &Value)> = match value {
        Value::Array(items) => items.iter().map(|item| (None, item)).collect(),
        Value::Object(map) => map.iter().map(|(key, value)| (Some(key), value)).collect(),
        _ => Vec::new(),
    };
    let Some(depth) = depth.filter(|_| !entries.is_empty()) else { return json::write_value(value, out) };
    let [open, close] = if value.is_array() { *b"[]" } else { *b"{}" };
    for (index, (key, value)) in entries.into_iter().enumerate() {
        out.extend([if index == 0 { open } else { b',' }, b'\n']);
        out.extend(b"  ".repeat(depth + 1));
        if let Some(key) = key {
            json::write_string(key, out);
            out.extend(b": ");
        }
        write_json(value, Some(depth + 1), out);
    }
    out.push(b'\n');
    out.extend(b"  ".repeat(depth));
    out.push(close);
}
