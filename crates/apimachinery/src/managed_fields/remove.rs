//! Prunes the fields that an applier no longer applies, unless another manager owns them.
//!
//! The rule is that of structured-merge-diff's `merge.Updater.prune`: a field is removed from the merged
//! object if the applier owned it before, and it or one of its ancestors no longer has an owner.

use tree::Value;

use super::plan::{Plan, Walk};
use super::set::{FieldSet, PathElement};
use crate::schema::{Schema, TypeId};

/// Removes from `object` the fields that are in `last` but not in `owned`, the union of all managers' sets
/// (including the applier's new one).
pub(super) fn prune(schema: &Schema, ty: TypeId, object: &mut Value, last: &FieldSet, owned: &FieldSet) {
    let walk = Walk { schema };
    walk.prune(Plan::Struct(&schema[ty]), object, last, Some(owned), AncestorState::default());
}

/// Removes the members of `set` and everything under them. A container that only loses its contents stays,
/// empty.
pub(super) fn remove(schema: &Schema, ty: TypeId, object: &mut Value, set: &FieldSet) {
    let walk = Walk { schema };
    walk.prune(Plan::Struct(&schema[ty]), object, set, None, AncestorState::default());
}

/// The set, plus every declared field that has a member under it.
pub(super) fn with_named(schema: &Schema, ty: TypeId, set: &FieldSet) -> FieldSet {
    let walk = Walk { schema };
    set.map_members(Some(Plan::Struct(&schema[ty])), &|plan, element| {
        let Some((inside, named)) = plan.and_then(|plan| walk.inside(plan, element)) else {
            return (None, false);
        };
        (Some(inside), named)
    })
}

/// The state inherited from a field's ancestors.
#[derive(Clone, Copy, Default)]
struct AncestorState {
    /// The applier owned this field or an ancestor.
    was_owned: bool,
    /// In addition, this field or one between it and that ancestor no longer has an owner.
    abandoned: bool,
}

impl<'a> Walk<'a> {
    fn prune(
        &self,
        plan: Plan<'a>,
        value: &mut Value,
        last: &FieldSet,
        owned: Option<&FieldSet>,
        above: AncestorState,
    ) {
        match (plan, value) {
            (Plan::Struct(_) | Plan::Map(_) | Plan::Free, Value::Object(map)) => {
                // Fields that the applier did not own stay, so only its set needs to be walked.
                for (element, below) in last.children() {
                    let PathElement::Field(name) = element else { continue };
                    let Some(value) = map.get_mut(&**name) else { continue };
                    let (plan, named) = self.plan_at(plan, name);
                    let was = below.member || (named && owned.is_some());
                    if !self.stays(plan, value, (element, was, named), below.children, owned, above) {
                        map.remove(&**name);
                    }
                }
            }
            (Plan::List(list), Value::Array(values)) => {
                let plan = self.plan(&list.element);
                values.retain_mut(|value| {
                    let Some(element) = self.element(list, value) else { return true };
                    let Some(below) = last.child(&element) else { return true };
                    self.stays(plan, value, (&element, below.member, false), below.children, owned, above)
                });
            }
            _ => {}
        }
    }

    /// Whether the value at an element stays. Its children may still be pruned.
    fn stays(
        &self,
        plan: Plan<'a>,
        value: &mut Value,
        (element, was, named): (&PathElement, bool, bool),
        last: &FieldSet,
        owned: Option<&FieldSet>,
        above: AncestorState,
    ) -> bool {
        let Some(owned) = owned else {
            if !was {
                self.prune(plan, value, last, None, above);
            }
            return !was;
        };
        let own = owned.child(element);
        let is_owned = own.is_some_and(|own| own.member || named);
        let counted = !named || self.has_members(plan, value);
        let was_owned = above.was_owned || was;
        let here =
            AncestorState { was_owned, abandoned: above.abandoned || (counted && was_owned && !is_owned) };
        if was && counted && here.abandoned {
            return false;
        }
        if !last.is_empty() {
            static NOTHING: FieldSet = FieldSet::new();
            self.prune(plan, value, last, Some(own.map_or(&NOTHING, |own| own.children)), here);
        }
        let is_emptied = named && matches!(plan, Plan::List(_)) && !self.has_members(plan, value);
        !(was && counted && is_emptied)
    }

    /// Whether the field set of a declared field's value has any member. An empty associative list has none,
    /// nor has a struct of only such lists. A value without members is never pruned.
    fn has_members(&self, plan: Plan<'a>, value: &Value) -> bool {
        match (plan, value) {
            (Plan::List(_), Value::Array(values)) => !values.is_empty(),
            (Plan::Struct(_), Value::Object(map)) if !map.is_empty() => map.iter().any(|(name, value)| {
                let (plan, named) = self.plan_at(plan, name);
                !named || self.has_members(plan, value)
            }),
            _ => true,
        }
    }
}
