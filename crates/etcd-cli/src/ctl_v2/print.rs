//! Prints responses in the v2 etcdctl's formats.

use etcd::v2::event::{Action, Event, NodeExtern};
use etcd::v2::to_json;
use serde::Serialize;

/// A node in the client's JSON format, which differs from the server's.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Node<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dir: bool,
    value: &'a str,
    nodes: Option<Vec<Node<'a>>>,
    created_index: u64,
    modified_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<i64>,
}

impl<'a> From<&'a NodeExtern> for Node<'a> {
    fn from(shown: &'a NodeExtern) -> Self {
        Node {
            key: &shown.key,
            dir: shown.dir,
            value: value(shown),
            nodes: (!shown.nodes.is_empty()).then(|| shown.nodes.iter().map(Node::from).collect()),
            created_index: shown.created_index,
            modified_index: shown.modified_index,
            expiration: shown.expiration.as_deref(),
            ttl: (shown.ttl != 0).then_some(shown.ttl),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Response<'a> {
    action: Action,
    node: Option<Node<'a>>,
    prev_node: Option<Node<'a>>,
}

pub(super) fn value(shown: &NodeExtern) -> &str {
    shown.value.as_deref().unwrap_or_default()
}

/// `index` is the keyspace's index.
pub(super) fn event(event: &Event, index: u64, format: &str) -> String {
    let empty = NodeExtern::default();
    let node = event.node.as_ref().unwrap_or(&empty);
    let deleted = event.action == Action::Delete;
    match format {
        "simple" if deleted => format!("PrevNode.Value: {}\n", event.prev_node.as_ref().map_or("", value)),
        "simple" => format!("{}\n", value(node)),
        "extended" => {
            let prev = event.prev_node.as_ref().map(|prev| format!("PrevNode.Value: {}\n", value(prev)));
            let now = if deleted { String::new() } else { format!("\n{}\n", value(node)) };
            format!(
                "Key: {}\nCreated-Index: {}\nModified-Index: {}\n{}TTL: {}\nIndex: {index}\n{now}",
                node.key,
                node.created_index,
                node.modified_index,
                prev.unwrap_or_default(),
                node.ttl
            )
        }
        "json" => {
            let (node, prev_node) =
                (event.node.as_ref().map(Node::from), event.prev_node.as_ref().map(Node::from));
            String::from_utf8_lossy(&to_json(&Response { action: event.action, node, prev_node }))
                .into_owned()
        }
        _ => {
            eprintln!("Unsupported output format: {format}");
            String::new()
        }
    }
}

/// Lists a directory, one name per line. `slash` appends a slash to directories.
pub(super) fn list(node: &NodeExtern, slash: bool) -> String {
    let mut text = if node.dir { String::new() } else { format!("{}\n", node.key) };
    add(&mut text, &node.nodes, slash);
    text
}

fn add(text: &mut String, nodes: &[NodeExtern], slash: bool) {
    for node in nodes {
        text.push_str(&node.key);
        text.push_str(if node.dir && slash { "/\n" } else { "\n" });
        add(text, &node.nodes, slash);
    }
}
