//! Wraps `kinds::strategy` with the preparation steps that all kinds share, and resolves field selectors.

use std::{borrow::Cow, collections::BTreeMap};

use apimachinery::{fields::Selector, schema::Resource, status::Status};
use kinds::strategy::{GarbageCollection, Strategy, WriteContext};
use ordered::CollectOrdered;
use tree::{Text, Value, json};

use crate::{conversion, crd, meta};
use api::feature_gates::Gates;

/// The strategy of a resource's kind.
pub fn of(resource: &Resource) -> &'static Strategy {
    const CUSTOM: Strategy = Strategy {
        qualified_finalizers: false,
        generation: true,
        allow_unconditional_update: false,
        prepare_for_update: |new, old, subresource| {
            if subresource == "status" {
                keep_metadata(new, old);
            }
        },
        ..kinds::strategy::GENERIC
    };
    if crd::of(resource).is_some() {
        return &CUSTOM;
    }
    kinds::strategy::of_version(&resource.group, &resource.version, &resource.kind)
}

/// Restores the old metadata, except for the managed fields.
fn keep_metadata(new: &mut Value, old: &Value) {
    let owners = meta::of(new).remove("managedFields");
    copy(new, old, "metadata");
    meta::set(new, "managedFields", owners);
}

/// Applies a built-in kind's defaults, including those that depend on a feature gate.
pub(crate) fn apply_defaults(resource: &Resource, gates: &Gates, object: &mut Value) {
    kinds::defaults::apply(resource.object, object);
    (of(resource).default_gated)(object, gates);
}

/// Converts an object to the version that its strategy is written for.
pub(crate) fn for_rules<'a>(resource: &Resource, object: &'a Value) -> Cow<'a, Value> {
    let (group, version) = (&*resource.group, &*resource.version);
    let Some(to) = conversion::rules_version(group, version) else { return Cow::Borrowed(object) };
    let mut converted = object.clone();
    conversion::convert(&mut converted, &resource.kind, (group, version), (group, to));
    Cow::Owned(converted)
}

/// Runs `change` on the object in that version, and converts it back.
fn by_rules(resource: &Resource, object: &mut Value, change: impl FnOnce(&mut Value)) {
    let (group, version) = (&*resource.group, &*resource.version);
    let Some(to) = conversion::rules_version(group, version) else { return change(object) };
    conversion::convert(object, &resource.kind, (group, version), (group, to));
    change(object);
    conversion::convert(object, &resource.kind, (group, to), (group, version));
}

/// Prepares a new object for validation: clears the status, sets generation 1, and runs the kind's own step.
/// `now` is the time of the write, in RFC 3339.
pub fn prepare_for_create(
    resource: &Resource,
    gates: &Gates,
    object: &mut Value,
    now: &str,
) -> Result<(), Status> {
    let strategy = of(resource);
    if resource.subresource("status").is_some() && !strategy.keep_status_on_create {
        reset_status(resource, object)?;
    }
    if strategy.generation {
        meta::set(object, "generation", Some(json!(1)));
    }
    by_rules(resource, object, |object| {
        strategy.prepare(object, WriteContext::create(gates));
        (strategy.stamp_new)(object, now);
    });
    Ok(())
}

/// Resets the status to the zero value of its type.
fn reset_status(resource: &Resource, object: &mut Value) -> Result<(), Status> {
    if object.as_object_mut().and_then(|fields| fields.remove("status")).is_none() {
        return Ok(());
    }
    if crd::of(resource).is_some() {
        return Ok(());
    }
    let mut probe = json!({});
    crate::store_format::codec::normalize(resource.object, &mut probe).map_err(Status::internal)?;
    kinds::defaults::apply(resource.object, &mut probe);
    if let Some(status) = probe.get_mut("status") {
        object["status"] = status.take();
    }
    Ok(())
}

/// Prepares an update for validation: restores the spec or status that this endpoint does not write, and
/// bumps the generation. `now` is the time of the write, in RFC 3339.
pub fn prepare_for_update(
    (resource, subresource): (&Resource, &str),
    gates: &Gates,
    new: &mut Value,
    old: &Value,
    now: &str,
) {
    let strategy = of(resource);
    let has_status = resource.subresource("status").is_some();
    match subresource {
        "" | "scale" | "finalize" if has_status => copy(new, old, "status"),
        "status" | "approval" => {
            // Only the status changes, and the metadata that the kind does not reset.
            let status = new["status"].take();
            let metadata = new["metadata"].take();
            *new = old.clone();
            new["metadata"] = metadata;
            match status {
                Value::Null => drop(new.as_object_mut().map(|o| o.remove("status"))),
                status => new["status"] = status,
            }
        }
        _ => {}
    }
    let before = for_rules(resource, old);
    by_rules(resource, new, |new| {
        strategy.prepare(new, WriteContext::update(&before, subresource, gates));
        (strategy.stamp)(new, &before, subresource, now);
    });
    // The labels of a Job or ReplicationController default to those of its pods. Defaulting saw only the
    // request's spec, so run it again.
    if subresource == "status" && new["metadata"]["labels"].is_null() && !old["metadata"]["labels"].is_null()
    {
        kinds::defaults::apply(resource.object, new);
    }
    // Without a status subresource, the status is an ordinary field.
    if strategy.generation && (changed(new, old) || !has_status && new["status"] != old["status"]) {
        let generation = old["metadata"]["generation"].as_i64().unwrap_or(0);
        meta::set(new, "generation", Some(json!(generation + 1)));
    }
}

fn copy(new: &mut Value, old: &Value, field: &str) {
    match old.get(field) {
        Some(value) => new[field] = value.clone(),
        None => drop(new.as_object_mut().map(|o| o.remove(field))),
    }
}

/// Whether anything outside metadata and status differs.
fn changed(new: &Value, old: &Value) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else { return false };
    let counts = |key: &&Text| !matches!(key.as_str(), "metadata" | "status" | "kind" | "apiVersion");
    new.keys().filter(counts).count() != old.keys().filter(counts).count()
        || new.iter().filter(|(key, _)| counts(key)).any(|(key, value)| old.get(key) != Some(value))
}

pub fn allow_create_on_update(resource: &Resource) -> bool {
    of(resource).allow_create_on_update
}

pub fn allow_unconditional_update(resource: &Resource) -> bool {
    of(resource).allow_unconditional_update
}

pub fn garbage_collection(resource: &Resource) -> GarbageCollection {
    of(resource).garbage_collection
}

pub fn returns_deleted(resource: &Resource) -> bool {
    of(resource).returns_deleted
}

/// The values that field selectors see.
pub fn selectable_fields(resource: &Resource, object: &Value) -> BTreeMap<String, String> {
    let mut fields: BTreeMap<String, String> = of(resource)
        .selectable
        .iter()
        .map(|(field, pointers, absent)| {
            let text = pointers.split('|').find_map(|pointer| match object.pointer(pointer)? {
                Value::Null => None,
                Value::String(text) => (!text.is_empty()).then(|| text.to_string()),
                other => Some(other.to_string()),
            });
            ((*field).to_owned(), text.unwrap_or_else(|| (*absent).to_owned()))
        })
        .collect_map();
    for (field, path) in crd::of(resource).iter().flat_map(|custom| &custom.compiled().selectable) {
        let text = match path.find(object).first() {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.to_string(),
            Some(other) => other.to_string(),
        };
        fields.insert(field.to_string(), text);
    }
    fields.insert("metadata.name".into(), meta::name(object).into());
    if resource.namespaced {
        fields.insert("metadata.namespace".into(), meta::namespace(object).into());
    }
    fields
}

/// The JSON pointer of a built-in kind's selectable field, if it has just one and is empty when absent.
pub fn text_pointer(resource: &Resource, field: &str) -> Option<&'static str> {
    let (_, pointer, absent) = of(resource).selectable.iter().find(|(name, ..)| *name == field)?;
    (absent.is_empty() && !pointer.contains('|')).then_some(pointer)
}

/// The JSON pointers that [`selectable_fields`] reads in a built-in object.
pub fn selectable_pointers(resource: &Resource) -> impl Iterator<Item = &'static str> {
    let own = of(resource).selectable.iter().flat_map(|(_, pointers, _)| pointers.split('|'));
    own.chain(["/metadata/name", "/metadata/namespace"])
}

/// Resolves the aliases in a field selector to the names of [`selectable_fields`].
///
/// # Errors
/// 400 for a field that the kind does not support.
pub fn resolve_fields(resource: &Resource, selector: Selector) -> Result<Selector, Status> {
    check_fields(resource, &selector)?;
    selector.transform(|field, value| Ok((alias(resource, &field).map_or(field, str::to_owned), value)))
}

fn alias(resource: &Resource, field: &str) -> Option<&'static str> {
    of(resource).field_aliases.iter().find(|(name, _)| *name == field).map(|(_, meant)| *meant)
}

fn check_fields(resource: &Resource, selector: &Selector) -> Result<(), Status> {
    let selectable = of(resource).selectable;
    let own = crd::of(resource).map(|custom| custom.compiled().selectable.as_slice()).unwrap_or_default();
    for term in selector.terms() {
        let known = match &*term.field {
            "metadata.name" => true,
            // Cluster-scoped kinds that list their fields do not support this one.
            "metadata.namespace" => {
                resource.namespaced || selectable.is_empty() && crd::of(resource).is_none()
            }
            field => {
                selectable.iter().any(|(name, ..)| *name == field)
                    || alias(resource, field).is_some()
                    || own.iter().any(|(name, _)| **name == *field)
            }
        };
        if !known {
            return Err(Status::bad_request(if !own.is_empty() || crd::of(resource).is_some() {
                format!("field label not supported: {}", term.field)
            } else if selectable.is_empty() {
                format!(
                    "{:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
                    term.field
                )
            } else {
                of(resource)
                    .unknown_field
                    .replace("{}", &term.field)
                    .replace("{:?}", &format!("{:?}", term.field))
            }));
        }
    }
    Ok(())
}
