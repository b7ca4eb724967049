//! Declarative validation rules (`+k8s:required` and the like, KEP-5073). Where upstream enforces them,
//! their messages replace those of its hand-written validation.

use apimachinery::field::{Error, ErrorList, Path};
use tree::Value;

use crate::check::{int, present, text};

/// The messages of `+k8s:update`.
pub const SET: &str = "field cannot be set once created";
pub const CLEARED: &str = "field cannot be cleared once set";
pub const MODIFIED: &str = "field cannot be modified once set";

/// A required string with a format.
pub fn required(
    object: &Value,
    field: &str,
    format: fn(&str, &Path<'_>, &mut ErrorList),
    path: &Path<'_>,
    errors: &mut ErrorList,
) {
    match text(object, field) {
        "" => errors.push(Error::required(&path.child(field), "")),
        value => format(value, &path.child(field), errors),
    }
}

/// An optional number with a minimum.
pub fn minimum(object: &Value, field: &str, least: i64, path: &Path<'_>, errors: &mut ErrorList) {
    if let Some(number) = int(object, field).filter(|number| *number < least) {
        errors.push(Error::invalid(
            &path.child(field),
            number,
            format!("must be greater than or equal to {least}"),
        ));
    }
}

/// A required number with a minimum. Go cannot distinguish zero from unset.
pub fn required_minimum(object: &Value, field: &str, least: i64, path: &Path<'_>, errors: &mut ErrorList) {
    match int(object, field).unwrap_or(0) {
        0 => errors.push(Error::required(&path.child(field), "")),
        _ => minimum(object, field, least, path, errors),
    }
}

/// Exactly one of the members is there.
pub fn union(object: &Value, members: &[&str], path: &Path<'_>, errors: &mut ErrorList) {
    let given: Vec<&str> =
        members.iter().copied().filter(|member| present(object, member).is_some()).collect();
    let all = || format!("`{}`", members.join("`, `"));
    match given.len() {
        0 => errors.push(Error::invalid(path, "", format!("must specify one of: {}", all()))),
        1 => {}
        _ => {
            let given = format!("{{{}}}", given.join(", "));
            errors.push(Error::invalid(path, given, format!("must specify exactly one of: {}", all())));
        }
    }
}

/// An immutable field.
pub fn immutable(new: &Value, old: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    if !crate::meta::is_unchanged(new, old) {
        errors.push(Error::invalid(path, Value::Null, "field is immutable"));
    }
}
