//! Lists of `metav1.Condition`.

use api::meta::v1::Condition;

/// Adds or replaces a condition. Its transition time changes only with its status.
pub(crate) fn set(all: &mut Option<Vec<Condition>>, mut condition: Condition) {
    let all = all.get_or_insert_default();
    let Some(place) = all.iter_mut().find(|old| old.type_ == condition.type_) else {
        return all.push(condition);
    };
    if place.status == condition.status {
        condition.last_transition_time = place.last_transition_time.clone();
    }
    *place = condition;
}

pub(crate) fn find<'a>(all: &'a Option<Vec<Condition>>, kind: &str) -> Option<&'a Condition> {
    all.iter().flatten().find(|condition| condition.type_ == kind)
}

/// A condition's status.
pub(crate) fn status_text(holds: bool) -> String {
    if holds { "True" } else { "False" }.into()
}
