//! Merges the aggregated discovery of several API servers (upstream's `peer_aggregated_handler.go`). Pure.

use std::collections::{BTreeMap, BTreeSet};

use ordered::CollectOrdered;
use tree::{List, Value};

/// Merges the groups of all servers, which are passed in name order.
pub(super) fn groups(servers: &[&[Value]]) -> List {
    united(servers, name_of_group, group)
}

pub(super) fn name_of_group(group: &Value) -> &str {
    text(&group["metadata"]["name"])
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map(List::as_slice).unwrap_or_default()
}

fn group(first: &mut Value, other: &Value) {
    let lists = [items(&first["versions"]), items(&other["versions"])];
    first["versions"] = united(&lists, |one| text(&one["version"]), version).into();
}

fn version(first: &mut Value, other: &Value) {
    let lists = [items(&first["resources"]), items(&other["resources"])];
    first["resources"] = united(&lists, |one| text(&one["resource"]), resource).into();
}

/// Merges the capabilities of two entries for a resource.
fn resource(first: &mut Value, other: &Value) {
    for (field, name) in [("verbs", None), ("subresources", Some("subresource"))] {
        let both = items(&first[field]).iter().chain(items(&other[field]));
        let by_name: BTreeMap<&str, &Value> =
            both.map(|one| (text(name.map_or(one, |name| &one[name])), one)).collect_map();
        let all: List = by_name.into_values().cloned().collect();
        if !all.is_empty() {
            first[field] = all.into();
        }
    }
}

/// The union by name. `add` merges two different entries with the same name.
fn united(lists: &[&[Value]], name: fn(&Value) -> &str, add: fn(&mut Value, &Value)) -> List {
    let mut by_name: BTreeMap<&str, Value> = BTreeMap::new();
    for one in lists.iter().copied().flatten() {
        let first = by_name.entry(name(one)).or_insert_with(|| one.clone());
        if *first != *one {
            add(first, one);
        }
    }
    let names: Vec<Vec<&str>> = lists.iter().map(|list| list.iter().map(name).collect()).collect();
    order(&names).into_iter().filter_map(|name| by_name.remove(name)).collect()
}

/// All names, in an order consistent with each list. Ties are broken alphabetically, and conflicting lists
/// give a fully alphabetical order. A list that contains all names is used unchanged.
fn order<'a>(lists: &[Vec<&'a str>]) -> Vec<&'a str> {
    let mut waits_for: BTreeMap<&str, usize> = lists.iter().flatten().map(|name| (*name, 0)).collect_map();
    if let Some(whole) = lists.iter().find(|list| ordered::btree_set(list.iter()).len() == waits_for.len()) {
        return whole.clone();
    }
    let mut followers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for pair in lists.iter().flat_map(|list| list.windows(2)) {
        followers.entry(pair[0]).or_default().push(pair[1]);
        *waits_for.entry(pair[1]).or_default() += 1;
    }
    let mut free: BTreeSet<&str> =
        waits_for.iter().filter(|(_, count)| **count == 0).map(|(name, _)| *name).collect_set();
    let mut ordered = Vec::new();
    while let Some(name) = free.pop_first() {
        ordered.push(name);
        for follower in followers.remove(name).unwrap_or_default() {
            let count = waits_for.entry(follower).or_default();
            *count -= 1;
            if *count == 0 {
                free.insert(follower);
            }
        }
    }
    if ordered.len() == waits_for.len() { ordered } else { waits_for.into_keys().collect() }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn orders() {
        for (lists, expect) in [
            ("c b a, a b", "c b a"),
            ("z c, b c", "b z c"),
            ("z y a, z m a", "z m y a"),
            ("b a d, a b c", "a b c d"),
        ] {
            let names: Vec<Vec<&str>> = lists.split(", ").map(|list| list.split(' ').collect()).collect();
            assert_eq!(order(&names).join(" "), expect, "{lists}");
        }
    }

    #[test]
    fn all_that_any_server_has() {
        let of = |name: &str, versions: Value| json!({"metadata": {"name": name}, "versions": versions});
        let v1 = |resources: Value| json!({"version": "v1", "resources": resources});
        let (beta, parts) = (json!({"version": "v1beta1"}), json!([{"subresource": "status"}]));
        let same = json!({"resource": "b", "verbs": ["list", "get"]});
        let one = [of("g", json!([v1(json!([{"resource": "a", "verbs": ["list"]}, same]))]))];
        let more =
            json!([{"resource": "a", "verbs": ["get"], "subresources": parts}, same, {"resource": "c"}]);
        let other = [of("h", json!([])), of("g", json!([v1(more), beta]))];
        let all = json!([{"resource": "a", "verbs": ["get", "list"], "subresources": parts}, same, {"resource": "c"}]);
        let expect = vec![of("h", json!([])), of("g", json!([v1(all), beta]))];
        assert_eq!(groups(&[&one[..], &other[..]]), expect);
    }
}
