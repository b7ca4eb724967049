//! The generic table columns, and those of Status and Scale.

use super::cell::{created, name, number, string, text};
use super::{AGE, Column, Columns, Kinds, NAME};

/// The columns of kinds that have none of their own.
pub(super) static GENERIC: Columns = Columns::new(
    &[NAME, Column::new("Created At", "date", "Time at which the object was created.")],
    |o, _| {
        let created = Some(string(&o["metadata"]["creationTimestamp"])).filter(|t| !t.is_empty());
        vec![name(o), created.unwrap_or("0001-01-01T00:00:00Z").into()]
    },
);

/// Kinds that turn up under several groups.
pub(super) static KINDS: Kinds = &[
    ("Scale", SCALE),
    (
        "Status",
        Columns::new(
            &[
                Column::text("Status", "Success or Failure."),
                Column::text("Reason", "A machine-readable reason for the failure."),
                Column::text("Message", "A human-readable description of the status."),
            ],
            |o, _| vec![text(&o["status"]), text(&o["reason"]), text(&o["message"])],
        ),
    ),
];

const DESIRED: Column = Column::number("Desired", "Desired number of replicas.");
const AVAILABLE: Column = Column::number("Available", "Current number of replicas.");

/// The Scale of a custom resource, whose name and age are declared as those of its objects.
pub static CUSTOM_SCALE: Columns =
    Columns::new(&[NAME, DESIRED, AVAILABLE, Column { kind: "date", ..AGE }], |o, now| {
        // Upstream finds the cells by JSONPath, and a Scale with zero replicas omits the field.
        vec![name(o), o["spec"]["replicas"].clone(), number(&o["status"]["replicas"]).into(), created(o, now)]
    });

/// A Scale, whichever built-in group it is read through.
const SCALE: Columns =
    Columns::new(&[Column::text("Name", "Name of the scaled object."), DESIRED, AVAILABLE, AGE], |o, now| {
        let (desired, there) = (number(&o["spec"]["replicas"]), number(&o["status"]["replicas"]));
        vec![name(o), desired.into(), there.into(), created(o, now)]
    });
