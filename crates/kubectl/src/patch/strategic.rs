//! Creates strategic merge patches, with the same directives in the same order as upstream's `strategicpatch`.

use std::cmp::Ordering;

use apimachinery::patch::strategic_merge::go_print;
use ordered::StableSort;
use tree::{Map, Value, json};

use super::plan::{FieldPlan, Plan};
use crate::{Result, fail};

pub(super) const DIRECTIVE: &str = "$patch";
pub(super) const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_FROM_LIST: &str = "$deleteFromPrimitiveList";
const ELEMENT_ORDER: &str = "$setElementOrder";

/// Which differences go into a patch.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scope {
    Everything,
    /// New and changed values.
    Changes,
    Deletions,
}

impl Scope {
    fn has_changes(self) -> bool {
        self != Scope::Deletions
    }

    fn has_deletions(self) -> bool {
        self != Scope::Changes
    }
}

pub(super) fn diff(old: &Map, new: &Map, plan: Plan, scope: Scope) -> Result<Map> {
    let mut patch = Map::new();
    for (name, value) in new {
        let is_changed = match (old.get(name), value) {
            (Some(Value::Object(old)), Value::Object(new)) => {
                let field = plan.field(name);
                if !field.replaces_object {
                    let inner = diff_field(old, new, field, scope)?;
                    if !inner.is_empty() {
                        patch.insert(name.clone(), inner.into());
                    }
                }
                field.replaces_object
            }
            (Some(Value::Array(old)), Value::Array(new)) => {
                let field = plan.field(name);
                if field.merges_list {
                    diff_lists(old, new, field, scope)?.write(name, &mut patch);
                }
                !field.merges_list && old != new
            }
            (old, new) => old != Some(new),
        };
        if is_changed && scope.has_changes() {
            patch.insert(name.clone(), value.clone());
        }
    }
    if scope.has_deletions() {
        patch.extend(
            old.keys().filter(|name| !new.contains_key(name)).map(|name| (name.clone(), Value::Null)),
        );
    }
    Ok(patch)
}

/// Compares the values of a field, or two elements of it. A union also names the members that survive.
fn diff_field(old: &Map, new: &Map, field: FieldPlan, scope: Scope) -> Result<Map> {
    let mut patch = diff(old, new, field.inner, scope)?;
    let drops_member = || old.iter().any(|(name, value)| !value.is_null() && !new.contains_key(name));
    if field.retains_keys && (!patch.is_empty() || drops_member()) {
        let members: Vec<Value> =
            new.iter().filter(|(_, value)| !value.is_null()).map(|(name, _)| name.into()).collect();
        if !members.is_empty() {
            patch.insert(RETAIN_KEYS.into(), members.into());
        }
    }
    Ok(patch)
}

/// The parts of a patch for one list that merges.
#[derive(Default)]
struct ListPatch {
    elements: Vec<Value>,
    deleted_scalars: Vec<Value>,
    order: Vec<Value>,
}

impl ListPatch {
    fn write(self, name: &str, patch: &mut Map) {
        let parts = [
            (name.to_owned(), self.elements),
            (format!("{DELETE_FROM_LIST}/{name}"), self.deleted_scalars),
            (format!("{ELEMENT_ORDER}/{name}"), self.order),
        ];
        patch.extend(
            parts.into_iter().filter(|(_, list)| !list.is_empty()).map(|(key, list)| (key, list.into())),
        );
    }
}

fn diff_lists(old: &[Value], new: &[Value], field: FieldPlan, scope: Scope) -> Result<ListPatch> {
    let Some(first) = old.first() else {
        let elements = if scope.has_changes() { new.to_vec() } else { Vec::new() };
        return Ok(ListPatch { elements, ..ListPatch::default() });
    };
    if first.is_array() {
        fail!("lists of lists are not supported");
    }
    if old.iter().chain(new).any(|value| std::mem::discriminant(value) != std::mem::discriminant(first)) {
        fail!("list element types are not identical: [{} {}]", go_print(&old.into()), go_print(&new.into()));
    }
    if first.is_object() {
        diff_object_lists(old, new, field, scope)
    } else {
        Ok(diff_scalar_lists(old, new, scope))
    }
}

fn diff_scalar_lists(old: &[Value], new: &[Value], scope: Scope) -> ListPatch {
    let mut patch = ListPatch::default();
    for pair in pair_up(old, new, None) {
        match pair {
            (None, Some(added)) if scope.has_changes() => patch.elements.push(added.clone()),
            (Some(removed), None) if scope.has_deletions() => patch.deleted_scalars.push(removed.clone()),
            _ => {}
        }
    }
    patch.deleted_scalars.dedup();
    sort_like(&mut patch.elements, new, None);
    // Upstream compares with the sorted old list, so an unchanged list that is not sorted is "configured".
    let is_reordered = || !sorted_by_identity(old, None).into_iter().map(|(_, value)| value).eq(new);
    if !patch.deleted_scalars.is_empty() || (scope.has_changes() && is_reordered()) {
        patch.order = new.to_vec();
    }
    patch
}

fn diff_object_lists(old: &[Value], new: &[Value], field: FieldPlan, scope: Scope) -> Result<ListPatch> {
    let key = field.merge_key.unwrap_or_default();
    if let Some(element) = old.iter().chain(new).find(|element| element.get(key).is_none()) {
        fail!("map: {} does not contain declared merge key: {key}", go_print(element));
    }
    let key_only = |element: &Value| Map::from_iter([(key, element[key].clone())]);
    let mut patch = ListPatch::default();
    for pair in pair_up(old, new, Some(key)) {
        match pair {
            (Some(Value::Object(old)), Some(element @ Value::Object(new))) => {
                let mut changes = diff_field(old, new, field, scope)?;
                if !changes.is_empty() {
                    changes.extend(key_only(element));
                    patch.elements.push(changes.into());
                }
            }
            (None, Some(added)) if scope.has_changes() => patch.elements.push(added.clone()),
            (Some(removed), None) if scope.has_deletions() => {
                let mut directive = key_only(removed);
                directive.insert(DIRECTIVE.into(), json!("delete"));
                patch.elements.push(directive.into());
            }
            _ => {}
        }
    }
    sort_like(&mut patch.elements, new, Some(key));
    let is_reordered = !old.iter().map(|element| &element[key]).eq(new.iter().map(|element| &element[key]));
    if !patch.elements.is_empty() || (scope.has_changes() && is_reordered) {
        patch.order = new.iter().map(|element| key_only(element).into()).collect();
    }
    Ok(patch)
}

/// What identifies an element: the value of its merge key, or the element itself.
fn identity<'a>(element: &'a Value, key: Option<&str>) -> &'a Value {
    key.map_or(element, |key| &element[key])
}

/// Elements that share a key (a port for both TCP and UDP) come last to first, as upstream pairs them.
fn sorted_by_identity<'a>(list: &'a [Value], key: Option<&str>) -> Vec<(String, &'a Value)> {
    let mut sorted: Vec<_> =
        list.iter().rev().map(|element| (go_print(identity(element, key)), element)).collect();
    sorted.stable_sort_by(|a, b| a.0.cmp(&b.0));
    sorted
}

/// Pairs the old and new elements of the same identity, in the order of the identities.
fn pair_up<'a>(
    old: &'a [Value],
    new: &'a [Value],
    key: Option<&str>,
) -> impl Iterator<Item = (Option<&'a Value>, Option<&'a Value>)> {
    let mut old = sorted_by_identity(old, key).into_iter().peekable();
    let mut new = sorted_by_identity(new, key).into_iter().peekable();
    std::iter::from_fn(move || {
        let order = match (old.peek(), new.peek()) {
            (None, None) => return None,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(new)) => old.0.cmp(&new.0),
        };
        let (old, new) = (old.next_if(|_| order.is_le()), new.next_if(|_| order.is_ge()));
        Some((old.map(|(_, element)| element), new.map(|(_, element)| element)))
    })
}

/// Puts a patch's elements in the order of `order`, and its deletions last.
fn sort_like(elements: &mut [Value], order: &[Value], key: Option<&str>) {
    elements.stable_sort_by_cached_key(|element| {
        let place = || order.iter().position(|other| identity(other, key) == identity(element, key));
        if element[DIRECTIVE].as_str() == Some("delete") {
            usize::MAX
        } else {
            place().unwrap_or(order.len())
        }
    });
}

/// Adds a patch of changes to a patch of deletions. Both lead to the same object, so their directives agree.
pub(super) fn combine(deletions: &mut Map, changes: Map, plan: Plan) {
    for (name, change) in &changes {
        let field = plan.field(name);
        match (deletions.get_mut(name), change) {
            (Some(Value::Object(deletions)), Value::Object(changes)) if !field.replaces_object => {
                combine(deletions, changes.clone(), field.inner);
            }
            (Some(Value::Array(elements)), Value::Array(changed)) if field.merges_list => {
                let key = field.merge_key;
                for change in changed {
                    let same =
                        elements.iter_mut().find(|other| identity(other, key) == identity(change, key));
                    match (same, change) {
                        (Some(Value::Object(same)), Value::Object(change)) => {
                            combine(same, change.clone(), field.inner);
                        }
                        _ => elements.push(change.clone()),
                    }
                }
                let order = changes.get(&format!("{ELEMENT_ORDER}/{name}")).and_then(Value::as_array);
                sort_like(elements, order.unwrap_or(changed), key);
            }
            _ => deletions.extend(without_directives(change).map(|change| (name.clone(), change))),
        }
    }
}

/// Drops the objects in which a manifest itself says `$patch`.
fn without_directives(value: &Value) -> Option<Value> {
    Some(match value {
        Value::Object(fields) if fields.contains_key(DIRECTIVE) => return None,
        Value::Object(fields) => fields
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), without_directives(value)?)))
            .collect(),
        Value::Array(elements) => elements.iter().filter_map(without_directives).collect(),
        scalar => scalar.clone(),
    })
}
