//! Table columns for `storage.k8s.io`.

use std::cmp::Reverse;

use tree::Value;

use super::cell::{count, created, given_or, join, joined, name, string, text, text_or};

use super::{AGE, Column, Columns, Kinds, NAME};

pub(super) static KINDS: Kinds = &[
    (
        "StorageClass",
        Columns {
            default_row: Some(default_class),
            ..Columns::new(
                &[
                    NAME,
                    Column::text("Provisioner", "The provisioner of the volumes."),
                    Column::text("ReclaimPolicy", "What happens to a volume when it is released."),
                    Column::text("VolumeBindingMode", "When volumes are provisioned and bound."),
                    Column::text("AllowVolumeExpansion", "Whether volumes can be expanded."),
                    AGE,
                ],
                |o, now| {
                    vec![
                        name(o),
                        text(&o["provisioner"]),
                        given_or(&o["reclaimPolicy"], "Delete"),
                        given_or(&o["volumeBindingMode"], "Immediate"),
                        (o["allowVolumeExpansion"] == true).into(),
                        created(o, now),
                    ]
                },
            )
        },
    ),
    (
        "VolumeAttributesClass",
        Columns::new(
            &[NAME, Column::text("DriverName", "The driver that the class applies to."), AGE],
            |o, now| vec![name(o), text(&o["driverName"]), created(o, now)],
        ),
    ),
    (
        "VolumeAttachment",
        Columns::new(
            &[
                NAME,
                Column::text("Attacher", "The driver that attaches the volume.").named(),
                Column::text("PV", "The volume."),
                Column::text("Node", "The node that the volume is attached to."),
                Column::flag("Attached", "Whether the volume is attached."),
                AGE,
            ],
            |o, now| {
                let spec = &o["spec"];
                vec![
                    name(o),
                    text(&spec["attacher"]),
                    text(&spec["source"]["persistentVolumeName"]),
                    text(&spec["nodeName"]),
                    (o["status"]["attached"] == true).into(),
                    created(o, now),
                ]
            },
        ),
    ),
    (
        "CSINode",
        Columns::new(&[NAME, Column::number("Drivers", "How many drivers the node has."), AGE], |o, now| {
            vec![name(o), count(&o["spec"]["drivers"]).into(), created(o, now)]
        }),
    ),
    (
        "CSIDriver",
        Columns::new(
            &[
                NAME,
                Column::flag("AttachRequired", "Whether volumes have to be attached first."),
                Column::flag("PodInfoOnMount", "Whether the driver receives pod information on mount."),
                Column::flag("StorageCapacity", "Whether the driver reports capacity."),
                Column::text("TokenRequests", "Audiences of the tokens that the driver needs."),
                Column::flag("RequiresRepublish", "Whether volumes are republished periodically."),
                Column::text("Modes", "Persistent, ephemeral or both."),
                AGE,
            ],
            |o, now| {
                let spec = &o["spec"];
                let tokens = match spec["tokenRequests"].is_null() {
                    true => "<unset>".to_string(),
                    false => join(&spec["tokenRequests"], "audience"),
                };
                vec![
                    name(o),
                    (spec["attachRequired"] != false).into(),
                    (spec["podInfoOnMount"] == true).into(),
                    (spec["storageCapacity"] == true).into(),
                    tokens.into(),
                    (spec["requiresRepublish"] == true).into(),
                    text_or(&joined(&spec["volumeLifecycleModes"]).into(), "<none>"),
                    created(o, now),
                ]
            },
        ),
    ),
];

/// The class that a claim without one gets: the newest of those marked as default, and then the first by name.
fn default_class(classes: &[Value]) -> Option<usize> {
    const MARKS: [&str; 2] =
        ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
    let marked = classes
        .iter()
        .map(|class| &class["metadata"])
        .enumerate()
        .filter(|(_, metadata)| MARKS.iter().any(|mark| metadata["annotations"][*mark] == "true"));
    marked
        .max_by_key(|(_, metadata)| {
            (string(&metadata["creationTimestamp"]), Reverse(string(&metadata["name"])))
        })
        .map(|(index, _)| index)
}
