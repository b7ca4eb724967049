//! Fuzzes server-side apply, and the managed fields that other writes record. An input is a line with the
//! live object (or none), followed by the configuration in YAML or JSON.

use apimachinery::codec::{json, normal_form, yaml};
use apimachinery::managed_fields::{ApplyOutput, Reset, Writer, decode, equal_but_for_times};
use apimachinery::schema::{Schema, Shape, TypeId};
use jiff::Timestamp;
use tree::{Map, Value};

use super::{Kind, first_line};
use crate::bounded;

/// Stored managed fields are never invalid or duplicated: of the duplicates that a client sends, a write
/// keeps the last.
fn can_be_stored(owners: &Value) -> bool {
    decode(Some(owners)).is_ok_and(|read| read.len() == owners.as_array().map_or(0, |all| all.len()))
}

pub fn run(bytes: &[u8]) {
    let (live, config) = first_line(bytes);
    let Ok((config, _)) = bounded(|| yaml::parse(config)) else { return };
    let (api_version, kind_name) = (text(&config, "apiVersion"), text(&config, "kind"));
    if api_version.is_empty() {
        return; // A request always has a version.
    }
    let kind = Kind::of(&api_version, &kind_name);
    let schema = api::schema();
    let live = match live.is_empty() {
        true => None,
        false => match json::decode(schema, kind.ty, live) {
            Ok(decoded) if can_be_stored(&decoded.value["metadata"]["managedFields"]) => Some(decoded.value),
            _ => return,
        },
    };

    let convert = |object: &Value, from: &str, to: &str| -> Option<(TypeId, Value)> {
        (from == to || to == api_version).then(|| (kind.ty, object.clone()))
    };
    let reset = Reset::of_fields(&[&["status"]]);
    let writer = |manager, now| Writer {
        schema,
        ty: kind.ty,
        api_version: &api_version,
        manager,
        subresource: "",
        now: Timestamp::from_second(now).unwrap_or_default(),
        reset: &reset,
        convert: &convert,
    };

    let _ = writer("first", 1).apply(live.as_ref(), &config, &kind_name, false);
    let applied = bounded(|| writer("first", 1).apply(live.as_ref(), &config, &kind_name, true));
    let Ok(applied) = applied else { return };
    // A cached earlier configuration does not change the result. The live object serves as a similar one.
    let earlier = live.clone().and_then(|mut earlier| {
        earlier.get_mut("metadata")?.as_object_mut()?.remove("managedFields");
        writer("first", 1).apply(None, &earlier, &kind_name, true).ok()?.configured
    });
    let after = writer("first", 1).apply_after(live.as_ref(), &config, &kind_name, true, earlier.as_ref());
    assert!(after.is_ok_and(|after| (&after.object, &after.managed) == (&applied.object, &applied.managed)));
    // Nor does a configuration that is known to add nothing.
    let after =
        writer("first", 1).apply_after(live.as_ref(), &config, &kind_name, true, applied.configured.as_ref());
    assert!(after.is_ok_and(|after| (&after.object, &after.managed) == (&applied.object, &applied.managed)));
    let Some(stored) = store(kind.ty, applied) else { return };

    // Applying the same again changes nothing.
    let again = writer("first", 2).apply(Some(&stored), &config, &kind_name, false);
    let again = again.expect("what was just applied has no conflicts");
    let again = store(kind.ty, again).expect("it fitted before");
    let is_same = equal_but_for_times(&again, &stored);
    assert!(
        is_same || has_null_key(schema, &Shape::Message(kind.ty), &config),
        "applied again:\n{again}\nand before:\n{stored}"
    );

    // Another writer owns the fields that it changes, and the list can be read back.
    let mut changed = stored.clone();
    changed["metadata"]["labels"]["fuzz"] = "x".into();
    let Ok(()) = normal_form::normalize(schema, kind.ty, &mut changed) else { return };
    writer("second", 3).update(Some(&stored), &mut changed);
    let owners = decode(changed["metadata"].get("managedFields")).expect("managed fields that were written");
    // On an object without managed fields, only an apply starts recording them.
    let is_tracked = stored["metadata"].get("managedFields").is_some();
    if is_tracked && changed["metadata"]["labels"] != stored["metadata"]["labels"] {
        assert!(owners.iter().any(|entry| entry.manager == "second"), "{changed}");
    }
    // A field that its only applier omits is removed.
    let mut nothing = Map::new();
    nothing.insert("apiVersion".into(), api_version.as_str().into());
    nothing.insert("kind".into(), kind_name.as_str().into());
    nothing.insert("metadata".into(), tree::json!({"name": config["metadata"]["name"]}));
    let _ = writer("first", 4).apply(Some(&changed), &Value::Object(nothing), &kind_name, true);
}

/// The object as it would be stored; `None` if it does not fit its type.
fn store(ty: TypeId, applied: ApplyOutput) -> Option<Value> {
    let ApplyOutput { mut object, managed, .. } = applied;
    let is_owned = managed.is_some();
    if let Some(managed) = managed {
        let metadata = object.as_object_mut()?.entry("metadata").or_insert_with(|| Value::Object(Map::new()));
        metadata.as_object_mut()?.insert("managedFields".into(), managed);
    }
    normal_form::normalize(api::schema(), ty, &mut object).ok()?;
    // Some types have no field for managed fields. None of them is stored.
    (is_owned == object["metadata"].get("managedFields").is_some()).then_some(object)
}

/// Whether any list element has a `null` key. It is stored under an empty key, so each apply adds it again,
/// as on upstream's server.
fn has_null_key(schema: &Schema, shape: &Shape, value: &Value) -> bool {
    match (shape, value) {
        (Shape::Message(ty), Value::Object(fields)) => fields.iter().any(|(name, value)| {
            schema[*ty].field(name).is_some_and(|field| has_null_key(schema, &field.shape, value))
        }),
        (Shape::Map(map), Value::Object(all)) => {
            all.values().any(|value| has_null_key(schema, &map.value, value))
        }
        (Shape::List(list), Value::Array(all)) => all.iter().any(|element| {
            list.keys.iter().any(|key| element.get(&**key).is_some_and(Value::is_null))
                || has_null_key(schema, &list.element, element)
        }),
        _ => false,
    }
}

fn text(value: &Value, key: &str) -> String {
    value[key].as_str().unwrap_or_default().to_owned()
}
