use super::super::runtime_state::Container as RuntimeContainer;
use super::*;
use crate::cm::cgroups;
use tree::{Value, json};

/// `CPU MEMORY` of requests, and of limits after a slash: `100m 10Mi/200m 20Mi`. A dash is none.
fn resources(text: &str) -> ResourceRequirements {
    let list = |text: &str| {
        let both = ["cpu", "memory"].into_iter().zip(text.split(' ')).filter(|(_, amount)| *amount != "-");
        both.map(|(name, amount)| (name.to_owned(), json!(amount))).collect::<tree::Map>()
    };
    let (requests, limits) = text.split_once('/').unwrap_or((text, "- -"));
    tree::from_value(json!({"requests": list(requests), "limits": list(limits)})).expect("resources")
}

fn pod(containers: &[(&str, &str)], policy: Value) -> Arc<Pod> {
    let list = containers.iter().map(
        |(name, text)| json!({"name": name, "resources": resources(text), "resizePolicy": policy.clone()}),
    );
    let list: tree::List = list.collect();
    Arc::new(
        tree::from_value(json!({"metadata": {"generation": 2}, "spec": {"containers": list}})).expect("pod"),
    )
}

fn running(names: &[&str]) -> PodRuntimeState {
    let seen = |name: &&str| RuntimeContainer {
        id: format!("id-{name}"),
        name: (*name).into(),
        state: State::Running,
        ..RuntimeContainer::default()
    };
    PodRuntimeState { containers: names.iter().map(seen).collect(), ..PodRuntimeState::default() }
}

fn resizing(actuated: &[(&str, &str)]) -> ResizeState {
    let actuated = actuated.iter().map(|(name, text)| ((*name).to_owned(), resources(text))).collect();
    ResizeState { actuated, ..ResizeState::default() }
}

#[test]
fn plans() {
    let restart = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    for (has, wants, policy, expect) in [
        ("100m 10Mi", "100m 10Mi", &Value::Null, ""),
        ("100m 10Mi", "0.1 10Mi", &Value::Null, ""),
        ("100m 10Mi", "200m 10Mi", &Value::Null, "resize(a)"),
        ("100m 10Mi", "100m 10Mi/200m -", &Value::Null, "resize(a)"),
        ("100m 10Mi", "200m 10Mi", &restart, "resize(a)"),
        ("100m 10Mi", "100m 11Mi", &restart, "Container a resize requires restart start0"),
    ] {
        let mut plan = Plan::default();
        resizing(&[("a", has)]).plan(&pod(&[("a", wants)], policy.clone()), &running(&["a"]), &mut plan);
        let mut words: Vec<String> = plan.resize.iter().map(|r| format!("resize({})", r.name)).collect();
        words.extend(plan.kill.iter().map(|k| k.message.clone()));
        words.extend(plan.start.iter().map(|i| format!("start{i}")));
        assert_eq!(words.join(" "), expect, "{has} to {wants}");
    }
}

/// Decreases come before increases. Containers that are not running get their resources when they start.
#[test]
fn the_order() {
    let pod = pod(&[("a", "2 -"), ("b", "1 -"), ("c", "2 -")], Value::Null);
    let mut plan = Plan::default();
    let resizing = resizing(&[("a", "1 -"), ("b", "2 -"), ("c", "1 -")]);
    resizing.plan(&pod, &running(&["a", "b"]), &mut plan);
    assert_eq!(plan.resize.iter().map(|r| r.name.as_str()).collect::<Vec<_>>(), ["b", "a"]);
    assert!(resizing.differs(&pod, &running(&["a"])) && !resizing.differs(&pod, &running(&[])));
}

#[test]
fn what_a_status_shows() {
    let requested = pod(&[("a", "2 -"), ("b", "0.001 -")], Value::Null);
    let mut resizing = resizing(&[("a", "1 -"), ("b", "1m -")]);
    let containers = &spec::spec(&requested).containers;
    assert_eq!(resizing.actual(&containers[0]), resources("1 -"));
    assert_eq!(resizing.actual(&containers[1]), resources("0.001 -"));
    assert_eq!(resizing.conditions(), []);
    resizing.pending =
        Some(PendingResize { reason: "Deferred", message: "no room".into(), generation: Some(3) });
    resizing.in_progress = Some((Some(2), None));
    let shown: Vec<_> = resizing.conditions().into_iter().map(|c| (c.type_, c.reason, c.message)).collect();
    let deferred = ("PodResizePending".into(), Some("Deferred".into()), Some("no room".into()));
    assert_eq!(shown, [deferred, ("PodResizeInProgress".into(), None, None)]);
}

/// A restarted kubelet recovers the state from the pod's status.
#[test]
fn remembered_in_the_status() {
    let mut requested = (*pod(&[("a", "2 -"), ("b", "2 -")], Value::Null)).clone();
    let status = json!({"containerStatuses": [
        {"name": "a", "state": {"running": {}}, "resources": resources("1 -")},
        {"name": "b", "state": {"waiting": {}}, "resources": resources("1 -")},
    ]});
    requested.status = tree::from_value(status).expect("status");
    let resizing = ResizeState::of(&requested);
    assert_eq!(resizing.allocated["a"], resources("1 -"));
    assert_eq!(resizing.allocated["b"], resources("2 -"));
    let allocated = with(&Arc::new(requested), &resizing.allocated);
    assert_eq!(resources::total(&allocated).cpu_request, 3000);
}

#[test]
fn the_group_is_never_too_narrow() {
    for (before, after, meanwhile, then) in [
        ("1 10Mi/1 10Mi", "2 5Mi/2 5Mi", (200_000, 10 << 20), (200_000, 5 << 20)),
        ("1 -/1 -", "1 -", (-1, -1), (-1, -1)),
        ("1 -", "1 -/1 -", (-1, -1), (100_000, -1)),
    ] {
        let [from, to] = [before, after].map(|text| resources::total(&pod(&[("a", text)], Value::Null)));
        let got = [cgroups::widest(from, to), to].map(|total| cgroups::resized(total, Some(100_000)));
        let expect = [meanwhile, then].map(|(cpu, memory): (i64, i64)| (Some(cpu), Some(memory)));
        assert_eq!(got.map(|r| (r.cpu_quota_us, r.memory_limit)), expect, "{before} to {after}");
    }
}

fn restart_for(name: &str) -> Value {
    json!([{"resourceName": name, "restartPolicy": "RestartContainer"}])
}

/// A pod with pod-level resources and the container `a`.
fn whole(of_pod: &str, of_container: &str, policy: &Value) -> Arc<Pod> {
    let mut pod = (*pod(&[("a", of_container)], policy.clone())).clone();
    pod.spec.get_or_insert_default().resources = Some(resources(of_pod));
    Arc::new(pod)
}

/// Returns the actions when `before`, whose `a` is running, becomes `after`. Asserts that nothing is left to
/// do afterwards.
fn resize_actions(before: &Pod, after: &Pod) -> String {
    let (mut resizing, observed, mut plan) = (ResizeState::of(before), running(&["a"]), Plan::default());
    resizing.adopt(before, &observed);
    assert!(!resizing.differs(before, &observed));
    resizing.plan(after, &observed, &mut plan);
    assert_eq!(resizing.differs(after, &observed), !plan.is_empty());
    resizing.note(after, &spec::container(after, "a").expect("a container"));
    resizing.note_pod(after);
    assert!(!resizing.differs(after, &observed));
    let mut words: Vec<String> = plan.resize_pod.then(|| "group".to_owned()).into_iter().collect();
    words.extend(plan.kill.iter().map(|kill| format!("restart({})", kill.name)));
    words.extend(plan.resize.iter().map(|update| format!("resize({})", update.name)));
    words.extend(plan.resize.iter().filter_map(|update| update.less_memory).map(|to| format!("to {to}")));
    words.join(" ")
}

#[test]
fn a_pod_is_resized_as_a_whole() {
    let cpu = restart_for("cpu");
    for (before, after, own, policy, expect) in [
        ("1 -/2 -", "1 -/2000m -", "- -", &cpu, ""),
        ("1 -/2 -", "2 -/2 -", "- -", &cpu, "group"),
        ("1 -/2 -", "1 -/3 -", "1 -/1 -", &cpu, "group"),
        ("1 -/2 -", "1 -/3 -", "- -", &Value::Null, "group resize(a)"),
        ("1 -/2 -", "1 -/3 -", "- -", &cpu, "group restart(a)"),
        ("- 1Ki/- 2Ki", "- 1Ki/- 1Ki", "- -", &cpu, "group resize(a) to 1024"),
        ("- 1Ki", "- 1Ki/- 1Ki", "- -", &cpu, "group resize(a) to 1024"),
        ("- -", "1 -/1 -", "1 -/1 -", &cpu, "group"),
    ] {
        let got = resize_actions(&whole(before, own, policy), &whole(after, own, policy));
        assert_eq!(got, expect, "{before} to {after}, {own}");
    }
}

#[test]
fn the_group_follows_a_container_that_is_restarted() {
    let [before, after] = ["1 -/1 -", "1 -/2 -"].map(|text| pod(&[("a", text)], restart_for("cpu")));
    assert_eq!(resize_actions(&before, &after), "group restart(a)");
    let mut plan = Plan::default();
    ResizeState::of(&before).plan(&after, &running(&[]), &mut plan);
    assert!(plan.resize_pod);
}

#[test]
fn an_init_container_is_resized_where_it_runs() {
    let [before, after] = ["1 -/1 -", "2 -/2 -"].map(|text| {
        let mut pod = (*pod(&[("a", text), ("b", "1 -/1 -")], restart_for("cpu"))).clone();
        let spec = pod.spec.get_or_insert_default();
        spec.init_containers = Some(vec![spec.containers.remove(0)]);
        pod
    });
    assert_eq!(resize_actions(&before, &after), "group resize(a)");
}

#[test]
fn a_pod_goes_on_with_what_it_had_as_a_whole() {
    let after = whole("2 -/2 -", "1 -", &Value::Null);
    let without = pod(&[("a", "1 -")], Value::Null);
    assert_eq!(with(&after, &ResizeState::of(&without).allocated), without);

    let mut resizing = ResizeState::of(&whole("1 -/1 -", "1 -", &Value::Null));
    resizing.in_progress = Some((None, None));
    assert_eq!(resizing.actual_of_pod(&after, None), resources("1 -/1 -"));

    // A restarted kubelet reads it from the status.
    for (shown, expect) in [("2100m -/2100m -", "2 -/2 -"), ("1100m -", "1000m -")] {
        let mut found = (*after).clone();
        found.spec.get_or_insert_default().overhead = resources("100m -").requests;
        let a = json!({"name": "a", "state": {"running": {}}, "resources": resources("1 -")});
        let status = json!({"resources": resources(shown), "containerStatuses": [a]});
        found.status = tree::from_value(status).expect("status");
        assert_eq!(ResizeState::of(&found).allocated[POD], resources(expect), "{shown}");
    }
}

#[test]
fn a_resize_ends_the_back_off() {
    let [before, own, all] = [("2 -", "1 -"), ("2 -", "2 -"), ("3 -", "1 -")].map(|(all, own)| {
        let pod = whole(all, own, &Value::Null);
        crate::pod::backoff::container_key(&pod, &spec::spec(&pod).containers[0])
    });
    assert!(before != own && before != all);
}

#[test]
fn memory_in_use_is_not_taken() {
    assert_eq!(check_memory("pod", 10, 9), Ok(()));
    let error = |limit, usage| check_memory("pod", limit, usage).expect_err("too little");
    assert!(error(10, 10).contains("memory limit (10) below current usage"));
    assert!(!is_other_error(&error(10, 11), &error(10, 12)) && is_other_error(&error(10, 11), &error(9, 11)));
}

#[test]
fn messages() {
    assert_eq!(
        message("Deferred", &pod(&[("a", "1 -")], Value::Null), Some(2), Some("no room")),
        r#"Pod resize Deferred: {"containers":[{"name":"a","resources":{"limits":{},"requests":{"cpu":"1"}}}],"generation":2,"error":"no room"}"#
    );
}
