//! Fuzzes the steps after decoding: defaults, validation, table cells, pod security, quota. An input is an
//! object, in JSON on one line or in protobuf, and another version of it on a second line.

use apimachinery::codec::protobuf::envelope;
use apimachinery::codec::{json, normal_form, protobuf};
use apimachinery::field::ErrorList;
use apimachinery::schema::Resource;
use apiserver::conversion;
use jiff::Timestamp;
use kinds::pod_security::{Level, Standard, Version};
use kinds::quota::Object;
use kinds::strategy::WriteContext;
use tree::Value;

use super::{Kind, first_line};

pub fn run(bytes: &[u8]) {
    let (first, second) = first_line(bytes);
    let (kind, resource, new) = if envelope::is_envelope(bytes) {
        let Ok(opened) = envelope::unwrap(bytes) else { return };
        let kind = Kind::of(opened.api_version, opened.kind);
        let Ok(value) = protobuf::decode(api::schema(), kind.ty, opened.raw) else { return };
        (OwnedKind::of(&kind), resource(&kind), value)
    } else {
        let (api_version, name) = json::type_meta(first).unwrap_or_default();
        let kind = Kind::of(&api_version, &name);
        let Ok(decoded) = json::decode(api::schema(), kind.ty, first) else { return };
        (OwnedKind::of(&kind), resource(&kind), decoded.value)
    };
    let Some(new) = prepared(&kind, new) else { return };
    let old = json::decode(api::schema(), kind.ty, second).ok().map(|decoded| decoded.value);
    let old = old.and_then(|old| prepared(&kind, old)).unwrap_or_else(|| new.clone());
    written(&kind, resource, &new, &old);
    shown(&kind, &new);
    if let Some(resource) = resource {
        counted(resource, &new);
    }
}

struct OwnedKind {
    group: String,
    version: String,
    kind: String,
    ty: apimachinery::schema::TypeId,
}

impl OwnedKind {
    fn of(kind: &Kind<'_>) -> OwnedKind {
        let text = str::to_owned;
        OwnedKind { group: text(kind.group), version: text(kind.version), kind: text(kind.kind), ty: kind.ty }
    }
}

fn resource(kind: &Kind<'_>) -> Option<&'static Resource> {
    api::resources().by_kind(kind.group, kind.version, kind.kind)
}

/// The object with its defaults.
fn prepared(kind: &OwnedKind, mut value: Value) -> Option<Value> {
    conversion::agree(&kind.group, &kind.kind, &mut value);
    kinds::defaults::apply(kind.ty, &mut value);
    let mut again = value.clone();
    kinds::defaults::apply(kind.ty, &mut again);
    assert_eq!(again, value, "defaults twice");
    assert_normal(kind, &value, "defaults");
    Some(value)
}

/// Checks normal form. Validation compares values, so an absent field and `null` must not both occur for the
/// same state.
fn assert_normal(kind: &OwnedKind, value: &Value, after: &str) {
    let mut normal = value.clone();
    normal_form::normalize(api::schema(), kind.ty, &mut normal)
        .expect("what is filled in has the type of its field");
    assert_eq!(&normal, value, "normal form after the rules for {after}");
}

fn written(kind: &OwnedKind, resource: Option<&Resource>, new: &Value, old: &Value) {
    const NOW: &str = "2023-11-14T22:13:20Z";
    let strategy = kinds::strategy(&kind.group, &kind.kind);
    let mut created = new.clone();
    let gates = api::feature_gates::Gates::default();
    strategy.prepare(&mut created, WriteContext::create(&gates));
    (strategy.stamp_new)(&mut created, NOW);
    assert_normal(kind, &created, "a new object");
    let mut errors = ErrorList::new();
    strategy.check(&created, WriteContext::create(&gates), &mut errors);
    for error in errors {
        assert!(!error.to_string().is_empty());
    }
    let _ = (strategy.warnings)(&created, None, "");
    let _ = (strategy.name)(new["metadata"]["name"].as_str().unwrap_or_default(), false);
    let subresources = resource.into_iter().flat_map(|r| r.subresources.iter().map(|s| &*s.name));
    for subresource in std::iter::once("").chain(subresources) {
        let mut updated = new.clone();
        let write = WriteContext::update(old, subresource, &gates);
        strategy.prepare(&mut updated, write);
        (strategy.stamp)(&mut updated, old, subresource, NOW);
        assert_normal(kind, &updated, "an update");
        strategy.check(&updated, write, &mut ErrorList::new());
        let _ = (strategy.warnings)(&updated, Some(old), subresource);
    }
}

fn shown(kind: &OwnedKind, value: &Value) {
    let columns = kinds::columns(&kind.group, &kind.kind);
    let now = Timestamp::from_second(1_700_000_000).unwrap_or_default();
    let cells = (columns.cells)(value, now);
    // Upstream's rows of IPAddresses have one extra cell.
    assert!(cells.len() >= columns.definitions.len(), "a cell for each column");
    let _ = (columns.conditions)(value);
    if let Some(order) = columns.order {
        assert_eq!(order(value, value), std::cmp::Ordering::Equal);
    }
    for other in ["v1", "v1beta1", "v2"] {
        let mut converted = value.clone();
        let from = (&*kind.group, &*kind.version);
        conversion::convert(&mut converted, &kind.kind, from, (&kind.group, other));
    }
}

fn counted(resource: &Resource, value: &Value) {
    if &*resource.kind == "Pod" {
        for level in [Level::Baseline, Level::Restricted] {
            let standard = Standard { level, version: Version::Latest };
            let violations = kinds::pod_security::evaluate(standard, &value["metadata"], &value["spec"]);
            assert_eq!(violations.is_empty(), kinds::pod_security::reasons(&violations).is_empty());
        }
    }
    if let Ok(object) = Object::read(&resource.group, &resource.plural, value) {
        let _ = object.usage(Timestamp::UNIX_EPOCH);
    }
}
