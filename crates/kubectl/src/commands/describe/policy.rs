//! Describes Namespaces and the kinds that limit pods: quotas, limit ranges, disruption budgets, priorities.

use std::collections::BTreeSet;

use apimachinery::quantity::Quantity;
use ordered::{CollectOrdered, StableSort};
use tree::Value;

use super::description::{ANNOTATIONS, Description, INLINE_ANNOTATIONS, LABELS, NAME, NAMESPACE};
use super::values::{join, quantity};
use crate::object::ValueExt as _;

pub const PRIORITY_CLASS: &[&str] = &[
    NAME,
    "Value:\t{value|0}",
    "GlobalDefault:\t{globalDefault|false}",
    "PreemptionPolicy:\t{preemptionPolicy}",
    "Description:\t{description}",
    INLINE_ANNOTATIONS,
];

pub const DISRUPTION_BUDGET: &[&str] = &[
    NAME,
    NAMESPACE,
    "Min available:\t{spec.minAvailable?}",
    "Max unavailable:\t{spec.maxUnavailable?}",
    "Selector:\t{spec.selector:selector|<unset>}",
    "Status:",
    "    Allowed disruptions:\t{status.disruptionsAllowed|0}",
    "    Current:\t{status.currentHealthy|0}",
    "    Desired:\t{status.desiredHealthy|0}",
    "    Total:\t{status.expectedPods|0}",
];

/// `None` stands for a resource that the server does not serve.
pub fn namespace(
    out: &mut Description,
    namespace: &Value,
    quotas: Option<&[Value]>,
    ranges: Option<&[Value]>,
) {
    out.lines(namespace, &[NAME, LABELS, ANNOTATIONS, "Status:\t{status.phase}"]);
    timed_conditions(out, namespace);
    if let Some(quotas) = quotas {
        out.push(if quotas.is_empty() { "\nNo resource quota." } else { "\nResource Quotas" });
        for quota in quotas {
            out.indented("  ", quota, NAME);
            scopes(out, "  ", "  ", quota);
            out.push("  Resource\tUsed\tHard\n  --------\t---\t---");
            for (name, hard) in quota["status"]["hard"].entries() {
                out.push(format_args!(
                    "  {name}\t{}\t{}",
                    quantity(&quota["status"]["used"][name]),
                    hard.text()
                ));
            }
        }
    }
    match ranges {
        None => {}
        Some([]) => out.push("\nNo LimitRange resource."),
        Some(ranges) => {
            out.push("\nResource Limits");
            limits(out, " ", ranges);
        }
    }
}

pub fn timed_conditions(out: &mut Description, object: &Value) {
    out.table(
        &object["status"]["conditions"],
        "Conditions:\n  Type\tStatus\tLastTransitionTime\tReason\tMessage\n  \
         ----\t------\t------------------\t------\t-------",
        "  {type}\t{status}\t{lastTransitionTime:time}\t{reason}\t{message}",
    );
}

pub fn resource_quota(out: &mut Description, quota: &Value) {
    out.lines(quota, &[NAME, NAMESPACE]);
    scopes(out, "", " ", quota);
    out.push("Resource\tUsed\tHard\n--------\t----\t----");
    for (name, hard) in quota["status"]["hard"].entries() {
        let (hard, mut used) = (quantity(hard), quantity(&quota["status"]["used"][name]));
        if used.format() != hard.format() {
            used = Quantity::new(used.value(), hard.format());
        }
        out.push(format_args!("{name}\t{used}\t{hard}"));
    }
}

fn scopes(out: &mut Description, indent: &str, note_indent: &str, quota: &Value) {
    let mut scopes: Vec<_> = quota["spec"]["scopes"].items().iter().map(Value::text).collect();
    scopes.stable_sort();
    if !scopes.is_empty() {
        out.push(format_args!("{indent}Scopes:\t{}", scopes.join(", ")));
    }
    for scope in scopes {
        let (pods, consequence) = match scope {
            "Terminating" => (
                "have an active deadline",
                "have a limited lifespan on a node before being actively terminated by the system",
            ),
            "NotTerminating" => (
                "do not have an active deadline",
                "usually include long running pods whose container command is not expected to terminate",
            ),
            "BestEffort" => {
                ("do not have resource requirements set", "have a best effort quality of service")
            }
            "NotBestEffort" => (
                "have at least one resource requirement set",
                "have a burstable or guaranteed quality of service",
            ),
            _ => continue,
        };
        out.push(format_args!("{note_indent}* Matches all pods that {pods}. These pods {consequence}."));
    }
}

pub fn limit_range(out: &mut Description, range: &Value) {
    out.lines(range, &[NAME, NAMESPACE]);
    limits(out, "", std::slice::from_ref(range));
}

fn limits(out: &mut Description, indent: &str, ranges: &[Value]) {
    const COLUMNS: [&str; 5] = ["min", "max", "defaultRequest", "default", "maxLimitRequestRatio"];
    out.push(format_args!(
        "{indent}Type\tResource\tMin\tMax\tDefault Request\tDefault Limit\tMax Limit/Request Ratio"
    ));
    out.push(format_args!(
        "{indent}----\t--------\t---\t---\t---------------\t-------------\t-----------------------"
    ));
    for limit in ranges.iter().flat_map(|range| range["spec"]["limits"].items()) {
        let resources: BTreeSet<_> =
            COLUMNS.iter().flat_map(|column| limit[*column].entries()).map(|(name, _)| name).collect_set();
        for resource in resources {
            let cells = COLUMNS.map(|column| limit[column][resource].as_str().unwrap_or("-"));
            out.push(format_args!("{indent}{}\t{resource}\t{}", limit["type"].text(), join(cells, "\t")));
        }
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn usage_is_shown_in_the_units_of_the_quota() {
        let quota =
            json!({"status": {"hard": {"memory": "1Gi", "pods": "5"}, "used": {"memory": "2097152"}}});
        let text = written(|out| resource_quota(out, &quota));
        assert!(text.ends_with("\nmemory\t2Mi\t1Gi\npods\t0\t5\n"), "{text}");
    }

    #[test]
    fn a_limit_has_a_row_for_each_resource_that_it_names() {
        let range =
            json!({"spec": {"limits": [{"type": "Pod", "min": {"memory": "1Mi"}, "max": {"cpu": "2"}}]}});
        let text = written(|out| limit_range(out, &range));
        assert!(text.ends_with("\nPod\tcpu\t-\t2\t-\t-\t-\nPod\tmemory\t1Mi\t-\t-\t-\t-\n"), "{text}");
    }
}
