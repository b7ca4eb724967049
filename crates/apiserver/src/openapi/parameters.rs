//! Parameters of operations. Names and types are upstream's, and the descriptions are our own.

use apimachinery::schema::{Shape, TypeId};
use ordered::StableSort;
use tree::{Map, Value, json};

/// Name, type and description.
type Parameter = (&'static str, &'static str, &'static str);

/// Every query parameter of the API's own operations, sorted by name.
const QUERY: &[Parameter] = &[
    (
        "allowWatchBookmarks",
        "boolean",
        "Whether a watch may send events of type BOOKMARK, which only report a newer resourceVersion. \
         The server decides when to send them.",
    ),
    (
        "continue",
        "string",
        "The token from the metadata of the previous page of a list, after which the response \
         continues. If the token has expired, the response is 410 with another token, which continues \
         from the newest state. Not for watches.",
    ),
    ("dryRun", "string", "\"All\": run every stage of the request, but store nothing."),
    (
        "fieldManager",
        "string",
        "The name of the manager that makes this change, at most 128 printable characters. Default: \
         the prefix of the User-Agent. Required for apply.",
    ),
    ("fieldSelector", "string", "Only objects whose fields match. Default: all."),
    (
        "fieldValidation",
        "string",
        "How to handle unknown and duplicate fields: \"Ignore\" drops them, \"Warn\" (the default) \
         drops them with a warning, \"Strict\" rejects the request and lists them all.",
    ),
    (
        "force",
        "boolean",
        "Whether an apply takes over the fields on which it conflicts with other managers. Only for apply.",
    ),
    (
        "gracePeriodSeconds",
        "integer",
        "Seconds before the object is deleted, not negative; 0 deletes it at once. The default \
         depends on the kind.",
    ),
    (
        "ignoreStoreReadErrorWithClusterBreakingPotential",
        "boolean",
        "Whether to delete an object that cannot be read from the store, without its finalizers and preconditions. It \
         needs the feature gate AllowUnsafeMalformedObjectDeletion.",
    ),
    ("labelSelector", "string", "Only objects whose labels match. Default: all."),
    (
        "limit",
        "integer",
        "The maximum number of objects in a list. If there are more, its metadata has a continue \
         token; pages fetched with it are from the same snapshot as the first.",
    ),
    (
        "orphanDependents",
        "boolean",
        "Deprecated: see propagationPolicy. Whether dependents outlive the object.",
    ),
    ("pretty", "string", "\"true\": JSON with indentation. Default: only for browsers, curl and wget."),
    (
        "propagationPolicy",
        "string",
        "What happens to dependents: \"Orphan\" keeps them, \"Background\" deletes them after the object, \"Foreground\" \
         before it. Not together with orphanDependents.",
    ),
    (
        "resourceVersion",
        "string",
        "Constrains the resource version that the request is served from; see \
         https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-versions.",
    ),
    (
        "resourceVersionMatch",
        "string",
        "How resourceVersion applies to a list: \"Exact\" or \"NotOlderThan\"; see \
         https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-versions.",
    ),
    (
        "sendInitialEvents",
        "boolean",
        "Whether a watch begins with events for the existing objects, followed by a bookmark with the \
         annotation k8s.io/initial-events-end. It needs resourceVersionMatch=NotOlderThan.",
    ),
    (
        "shardSelector",
        "string",
        "Only objects whose hash is in one of these ranges. It needs the feature gate \
         ShardedListAndWatch.",
    ),
    ("timeoutSeconds", "integer", "Timeout of a list or watch in seconds, regardless of activity."),
    (
        "watch",
        "boolean",
        "Stream changes as events, starting from resourceVersion, instead of returning a list.",
    ),
];

pub const GET: &[&str] = &["resourceVersion"];
pub const LIST: &[&str] = &[
    "allowWatchBookmarks",
    "continue",
    "fieldSelector",
    "labelSelector",
    "limit",
    "resourceVersion",
    "resourceVersionMatch",
    "sendInitialEvents",
    "shardSelector",
    "timeoutSeconds",
    "watch",
];
pub const WRITE: &[&str] = &["dryRun", "fieldManager", "fieldValidation"];
pub const PATCH: &[&str] = &["dryRun", "fieldManager", "fieldValidation", "force"];
pub const DELETE: &[&str] = &[
    "dryRun",
    "gracePeriodSeconds",
    "ignoreStoreReadErrorWithClusterBreakingPotential",
    "orphanDependents",
    "propagationPolicy",
];
pub const DELETE_COLLECTION: &[&str] = &[
    "continue",
    "dryRun",
    "fieldSelector",
    "gracePeriodSeconds",
    "ignoreStoreReadErrorWithClusterBreakingPotential",
    "labelSelector",
    "limit",
    "orphanDependents",
    "propagationPolicy",
    "resourceVersion",
    "resourceVersionMatch",
    "sendInitialEvents",
    "shardSelector",
    "timeoutSeconds",
];
pub const PRETTY: &[&str] = &["pretty"];

/// Descriptions of the fields of `PodExecOptions` and similar types, which are passed as query parameters.
const OPTIONS: &[(&str, &str)] = &[
    ("command", "The command and its arguments, one parameter each. It is not run in a shell."),
    ("container", "The container. Default: the only one, or the one that the pod's annotation names."),
    ("follow", "Follow the log as it is written."),
    ("insecureSkipTLSVerifyBackend", "Do not verify the kubelet's serving certificate."),
    ("limitBytes", "Stop after this many bytes, possibly within a line."),
    ("path", "The URL path to request from the proxied target."),
    ("ports", "The pod ports to forward. Required for WebSocket clients."),
    ("previous", "Return the log of the container's previous instance."),
    ("sinceSeconds", "Only lines from this many seconds ago or later. Not together with sinceTime."),
    ("stderr", "Whether to stream standard error."),
    ("stdin", "Whether to stream standard input."),
    ("stdout", "Whether to stream standard output."),
    ("stream", "\"All\" (the default), \"Stdout\" or \"Stderr\"; with tailLines only \"All\"."),
    ("tailLines", "The number of lines to return from the end of the log."),
    ("timestamps", "Whether each line begins with a timestamp."),
    ("tty", "Whether to allocate a terminal."),
];

fn one(name: &str, place: &str, kind: &str, about: Option<&str>) -> Value {
    let mut out = json!({"name": name, "in": place, "schema": {"type": kind, "uniqueItems": true}});
    if let Some(about) = about {
        out["description"] = about.into();
    }
    if place == "path" {
        out["required"] = true.into();
    }
    out
}

/// Query parameters by their names.
pub fn query(names: &[&str]) -> tree::List {
    let find = |name: &&str| {
        let at = QUERY.binary_search_by_key(name, |(n, ..)| n).ok()?;
        let (name, kind, about) = QUERY.get(at)?;
        Some(one(name, "query", kind, Some(about)))
    };
    names.iter().filter_map(find).collect()
}

/// A path parameter.
pub fn in_path(name: &str, about: &str) -> Value {
    one(name, "path", "string", Some(about))
}

/// The plain fields of an options type, as query parameters.
pub fn fields(options: TypeId) -> tree::List {
    let fields = api::schema()[options].fields.iter();
    let parameter = |field: &apimachinery::schema::Field| {
        let shape = match &field.shape {
            Shape::List(list) => &list.element,
            other => other,
        };
        let kind = match shape {
            Shape::String => "string",
            Shape::Bool => "boolean",
            Shape::Int32 | Shape::Int64 => "integer",
            _ => return None,
        };
        if matches!(&*field.name, "kind" | "apiVersion") {
            return None;
        }
        let at = OPTIONS.binary_search_by_key(&&*field.name, |(name, _)| name).ok();
        Some(one(&field.name, "query", kind, at.and_then(|at| OPTIONS.get(at)).map(|(_, about)| *about)))
    };
    fields.filter_map(parameter).collect()
}

/// Moves the parameters that all operations share to the path item, and sorts them.
pub fn hoist(item: &mut Map, mut common: tree::List) {
    let mut lists: Vec<tree::List> = Vec::new();
    for operation in item.values_mut() {
        let taken = operation.as_object_mut().and_then(|operation| operation.remove("parameters"));
        lists.push(match taken {
            Some(Value::Array(list)) => list,
            _ => tree::List::new(),
        });
    }
    let shared: tree::List = match lists.split_first() {
        Some((first, others)) => {
            first.iter().filter(|p| others.iter().all(|list| list.contains(p))).cloned().collect()
        }
        None => tree::List::new(),
    };
    for (operation, mut list) in item.values_mut().zip(lists) {
        list.retain(|parameter| !shared.contains(parameter));
        if !list.is_empty() {
            operation["parameters"] = list.into();
        }
    }
    common.extend(shared);
    common.stable_sort_by(|a, b| {
        let key = |p: &Value| (p["name"].as_str().map(str::to_owned), p["in"].as_str().map(str::to_owned));
        key(a).cmp(&key(b))
    });
    if !common.is_empty() {
        item.insert("parameters".into(), common.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables() {
        assert!(QUERY.is_sorted_by_key(|(name, ..)| *name));
        assert!(OPTIONS.is_sorted_by_key(|(name, _)| *name));
        for set in [GET, LIST, WRITE, PATCH, DELETE, DELETE_COLLECTION, PRETTY] {
            assert_eq!(query(set).len(), set.len());
        }
    }

    #[test]
    fn what_all_operations_take_is_declared_once() {
        let (a, b) = (json!({"name": "a", "in": "query"}), json!({"name": "b", "in": "query"}));
        let name = json!({"name": "aa", "in": "path"});
        let table = [
            (json!({"get": {"parameters": [b, a]}}), json!({"get": {}, "parameters": [a, name, b]})),
            (
                json!({"get": {"parameters": [a, b]}, "put": {"parameters": [b]}}),
                json!({"get": {"parameters": [a]}, "put": {}, "parameters": [name, b]}),
            ),
            (
                json!({"get": {}, "put": {"parameters": [b]}}),
                json!({"get": {}, "put": {"parameters": [b]}, "parameters": [name]}),
            ),
        ];
        for (mut item, expect) in table {
            hoist(item.as_object_mut().unwrap(), vec![name.clone()].into());
            assert_eq!(item, expect);
        }
    }
}
