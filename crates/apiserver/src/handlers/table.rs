//! Converts objects into the `Table` that kubectl prints.

use std::cmp::Ordering;

use apimachinery::{
    field::{self, Path},
    managed_fields,
    schema::ResourceRef,
    status::Status,
};
use jiff::{SignedDuration, Timestamp};
use kinds::columns::Columns;
use tree::{List, Value, json};

use super::transform::{ListMeta, metadata};
use crate::crd;
use crate::request::Query;
use crate::storage::{
    encoding::{Frame, Row},
    metadata_only,
};

/// `TableOptions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Options {
    pub include: Include,
    pub headers: bool,
}

/// `includeObject`: what each row carries besides its cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Include {
    Nothing,
    Metadata,
    Object,
}

impl Options {
    pub(super) fn parse(query: &Query) -> Result<Self, Status> {
        let include = match query.get("includeObject").unwrap_or_default() {
            "" | "Metadata" => Include::Metadata,
            "None" => Include::Nothing,
            "Object" => Include::Object,
            other => {
                let why = "must be 'Metadata', 'Object', 'None', or empty";
                let error = field::Error::invalid(&Path::new("includeObject"), other, why);
                return Err(Status::bad_request(format!("Unable to convert to Table as requested: {error}")));
            }
        };
        Ok(Self { include, headers: true })
    }
}

/// The columns of a kind: from crate `kinds` for built-in ones, from the CRD for custom ones.
pub(super) enum TableColumns {
    BuiltIn(&'static Columns),
    Custom(ResourceRef),
}

impl TableColumns {
    pub(super) fn of(resource: &ResourceRef) -> Self {
        match crd::of(resource) {
            Some(_) => Self::Custom(resource.clone()),
            None => Self::BuiltIn(kinds::columns::columns(&resource.group, &resource.kind)),
        }
    }

    /// The columns for a response whose kind differs from the resource's.
    pub(super) fn of_other(resource: &ResourceRef, kind: &str) -> Self {
        match crd::of(resource) {
            Some(_) if kind == "Scale" => Self::BuiltIn(&kinds::columns::CUSTOM_SCALE),
            _ => Self::BuiltIn(kinds::columns::columns(&resource.group, kind)),
        }
    }

    fn custom(&self) -> Option<&crd::CompiledVersion> {
        match self {
            Self::Custom(resource) => crd::of(resource).map(crd::CustomResource::compiled),
            Self::BuiltIn(_) => None,
        }
    }

    /// Null if headers are off, as Go writes a nil slice.
    fn definitions(&self, options: Options) -> Value {
        let all: List = match self {
            _ if !options.headers => return Value::Null,
            Self::BuiltIn(columns) => {
                columns.definitions.iter().map(kinds::columns::Column::to_value).collect()
            }
            Self::Custom(_) => self
                .custom()
                .map(|custom| custom.columns.definitions().iter().cloned().collect())
                .unwrap_or_default(),
        };
        all.into()
    }

    fn cells(&self, object: &Value, now: Timestamp) -> List {
        match self {
            Self::BuiltIn(columns) => (columns.cells)(object, now).into(),
            Self::Custom(_) => {
                self.custom().map(|custom| custom.columns.cells(object, now)).unwrap_or_default()
            }
        }
    }

    fn conditions(&self, object: &Value) -> List {
        match self {
            Self::BuiltIn(columns) => (columns.conditions)(object).into(),
            Self::Custom(_) => List::new(),
        }
    }

    /// See [`Columns::reads`].
    pub(super) fn reads(&self) -> Option<&'static [&'static str]> {
        match self {
            Self::BuiltIn(columns) => columns.reads,
            Self::Custom(_) => None,
        }
    }

    /// See [`Columns::default_row`].
    pub(super) fn default_row(&self) -> Option<kinds::columns::PickRow> {
        match self {
            Self::BuiltIn(columns) => columns.default_row,
            Self::Custom(_) => None,
        }
    }

    /// The row order, if it differs from the list's order.
    pub(super) fn order(&self) -> Option<fn(&Value, &Value) -> Ordering> {
        match self {
            Self::BuiltIn(columns) => columns.order,
            Self::Custom(_) => None,
        }
    }
}

/// Builds a Table of these objects.
pub(super) fn build(
    shown: &TableColumns,
    version: &str,
    options: Options,
    objects: List,
    list: &ListMeta,
    now: Timestamp,
) -> Value {
    let mut objects = objects;
    if let Some(order) = shown.order() {
        objects.sort_by(order);
    }
    objects.iter_mut().for_each(managed_fields::unfold);
    let rows: List = objects.into_iter().map(|object| row(shown, object, version, options, now)).collect();
    json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": list.to_value(),
        "columnDefinitions": shown.definitions(options),
        "rows": rows,
    })
}

/// The column definitions as JSON.
pub(super) fn definitions(shown: &TableColumns, options: Options) -> String {
    shown.definitions(options).to_string()
}

/// The cells are computed a second time at this offset, to find those that depend on the clock.
const LATER: SignedDuration = SignedDuration::from_hours(24 * 5000);

/// Builds an object's row, and returns whether it is cacheable. It is if only the age depends on the clock;
/// [`write_row`] fills that in.
pub(super) fn make_row(shown: &TableColumns, object: &Value, now: Timestamp) -> (Row, bool) {
    let cells = shown.cells(object, now);
    let later = now.saturating_add(LATER).unwrap_or(now);
    let then = shown.cells(object, later);
    let creation = &object["metadata"]["creationTimestamp"];
    let created = creation.as_str().and_then(apimachinery::time::timestamp);
    let age = |at| kinds::columns::age(creation, at);
    let (mut row, mut keepable) = (Row { text: b"\"cells\":[".to_vec(), age: None }, true);
    for (number, (cell, then)) in cells.iter().zip(&then).enumerate() {
        if number > 0 {
            row.text.push(b',');
        }
        let moves = cell != then;
        match created {
            Some(created) if moves && row.age.is_none() && *cell == age(now) && *then == age(later) => {
                row.text.extend_from_slice(b"\"\"");
                row.age = Some((row.text.len() - 1, created.as_second()));
            }
            _ => {
                keepable &= !moves;
                row.text.extend_from_slice(cell.to_string().as_bytes());
            }
        }
    }
    row.text.push(b']');
    let conditions = shown.conditions(object);
    if !conditions.is_empty() {
        row.text.extend_from_slice(b",\"conditions\":");
        row.text.extend_from_slice(Value::Array(conditions).to_string().as_bytes());
    }
    (row, keepable)
}

/// Writes a row, with the requested part of the object. `frame` has the object's JSON.
pub(super) fn write_row(
    row: &Row,
    version: &str,
    include: Include,
    frame: Option<&Frame>,
    now: Timestamp,
    out: &mut Vec<u8>,
) {
    out.push(b'{');
    match row.age {
        Some((place, created)) => {
            let (before, behind) = row.text.split_at(place);
            out.extend_from_slice(before);
            out.extend_from_slice(kinds::columns::human_duration(now.as_second() - created).as_bytes());
            out.extend_from_slice(behind);
        }
        None => out.extend_from_slice(&row.text),
    }
    out.extend_from_slice(b",\"object\":");
    match (include, frame) {
        (Include::Metadata, Some(frame)) => metadata_only(frame, version, out),
        (Include::Object, Some(frame)) => out.extend_from_slice(&frame.object()),
        _ => out.extend_from_slice(b"null"),
    }
    out.push(b'}');
}

fn row(shown: &TableColumns, object: Value, version: &str, options: Options, now: Timestamp) -> Value {
    let mut row = json!({ "cells": shown.cells(&object, now) });
    let conditions = shown.conditions(&object);
    if !conditions.is_empty() {
        row["conditions"] = Value::Array(conditions);
    }
    row["object"] = match options.include {
        Include::Nothing => Value::Null,
        Include::Metadata => metadata(object, version),
        Include::Object => object,
    };
    row
}
