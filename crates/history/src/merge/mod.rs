//! Reverts one change of an object that has changed again since: a three-way merge. Pure.
//!
//! **Invariant.** A field that the change did not touch keeps its live value. One that it did touch goes back only
//! if it still has the value that the change gave it; otherwise it is a conflict.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use apimachinery::codec::json;
use tree::{Map, Value};

use crate::diff::LAST_APPLIED;
use crate::schema::Schema;
use crate::{remove, remove_if_empty};

const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

/// A value before the change, after it, and today. `None` is an absent one.
type Versions<'a> = [Option<&'a Value>; 3];

/// `live` without the change from `before` to `after`.
///
/// # Errors
/// The paths of the fields that both this change and a later one have touched.
pub fn revert(schema: Schema<'_>, before: &Value, after: &Value, live: &Value) -> Result<Value, Vec<String>> {
    let states = [before, after, live];
    // Tools rewrite these with each change, so they would always conflict.
    let bare = states.map(|state| {
        let mut state = state.clone();
        remove(&mut state, "/metadata/annotations", &[LAST_APPLIED, CHANGE_CAUSE]);
        remove_if_empty(&mut state, "annotations");
        state
    });
    let mut object = merge(schema, &bare)?;
    for name in [LAST_APPLIED, CHANGE_CAUSE] {
        let [before, after, live] = states.map(|state| state["metadata"]["annotations"].get(name));
        let merged =
            if live == after { before.cloned() } else { merge_manifests(schema, [before, after, live]) };
        if let Some(value) = merged {
            object["metadata"]["annotations"][name] = value;
        }
    }
    Ok(object)
}

fn merge(schema: Schema<'_>, states: &[Value; 3]) -> Result<Value, Vec<String>> {
    let mut merge = Merge::default();
    let merged = merge.value(schema, "", states.each_ref().map(Some));
    if merge.conflicts.is_empty() { Ok(merged.unwrap_or_default()) } else { Err(merge.conflicts) }
}

/// kubectl's next apply removes the fields that its last manifest had, so the change leaves that manifest too.
/// Text that cannot be merged stays as it is.
fn merge_manifests(schema: Schema<'_>, texts: Versions<'_>) -> Option<Value> {
    let parse = |text: Option<&Value>| Some(json::parse(text?.as_str()?.as_bytes()).ok()?.0);
    if let [Some(before), Some(after), Some(live)] = texts.map(parse)
        && let Ok(merged) = merge(schema, &[before, after, live.clone()])
        && merged != live
    {
        return Some(format!("{merged}\n").into());
    }
    texts[2].cloned()
}

#[derive(Default)]
struct Merge {
    conflicts: Vec<String>,
}

impl Merge {
    fn value(&mut self, schema: Schema<'_>, path: &str, versions: Versions<'_>) -> Option<Value> {
        let [before, after, live] = versions;
        if before == after || live == before {
            return live.cloned();
        }
        if live == after {
            return before.cloned();
        }
        let all = |is_type: fn(&Value) -> bool| versions.into_iter().flatten().all(is_type);
        // A struct that one side removed cannot be put together from parts: it may be a union, such as a probe.
        let is_removed = before.is_some() && (after.is_none() || live.is_none());
        if all(Value::is_object) && (schema.is_map() || !is_removed) {
            let fields = self.object(schema, path, versions);
            return (!fields.is_empty() || (before.is_some() && live.is_some())).then(|| fields.into());
        }
        let lists =
            versions.map(|list| list.and_then(Value::as_array).map_or(&[][..], |list| list.as_slice()));
        if all(Value::is_array)
            && let Some(lists) = KeyedList::of_all(schema, lists)
        {
            let items = self.list(schema.item(), path, &lists);
            return (!items.is_empty() || (before.is_some() && live.is_some()))
                .then(|| Value::from_iter(items));
        }
        self.conflicts.push(path.to_owned());
        live.cloned()
    }

    fn object(&mut self, schema: Schema<'_>, path: &str, versions: Versions<'_>) -> Map {
        let objects = versions.into_iter().flatten().filter_map(Value::as_object);
        let names = ordered::btree_set(objects.flat_map(Map::keys).map(|name| name.as_str()));
        let field = |name: &str| {
            let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
            let merged = self.value(schema.field(name), &path, versions.map(|object| object?.get(name)));
            Some((name.to_owned(), merged?))
        };
        names.into_iter().filter_map(field).collect()
    }

    fn list(&mut self, schema: Schema<'_>, path: &str, lists: &[KeyedList<'_>; 3]) -> Vec<Value> {
        let [before, after, live] = lists;
        let mut merged = BTreeMap::new();
        for key in ordered::btree_set(lists.iter().flat_map(|list| &list.order)) {
            let path = format!("{path}[{key}]");
            let versions = lists.each_ref().map(|list| list.items.get(key).copied());
            let item = match versions {
                [Some(_), Some(_), Some(_)] => self.value(schema, &path, versions),
                // It may live on under another key, as a port does whose number has changed twice.
                [None, Some(_), None] => self.conflict(path),
                [before, after, live] if before == after || live == before => live.cloned(),
                [before, after, live] if live == after => before.cloned(),
                _ => self.conflict(path),
            };
            merged.extend(item.map(|item| (key, item)));
        }

        // The items that were always there take each other's places, if the change has moved them.
        let is_common = |key: &&String| lists.iter().all(|list| list.items.contains_key(*key));
        let [old_order, new_order, live_order] =
            [before, after, live].map(|list| Vec::from_iter(list.order.iter().filter(is_common)));
        if old_order != new_order && live_order != new_order && live_order != old_order {
            self.conflicts.push(format!("the order of {path}"));
        }
        let mut common = if live_order == new_order { old_order } else { live_order }.into_iter();

        // An item that comes back follows the one that it followed before.
        let (mut followers, mut previous) = (BTreeMap::<_, Vec<_>>::new(), None);
        for key in before.order.iter().filter(|key| merged.contains_key(key)) {
            match live.items.contains_key(key) {
                true => previous = Some(key),
                false => followers.entry(previous).or_default().push(key),
            }
        }
        let mut order = followers.remove(&None).unwrap_or_default();
        for key in &live.order {
            let key = if is_common(&key) { common.next().unwrap_or(key) } else { key };
            order.push(key);
            order.extend(followers.remove(&Some(key)).unwrap_or_default());
        }
        order.into_iter().filter_map(|key| merged.remove(key)).collect()
    }

    fn conflict(&mut self, path: String) -> Option<Value> {
        self.conflicts.push(path);
        None
    }
}

struct KeyedList<'a> {
    order: Vec<String>,
    items: BTreeMap<String, &'a Value>,
}

impl<'a> KeyedList<'a> {
    /// Items are identified by the schema's keys, else by `name` as in most CRDs that declare none, else by their
    /// whole value. `None` for a list that is one value, such as a command's arguments.
    fn of_all(schema: Schema<'_>, lists: [&'a [Value]; 3]) -> Option<[Self; 3]> {
        let keyed = |key: &dyn Fn(&Value) -> Option<String>| {
            let [before, after, live] = lists.map(|list| Self::new(list, key));
            Some([before?, after?, live?])
        };
        let keys = schema.list_keys();
        if !keys.is_empty() {
            return keyed(&|item| key_of(item, &keys));
        }
        keyed(&|item| key_of(item, &["name"]))
            .or_else(|| keyed(&|item| (schema.is_set() || item.is_object()).then(|| item.to_string())))
    }

    /// `None` unless each item has a key of its own.
    fn new(list: &'a [Value], key: &dyn Fn(&Value) -> Option<String>) -> Option<Self> {
        let order = list.iter().map(key).collect::<Option<Vec<_>>>()?;
        let items = ordered::btree_map(order.iter().cloned().zip(list));
        (items.len() == list.len()).then_some(Self { order, items })
    }
}

/// Such as `port=80,protocol="TCP"`.
fn key_of(item: &Value, keys: &[&str]) -> Option<String> {
    let parts = Vec::from_iter(keys.iter().filter_map(|name| Some(format!("{name}={}", item.get(*name)?))));
    (!parts.is_empty()).then(|| parts.join(","))
}
