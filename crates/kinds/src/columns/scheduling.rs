//! Table columns for `scheduling.k8s.io`.

use tree::Value;

use super::cell::{condition, created, given_or, name, number, string, text};
use super::{AGE, Column, Columns, Kinds, NAME};

pub(super) static KINDS: Kinds = &[
    (
        "PriorityClass",
        Columns::new(
            &[
                NAME,
                Column::number("Value", "The priority; higher values are scheduled first."),
                Column::flag("Global-Default", "Whether pods without a class get this one."),
                AGE,
                Column::text("PreemptionPolicy", "Whether pods of this class may preempt others."),
            ],
            |o, now| {
                vec![
                    name(o),
                    number(&o["value"]).into(),
                    (o["globalDefault"] == true).into(),
                    created(o, now),
                    text(&o["preemptionPolicy"]),
                ]
            },
        ),
    ),
    ("Workload", Columns::new(&[NAME, AGE], |o, now| vec![name(o), created(o, now)])),
    (
        "PodGroup",
        Columns::new(
            &[
                NAME,
                Column::text("Policy", "The scheduling policy of the group's pods."),
                Column::text("Workload", "Name of the referenced Workload object"),
                Column::text("Status", "Status of the PodGroup"),
                AGE,
            ],
            |o, now| {
                let spec = &o["spec"];
                let policy = if spec["schedulingPolicy"]["gang"].is_null() { "Basic" } else { "Gang" };
                let workload = match &spec["workloadRef"] {
                    Value::Null => "<none>".into(),
                    reference => given_or(&reference["workloadName"], ""),
                };
                vec![name(o), policy.into(), workload, group_state(o).into(), created(o, now)]
            },
        ),
    ),
];

fn group_state(o: &Value) -> &str {
    if let Some(disrupted) = condition(o, "DisruptionTarget") {
        return string(&disrupted["reason"]);
    }
    match condition(o, "PodGroupInitiallyScheduled").map(|c| string(&c["status"])) {
        None => "Pending",
        Some("True") => "Scheduled",
        Some(_) => "Unschedulable",
    }
}
