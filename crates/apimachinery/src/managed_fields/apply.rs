//! Server-side apply: a manager owns exactly the fields of the configuration that it applies.
//!
//! The steps are in upstream's order (`managedfields/internal`, structured-merge-diff's
//! `merge.Updater.Apply`). The configuration is merged into the object, fields that the manager no longer
//! applies are pruned, and changes to other managers' fields are conflicts.

use tree::{Text, Value};

use super::check::faults;
use super::compare::{compare, set_of};
use super::configuration_fields::{ConfigurationFields, fields_of};
use super::conflict::{Conflict, conflicts, status};
use super::entries::{Entry, Operation};
use super::merge::{MergeResult, merge};
use super::recorded_fields::same_set;
use super::remove::{prune, remove, with_named};
use super::set::FieldSet;
use super::slot::{Slot, into_values};
use super::update::{VersionDiffs, into_list};
use super::{Reset, UNOWNED, Writer, equal_but_for_owners, last_applied, take_managed};
use crate::gvk;
use crate::status::Status;

/// The manager of all fields that existed before the object's fields were tracked.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// The result of an apply.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyOutput {
    /// The object without its `managedFields`. Values from the configuration are copied as written, so the
    /// object may not be in normal form, and is not defaulted.
    pub object: Value,
    /// The new `managedFields`; `None` if no field has an owner.
    pub managed: Option<Value>,
    /// Whether anything but ownership changed.
    pub changed: bool,
    /// The object is known to be in normal form.
    pub normal: bool,
    /// For [`Writer::apply_after`].
    pub configured: Option<ConfigurationFields>,
}

/// Why an apply failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// 400
    #[error("{0}")]
    BadRequest(String),
    /// 409: other managers own fields that the apply would change.
    #[error("{} conflicts", .0.len())]
    Conflicts(Vec<Conflict>),
    /// 500 without a reason, which is upstream's response to a configuration that does not match the type.
    #[error("{0}")]
    Other(String),
}

impl ApplyError {
    /// The response to the request.
    pub fn to_status(&self) -> Status {
        match self {
            ApplyError::BadRequest(message) => Status::bad_request(message.as_str()),
            ApplyError::Conflicts(conflicts) => status(conflicts),
            ApplyError::Other(message) => Status::failure(500, "", message.as_str()),
        }
    }
}

/// The fields that this manager owned after its previous apply.
struct PreviousApply {
    fields: FieldSet,
    api_version: String,
}

impl Writer<'_> {
    /// Applies `config`, a configuration of this `kind` as the client sent it, to `live`, which is in normal
    /// form (`None` if the object does not exist yet).
    ///
    /// With `force`, conflicting fields are taken from their owners.
    pub fn apply(
        &self,
        live: Option<&Value>,
        config: &Value,
        kind: &str,
        force: bool,
    ) -> Result<ApplyOutput, ApplyError> {
        self.apply_after(live, config, kind, force, None)
    }

    /// A faster [`Writer::apply`] for a configuration with the same fields as an `earlier` one under the same
    /// schema.
    pub fn apply_after(
        &self,
        live: Option<&Value>,
        config: &Value,
        kind: &str,
        force: bool,
        earlier: Option<&ConfigurationFields>,
    ) -> Result<ApplyOutput, ApplyError> {
        self.check(config, kind)?;
        let mut object = live.cloned().unwrap_or_else(|| Value::Object(Default::default()));
        let entries = into_list(take_managed(&mut object).unwrap_or_default());
        super::entries::check(&entries)
            .map_err(|why| ApplyError::Other(format!("failed to decode managed fields: {why}")))?;
        let entries = match entries.is_empty() && live.is_some() {
            true => Writer { manager: BEFORE_FIRST_APPLY, ..*self }.record(None, &object, entries),
            false => entries,
        };
        let mut slots: Vec<Slot> = entries.into_iter().map(Slot::new).collect();
        let at = slots
            .iter()
            .position(|slot| slot.is_of(self.manager, Operation::Apply, self.api_version, self.subresource));
        let before = at.map(|at| slots.remove(at));
        let fields = self.fields_of(config, earlier, before.as_ref());
        if fields.is_none() {
            self.check_type(config)?;
        }

        let contained = earlier.map_or(&[][..], |earlier| &earlier.contained);
        let MergeResult { changed, mut normal, contained } =
            merge(self.schema, self.ty, &mut object, config, contained);
        let configured =
            fields.clone().map(|fields| ConfigurationFields::new(self, config, fields, contained));
        let mut changed = changed || live.is_none();
        normal &= live.is_some();
        let entry = |fields, time| Entry {
            manager: self.manager.to_owned(),
            operation: Operation::Apply,
            api_version: self.api_version.to_owned(),
            subresource: self.subresource.to_owned(),
            time,
            fields,
        };
        // There is almost never anything to prune: the manager is new, or applies the same fields as last
        // time.
        let mut entry = match (before, fields) {
            (None, Some(fields)) => Slot::of(&entry(FieldSet::new(), None)).recording(fields),
            (Some(slot), Some(fields))
                if slot.text("apiVersion") == self.api_version && same_set(slot.recorded(), &fields) =>
            {
                slot
            }
            (mut before, _) => {
                let mut mine = set_of(self.schema, self.ty, config);
                self.reset.filter(&mut mine);
                let last = before.as_mut().and_then(|slot| self.last(slot, &mine));
                if let Some(last) = last {
                    self.take_back(&mut object, last, &mine, &mut slots);
                    normal = false;
                    changed = live.is_none_or(|live| !equal_but_for_owners(live, &object));
                }
                mine.subtract(&UNOWNED);
                // A write that changes nothing keeps the entry's time, or lack of one.
                Slot::of(&entry(mine, before.and_then(|slot| slot.text("time").parse().ok())))
            }
        };
        match live {
            Some(live) if changed => self.settle(live, &object, &mut slots, force)?,
            _ => slots.retain(|slot| self.ty_of(slot.text("apiVersion")).is_some()),
        }
        if changed {
            entry.set_time(self.now);
        }
        if !entry.is_empty() {
            slots.push(entry);
        }
        if self.manager == last_applied::MANAGER && last_applied::of(&object).is_some() {
            last_applied::set(&mut object, config);
        }
        let entries = into_values(slots);
        let managed = (!entries.is_empty()).then_some(Value::Array(entries));
        Ok(ApplyOutput { object, managed, changed, normal: normal || !changed, configured })
    }

    /// The checks on a configuration that do not depend on the live object.
    fn check(&self, config: &Value, kind: &str) -> Result<(), ApplyError> {
        let text = |key: &str| config[key].as_str().unwrap_or_default();
        if text("apiVersion") != self.api_version || text("kind") != kind {
            let named = named(text("apiVersion"), text("kind"));
            return Err(ApplyError::BadRequest(format!("invalid object type: {named}")));
        }
        if config["metadata"]["managedFields"].is_array() {
            return Err(ApplyError::BadRequest("metadata.managedFields must be nil".into()));
        }
        Ok(())
    }

    /// Checks that the configuration matches the type.
    fn check_type(&self, config: &Value) -> Result<(), ApplyError> {
        match faults(self.schema, self.ty, config, false) {
            None => Ok(()),
            Some(why) => Err(ApplyError::Other(format!(
                "failed to create typed patch object ({}): {why}",
                describe(config)
            ))),
        }
    }

    /// The FieldsV1 that a configuration owns. `None` if it might not match the type, or a field set is
    /// needed to compute them.
    fn fields_of(
        &self,
        config: &Value,
        earlier: Option<&ConfigurationFields>,
        before: Option<&Slot>,
    ) -> Option<Text> {
        let Reset::Fields(reset) = self.reset else { return None };
        let text = match earlier.filter(|earlier| earlier.is_like(self, config)) {
            Some(earlier) => earlier.fields.clone(),
            None => {
                let room = before.map_or(1024, |slot| slot.recorded().len() + 256);
                let text = fields_of(self.schema, self.ty, config, [reset, &UNOWNED], room)?;
                before.and_then(|slot| slot.shared(&text)).unwrap_or_else(|| text.into())
            }
        };
        if cfg!(debug_assertions) {
            let mut set = set_of(self.schema, self.ty, config);
            self.reset.filter(&mut set);
            set.subtract(&UNOWNED);
            assert_eq!((&*text, self.check_type(config)), (&*set.to_text(), Ok(())));
        }
        Some(text)
    }

    /// The previously applied fields, if some of them are no longer applied.
    fn last(&self, slot: &mut Slot, mine: &FieldSet) -> Option<PreviousApply> {
        let api_version = slot.text("apiVersion").to_owned();
        let same = api_version == self.api_version;
        let (ty, _) = match same {
            true => (self.ty, Value::Null),
            false => (self.convert)(&Value::Null, self.api_version, &api_version)?,
        };
        let fields = std::mem::take(slot.fields(self.schema, ty));
        let all_there = fields.is_empty() || same && fields.is_subset(mine);
        (!all_there).then_some(PreviousApply { fields, api_version })
    }

    /// Prunes the fields that the manager applied last time but no longer does, unless another manager owns
    /// them.
    fn take_back(&self, object: &mut Value, last: PreviousApply, mine: &FieldSet, slots: &mut [Slot]) {
        let ours = |slot: &Slot| slot.text("apiVersion") == self.api_version;
        if last.api_version == self.api_version && slots.iter().all(ours) {
            let theirs = slots.iter_mut().map(|slot| slot.fields(self.schema, self.ty).clone());
            let owned = mine.clone().union(FieldSet::union_of(theirs.collect()));
            prune(self.schema, self.ty, object, &last.fields, &owned);
        } else if let Some(pruned) = self.take_back_between(object, &last, mine, slots) {
            *object = pruned;
        }
    }

    /// [`Writer::take_back`] for managers with different API versions: step by step in each version, as
    /// upstream does. `None` if the version of the previous apply is no longer served.
    fn take_back_between(
        &self,
        object: &Value,
        last: &PreviousApply,
        mine: &FieldSet,
        slots: &mut [Slot],
    ) -> Option<Value> {
        let convert = |object: &Value, from: &str, to: &str| match from == to {
            true => Some((self.ty_of(to)?, object.clone())),
            false => (self.convert)(object, from, to),
        };
        let (last_ty, merged) = convert(object, self.api_version, &last.api_version)?;
        let last_set = with_named(self.schema, last_ty, &last.fields);
        let mut pruned = merged.clone();
        remove(self.schema, last_ty, &mut pruned, &last_set);

        // The version of the previous apply comes first.
        let mut versions: Vec<String> = vec![last.api_version.clone(), self.api_version.to_owned()];
        versions.extend(slots.iter().map(|slot| slot.text("apiVersion").to_owned()));
        let (mut seen, mut at) = (Vec::new(), last.api_version.clone());
        for version in versions {
            if seen.contains(&version) {
                continue;
            }
            let Some((ty, whole)) = convert(object, self.api_version, &version) else { continue };
            let Some((_, mut rest)) = convert(&pruned, &at, &version) else { continue };
            let mine = match version == self.api_version {
                true => mine.clone(),
                false => FieldSet::new(),
            };
            let theirs = slots.iter_mut().filter(|slot| slot.text("apiVersion") == version);
            let owned = mine
                .union(FieldSet::union_of(theirs.map(|slot| slot.fields(self.schema, ty).clone()).collect()));
            let named = |set: &FieldSet| with_named(self.schema, ty, set);
            let mut gone = named(&set_of(self.schema, ty, &whole));
            gone.subtract(&named(&set_of(self.schema, ty, &rest)));
            gone.subtract(&named(&owned));
            rest = whole;
            remove(self.schema, ty, &mut rest, &gone);
            pruned = rest;
            at.clone_from(&version);
            seen.push(version);
        }
        let (_, pruned) = convert(&pruned, &at, &last.api_version)?;
        let named = |object: &Value| with_named(self.schema, last_ty, &set_of(self.schema, last_ty, object));
        let mut gone = named(&merged);
        gone.subtract(&named(&pruned));
        let gone = gone.intersection(&last_set);
        let mut result = merged;
        remove(self.schema, last_ty, &mut result, &gone);
        convert(&result, &last.api_version, self.api_version).map(|(_, object)| object)
    }

    fn ty_of(&self, version: &str) -> Option<crate::schema::TypeId> {
        match version == self.api_version {
            true => Some(self.ty),
            false => (self.convert)(&Value::Null, self.api_version, version).map(|(ty, _)| ty),
        }
    }

    /// Removes transferred and deleted fields from the other managers, unless there is a conflict.
    fn settle(
        &self,
        live: &Value,
        object: &Value,
        slots: &mut Vec<Slot>,
        force: bool,
    ) -> Result<(), ApplyError> {
        if slots.is_empty() {
            return Ok(());
        }
        let diff = self.reset.filter_all(compare(self.schema, self.ty, Some(live), object));
        let changed = diff.modified.union(diff.added);
        let mut others = VersionDiffs::default();
        let mut found = Vec::new();
        for slot in slots.iter_mut().filter(|_| !force) {
            let (ty, changed) = match slot.text("apiVersion") == self.api_version {
                true => (self.ty, &changed),
                false => match others.of(self, slot.text("apiVersion"), Some(live), object) {
                    Some(other) => (other.ty, &other.changed),
                    None => continue,
                },
            };
            if slot.may_own(changed) {
                let shared = slot.fields(self.schema, ty).intersection(changed);
                conflicts(slot, &shared, &mut found);
            }
        }
        if !found.is_empty() && self.manager == last_applied::MANAGER {
            let allowed = last_applied::allowed(self.schema, self.ty, self.api_version, live);
            if let Some(allowed) = allowed {
                found.retain(|conflict| !allowed.has(&conflict.path));
            }
        }
        if !found.is_empty() {
            return Err(ApplyError::Conflicts(found));
        }
        slots.retain_mut(|slot| {
            if slot.text("apiVersion") == self.api_version {
                slot.subtract(self.schema, self.ty, [&changed, &diff.removed]);
            } else {
                let other = others.of(self, slot.text("apiVersion"), Some(live), object);
                let Some(other) = other else { return false };
                slot.subtract(self.schema, other.ty, [&other.changed, &other.removed]);
            }
            !slot.is_empty()
        });
        Ok(())
    }
}

/// `apps/v1, Kind=Deployment`
fn named(api_version: &str, kind: &str) -> String {
    let (group, version) = gvk::split(api_version).unwrap_or(("", api_version));
    format!("{group}/{version}, Kind={kind}")
}

/// An object as upstream's messages about configurations name it: `default/x; apps/v1, Kind=Deployment`.
pub(super) fn describe(object: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let metadata = &object["metadata"];
    format!(
        "{}/{}; {}",
        text(&metadata["namespace"]),
        text(&metadata["name"]),
        named(&text(&object["apiVersion"]), &text(&object["kind"]))
    )
}

/// The error for an applied object that cannot be decoded as its type.
pub fn unreadable(config: &Value, why: impl std::fmt::Display) -> ApplyError {
    ApplyError::Other(format!(
        "failed to convert new object ({}) to proper version: unable to convert unstructured object to {}: {why}",
        describe(config),
        named(config["apiVersion"].as_str().unwrap_or_default(), config["kind"].as_str().unwrap_or_default())
    ))
}
