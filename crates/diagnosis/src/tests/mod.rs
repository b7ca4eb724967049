//! Diagnoses of states that were recorded from a broken cluster, and of variations of them.

mod connections;
mod forecasts;
mod growth;
mod helm_charts;
mod infrastructure;
mod server;
mod undo;

use std::cell::Cell;

use tree::{Value, json};

use self::server::Recorded;
use crate::Cause::{self, *};
use crate::analysis::MAX_LOGS;
use crate::fields::Fields;
use crate::{Error, Report, Scope};

thread_local! {
    pub static FIELD_READS: Cell<usize> = const { Cell::new(0) };
}

#[track_caller]
pub fn check(report: &Report, causes: &[Cause], parts: &[&str]) {
    assert_eq!(report.problems.iter().map(|problem| problem.cause).collect::<Vec<_>>(), causes, "{report}");
    for part in parts {
        assert!(report.to_string().contains(part), "lacks {part:?}:\n{report}");
    }
}

fn overview(state: &Recorded, namespaces: &[&str]) -> Report {
    state.diagnose(Scope::Namespaces(namespaces.iter().map(ToString::to_string).collect())).unwrap()
}

#[test]
fn each_cause_is_found() {
    let rows: &[(&str, &[Cause], &[&str])] = &[
        ("shop deployment/web", &[], &[]),
        ("shop service/web", &[], &[]),
        ("shop statefulset/keep", &[], &[]),
        ("shop pvc/data-keep-0", &[], &[]),
        ("node/node1", &[], &[]),
        ("shop pod/huge", &[Unschedulable], &["Insufficient cpu", "62000m more cpu than is free on node1"]),
        ("shop pod/picky", &[Unschedulable], &["kubectl label node node1 disk=ssd"]),
        ("shop pod/pinned", &[Unschedulable], &["fix: remove kubernetes.io/hostname=gone from the pod's"]),
        ("shop pod/gated", &[SchedulingGated], &["example.com/quota"]),
        (
            "shop pod/image-name",
            &[ImageName],
            &["missing:1 does not exist", "set image pod/image-name app=IMAGE"],
        ),
        ("shop pod/image-invalid", &[ImageName], &["must be lowercase"]),
        ("shop pod/image-login", &[ImageCredentials], &["401 Unauthorized", "imagePullSecrets"]),
        (
            "shop pod/image-secret",
            &[ImageCredentials],
            &["secret/login: does not exist", "docker-registry login"],
        ),
        ("shop pod/image-registry", &[ImageRegistry], &["registry 127.0.0.1:5002", "connection refused"]),
        ("shop deployment/crash", &[CrashLoop], &["exit code 3", "(and 1 more pod)", "| fatal: no database"]),
        ("shop pod/finishes", &[CrashLoop], &["exit code 0", "use a Job"]),
        ("shop pod/init", &[CrashLoop], &["init container setup", "exit code 1"]),
        ("shop pod/no-program", &[CannotStart], &["stat /server: no such file"]),
        ("shop pod/as-root", &[CannotStart], &["runAsUser"]),
        ("shop pod/hungry", &[OutOfMemory], &["limit of 24Mi", "48Mi"]),
        (
            "shop pod/unready",
            &[ProbeFailing],
            &["readiness probe (GET /ready on port 8080)", "nothing listens"],
        ),
        ("shop pod/unhealthy", &[ProbeFailing], &["liveness probe (port 9090)"]),
        ("shop pod/no-configmap", &[MissingConfigMap], &["configmap/setings", "if you meant settings"]),
        ("shop pod/no-secret", &[MissingSecret], &["create secret generic tokens"]),
        ("shop pod/no-key", &[MissingKey], &["has no key pasword", "if you meant password"]),
        ("shop pod/no-item", &[MissingKey], &["has no key size", "its keys: color"]),
        ("shop pod/no-path", &[VolumeMount], &["/no/such/directory"]),
        ("shop pod/no-claim", &[MissingClaim], &["pvc/absent"]),
        (
            "shop pod/unbound",
            &[UnboundClaim],
            &["→ pvc/fast", "StorageClass ssd does not exist", "(local-path)"],
        ),
        (
            "shop deployment/rollout",
            &[ImageName],
            &["the rollout is stuck", "set image deployment/rollout", "undo"],
        ),
        ("shop statefulset/corrected", &[RolloutStuck], &["kubectl -n shop delete pod/corrected-0"]),
        ("shop job/migrate", &[ContainerFailed], &["BackoffLimitExceeded", "exit code 2", "| no such table"]),
        ("shop cronjob/report", &[ContainerFailed], &["→ job/report-", "exit code 127"]),
        ("limits deployment/api", &[QuotaExceeded], &["→ resourcequota/small", r#"{"hard":{"pods":"2"}}"#]),
        ("strict deployment/api", &[AdmissionRefused], &["Pod Security level restricted", "runAsNonRoot"]),
        ("shop service/agent", &[AdmissionRefused], &["→ daemonset/agent", "create serviceaccount agent"]),
        ("shop service/selector", &[SelectorMismatch], &["app=webb", r#"{"selector":{"app":"web"}}"#]),
        ("shop service/port-name", &[PortMismatch], &["error:", "targetPort htp", r#""value":8080"#]),
        ("shop service/port-number", &[PortMismatch], &["warning:", "its ports: 8080 (http)"]),
        (
            "shop ingress/typos",
            &[PortMismatch, MissingService, MissingSecret],
            &["no port 81", "you meant web"],
        ),
        ("shop ingress/classy", &[NoAddress], &["IngressClass nginx does not exist", "(corten)"]),
        ("shop configmap/held", &[Finalizer], &["example.com/cleanup", "patch configmap/held"]),
        ("namespace/leaving", &[Finalizer], &["→ configmap/held in leaving"]),
        ("namespace/limits", &[QuotaExceeded], &[]),
        ("shop pdb/web", &[DrainBlocked], &["warning:", "would hold a drain"]),
        ("shop horizontalpodautoscaler/orphan", &[Condition], &["FailedGetScale"]),
    ];
    let mut state = Recorded::broken();
    for (object, causes, parts) in rows {
        let report = state.why(object);
        check(&report, causes, parts);
        assert!(report.unknown.is_empty(), "{object}: {report}");
    }
}

#[test]
fn after_a_drain_and_the_loss_of_a_node() {
    let mut state = Recorded::drained();
    check(
        &state.why("node/node1"),
        &[DrainBlocked],
        &["→ pdb/web in shop", "scale deployment/web --replicas=2"],
    );
    check(&state.why("shop statefulset/keep"), &[Unschedulable], &["kubectl uncordon node1"]);
    check(&state.why("far deployment/api"), &[NodeNotReady], &["→ node/node2", "has stopped reporting"]);
    check(&state.why("shop pod/picky"), &[Unschedulable], &["no single change is enough"]);
    let mut report = overview(&state, &[]);
    report.problems.retain(|problem| matches!(problem.cause, NodeNotReady | DrainBlocked | Cordoned));
    check(&report, &[NodeNotReady, DrainBlocked], &["it affects deployment/api in far"]);
}

#[test]
fn variations_of_the_recorded_state() {
    let old = "2020-01-01T00:00:00Z";
    let condition = |kind: &str, status: &str, message: &str| json!([{"type": kind, "status": status, "message": message}]);
    let refusal = |message: &str| condition("ReplicaFailure", "True", message);
    let check_with = |object: &str, path: &str, value: Value, ask: &str, cause: Cause, part: &str| {
        let mut state = Recorded::broken();
        *path.split('.').fold(state.object(object), |value, name| &mut value[name]) = value;
        check(&state.why(if ask.is_empty() { object } else { ask }), &[cause], &[part]);
    };
    for (message, cause, part) in [
        (r#"admission webhook "a.test" denied the request: no"#, AdmissionRefused, "webhook a.test refuses"),
        (
            r#"Internal error occurred: failed calling webhook "a.test": EOF"#,
            AdmissionRefused,
            "does not respond",
        ),
        (
            "ValidatingAdmissionPolicy 'p' with binding 'b' denied request",
            AdmissionRefused,
            "policy p refuses",
        ),
        ("failed quota: q: must specify limits.cpu for: app", QuotaExceeded, "q: must specify limits.cpu"),
        (
            "exceeded quota: q, requested: cpu=500m,memory=1Gi, used: cpu=1,memory=2Gi, limited: cpu=1,memory=2Gi",
            QuotaExceeded,
            r#"{"cpu":"2","memory":"4Gi"}"#,
        ),
    ] {
        check_with("limits deployment/api", "status.conditions", refusal(message), "", cause, part);
    }
    let timed_out = condition("Progressing", "False", "timed out");
    check_with(
        "shop deployment/web",
        "status.conditions",
        timed_out,
        "",
        RolloutStuck,
        "rollout undo deployment/web",
    );
    let not_ready = condition("Ready", "False", "the container runtime is down");
    check_with(
        "node/node1",
        "status.conditions",
        not_ready,
        "shop pod/unready",
        NodeNotReady,
        "runtime is down",
    );
    let full = json!([{"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": "True"}]);
    check_with("node/node1", "status.conditions", full, "", NodePressure, "disk space");
    check_with(
        "shop pvc/data-keep-0",
        "metadata.deletionTimestamp",
        old.into(),
        "",
        Finalizer,
        "→ pod/keep-0",
    );
    check_with("shop pod/keep-0", "metadata.deletionTimestamp", old.into(), "", Terminating, "log on node1");
    let evicted = json!({"phase": "Failed", "reason": "Evicted", "message": "low on memory"});
    check_with("shop pod/unready", "status", evicted, "", PodFailed, "low on memory");
    check_with("shop pvc/fast", "spec.storageClassName", "".into(), "", UnboundClaim, "at least 1Gi");
    check_with("shop pod/huge", "status.conditions", json!([]), "", Unschedulable, "has not handled the pod");
    check_with(
        "shop endpointslice.discovery.k8s.io/web-",
        "endpoints",
        json!([]),
        "shop service/web",
        NoEndpoints,
        "controller manager",
    );
    check_with(
        "shop job/migrate",
        "spec.selector",
        json!({"matchLabels": {"a": "b"}}),
        "",
        JobFailed,
        "pods are gone",
    );
    let statuses =
        json!([{"name": "app", "state": {"waiting": {"reason": "ImagePullBackOff", "message": "Back-off"}}}]);
    check_with("shop pod/image-login", "status.containerStatuses", statuses, "", ImageCredentials, "401");
}

#[test]
fn the_json_has_the_whole_chain() {
    let report = tree::to_value(Recorded::broken().why("shop ingress/front")).unwrap();
    let problem = &report["problems"][0];
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "namespace": "shop", "name": "front"});
    assert_eq!(problem["object"], ingress);
    let kinds: Vec<&str> = problem.items("chain").iter().map(|link| link.text("object.kind")).collect();
    assert_eq!(kinds, ["Ingress", "Service", "Deployment", "Pod"]);
    assert_eq!((problem.text("severity"), problem.text("cause")), ("error", "CrashLoop"));
    assert_eq!(problem["logs"], json!(["starting", "fatal: no database"]));
    assert!(problem.text("fix.command").starts_with("kubectl -n shop logs crash-"));
    let fields: Vec<&str> = problem.as_object().unwrap().keys().map(|key| key.as_str()).collect();
    assert_eq!(fields.len(), 8, "{fields:?}");
    assert_eq!(report["unknown"], json!([]));
}

#[test]
fn an_overview_has_each_problem_once_and_no_secret() {
    let state = Recorded::broken();
    let report = overview(&state, &[]);
    let with = |cause| {
        report
            .problems
            .iter()
            .filter(|it| it.cause == cause)
            .map(|it| it.object.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(with(CrashLoop), ["deployment/crash", "pod/finishes", "pod/init"]);
    assert_eq!(with(UnboundClaim), ["pod/unbound"]);
    assert_eq!(with(Finalizer), ["namespace/leaving", "configmap/held"]);
    assert_eq!(with(ContainerFailed), ["cronjob/report", "job/migrate"]);
    assert_eq!(with(DrainBlocked), [""; 0]);
    // `not-for-reports` in base64 is the value of the Secret.
    let json = tree::to_value(&report).unwrap().to_string();
    assert!(!json.contains("not-for-reports") && !json.contains("bm90LWZvci1yZXBvcnRz"));
    check(&overview(&state, &["default", "kube-system"]), &[], &[]);
    check(&overview(&state, &["strict", "limits", "strict"]), &[QuotaExceeded, AdmissionRefused], &[]);
    check(&overview(&state, &["absent"]), &[], &["there is no namespace absent"]);
    assert!(overview(&state, &["absent"]).has_checked_nothing);
    assert!(!overview(&state, &["absent", "default"]).has_checked_nothing);
}

#[test]
fn a_state_that_may_pass_becomes_a_warning_and_then_an_error() {
    for (seconds, expect) in [(2, None), (30, Some(false)), (90, Some(true))] {
        let mut state = Recorded::broken();
        let deleted = state.object("shop configmap/held").time("metadata.deletionTimestamp").unwrap();
        state.now = deleted + jiff::SignedDuration::from_secs(seconds);
        let report = overview(&state, &["shop"]);
        let found = report.problems.iter().find(|problem| problem.cause == Finalizer);
        assert_eq!(found.map(|problem| problem.is_error()), expect, "{seconds}");
        check(&state.why("shop configmap/held"), &[Finalizer], &[]);
    }
}

#[test]
fn what_may_not_be_read_is_named() {
    let forbidden = vec!["nodes", "secrets", "configmaps", "log", "storageclasses", "services"];
    let mut state = Recorded { forbidden, ..Recorded::broken() };
    check(
        &state.why("shop pod/huge"),
        &[Unschedulable],
        &["Insufficient cpu", "unknown: cannot list nodes: forbidden"],
    );
    check(&state.why("shop pod/no-key"), &[MissingKey], &["cannot get secrets in shop: forbidden"]);
    check(&state.why("shop pod/no-secret"), &[MissingSecret], &[]);
    check(&state.why("shop pod/no-item"), &[MissingKey], &[]);
    check(&state.why("shop pod/unbound"), &[UnboundClaim], &["\"ssd\" not found"]);
    check(&state.why("shop deployment/crash"), &[CrashLoop], &["cannot read logs in shop: forbidden"]);
    check(&state.why("shop ingress/front"), &[], &["cannot get services in shop: forbidden"]);
    state.forbidden = vec!["pods"];
    check(&state.why("shop deployment/crash"), &[NotReady], &["not known", "cannot list pods in shop"]);
    let error = state.diagnose(connections::scope("unready", "web", "80")).unwrap_err();
    assert_eq!(error, Error::Unreadable("cannot get pods in shop: forbidden".to_owned()));
}

#[test]
fn one_object_reads_only_its_chain() {
    let mut state = Recorded::broken();
    state.why("shop ingress/front");
    let requests = state.requests.lock().unwrap();
    let is_narrow = |uri: &String| {
        uri.ends_with("/nodes/node1") || uri.contains("/namespaces/shop/") && !uri.contains("/pods?limit")
    };
    assert!(requests.len() <= 6 && requests.iter().all(is_narrow), "{requests:#?}");
}

#[test]
fn many_broken_pods_take_few_requests() {
    let mut state = Recorded::broken();
    let (pod, node) = (state.object("shop pod/crash-").clone(), state.object("node/node1").clone());
    state.objects.retain(|object| object.kind() == "Namespace");
    for number in 0..1200 {
        let (mut pod, mut node) = (pod.clone(), node.clone());
        pod["metadata"]["name"] = format!("p{number}").into();
        pod["metadata"]["uid"] = format!("p{number}").into();
        pod["metadata"]["ownerReferences"][0]["name"] = format!("set{}", number % 30).into();
        pod["spec"]["nodeName"] = format!("n{}", number % 100).into();
        node["metadata"]["name"] = format!("n{number}").into();
        state.objects.extend([Some(pod), (number < 100).then_some(node)].into_iter().flatten());
    }
    let report = overview(&state, &["shop"]);
    check(&report, &[CrashLoop; 30], &["(and 39 more pods)", "no logs were read for 10 more problems"]);
    let requests = state.requests.lock().unwrap();
    assert_eq!(requests.iter().filter(|uri| uri.contains("/log?")).count(), MAX_LOGS);
    assert!(requests.len() <= MAX_LOGS + 20, "{requests:#?}");
}

#[test]
fn text_from_the_cluster_stays_text() {
    let mut state = Recorded::broken();
    state.object("shop pod/no-secret")["spec"]["volumes"][0]["secret"]["secretName"] = "a'; $(b)".into();
    check(&state.why("shop pod/no-secret"), &[MissingSecret], &[r"generic 'a'\''; $(b)' --from-literal"]);
    state.object("shop pod/no-secret")["spec"]["volumes"][0]["secret"]["secretName"] =
        "a\x1b[2J\nfix: b".into();
    let report = state.why("shop pod/no-secret");
    assert_eq!(report.problems[0].fix.command, None);
    assert!(!report.to_string().contains('\x1b') && !report.to_string().contains("\nfix: b"), "{report}");
}

#[test]
fn a_route_is_followed_to_its_service() {
    let status = json!({"parents": [{"conditions": [{"type": "Accepted", "status": "False", "reason": "NoMatchingParent"}]}]});
    let route = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": {"namespace": "shop", "name": "r"}, "status": status,
        "spec": {"rules": [{"backendRefs": [{"name": "crash", "port": 80}]}]}});
    let report = Recorded::broken().with(route).why("shop httproute.gateway.networking.k8s.io/r");
    check(&report, &[CrashLoop, Condition], &["→ service/crash", "NoMatchingParent"]);
}

#[test]
fn an_ingress_may_name_the_target_port() {
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": "shop", "name": "i"}, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
        "spec": {"defaultBackend": {"service": {"name": "web", "port": {"name": "http"}}}}});
    check(&Recorded::broken().with(ingress).why("shop ingress/i"), &[], &[]);
}

#[test]
fn a_member_of_a_pod_group_gets_no_advice_for_itself_alone() {
    let unfit =
        json!([{"type": "PodScheduled", "status": "False", "message": "minCount (4) cannot be satisfied"}]);
    for (conditions, expected) in
        [(json!([]), "waits for its PodGroup g"), (unfit, "all pods of the PodGroup g")]
    {
        let pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "member", "namespace": "shop", "creationTimestamp": "2020-01-01T00:00:00Z"},
            "spec": {"schedulerName": "default-scheduler", "schedulingGroup": {"podGroupName": "g"},
                "containers": [{"name": "a"}]},
            "status": {"phase": "Pending", "conditions": conditions}});
        let report = format!("{:?}", Recorded::broken().with(pod).why("shop pod/member"));
        assert!(report.contains(expected) && !report.contains("fits on"), "{report}");
    }
}
