//! Validation shared by claims, classes and slices: bounded lists, pool and attribute names, selectors,
//! configuration and taints.

use std::collections::{BTreeSet, HashSet};

use apimachinery::field::{Error, ErrorList, Path};
use apimachinery::labels::validate_label_name;
use apimachinery::names;
use tree::Value;

use super::selector::{self, SelectorError};
use crate::check::{entries, items, label, messages, present, subdomain, text};
use crate::meta::csi_driver_name;

/// The maximum size in bytes of a selector's expression, and of a configuration's parameters.
const MAX_EXPRESSION_BYTES: usize = 10 * 1024;
pub const MAX_PARAMETERS_BYTES: usize = 10 * 1024;
/// The maximum number of selectors in a request or class, and of configuration entries.
const MAX_SELECTORS: usize = 32;
/// The longest domain and the longest identifier of an attribute's or capacity's name.
const DOMAIN_MAX: usize = 63;
const IDENTIFIER_MAX: usize = 32;

pub type Check<'c> = &'c mut dyn FnMut(&Value, &Path<'_>, &mut ErrorList);

/// Validates the items. If there are too many, only that is reported.
pub fn list(list: &[Value], most: usize, path: &Path<'_>, errors: &mut ErrorList, check: Check<'_>) {
    if list.len() > most {
        errors.push(Error::too_many(path, list.len(), most));
        return;
    }
    for (index, item) in list.iter().enumerate() {
        check(item, &path.index(index), errors);
    }
}

/// Like [`list`], but also checks that the keys are unique.
pub fn set(
    all: &[Value],
    most: usize,
    key: fn(&Value) -> String,
    path: &Path<'_>,
    errors: &mut ErrorList,
    check: Check<'_>,
) {
    list(all, most, path, errors, check);
    if all.len() > most {
        return;
    }
    let mut seen = BTreeSet::new();
    for (index, item) in all.iter().enumerate() {
        let key = key(item);
        if seen.contains(&key) {
            errors.push(Error::duplicate(&path.index(index), key));
        } else {
            seen.insert(key);
        }
    }
}

pub fn by_name(item: &Value) -> String {
    text(item, "name").to_owned()
}

pub fn by_itself(item: &Value) -> String {
    item.as_str().unwrap_or_default().to_owned()
}

/// Validates a map's keys (reported on the map) and values (reported on the key).
pub fn map(
    object: &Value,
    field: &str,
    longest_key: usize,
    path: &Path<'_>,
    errors: &mut ErrorList,
    key_rule: fn(&str, &Path<'_>, &mut ErrorList),
    check: Check<'_>,
) {
    let path = path.child(field);
    for (key, value) in entries(object, field) {
        key_rule(key, &path, errors);
        check(value, &path.key(&shortened(key, longest_key.max(16))), errors);
    }
}

/// Shortens a string to `most` bytes by replacing its middle with dots.
fn shortened(text: &str, most: usize) -> String {
    if text.len() <= most {
        return text.to_owned();
    }
    let rest = most - 3;
    let head = text.floor_char_boundary(rest.div_ceil(2));
    let tail = text.ceil_char_boundary(text.len() - rest / 2);
    format!("{}...{}", &text[..head], &text[tail..])
}

/// Subdomains, with slashes between them.
pub fn pool_name(name: &str, path: &Path<'_>, errors: &mut ErrorList) {
    if name.is_empty() {
        errors.push(Error::required(path, ""));
        return;
    }
    if name.len() > names::SUBDOMAIN_MAX {
        errors.push(Error::too_long(path, names::SUBDOMAIN_MAX));
    }
    for part in name.split('/') {
        subdomain(part, path, errors);
    }
}

/// Validates an attribute or capacity name: `name` or `domain/name`.
pub fn qualified_name(name: &str, path: &Path<'_>, errors: &mut ErrorList) {
    match name.split('/').collect::<Vec<_>>().as_slice() {
        [name] => identifier(name, path, errors),
        [domain, name] => {
            match *domain {
                "" => errors.push(Error::invalid(path, "", "the domain must not be empty")),
                domain => csi_driver_name(domain, path, errors),
            }
            match *name {
                "" => errors.push(Error::invalid(path, "", "the name must not be empty")),
                name => identifier(name, path, errors),
            }
        }
        // Upstream accepts more than one slash.
        _ => {}
    }
}

pub const QUALIFIED_MAX: usize = DOMAIN_MAX + 1 + IDENTIFIER_MAX;

pub fn fully_qualified_name(name: &str, path: &Path<'_>, errors: &mut ErrorList) {
    qualified_name(name, path, errors);
    if !name.contains('/') {
        let why = "a fully qualified name must be a domain and a name separated by a slash";
        errors.push(Error::invalid(path, name, why));
    }
}

fn identifier(name: &str, path: &Path<'_>, errors: &mut ErrorList) {
    if name.len() > IDENTIFIER_MAX {
        errors.push(Error::too_long(path, IDENTIFIER_MAX));
    }
    messages(names::is_c_identifier(name), name, path, errors);
}

/// A UUID in lower case with its dashes.
pub fn uid(uid: &str, path: &Path<'_>, errors: &mut ErrorList) {
    let dashed = |text: &str| {
        text.len() == 36
            && text.bytes().enumerate().all(|(at, byte)| match at {
                8 | 13 | 18 | 23 => byte == b'-',
                _ => byte.is_ascii_hexdigit(),
            })
    };
    let fault = match uid.len() {
        36 => (!dashed(uid)).then(|| "invalid UUID format".to_owned()),
        45 => match uid.get(..9) {
            Some(prefix) if prefix.eq_ignore_ascii_case("urn:uuid:") => {
                (!uid.get(9..).is_some_and(dashed)).then(|| "invalid UUID format".to_owned())
            }
            prefix => Some(format!("invalid urn prefix: {:?}", prefix.unwrap_or_default())),
        },
        38 => match uid.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            Some(inner) => (!dashed(inner)).then(|| "invalid UUID format".to_owned()),
            None => Some("invalid bracketed UUID format".to_owned()),
        },
        32 => (!uid.bytes().all(|byte| byte.is_ascii_hexdigit())).then(|| "invalid UUID format".to_owned()),
        length => Some(format!("invalid UUID length: {length}")),
    };
    if let Some(fault) = fault {
        errors.push(Error::invalid(path, uid, format!("error validating uid: {fault}")));
    } else if uid.len() != 36 || uid.bytes().any(|byte| byte.is_ascii_uppercase()) {
        let why = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase \
                   hexadecimal characters";
        errors.push(Error::invalid(path, uid, why));
    }
}

/// The selectors of a request or a class.
pub fn selectors(object: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    list(
        items(object, "selectors"),
        MAX_SELECTORS,
        &path.child("selectors"),
        errors,
        &mut |selector, at, errors| {
            let at = at.child("cel");
            let Some(cel) = present(selector, "cel") else {
                errors.push(Error::required(&at, ""));
                return;
            };
            let (source, at) = (text(cel, "expression"), at.child("expression"));
            if source.len() > MAX_EXPRESSION_BYTES {
                errors.push(Error::too_long(&at, MAX_EXPRESSION_BYTES));
                return;
            }
            match selector::validation_error(source) {
                None => {}
                Some(SelectorError::Invalid(why)) => errors.push(Error::invalid(&at, source, why)),
                Some(SelectorError::TooComplex) => {
                    errors.push(Error::forbidden(&at, "too complex, exceeds cost limit"));
                }
            }
        },
    );
}

/// Validates opaque driver configuration. A `stored` value may exceed the current size limit.
pub fn configuration(config: &Value, stored: bool, path: &Path<'_>, errors: &mut ErrorList) {
    let path = path.child("opaque");
    let Some(opaque) = present(config, "opaque") else {
        errors.push(Error::required(&path, ""));
        return;
    };
    csi_driver_name(text(opaque, "driver"), &path.child("driver"), errors);
    raw(opaque, "parameters", stored, &path, errors);
}

/// Validates a raw JSON object.
pub fn raw(object: &Value, field: &str, stored: bool, path: &Path<'_>, errors: &mut ErrorList) {
    let path = path.child(field);
    match present(object, field) {
        None => errors.push(Error::required(&path, "")),
        Some(value) if !stored && value.to_string().len() > MAX_PARAMETERS_BYTES => {
            errors.push(Error::too_long(&path, MAX_PARAMETERS_BYTES));
        }
        Some(value) if !value.is_object() => {
            errors.push(Error::invalid(&path, "<value omitted>", "must be a valid JSON object"));
        }
        Some(_) => {}
    }
}

/// The valid effects of a device taint or toleration, in upstream's order.
pub const EFFECTS: [&str; 3] = ["NoExecute", "NoSchedule", "None"];

/// Validates a device taint. An unchanged effect is not checked.
pub fn taint(taint: &Value, old: Option<&Value>, path: &Path<'_>, errors: &mut ErrorList) {
    errors.extend(validate_label_name(text(taint, "key"), &path.child("key")));
    label_value(text(taint, "value"), &path.child("value"), errors);
    let effect = text(taint, "effect");
    if old.is_none_or(|old| text(old, "effect") != effect) {
        crate::check::one_of(effect, &EFFECTS, &path.child("effect"), errors);
    }
}

pub fn label_value(value: &str, path: &Path<'_>, errors: &mut ErrorList) {
    messages(names::is_label_value(value), value, path, errors);
}

/// Validates the conditions that a device must meet, or must not have, before a pod is bound.
pub fn binding_conditions(device: &Value, path: &Path<'_>, errors: &mut ErrorList) {
    const MAX_BINDING_CONDITIONS: usize = 4;
    let fields = ["bindingConditions", "bindingFailureConditions"];
    let of = |field: &str| items(device, field);
    for field in fields {
        list(of(field), MAX_BINDING_CONDITIONS, &path.child(field), errors, &mut |name, at, errors| {
            errors.extend(validate_label_name(name.as_str().unwrap_or_default(), at));
        });
    }
    let to_be_met: HashSet<&Value> = of("bindingConditions").iter().collect();
    for field in fields {
        let path = path.child(field);
        let mut seen = HashSet::new();
        for (index, name) in of(field).iter().enumerate() {
            if !seen.insert(name) {
                errors.push(Error::duplicate(&path.index(index), name.clone()));
            }
            if field == "bindingFailureConditions" && to_be_met.contains(name) {
                let why = "bindingFailureConditions must not overlap with bindingConditions";
                errors.push(Error::invalid(&path.index(index), name.clone(), why));
            }
        }
    }
    for (field, other) in [(fields[0], fields[1]), (fields[1], fields[0])] {
        if of(field).is_empty() && !of(other).is_empty() {
            let why = format!("{field} are required to use {other}");
            errors.push(Error::invalid(&path.child(field), Value::Null, why));
        }
    }
}

/// The name of a device, counter or request.
pub fn name(object: &Value, field: &str, path: &Path<'_>, errors: &mut ErrorList) {
    label(text(object, field), &path.child(field), errors);
}

/// Formats a list of field names for error messages.
pub fn quoted_fields(fields: &[&str]) -> String {
    let quoted: Vec<String> = fields.iter().map(|field| format!("`{field}`")).collect();
    format!("{{{}}}", quoted.join(", "))
}
