//! A gang Job with the real API server, and with the permissions of the scheduler and of each controller.

use tree::{Value, json};

use crate::fixture::{Fixture, PODS, condition, containers, is_ready, items};

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const GROUPS: &str = "/apis/scheduling.k8s.io/v1beta1/namespaces/default/podgroups";
const WORKLOADS: &str = "/apis/scheduling.k8s.io/v1beta1/namespaces/default/workloads";

#[test]
fn a_gang_job_starts_whole_and_leaves_nothing_behind() {
    let fixture = Fixture::with(2, None, |config| {
        let gates = "feature-gates=GenericWorkload=true,WorkloadWithJob=true".to_owned();
        config.api_server_args = vec![gates.clone(), "runtime-config=scheduling.k8s.io/v1beta1=true".into()];
        config.controller_args = vec![gates];
        config.scheduler_args = vec!["feature-gates=GenericWorkload=true".into()];
    });
    let class = json!({"metadata": {"name": "high"}, "value": 100});
    fixture.must("POST", "/apis/scheduling.k8s.io/v1/priorityclasses", class);
    // Each node has space for one pod.
    let term =
        json!({"labelSelector": {"matchLabels": {"job-name": "j"}}, "topologyKey": "kubernetes.io/hostname"});
    let pod = json!({"restartPolicy": "Never", "containers": containers(), "priorityClassName": "high",
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let metadata = json!({"annotations": {"corten.dev/simulate": "run"}});
    let scheduling = json!({"schedulingPolicy": {"gang": {}}, "disruptionMode": {"all": {}}});
    let spec =
        json!({"parallelism": 3, "scheduling": scheduling, "template": {"metadata": metadata, "spec": pod}});
    fixture.must("POST", JOBS, json!({"metadata": {"name": "j"}, "spec": spec}));

    let reason = |list: &Value| list["items"][0]["status"]["conditions"][0]["message"].to_string();
    let groups =
        fixture.wait(GROUPS, |list| reason(list).contains("minCount (3) cannot be satisfied: 2 scheduled"));
    assert_eq!(groups["items"][0]["spec"]["priority"], 100);
    assert!(items(&fixture.get(PODS)).iter().all(|pod| pod["spec"]["nodeName"].is_null()));

    let job = format!("{JOBS}/j");
    let too_many = json!({"spec": {"scheduling": {"schedulingPolicy": {"gang": {"minCount": 4}}}}});
    assert_eq!(fixture.send("PATCH", &job, &too_many).0, 422);
    fixture.must("PATCH", &job, json!({"spec": {"parallelism": 2}}));
    fixture.wait(PODS, |list| items(list).iter().filter(|pod| is_ready(pod)).count() == 2);
    fixture.wait(GROUPS, |list| condition(&list["items"][0], "PodGroupInitiallyScheduled") == "True");

    fixture.must("DELETE", &job, json!({"propagationPolicy": "Background"}));
    for path in [PODS, GROUPS, WORKLOADS] {
        fixture.wait(path, |list| items(list).is_empty());
    }
}
