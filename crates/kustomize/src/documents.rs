//! Reads objects from the text of a file.

use std::borrow::Cow;
use std::collections::VecDeque;

use apimachinery::codec::yaml::{self, Scalars};
use tree::Value;

use crate::budget::{BYTES_PER_VALUE, Budget};
use crate::node::Node;
use crate::{Context as _, Error, Result};

pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>> {
    apimachinery::codec::text::decode(bytes).map_err(|error| Error(error.to_string()))
}

/// The first document of a kustomization, a configuration or a JSON patch. These are YAML 1.1.
pub fn settings(text: &str) -> Result<Value> {
    yaml::parse_file(text, 0).map_err(|error| Error(error.to_string()))
}

/// What a value costs once its aliases are expanded.
pub fn size(value: &Value) -> usize {
    BYTES_PER_VALUE
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(size).sum(),
            Value::Object(map) => map.iter().map(|(key, value)| key.len() + size(value)).sum(),
            _ => 0,
        }
}

/// The documents that are not empty, each with its first line.
pub fn nodes(text: &str, budget: &Budget) -> Result<Vec<(usize, Node)>> {
    let documents = yaml::documents(text, Scalars::Styled).map_err(|error| Error(error.to_string()))?;
    // Aliases are still shared here.
    documents.iter().try_for_each(|document| budget.spend(size(&document.value)))?;
    let mut nodes = Vec::new();
    for document in documents {
        let node = Node::from_styled(&document.value);
        if let Some(message) = document.duplicates {
            // Upstream rewrites the annotations, and so lets only those pass.
            let annotations = node.at(&["metadata", "annotations"]).map_or(&[][..], Node::entries);
            let is_annotation =
                |line: &&str| annotations.iter().any(|(key, _)| line.contains(&format!("{key:?}")));
            if let Some(line) = message.lines().skip(1).find(|line| !is_annotation(line)) {
                fail!("{}: remove one of the two, or put a line --- between objects", line.trim());
            }
        }
        if !node.is_null() {
            nodes.push((document.line, node));
        }
    }
    Ok(nodes)
}

/// The objects of a file, with the items of lists at the end.
pub fn objects(text: &str, budget: &Budget) -> Result<Vec<Node>> {
    let (mut queue, mut objects) = (VecDeque::from(nodes(text, budget)?), Vec::new());
    let is_alone = queue.len() == 1;
    while let Some((line, mut node)) = queue.pop_front() {
        if node.is_empty() {
            continue;
        }
        validate(&node).within(|| format!("the document at line {line}"))?;
        let kind = node.text_at(&["kind"]);
        // Upstream takes the items of other lists through JSON.
        let keeps_style = is_alone && matches!(kind, "List" | "ResourceList");
        let is_list = kind.ends_with("List");
        match node.get_mut("items").filter(|_| is_list).map(std::mem::take) {
            None => objects.push(node),
            Some(Node::List(items)) => {
                for item in items {
                    queue.push_back((line, if keeps_style { item } else { through_json(&item)? }));
                }
            }
            Some(items) if items.is_null() => {}
            Some(_) => fail!("the document at line {line}: its items are not a list"),
        }
    }
    Ok(objects)
}

fn through_json(node: &Node) -> Result<Node> {
    fn quote(node: &mut Node) {
        match node {
            Node::Scalar(scalar) => scalar.is_quoted = scalar.is_string(),
            Node::List(items) => items.iter_mut().for_each(quote),
            Node::Map(map) => map.iter_mut().for_each(|(_, value)| quote(value)),
        }
    }
    let mut node = Node::from_value(&node.to_value()?);
    quote(&mut node);
    Ok(node)
}

pub fn validate(object: &Node) -> Result<()> {
    let kind = object.text_at(&["kind"]);
    if !matches!(object, Node::Map(_)) {
        fail!("expected an object, found {}", object.kind_name());
    } else if kind.is_empty() {
        fail!("missing kind");
    } else if !kind.ends_with("List") && object.text_at(&["metadata", "name"]).is_empty() {
        fail!("missing metadata.name in a {kind}");
    }
    for field in ["labels", "annotations"] {
        if object.at(&["metadata", field]).is_some_and(|node| !node.is_empty() && node.entries().is_empty()) {
            fail!("metadata.{field} is not a map");
        }
    }
    Ok(())
}
