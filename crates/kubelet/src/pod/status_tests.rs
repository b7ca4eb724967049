use super::super::runtime_state::Sandbox;
use super::*;

fn pod(policy: &str, inits: &[&str], names: &[&str]) -> Pod {
    let container =
        |name: &&str| Container { name: (*name).into(), image: Some("img".into()), ..Container::default() };
    let mut pod = Pod::default();
    pod.metadata.uid = Some("u".into());
    pod.metadata.generation = Some(1);
    let spec = pod.spec.get_or_insert_default();
    spec.restart_policy = Some(policy.into());
    spec.init_containers = (!inits.is_empty()).then(|| inits.iter().map(container).collect());
    spec.containers = names.iter().map(container).collect();
    pod
}

/// `a` is running, `a:3` exited with 3, and `a+` is created.
fn seen(text: &str) -> RuntimeContainer {
    let name: String = text.chars().take_while(|c| c.is_alphanumeric()).collect();
    let mut c = RuntimeContainer {
        id: format!("id-{name}"),
        state: State::Running,
        image: "img".into(),
        ..RuntimeContainer::default()
    };
    match &text[name.len()..] {
        "" => {}
        "+" => c.state = State::Created,
        code => {
            c.state = State::Exited;
            c.exit_code = code[1..].parse().expect("a code");
        }
    }
    c.name = name;
    c
}

fn observed(containers: &[&str]) -> PodRuntimeState {
    let sandbox = Sandbox { id: "s".into(), ready: true, ips: vec!["10.0.0.9".into()], ..Sandbox::default() };
    PodRuntimeState { sandboxes: vec![sandbox], containers: containers.iter().map(|c| seen(c)).collect() }
}

fn make(
    pod: &Pod,
    old: &PodStatus,
    observed: &PodRuntimeState,
    reasons: &Reasons,
    terminal: bool,
) -> PodStatus {
    make_on(&["192.0.2.1".into()], pod, old, observed, reasons, terminal)
}

fn make_on(
    host_ips: &[String],
    pod: &Pod,
    old: &PodStatus,
    observed: &PodRuntimeState,
    reasons: &Reasons,
    terminal: bool,
) -> PodStatus {
    let ids: BTreeSet<String> = observed.running().map(|c| c.id.clone()).collect();
    status(&Input {
        pod,
        old,
        observed,
        reasons,
        probed: &ProbeStatus { started: ids.clone(), ready: ids },
        host_ips,
        runtime: "containerd",
        terminal,
        verdict: None,
        resizing: &ResizeState::default(),
        now: Timestamp::from_second(1_700_000_000).expect("in range"),
    })
}

#[test]
fn phases() {
    type Case<'a> = (&'a str, &'a [&'a str], &'a [&'a str], &'a [&'a str], bool, &'a str);
    let cases: &[Case] = &[
        ("Always", &[], &["a", "b"], &[], false, "Pending"),
        ("Always", &[], &["a", "b"], &["a"], false, "Pending"),
        ("Always", &[], &["a", "b"], &["a", "b"], false, "Running"),
        ("Always", &[], &["a", "b"], &["a", "b:1"], false, "Running"),
        ("Always", &[], &["a"], &["a:0"], false, "Running"),
        ("Always", &[], &["a"], &["a:0"], true, "Succeeded"),
        ("Always", &[], &["a"], &["a:137"], true, "Failed"),
        ("Always", &[], &["a"], &[], true, "Failed"),
        ("Always", &[], &["a", "b"], &["a:0"], true, "Failed"),
        ("Always", &["i"], &["a"], &["i"], true, "Failed"),
        ("OnFailure", &[], &["a"], &["a:0"], false, "Succeeded"),
        ("OnFailure", &[], &["a"], &["a:1"], false, "Running"),
        ("Never", &[], &["a"], &["a:1"], false, "Failed"),
        ("Never", &[], &["a", "b"], &["a:0", "b"], false, "Running"),
        ("Never", &[], &["a", "b"], &["a:0", "b:2"], false, "Failed"),
        ("Always", &["i"], &["a"], &["i"], false, "Pending"),
        ("Always", &["i"], &["a"], &["i:0", "a"], false, "Running"),
        ("Never", &["i"], &["a"], &["i:1"], false, "Failed"),
        ("Always", &["i"], &["a"], &["i:1"], false, "Pending"),
    ];
    for (policy, inits, names, containers, terminal, expect) in cases {
        let pod = pod(policy, inits, names);
        let got = make(&pod, &PodStatus::default(), &observed(containers), &Reasons::new(), *terminal);
        assert_eq!(
            got.phase.as_deref(),
            Some(*expect),
            "{policy} {inits:?} {containers:?} terminal {terminal}"
        );
    }
}

/// The kubelet restarted after an eviction had removed the containers, and before the status was written.
#[test]
fn a_pod_that_runs_once_has_failed_when_the_runtime_has_nothing_of_it() {
    let pod = pod("Never", &[], &["a", "b"]);
    let old = make(&pod, &PodStatus::default(), &observed(&["a", "b:0"]), &Reasons::new(), false);
    let new = make(&pod, &old, &PodRuntimeState::default(), &Reasons::new(), false);
    assert_eq!((old.phase.as_deref(), new.phase.as_deref()), (Some("Running"), Some("Failed")));
}

fn conditions(status: &PodStatus) -> String {
    let word = |c: &PodCondition| {
        format!("{}={}{}", c.type_, c.status, c.reason.as_ref().map_or(String::new(), |r| format!("({r})")))
    };
    status.conditions.iter().flatten().map(word).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_pod_says_why_it_cannot_start_containers() {
    use crate::pod::runtime_state::{PodRuntimeState, Sandbox};
    let ready = Sandbox { ready: true, ..Sandbox::default() };
    for (sandboxes, expect) in [
        (vec![], "no pod sandbox exists"),
        (vec![Sandbox::default()], "pod sandbox is not ready"),
        (vec![ready.clone()], "pod sandbox has no IP address"),
        (vec![ready.clone(), ready], "multiple pod sandboxes are ready and need to be reconciled"),
    ] {
        let (pod, observed) =
            (pod("Never", &[], &["a"]), PodRuntimeState { sandboxes, containers: Vec::new() });
        let all =
            crate::pod::conditions::conditions(&pod, &PodStatus::default(), &observed, &[], "Pending", &[]);
        let reported = (all[0].status.as_str(), all[0].reason.as_deref(), all[0].message.as_deref());
        assert_eq!(reported, ("False", Some("PodSandboxNotReady"), Some(expect)));
    }
}

#[test]
fn conditions_follow_the_containers() {
    let pod = pod("Never", &[], &["a"]);
    for (containers, expect) in [
        (
            &[][..],
            "PodReadyToStartContainers=True Initialized=True Ready=False(ContainersNotReady) ContainersReady=False(ContainersNotReady) PodScheduled=True",
        ),
        (
            &["a"],
            "PodReadyToStartContainers=True Initialized=True Ready=True ContainersReady=True PodScheduled=True",
        ),
        (
            &["a:0"],
            "PodReadyToStartContainers=True Initialized=True(PodCompleted) Ready=False(PodCompleted) ContainersReady=False(PodCompleted) PodScheduled=True",
        ),
        (
            &["a:1"],
            "PodReadyToStartContainers=True Initialized=True Ready=False(PodFailed) ContainersReady=False(PodFailed) PodScheduled=True",
        ),
    ] {
        let got = make(&pod, &PodStatus::default(), &observed(containers), &Reasons::new(), false);
        assert_eq!(conditions(&got), expect, "{containers:?}");
    }
}

#[test]
fn a_pod_that_was_initialized_stays_so() {
    let mut pod = pod("Always", &["s"], &["a"]);
    let sidecar = &mut pod.spec.get_or_insert_default().init_containers.get_or_insert_default()[0];
    sidecar.restart_policy = Some("Always".into());
    let mut old = PodStatus::default();
    for (sidecar, expect) in [("s:1", false), ("s", true), ("s:1", true)] {
        old = make(&pod, &old, &observed(&[sidecar]), &Reasons::new(), false);
        assert_eq!(conditions(&old).contains("Initialized=True"), expect, "{sidecar}");
    }
}

#[test]
fn a_failed_start_is_shown_as_waiting() {
    let pod = pod("Always", &[], &["a"]);
    let reasons = Reasons::from([("a".into(), ("CrashLoopBackOff".into(), "back-off 10s".into()))]);
    let got = make(&pod, &PodStatus::default(), &observed(&["a:7"]), &reasons, false);
    let c = &got.container_statuses.expect("statuses")[0];
    let waiting = c.state.as_ref().and_then(|s| s.waiting.as_ref()).expect("waiting");
    assert_eq!(waiting.reason.as_deref(), Some("CrashLoopBackOff"));
    let last = c.last_state.as_ref().and_then(|s| s.terminated.as_ref()).expect("last state");
    assert_eq!((last.exit_code, last.container_id.as_deref()), (7, Some("containerd://id-a")));
    assert_eq!(got.phase.as_deref(), Some("Running"));
}

#[test]
fn transition_times_stay_until_the_status_changes() {
    let pod = pod("Always", &[], &["a"]);
    let first = make(&pod, &PodStatus::default(), &observed(&["a"]), &Reasons::new(), false);
    let later = |old: &PodStatus, containers: &[&str]| {
        let observed = observed(containers);
        status(&Input {
            pod: &pod,
            old,
            observed: &observed,
            reasons: &Reasons::new(),
            probed: &ProbeStatus::default(),
            host_ips: &["192.0.2.1".into()],
            runtime: "containerd",
            terminal: false,
            verdict: None,
            resizing: &ResizeState::default(),
            now: Timestamp::from_second(1_700_000_060).expect("in range"),
        })
    };
    let second = later(&first, &["a"]);
    let at = |s: &PodStatus, t: &str| {
        s.conditions
            .iter()
            .flatten()
            .find(|c| c.type_ == t)
            .and_then(|c| c.last_transition_time.clone())
            .map(|t| t.0.as_second())
    };
    assert_eq!(at(&second, "Initialized"), Some(1_700_000_000));
    assert_eq!(at(&second, "Ready"), Some(1_700_000_060), "it became unready");
    let patch = patch("u", &first, &second).expect("a patch");
    assert_eq!(patch["status"]["conditions"].as_array().map(tree::List::len), Some(2), "{patch}");
    assert_eq!(patch["metadata"]["uid"], "u");
    assert!(super::patch("u", &second, &second).is_none());
}

#[test]
fn an_evicted_pod_keeps_its_reason_though_its_containers_ended_well() {
    let mut pod = pod("Never", &[], &["a"]);
    let old =
        PodStatus { phase: Some("Failed".into()), reason: Some("Evicted".into()), ..PodStatus::default() };
    pod.status = Some(old.clone());
    let got = make(&pod, &old, &observed(&["a:0"]), &Reasons::new(), true);
    assert_eq!((got.phase.as_deref(), got.reason.as_deref()), (Some("Failed"), Some("Evicted")));
}

#[test]
fn the_kubelet_writes_no_disruption_but_its_own() {
    let ours = disruption(&Pod::default(), "short", Timestamp::UNIX_EPOCH);
    let theirs = PodCondition { reason: Some("PreemptionByScheduler".into()), ..ours.clone() };
    let of = |c: &PodCondition| PodStatus { conditions: Some(vec![c.clone()]), ..PodStatus::default() };
    for old in [PodStatus::default(), of(&theirs), of(&ours)] {
        assert_eq!(with_foreign(&old, &of(&ours)), of(&ours));
        assert_eq!(with_foreign(&old, &of(&theirs)), old);
    }
}

#[test]
fn a_terminal_phase_is_final() {
    let mut pod = pod("Always", &[], &["a"]);
    pod.status.get_or_insert_default().phase = Some("Failed".into());
    let old =
        PodStatus { phase: Some("Failed".into()), reason: Some("Evicted".into()), ..PodStatus::default() };
    let got = make(&pod, &old, &observed(&["a"]), &Reasons::new(), false);
    assert_eq!((got.phase.as_deref(), got.reason.as_deref()), (Some("Failed"), Some("Evicted")));
}

#[test]
fn addresses_are_one_per_family() {
    let ips: Vec<String> = ["fd00::1", "10.0.0.1", "10.0.0.2"].map(str::to_owned).to_vec();
    assert_eq!(sorted_ips(&ips, &["192.0.2.1".into()]), ["10.0.0.1", "fd00::1"]);
    assert_eq!(sorted_ips(&ips, &["fd01::1".into()]), ["fd00::1", "10.0.0.1"]);
}

#[test]
fn what_others_have_written_meanwhile_stays() {
    let pod = pod("Always", &[], &["a"]);
    let own = make(&pod, &PodStatus::default(), &observed(&["a"]), &Reasons::new(), false);
    let mut written = own.clone();
    let target =
        PodCondition { type_: "DisruptionTarget".into(), status: "True".into(), ..PodCondition::default() };
    written.conditions.get_or_insert_default().insert(0, target);
    written.extended_resource_claim_status = Some(Default::default());
    assert_eq!(patch("u", &written, &own), None);
}

#[test]
fn a_patch_takes_away_resources_that_are_gone() {
    use tree::json;
    let of = |resources: tree::Value| -> PodStatus {
        tree::from_value(json!({"resources": resources})).expect("a status")
    };
    let old = of(json!({"requests": {"cpu": "1", "ephemeral-storage": "1Gi"}, "limits": {"cpu": "1"}}));
    let patch = patch("u", &old, &of(json!({"requests": {"cpu": "1"}}))).expect("a patch");
    let expect = json!({"requests": {"cpu": "1", "ephemeral-storage": null}, "limits": null});
    assert_eq!(patch["status"]["resources"], expect);
}

#[test]
fn a_pod_that_has_ended_keeps_its_address() {
    let pod = pod("OnFailure", &[], &["a"]);
    let running = make(&pod, &PodStatus::default(), &observed(&["a"]), &Reasons::new(), false);
    for (container, terminal, expect) in
        [("a:0", false, Some("10.0.0.9")), ("a:1", true, Some("10.0.0.9")), ("a:1", false, None)]
    {
        let mut down = observed(&[container]);
        down.sandboxes[0].ready = false;
        let got = make(&pod, &running, &down, &Reasons::new(), terminal);
        assert_eq!(got.pod_ip.as_deref(), expect, "{container} terminal {terminal}");
    }
}

#[test]
fn a_pod_on_the_hosts_network_follows_its_node() {
    let mut pod = pod("Always", &[], &["a"]);
    pod.spec.get_or_insert_default().host_network = Some(true);
    let old = PodStatus { pod_ips: Some(vec![PodIP { ip: "192.0.2.9".into() }]), ..PodStatus::default() };
    let got = make(&pod, &old, &observed(&["a"]), &Reasons::new(), false);
    let ips: Vec<&str> = got.pod_ips.iter().flatten().map(|ip| ip.ip.as_str()).collect();
    assert_eq!(ips, ["192.0.2.1"]);
    let both = ["fd01::1", "192.0.2.1"].map(String::from);
    let got = make_on(&both, &pod, &old, &observed(&["a"]), &Reasons::new(), false);
    assert_eq!(got.pod_ips.unwrap_or_default(), both.map(|ip| PodIP { ip }));
}

#[test]
fn a_verdict_is_shown_when_nothing_runs_any_more() {
    let pod = pod("Always", &[], &["a"]);
    let old = make(&pod, &PodStatus::default(), &observed(&["a"]), &Reasons::new(), false);
    let verdict = Verdict { reason: "DeadlineExceeded".into(), message: "late".into() };
    for (container, phase, reason) in [("a", "Running", None), ("a:0", "Failed", Some("DeadlineExceeded"))] {
        let got = status(&Input {
            pod: &pod,
            old: &old,
            observed: &observed(&[container]),
            reasons: &Reasons::new(),
            probed: &ProbeStatus::default(),
            host_ips: &[],
            runtime: "containerd",
            terminal: false,
            verdict: Some(&verdict),
            resizing: &ResizeState::default(),
            now: Timestamp::UNIX_EPOCH,
        });
        let got = to_publish(&pod, &old, &got, &observed(&[container]));
        assert_eq!((got.phase.as_deref(), got.reason.as_deref()), (Some(phase), reason));
    }
}

#[test]
fn a_failed_init_container_is_shown_when_the_sidecars_have_stopped() {
    let mut pod = pod("Never", &["s", "i"], &["a"]);
    let inits = pod.spec.get_or_insert_default().init_containers.get_or_insert_default();
    inits[0].restart_policy = Some("Always".into());
    let old = make(&pod, &PodStatus::default(), &observed(&["s", "i"]), &Reasons::new(), false);
    for (sidecar, expect) in [("s", "Pending"), ("s:0", "Failed")] {
        let now = observed(&[sidecar, "i:1"]);
        let new = make(&pod, &old, &now, &Reasons::new(), false);
        assert_eq!(new.phase.as_deref(), Some("Failed"), "the worker stops the pod");
        assert_eq!(to_publish(&pod, &old, &new, &now).phase.as_deref(), Some(expect));
    }
}

#[test]
fn containers_share_the_room_for_their_last_words() {
    let pod = pod("Never", &[], &["a", "b", "c", "d", "e"]);
    let mut ended = observed(&["a:1"]);
    ended.containers[0].message = "ä".repeat(2048);
    let got = make(&pod, &PodStatus::default(), &ended, &Reasons::new(), false);
    let state = got.container_statuses.expect("statuses").remove(0).state;
    let message = state.and_then(|state| state.terminated?.message).expect("a message");
    assert_eq!(message.len(), 2456);
}

#[test]
fn a_mount_is_shown_as_the_runtime_has_made_it() {
    let mut pod = pod("Always", &[], &["a"]);
    let mount = |path: &str| api::core::v1::VolumeMount {
        mount_path: path.into(),
        read_only: Some(true),
        ..Default::default()
    };
    pod.spec.get_or_insert_default().containers[0].volume_mounts = Some(vec![mount("deep"), mount("/flat")]);
    let mut now = observed(&["a"]);
    now.containers[0].recursive_read_only = vec!["/deep".into()];
    let got = make(&pod, &PodStatus::default(), &now, &Reasons::new(), false);
    let mounts = got.container_statuses.expect("statuses").remove(0).volume_mounts.expect("mounts");
    let modes: Vec<_> = mounts.iter().map(|m| m.recursive_read_only.as_deref()).collect();
    assert_eq!(modes, [Some("Enabled"), Some("Disabled")]);
}

#[test]
fn init_containers_that_never_ended_are_marked_at_the_end() {
    let pod = pod("Always", &["i", "j", "k"], &["a"]);
    let cases: &[(&[&str], [Option<i32>; 4])] = &[
        (&[], [Some(137), None, None, None]),
        (&["i:0"], [Some(0), None, None, None]),
        (&["j:2"], [Some(137), Some(2), None, None]),
        (&["i:0", "j:0", "k:0"], [Some(0), Some(0), Some(0), Some(137)]),
    ];
    for (containers, expect) in cases {
        let got = make(&pod, &PodStatus::default(), &observed(containers), &Reasons::new(), true);
        let all = got.init_container_statuses.iter().chain(&got.container_statuses).flatten();
        let codes: Vec<Option<i32>> =
            all.map(|s| Some(s.state.as_ref()?.terminated.as_ref()?.exit_code)).collect();
        assert_eq!(codes, *expect, "{containers:?}");
        assert_eq!(got.phase.as_deref(), Some("Failed"));
    }
}

#[test]
fn a_restart_of_all_containers_is_not_the_pods_end() {
    let mut pod = pod("Never", &["i", "s"], &["a"]);
    let sidecar = &mut pod.spec.get_or_insert_default().init_containers.get_or_insert_default()[1];
    sidecar.restart_policy = Some("Always".into());
    let rules =
        tree::json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    sidecar.restart_policy_rules = Some(tree::from_value(rules).expect("rules"));

    let caused = observed(&["i:0", "s:42", "a"]);
    let order: Vec<&str> = restart_all::to_remove(&pod, &caused).iter().map(|c| c.name.as_str()).collect();
    assert_eq!(order, ["i", "a", "s"]);

    // Columns: the runtime's containers, whether the removal is in progress, and whether `a` is reported as
    // removed.
    let looks: &[(&[&str], bool, bool)] = &[
        (&["i:0", "s:1", "a"], false, false),
        (&["i:0", "s:42", "a"], true, false),
        (&["s:42", "a:137"], true, false),
        (&["s:42"], true, true),
        (&[], false, true),
        (&[], false, true),
        (&["i:0", "s", "a"], false, true),
    ];
    let mut old = PodStatus::default();
    for (containers, under_way, removed) in looks {
        old = make(&pod, &old, &observed(containers), &Reasons::new(), false);
        let a = &old.container_statuses.as_ref().expect("statuses")[0];
        assert_eq!(
            (old.phase.as_deref(), restart_all::is_under_way(&old), was_removed(a)),
            (Some("Running"), *under_way, *removed),
            "{containers:?}"
        );
        if a.container_id.is_none() {
            assert_eq!(a.restart_count, 1, "{containers:?}");
        }
    }
    let ended = make(&pod, &old, &observed(&["i:0", "s:42", "a:0"]), &Reasons::new(), false);
    assert_eq!((ended.phase.as_deref(), restart_all::is_under_way(&ended)), (Some("Succeeded"), false));
}

#[test]
fn a_restart_of_all_keeps_the_count_of_a_container_without_a_log() {
    let mut pod = pod("Never", &[], &["a", "b"]);
    let rules =
        tree::json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    pod.spec.get_or_insert_default().containers[1].restart_policy_rules =
        Some(tree::from_value(rules).expect("rules"));
    let mut caused = observed(&["a+", "b:42"]);
    caused.containers[0].restart_count = 3;
    let mut shown = PodStatus::default();
    for look in [caused, observed(&[]), observed(&[])] {
        shown = make(&pod, &shown, &look, &Reasons::new(), false);
    }
    assert_eq!(restart_count_from_history(&shown, "a", 0), 4);
    assert_eq!(restart_count_from_history(&PodStatus::default(), "a", 2), 2);
}

#[test]
fn a_pod_shows_what_it_has_as_a_whole() {
    use tree::json;
    let of = |value: tree::Value| -> api::core::v1::ResourceRequirements {
        tree::from_value(value).expect("resources")
    };
    let mut pod = pod("Always", &[], &["a", "b"]);
    let containers = &mut pod.spec.get_or_insert_default().containers;
    containers[0].resources =
        Some(of(json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "1", "memory": "1Gi"}})));
    containers[1].resources = Some(of(json!({"requests": {"cpu": "500m"}, "limits": {"memory": "1Gi"}})));
    let got = make(&pod, &PodStatus::default(), &observed(&["a", "b"]), &Reasons::new(), false);
    let expect = of(json!({"requests": {"cpu": "1"}, "limits": {"memory": "2Gi"}}));
    assert_eq!(got.allocated_resources, expect.requests);
    assert_eq!(got.resources, Some(expect));

    // Until the runtime is updated, the container keeps its old resources.
    let actuated = [("b".to_owned(), of(json!({"requests": {"cpu": "100m"}})))].into();
    let resizing = ResizeState { actuated, in_progress: Some((None, None)), ..ResizeState::default() };
    assert_eq!(
        resizing.actual_of_pod(&pod, got.allocated_resources.as_ref()),
        of(json!({"requests": {"cpu": "600m"}}))
    );

    let own = of(json!({"requests": {"cpu": "2"}, "limits": {"cpu": "3", "memory": "4Gi"}}));
    pod.spec.get_or_insert_default().resources = Some(own.clone());
    let got = make(&pod, &PodStatus::default(), &observed(&["a", "b"]), &Reasons::new(), false);
    assert_eq!(got.resources, Some(own));
}
