//! Describes the kinds that create pods.

use apimachinery::time::human_duration;
use ordered::StableSort;
use tree::Value;

use super::description::{
    ANNOTATIONS, CONTROLLED_BY, CREATED, Description, LABELS, METADATA, NAME, NAMESPACE,
};
use super::values::{is_controlled_by, join, or_none, timestamp};
use super::{pod, storage};
use crate::object::ValueExt as _;

const SELECTOR: &str = "Selector:\t{spec.selector:selector}";
const CURRENT_REPLICAS: &str = "Replicas:\t{status.replicas|0} current / {spec.replicas|0} desired";
/// A list of completed indexes is cut at the first comma from this byte on.
const INDEXES_SOFT_LIMIT: usize = 50;

pub fn replication_controller(out: &mut Description, controller: &Value, pods: &[Value]) {
    out.lines(
        controller,
        &[NAME, NAMESPACE, "Selector:\t{spec.selector:pairs}", LABELS, ANNOTATIONS, CURRENT_REPLICAS],
    );
    pods_status(out, controller, pods);
    template_and_conditions(out, controller);
}

pub fn replica_set(out: &mut Description, set: &Value, pods: &crate::Result<Vec<Value>>) {
    out.lines(set, &[NAME, NAMESPACE, SELECTOR, LABELS, ANNOTATIONS, CONTROLLED_BY, CURRENT_REPLICAS]);
    match pods {
        Ok(pods) => pods_status(out, set, pods),
        Err(error) => out.push(format_args!("Pods Status:\terror in fetching pods: {error}")),
    }
    template_and_conditions(out, set);
}

pub fn deployment(out: &mut Description, deployment: &Value, replica_sets: &[Value]) {
    out.lines(deployment, &[
        NAME,
        NAMESPACE,
        CREATED,
        LABELS,
        ANNOTATIONS,
        SELECTOR,
        "Replicas:\t{spec.replicas|0} desired | {status.updatedReplicas|0} updated | {status.replicas|0} total \
         | {status.availableReplicas|0} available | {status.unavailableReplicas|0} unavailable",
        "StrategyType:\t{spec.strategy.type}",
        "MinReadySeconds:\t{spec.minReadySeconds|0}",
    ]);
    out.line(
        &deployment["spec"]["strategy"]["rollingUpdate"],
        "RollingUpdateStrategy:\t{maxUnavailable?} max unavailable, {maxSurge} max surge",
    );
    template_and_conditions(out, deployment);
    let (old, new) = old_and_new(deployment, replica_sets);
    if old.is_empty() && new.is_none() {
        return;
    }
    for (title, sets) in [("OldReplicaSets", old.as_slice()), ("NewReplicaSet", new.as_slice())] {
        let template = "{metadata.name} ({status.replicas|0}/{spec.replicas|0} replicas created)";
        let shown = join(sets.iter().map(|set| out.filled(set, template)), ", ");
        out.push(format_args!("{title}:\t{}", or_none(shown)));
    }
}

/// The deployment's ReplicaSets, oldest first. The new one is the first that has the deployment's template.
fn old_and_new<'a>(deployment: &Value, replica_sets: &'a [Value]) -> (Vec<&'a Value>, Option<&'a Value>) {
    let template_without_hash = |owner: &Value| {
        let mut template = owner["spec"]["template"].clone();
        if let Some(labels) = template.pointer_mut("/metadata/labels").and_then(Value::as_object_mut) {
            labels.remove("pod-template-hash");
        }
        template
    };
    let mut sets: Vec<_> = replica_sets.iter().filter(|set| is_controlled_by(set, deployment)).collect();
    sets.stable_sort_by_key(|set| (timestamp(&set["metadata"]["creationTimestamp"]), set.name()));
    let desired = template_without_hash(deployment);
    let new =
        sets.iter().position(|set| template_without_hash(set) == desired).map(|index| sets.remove(index));
    (sets, new)
}

pub fn daemon_set(out: &mut Description, set: &Value, pods: &[Value]) {
    out.lines(
        set,
        &[
            NAME,
            NAMESPACE,
            SELECTOR,
            "Node-Selector:\t{spec.template.spec.nodeSelector:pairs}",
            LABELS,
            ANNOTATIONS,
            "Desired Number of Nodes Scheduled: {status.desiredNumberScheduled|0}",
            "Current Number of Nodes Scheduled: {status.currentNumberScheduled|0}",
            "Number of Nodes Scheduled with Up-to-date Pods: {status.updatedNumberScheduled|0}",
            "Number of Nodes Scheduled with Available Pods: {status.numberAvailable|0}",
            "Number of Nodes Misscheduled: {status.numberMisscheduled|0}",
        ],
    );
    pods_status(out, set, pods);
    pod::template(out, &set["spec"]["template"]);
}

pub fn stateful_set(out: &mut Description, set: &Value, pods: &[Value]) {
    let spec = &set["spec"];
    out.lines(
        set,
        &[
            NAME,
            NAMESPACE,
            CREATED,
            SELECTOR,
            LABELS,
            ANNOTATIONS,
            "Service Name:\t{spec.serviceName?}",
            "Pod Management Policy:\t{spec.podManagementPolicy?}",
            "Replicas:\t{spec.replicas|0} desired | {status.replicas|0} total",
            "Update Strategy:\t{spec.updateStrategy.type}",
        ],
    );
    out.lines(
        &spec["updateStrategy"]["rollingUpdate"],
        &["  Partition:\t{partition?}", "  MaxUnavailable:\t{maxUnavailable?}"],
    );
    if let Some(policy) = spec.get("persistentVolumeClaimRetentionPolicy") {
        out.push("Persistent Volume Claim Retention Policy:");
        out.lines(policy, &["  WhenDeleted:\t{whenDeleted}", "  WhenScaled:\t{whenScaled}"]);
    }
    pods_status(out, set, pods);
    pod::template(out, &spec["template"]);
    let claims = spec["volumeClaimTemplates"].items();
    out.push(if claims.is_empty() { "Volume Claims:\t<none>" } else { "Volume Claims:" });
    for claim in claims {
        out.indented("  ", claim, NAME);
        out.push(format_args!("  StorageClass:\t{}", storage::class_name(claim)));
        out.lines(
            claim,
            &[
                "  Labels:\t{metadata.labels:labels}",
                "  Annotations:\t{metadata.annotations:labels}",
                "  Capacity:\t{spec.resources.requests.storage|<default>}",
                "  Access Modes:\t{spec.accessModes:list}",
            ],
        );
    }
}

pub fn job(out: &mut Description, job: &Value) {
    let (spec, status) = (&job["spec"], &job["status"]);
    out.lines(
        job,
        &[
            NAME,
            NAMESPACE,
            SELECTOR,
            LABELS,
            ANNOTATIONS,
            CONTROLLED_BY,
            "Parallelism:\t{spec.parallelism?}",
            "Completions:\t{spec.completions|<unset>}",
            "Completion Mode:\t{spec.completionMode?}",
            "Suspend:\t{spec.suspend?}",
            "Backoff Limit:\t{spec.backoffLimit?}",
            "TTL Seconds After Finished:\t{spec.ttlSecondsAfterFinished?}",
            "Start Time:\t{status.startTime:time?}",
            "Completed At:\t{status.completionTime:time?}",
        ],
    );
    if let Some((start, end)) = timestamp(&status["startTime"]).zip(timestamp(&status["completionTime"])) {
        out.push(format_args!("Duration:\t{}", human_duration(end.duration_since(start).as_secs())));
    }
    out.line(spec, "Active Deadline Seconds:\t{activeDeadlineSeconds?}s");
    let counts = ["{active|0} Active", " ({ready?} Ready)", " / {succeeded|0} Succeeded / {failed|0} Failed"];
    out.push(format_args!("Pods Statuses:\t{}", counts.map(|part| out.filled(status, part)).concat()));
    if spec["completionMode"] == "Indexed" {
        out.push(format_args!(
            "Completed Indexes:\t{}",
            completed_indexes(status["completedIndexes"].text())
        ));
    }
    pod::template(out, &spec["template"]);
}

fn completed_indexes(indexes: &str) -> String {
    match indexes.match_indices(',').find(|(at, _)| *at >= INDEXES_SOFT_LIMIT) {
        Some((at, _)) => format!("{},...", &indexes[..at]),
        None => or_none(indexes.to_owned()),
    }
}

pub fn cron_job(out: &mut Description, cron_job: &Value) {
    let (spec, status) = (&cron_job["spec"], &cron_job["status"]);
    out.lines(cron_job, METADATA);
    out.lines(
        spec,
        &[
            "Schedule:\t{schedule}",
            "Concurrency Policy:\t{concurrencyPolicy}",
            "Suspend:\t{suspend:Bool|<unset>}",
            "Time Zone:\t{timeZone|<unset>}",
            "Successful Job History Limit:\t{successfulJobsHistoryLimit|<unset>}",
            "Failed Job History Limit:\t{failedJobsHistoryLimit|<unset>}",
            match spec.get("startingDeadlineSeconds") {
                Some(_) => "Starting Deadline Seconds:\t{startingDeadlineSeconds}s",
                None => "Starting Deadline Seconds:\t<unset>",
            },
        ],
    );
    let job = &spec["jobTemplate"]["spec"];
    out.lines(
        job,
        &[
            "Selector:\t{selector:selector|<unset>}",
            "Parallelism:\t{parallelism|<unset>}",
            "Completions:\t{completions|<unset>}",
            "Active Deadline Seconds:\t{activeDeadlineSeconds?}s",
        ],
    );
    pod::template(out, &job["template"]);
    out.line(status, "Last Schedule Time:\t{lastScheduleTime:time|<unset>}");
    let active = join(status["active"].items().iter().map(|job| job["name"].text()), ", ");
    out.push(format_args!("Active Jobs:\t{}", or_none(active)));
}

/// Counts, by phase, those of `pods` that `owner` controls.
fn pods_status(out: &mut Description, owner: &Value, pods: &[Value]) {
    let [running, waiting, succeeded, failed] = ["Running", "Pending", "Succeeded", "Failed"].map(|phase| {
        pods.iter().filter(|pod| pod["status"]["phase"] == phase && is_controlled_by(pod, owner)).count()
    });
    out.push(format_args!(
        "Pods Status:\t{running} Running / {waiting} Waiting / {succeeded} Succeeded / {failed} Failed"
    ));
}

fn template_and_conditions(out: &mut Description, workload: &Value) {
    pod::template(out, &workload["spec"]["template"]);
    out.table(
        &workload["status"]["conditions"],
        "Conditions:\n  Type\tStatus\tReason\n  ----\t------\t------",
        "  {type} \t{status}\t{reason}",
    );
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::super::description::written;
    use super::*;

    #[test]
    fn the_new_replica_set_is_the_oldest_owned_one_with_the_template() {
        let deployment =
            json!({"metadata": {"uid": "d"}, "spec": {"template": {"metadata": {"labels": {"v": "2"}}}}});
        let sets =
            [("later", 3, "d", "2"), ("foreign", 0, "x", "2"), ("new", 2, "d", "2"), ("first", 1, "d", "1")];
        let sets = sets.map(|(name, second, owner, version)| {
            json!({
                "metadata": {
                    "name": name,
                    "creationTimestamp": format!("2020-01-01T00:00:0{second}Z"),
                    "ownerReferences": [{"uid": owner, "controller": true}],
                },
                "spec": {"template": {"metadata": {"labels": {"v": version, "pod-template-hash": name}}}},
            })
        });
        assert_eq!(old_and_new(&deployment, &sets), (vec![&sets[3], &sets[0]], Some(&sets[2])));
    }

    #[test]
    fn only_controlled_pods_are_counted() {
        let pods = [("a", "Running"), ("a", "Running"), ("a", "Failed"), ("b", "Pending")].map(|(owner, phase)| {
            json!({"metadata": {"ownerReferences": [{"uid": owner, "controller": true}]}, "status": {"phase": phase}})
        });
        assert_eq!(
            written(|out| pods_status(out, &json!({"metadata": {"uid": "a"}}), &pods)),
            "Pods Status:\t2 Running / 0 Waiting / 0 Succeeded / 1 Failed\n"
        );
    }

    #[test]
    fn long_index_lists_are_cut_after_a_whole_index() {
        let sixteen = "10,".repeat(16);
        assert_eq!(completed_indexes(""), "<none>");
        assert_eq!(completed_indexes(&format!("{sixteen}20-30")), format!("{sixteen}20-30"));
        assert_eq!(completed_indexes(&format!("{sixteen}20-30,40")), format!("{sixteen}20-30,..."));
    }

    #[test]
    fn a_stateful_set_shows_its_policies() {
        let retention = json!({"whenDeleted": "Delete", "whenScaled": "Retain"});
        let spec = json!({"serviceName": "db", "podManagementPolicy": "Parallel",
            "persistentVolumeClaimRetentionPolicy": retention});
        let text = |spec: Value| written(|out| stateful_set(out, &json!({"spec": spec}), &[]));
        let words = text(spec).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.contains("Service Name: db Pod Management Policy: Parallel Replicas:"), "{words}");
        assert!(
            words.contains("Retention Policy: WhenDeleted: Delete WhenScaled: Retain Pods Status:"),
            "{words}"
        );
        assert!(!text(json!({"serviceName": ""})).contains("Service Name"));
    }
}
