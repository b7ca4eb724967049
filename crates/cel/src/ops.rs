//! The operators: equality, ordering, arithmetic and membership.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use tree::Value as Json;

use crate::decl_type::{DeclType, Kind, ListType};
use crate::error::Error;
use crate::numbers;
use crate::value::{List, MAX_LIST_ITEMS, Map, Result, Text, Value, pass, take};
use crate::work::{self, CREATED_BYTES_PER_STEP, READ_BYTES_PER_STEP};

/// The maximum number of nested comparisons in one operation. Lists can contain the same list many times
/// over, so a short expression can build values that take forever to compare.
const COMPARISONS: u32 = 10_000_000;

/// # Errors
/// Values of Kubernetes' types, and declared data, cannot be compared with something else.
pub fn equal(one: &Value<'_>, other: &Value<'_>) -> Result<bool> {
    let mut left = COMPARISONS;
    equal_within(one, other, &mut left)
}

/// The steps for reading the strings of two values that are compared.
fn reading(one: &Value<'_>, other: &Value<'_>) -> usize {
    match (one, other) {
        (Value::String(_), Value::String(_)) | (Value::Bytes(_), Value::Bytes(_)) => {
            one.bulk().min(other.bulk()) / READ_BYTES_PER_STEP
        }
        (Value::String(_) | Value::Bytes(_), _) | (_, Value::String(_) | Value::Bytes(_)) => 0,
        _ => (one.bulk() + other.bulk()) / READ_BYTES_PER_STEP,
    }
}

fn equal_within(one: &Value<'_>, other: &Value<'_>, left: &mut u32) -> Result<bool> {
    take(left, 1 + reading(one, other))?;
    Ok(match (one, other) {
        (Value::Null, Value::Null) => true,
        (Value::Null, _) | (_, Value::Null) => false,
        (Value::Bool(one), Value::Bool(other)) => one == other,
        (Value::String(one), Value::String(other)) => **one == **other,
        (Value::Bytes(one), Value::Bytes(other)) => one == other,
        (Value::Duration(one), Value::Duration(other)) => one == other,
        (Value::Timestamp(one), Value::Timestamp(other)) => one.order() == other.order(),
        (Value::Type(one), Value::Type(other)) => one == other,
        (
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
            Value::Int(_) | Value::Uint(_) | Value::Double(_),
        ) => {
            !numbers::is_nan(one)
                && !numbers::is_nan(other)
                && numbers::compare(one, other) == Some(Ordering::Equal)
        }
        (Value::List(one), Value::List(other)) => lists_equal(one, other, left)?,
        (Value::Map(one), Value::Map(other)) => maps_equal(one, other, left)?,
        (Value::Optional(one), Value::Optional(other)) => match (one, other) {
            (Some(one), Some(other)) => equal_within(one, other, left)?,
            (one, other) => one.is_none() && other.is_none(),
        },
        (Value::Quantity(one), Value::Quantity(other)) => one == other,
        (Value::Url(one), Value::Url(other)) => one.to_string() == other.to_string(),
        (Value::Ip(one), Value::Ip(other)) => one == other,
        (Value::Cidr(one), Value::Cidr(other)) => one == other,
        (Value::Semver(one), Value::Semver(other)) => one.order(other) == Ordering::Equal,
        (Value::Format(one), Value::Format(other)) => one.name == other.name,
        (Value::Constructed(one), Value::Constructed(other)) => {
            if one.name != other.name || one.fields.len() != other.fields.len() {
                return Ok(false);
            }
            for ((name, value), (other_name, other_value)) in one.fields.iter().zip(&other.fields) {
                if name != other_name || !equal_within(value, other_value, left)? {
                    return Ok(false);
                }
            }
            true
        }
        (Value::Preserved(one), other) | (other, Value::Preserved(one)) => {
            other.to_json().is_ok_and(|other| **one == other)
        }
        (one, _) if refuses_others(one) => return Err(Error::no_such_overload()),
        _ => false,
    })
}

/// Whether comparing this value with another type is an error.
fn refuses_others(value: &Value<'_>) -> bool {
    match value {
        Value::Quantity(_)
        | Value::Url(_)
        | Value::Ip(_)
        | Value::Cidr(_)
        | Value::Semver(_)
        | Value::Format(_)
        | Value::Authz(_) => true,
        Value::List(list) => list.declared().is_some(),
        Value::Map(Map::Json { declared, .. }) => declared.is_some(),
        _ => false,
    }
}

fn list_type(declared: Option<&DeclType>) -> Option<&ListType> {
    match declared.map(|it| &it.kind) {
        Some(Kind::List { list_type, .. }) => Some(list_type),
        _ => None,
    }
}

fn lists_equal(one: &List<'_>, other: &List<'_>, left: &mut u32) -> Result<bool> {
    if one.len() != other.len() {
        return Ok(false);
    }
    match list_type(one.declared()) {
        Some(ListType::Set) => {
            let known: BTreeSet<_> =
                one.iter().map(|it| set_member(it).map(|it| it.key())).collect::<Result<_>>()?;
            let mut seen = BTreeSet::new();
            for item in other.iter() {
                let Some(member) = known.get(&set_member(item)?.key()) else { return Ok(false) };
                seen.insert(member);
            }
            Ok(seen.len() == known.len())
        }
        Some(ListType::Map(keys)) => {
            let mut known = std::collections::BTreeMap::new();
            for item in one.iter() {
                let item = item?;
                known.insert(map_key(&item, keys)?, item);
            }
            let mut seen = BTreeSet::new();
            for item in other.iter() {
                let item = item?;
                match known.get_key_value(&map_key(&item, keys)?) {
                    Some((key, mine)) if equal_within(mine, &item, left)? => drop(seen.insert(key)),
                    _ => return Ok(false),
                }
            }
            Ok(seen.len() == known.len())
        }
        _ => {
            let declared = one.declared().is_some();
            for (one, other) in one.iter().zip(other.iter()) {
                match equal_within(&one?, &other?, left) {
                    Ok(true) => {}
                    Ok(false) => return Ok(false),
                    Err(error) if declared || error.is_final() => return Err(error),
                    // As in cel-go, undeclared lists treat items that cannot be compared as equal.
                    Err(_) => {}
                }
            }
            Ok(true)
        }
    }
}

fn set_member(item: Result<Value<'_>>) -> Result<Value<'_>> {
    match item? {
        Value::List(_) | Value::Map(_) => {
            Err(Error::new("listSet operations are only supported on lists of scalar values"))
        }
        scalar => Ok(scalar),
    }
}

/// The key of an item of a list of the type `map`, as text.
fn map_key(item: &Value<'_>, keys: &[String]) -> Result<String> {
    let Value::Map(map) = item else {
        return Err(Error::new(
            "unexpected data format for element of array with x-kubernetes-list-type=map",
        ));
    };
    let mut text = String::new();
    for key in keys {
        work::spend(1 + key.len() / CREATED_BYTES_PER_STEP)?;
        let name = crate::escaping::escape(key);
        if let Some(value) = map.field(name.as_deref().unwrap_or(key))? {
            text.push_str(&serde_json::to_string(&value.to_json()?).unwrap_or_default());
        }
        text.push('\0');
    }
    Ok(text)
}

fn maps_equal(one: &Map<'_>, other: &Map<'_>, left: &mut u32) -> Result<bool> {
    if one.len() != other.len() {
        return Ok(false);
    }
    if let (Map::Json { object, declared: Some(_) }, Map::Json { object: others, declared: Some(_) }) =
        (one, other)
        && std::ptr::eq(*object, *others)
    {
        return Ok(true);
    }
    for key in one.keys() {
        match (one.find(&key)?, other.find(&key)?) {
            (Some(one), Some(other)) => {
                if !equal_within(&one, &other, left)? {
                    return Ok(false);
                }
            }
            (None, None) => {}
            _ => return Ok(false),
        }
    }
    // Undeclared fields are compared as raw JSON.
    if let (Map::Json { object, declared: Some(declared) }, Map::Json { object: others, .. }) = (one, other)
        && let Kind::Object(known) = &declared.kind
    {
        let unknown = object.iter().filter(|(name, _)| !known.properties.contains_key(name.as_str()));
        for (name, value) in unknown {
            take(left, name.as_str().len() / READ_BYTES_PER_STEP)?;
            pass(value, left)?;
            if others.get(name).is_some_and(|it: &Json| it != value) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// # Errors
/// Values that have no order between them.
pub fn compare(one: &Value<'_>, other: &Value<'_>) -> Result<Ordering> {
    work::count(reading(one, other));
    Ok(match (one, other) {
        (Value::Bool(one), Value::Bool(other)) => one.cmp(other),
        (Value::String(one), Value::String(other)) => (**one).cmp(&**other),
        (Value::Bytes(one), Value::Bytes(other)) => one.cmp(other),
        (Value::Duration(one), Value::Duration(other)) => one.cmp(other),
        (Value::Timestamp(one), Value::Timestamp(other)) => one.order().cmp(&other.order()),
        _ => {
            let order = numbers::compare(one, other).ok_or_else(Error::no_such_overload)?;
            if numbers::is_nan(one) || numbers::is_nan(other) {
                return Err(Error::new("NaN values cannot be ordered"));
            }
            order
        }
    })
}

/// # Errors
/// Overflow; values that cannot be added.
pub fn add<'a>(one: &Value<'a>, other: &Value<'a>) -> Result<Value<'a>> {
    match (one, other) {
        (Value::Int(one), Value::Int(other)) => numbers::int(one.checked_add(*other)),
        (Value::Uint(one), Value::Uint(other)) => numbers::uint(one.checked_add(*other)),
        (Value::Double(one), Value::Double(other)) => Ok(Value::Double(one + other)),
        (Value::String(one), Value::String(other)) => {
            let mut text = String::with_capacity(one.len() + other.len());
            text.push_str(one);
            text.push_str(other);
            Ok(Value::String(Text::Shared(text.into())))
        }
        (Value::Bytes(one), Value::Bytes(other)) => Ok(Value::Bytes([&**one, &**other].concat().into())),
        (Value::Duration(one), Value::Duration(other)) => {
            numbers::checked(one.checked_add(*other), "integer overflow").map(Value::Duration)
        }
        (Value::Timestamp(time), Value::Duration(nanos))
        | (Value::Duration(nanos), Value::Timestamp(time)) => time.plus(*nanos).map(Value::Timestamp),
        (Value::List(one), Value::List(other)) => concat(one, other),
        _ => Err(Error::no_such_overload()),
    }
}

/// Concatenates two lists. Set and map lists keep one item per key.
fn concat<'a>(one: &List<'a>, other: &List<'a>) -> Result<Value<'a>> {
    let declared = one.declared();
    if declared.is_none() {
        if one.is_empty() {
            return Ok(Value::List(other.clone()));
        }
        if other.is_empty() {
            return Ok(Value::List(one.clone()));
        }
        // Concatenation is charged almost nothing, so it must not copy.
        let length = one.len() + other.len();
        if length > MAX_LIST_ITEMS {
            return Err(Error::CostExceeded);
        }
        return Ok(Value::List(List::Joined { parts: Arc::new((one.clone(), other.clone())), length }));
    }
    let mut items = one.to_vec()?;
    match list_type(declared) {
        Some(ListType::Set) => {
            let mut known: BTreeSet<_> = items
                .iter()
                .map(|it| set_member(Ok(it.clone())).map(|it| it.key()))
                .collect::<Result<_>>()?;
            for item in other.iter() {
                let item = set_member(item)?;
                if known.insert(item.key()) {
                    items.push(item);
                }
            }
        }
        Some(ListType::Map(keys)) => {
            let mut places = std::collections::BTreeMap::new();
            for (place, item) in items.iter().enumerate() {
                places.insert(map_key(item, keys)?, place);
            }
            for item in other.iter() {
                let item = item?;
                match places.get(&map_key(&item, keys)?) {
                    Some(place) => items[*place] = item,
                    None => items.push(item),
                }
            }
        }
        _ => items.extend(other.to_vec()?),
    }
    Ok(Value::List(List::Owned { items: Arc::new(items), declared }))
}

/// # Errors
/// Overflow; values that cannot be subtracted.
pub fn subtract<'a>(one: &Value<'a>, other: &Value<'a>) -> Result<Value<'a>> {
    match (one, other) {
        (Value::Int(one), Value::Int(other)) => numbers::int(one.checked_sub(*other)),
        (Value::Uint(one), Value::Uint(other)) => numbers::uint(one.checked_sub(*other)),
        (Value::Double(one), Value::Double(other)) => Ok(Value::Double(one - other)),
        (Value::Duration(one), Value::Duration(other)) => {
            numbers::checked(one.checked_sub(*other), "integer overflow").map(Value::Duration)
        }
        (Value::Timestamp(time), Value::Duration(nanos)) => {
            let back = numbers::checked(nanos.checked_neg(), "integer overflow")?;
            time.plus(back).map(Value::Timestamp)
        }
        (Value::Timestamp(one), Value::Timestamp(other)) => one.since(*other).map(Value::Duration),
        _ => Err(Error::no_such_overload()),
    }
}

pub fn multiply<'a>(one: &Value<'a>, other: &Value<'a>) -> Result<Value<'a>> {
    match (one, other) {
        (Value::Int(one), Value::Int(other)) => numbers::int(one.checked_mul(*other)),
        (Value::Uint(one), Value::Uint(other)) => numbers::uint(one.checked_mul(*other)),
        (Value::Double(one), Value::Double(other)) => Ok(Value::Double(one * other)),
        _ => Err(Error::no_such_overload()),
    }
}

pub fn divide<'a>(one: &Value<'a>, other: &Value<'a>) -> Result<Value<'a>> {
    match (one, other) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => {
            Err(Error::new("division by zero"))
        }
        (Value::Int(one), Value::Int(other)) => numbers::int(one.checked_div(*other)),
        (Value::Uint(one), Value::Uint(other)) => numbers::uint(one.checked_div(*other)),
        (Value::Double(one), Value::Double(other)) => Ok(Value::Double(one / other)),
        _ => Err(Error::no_such_overload()),
    }
}

pub fn modulo<'a>(one: &Value<'a>, other: &Value<'a>) -> Result<Value<'a>> {
    match (one, other) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => {
            Err(Error::new("modulus by zero"))
        }
        (Value::Int(one), Value::Int(other)) => numbers::int(one.checked_rem(*other)),
        (Value::Uint(one), Value::Uint(other)) => numbers::uint(one.checked_rem(*other)),
        _ => Err(Error::no_such_overload()),
    }
}

pub fn negate<'a>(value: &Value<'a>) -> Result<Value<'a>> {
    match value {
        Value::Int(it) => numbers::int(it.checked_neg()),
        Value::Double(it) => Ok(Value::Double(-it)),
        Value::Duration(it) => numbers::checked(it.checked_neg(), "integer overflow").map(Value::Duration),
        _ => Err(Error::no_such_overload()),
    }
}

/// Whether a list holds a value, or a map a key.
pub fn contains(item: &Value<'_>, within: &Value<'_>) -> Result<bool> {
    match within {
        Value::List(list) => list_contains(list, item),
        Value::Map(map) => map.contains(item),
        _ => Err(Error::no_such_overload()),
    }
}

pub(crate) fn list_contains(list: &List<'_>, item: &Value<'_>) -> Result<bool> {
    let mut failed = None;
    for it in list.iter() {
        let it = it?;
        let same = match (&it, item) {
            // These need no more than the step already counted for the item.
            (Value::Int(one), Value::Int(other)) => Ok(one == other),
            (Value::String(one), Value::String(other)) if other.len() < READ_BYTES_PER_STEP => {
                Ok(**one == **other)
            }
            _ => equal(&it, item),
        };
        match same {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) if error.is_final() => return Err(error),
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    // Only declared data reports comparison errors.
    match failed {
        Some(error) if list.declared().is_some() => Err(error),
        _ => Ok(false),
    }
}
