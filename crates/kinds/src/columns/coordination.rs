//! Table columns for `coordination.k8s.io`.

use super::cell::{created, name, text};
use super::{AGE, Column, Columns, Kinds, NAME};

pub(super) static KINDS: Kinds = &[
    (
        "Lease",
        Columns::new(&[NAME, Column::text("Holder", "The current holder of the lease."), AGE], |o, now| {
            vec![name(o), text(&o["spec"]["holderIdentity"]), created(o, now)]
        }),
    ),
    (
        "LeaseCandidate",
        Columns::new(
            &[
                NAME,
                Column::text("LeaseName", "The lease that the candidate contends for."),
                Column::text("BinaryVersion", "Binary version of the candidate."),
                Column::text("EmulationVersion", "Emulation version of the candidate."),
                AGE,
            ],
            |o, now| {
                let spec = &o["spec"];
                let mut cells = vec![name(o)];
                cells.extend(
                    ["leaseName", "binaryVersion", "emulationVersion"].map(|field| text(&spec[field])),
                );
                cells.push(created(o, now));
                cells
            },
        ),
    ),
];
