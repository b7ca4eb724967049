//! Maps the ownership of a workload's replicas to and from its `scale` subresource. The counterpart of
//! upstream's `managedfields.ScaleHandler` (KEP-555).

use tree::Value;

use super::entries::{Entry, Error, decode, encode};
use super::set::{FieldSet, PathElement};

const SCALE: &str = "autoscaling/v1";

/// The path of the replicas in a Scale, and in every built-in workload.
pub const REPLICAS: &[&str] = &["spec", "replicas"];

/// Returns the path of the replicas in a version of the workload: empty if it has no Scale, and `None` for an
/// unknown version.
pub type Place<'a, 'n> = &'a dyn Fn(&str) -> Option<Vec<&'n str>>;

fn owns(entry: &Entry, place: &[&str]) -> bool {
    entry.fields.has(&place.iter().map(|name| PathElement::Field((*name).into())).collect::<Vec<_>>())
}

/// The entries of a workload that own its replicas, as entries of its Scale.
///
/// # Errors
/// If the list cannot be read.
pub fn to_scale(parent: Option<&Value>, place: Place<'_, '_>) -> Result<Option<Value>, Error> {
    let mut entries = decode(parent)?;
    entries.retain(|entry| place(&entry.api_version).is_some_and(|place| owns(entry, &place)));
    for entry in &mut entries {
        entry.api_version = SCALE.to_owned();
        entry.fields = FieldSet::of_fields(&[REPLICAS]);
    }
    Ok(encode(entries))
}

/// The entries of a workload after a write of its Scale, whose entries now are `scale`. What the write did is
/// recorded in `api_version`, the workload's version in the request.
///
/// # Errors
/// If a list cannot be read.
pub fn to_parent(
    parent: Option<&Value>,
    place: Place<'_, '_>,
    scale: Option<&Value>,
    api_version: &str,
) -> Result<Option<Value>, Error> {
    let mut left = decode(scale)?;
    let mut entries = Vec::new();
    for mut entry in decode(parent)? {
        let Some(place) = place(&entry.api_version) else { continue };
        if owns(&entry, &place) {
            // Only an applier matches here. An updater has a different identity in each version, and gets the
            // replicas back below if it still owns them.
            match left.iter().position(|other| other.same_manager(&entry)) {
                Some(at) => drop(left.remove(at)),
                None => entry.fields.subtract(&FieldSet::of_fields(&[place.as_slice()])),
            }
        }
        if !entry.fields.is_empty() {
            entries.push(entry);
        }
    }
    let place = place(api_version).unwrap_or_default();
    for mut entry in left.into_iter().filter(|entry| owns(entry, REPLICAS)) {
        entry.api_version = api_version.to_owned();
        entry.fields = FieldSet::of_fields(&[place.as_slice()]);
        match entries.iter_mut().find(|known: &&mut Entry| known.same_manager(&entry)) {
            Some(same) => same.fields = std::mem::take(&mut same.fields).union(entry.fields),
            // Upstream looks for the time among the workload's entries, and finds none.
            None => entries.push(Entry { time: None, ..entry }),
        }
    }
    Ok(encode(entries))
}
