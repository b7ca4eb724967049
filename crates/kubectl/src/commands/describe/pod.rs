//! Describes pods and the pod templates of workloads.
//!
//! `rollout` prints a template without aligning it, so even the spaces before a tab must be upstream's.

use tree::Value;

use super::description::{ANNOTATIONS, CONTROLLED_BY, Description, LABELS, NAME, NAMESPACE};
use super::values::{find, join, sorted_by};
use super::{containers, volumes};
use crate::object::ValueExt as _;

pub fn describe(out: &mut Description, pod: &Value) {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    out.lines(
        pod,
        &[
            NAME,
            NAMESPACE,
            "Priority:\t{spec.priority?}",
            "Priority Class Name:\t{spec.priorityClassName?}",
            "Runtime Class Name:\t{spec.runtimeClassName?}",
            "Service Account:\t{spec.serviceAccountName?}",
            if spec["nodeName"].is_null() {
                "Node:\t<none>"
            } else {
                "Node:\t{spec.nodeName}/{status.hostIP}"
            },
            "Start Time:\t{status.startTime:time?}",
            LABELS,
            ANNOTATIONS,
        ],
    );
    if pod["metadata"]["deletionTimestamp"].is_null()
        || matches!(status["phase"].text(), "Failed" | "Succeeded")
    {
        out.line(status, "Status:\t{phase}");
    } else {
        out.lines(
            &pod["metadata"],
            &[
                "Status:\tTerminating (lasts {deletionTimestamp:age})",
                "Termination Grace Period:\t{deletionGracePeriodSeconds|0}s",
            ],
        );
    }
    out.lines(
        pod,
        &[
            "Reason:\t{status.reason?}",
            "Message:\t{status.message?}",
            "SeccompProfile:\t{spec.securityContext.seccompProfile.type?}",
            "LocalhostProfile:\t{spec.securityContext.seccompProfile.localhostProfile?}",
            "IP:\t{status.podIP}",
            if status["podIPs"].items().is_empty() { "IPs:\t<none>" } else { "IPs:" },
        ],
    );
    out.rows(&status["podIPs"], "  IP:\t{ip}");
    out.lines(pod, &[CONTROLLED_BY, "NominatedNodeName:\t{status.nominatedNodeName?}"]);
    if spec["resources"].is_object() {
        out.push("Resources:");
        containers::resources(out, "  ", &spec["resources"]);
    }
    containers::describe(out, "", pod);
    conditions(out, pod);
    volumes::of_pod(out, "", &spec["volumes"]);
    out.lines(pod, &["QoS Class:\t{status.qosClass}", "Node-Selectors:\t{spec.nodeSelector:labels}"]);
    tolerations(out, "Tolerations", spec);
    topology_spread(out, "", spec);
    out.line(spec, "SchedulingGroup:\n  PodGroupName:\t{schedulingGroup.podGroupName?}");
}

pub fn template(out: &mut Description, template: &Value) {
    let spec = &template["spec"];
    out.lines(template, &["Pod Template:", "  Labels:\t{metadata.labels:labels}"]);
    if template["metadata"]["annotations"].entries().next().is_some() {
        out.indented("  ", template, ANNOTATIONS);
    }
    out.line(spec, "  Service Account:\t{serviceAccountName?}");
    // Without its metadata: the name and namespace of a template are not those of its pods.
    containers::describe(out, "  ", &tree::json!({"spec": spec}));
    volumes::of_pod(out, "  ", &spec["volumes"]);
    topology_spread(out, "  ", spec);
    out.lines(
        spec,
        &["  Priority Class Name:\t{priorityClassName?}", "  Node-Selectors:\t{nodeSelector:labels}"],
    );
    tolerations(out, "  Tolerations", spec);
    out.line(spec, "  SchedulingGroup:\n  PodGroupName:\t{schedulingGroup.podGroupName?}");
}

fn conditions(out: &mut Description, pod: &Value) {
    let (gates, conditions) = (pod["spec"]["readinessGates"].items(), &pod["status"]["conditions"]);
    if !gates.is_empty() {
        out.push("Readiness Gates:\n  Type\tStatus");
    }
    for gate in gates {
        let name = gate["conditionType"].text();
        let status = find(conditions, "type", name).map_or("<none>", |condition| condition["status"].text());
        out.push(format_args!("  {name} \t{status} "));
    }
    out.table(conditions, "Conditions:\n  Type\tStatus", "  {type} \t{status} ");
}

fn tolerations(out: &mut Description, title: &str, spec: &Value) {
    let shown = sorted_by(&spec["tolerations"], "key").into_iter().map(|toleration| {
        let mut line = ["{key}", "={value?}", ":{effect?}"].map(|part| out.filled(toleration, part)).concat();
        if toleration["operator"] == "Exists" && toleration["value"].text().is_empty() {
            line += if line.is_empty() { "op=Exists" } else { " op=Exists" };
        }
        line + &out.filled(toleration, " for {tolerationSeconds?}s")
    });
    out.column(title, shown.collect::<Vec<_>>());
}

fn topology_spread(out: &mut Description, indent: &str, spec: &Value) {
    let constraints = sorted_by(&spec["topologySpreadConstraints"], "topologyKey");
    let shown = constraints.iter().map(|constraint| {
        out.filled(constraint, "{topologyKey}:{whenUnsatisfiable} when max skew {maxSkew|0} is exceeded")
            + &out.filled(constraint, " for selector {labelSelector:selector?}")
    });
    if !constraints.is_empty() {
        let shown = join(shown, &format!("\n{indent}\t"));
        out.push(format_args!("{indent}Topology Spread Constraints:\t{shown}"));
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn only_a_pod_that_has_not_finished_is_terminating() {
        for (phase, expected) in [
            ("Running", "\nStatus:\tTerminating (lasts 10s)\nTermination Grace Period:\t30s\n"),
            ("Failed", "\nStatus:\tFailed\nIP:"),
        ] {
            let metadata =
                json!({"deletionTimestamp": "2020-03-02T11:59:50Z", "deletionGracePeriodSeconds": 30});
            let text =
                written(|out| describe(out, &json!({"metadata": metadata, "status": {"phase": phase}})));
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn tolerations_are_sorted_by_key() {
        let spec = json!({"tolerations": [
            {"key": "b", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0},
            {"key": "a", "value": "1"},
            {"operator": "Exists"},
        ]});
        assert_eq!(
            written(|out| tolerations(out, "T", &spec)),
            "T:\top=Exists\n\ta=1\n\tb:NoExecute op=Exists for 0s\n"
        );
    }
}
