//! Rules that upstream declares on a type's fields (`+k8s:required` and the like, KEP-5073), for the kinds that have no
//! others. Their words differ a little from those of the rules that are written by hand.

use apimachinery::field::{Error, ErrorList, Path};
use tree::Value;

use crate::check::{int, present, text};

/// A text that must be there, and of a format.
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

/// A number that, if it is there, is no less than this.
pub fn minimum(object: &Value, field: &str, least: i64, path: &Path<'_>, errors: &mut ErrorList) {
    if let Some(number) = int(object, field).filter(|number| *number < least) {
        errors.push(Error::invalid(
            &path.child(field),
            number,
            format!("must be greater than or equal to {least}"),
        ));
    }
}

/// The same for one that Go cannot tell from none if it is zero.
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

/// A field stays as it was made.
pub fn immutable(new: &Value, old: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    if !crate::meta::same(new, old) {
        errors.push(Error::invalid(path, Value::Null, "field is immutable"));
    }
}
