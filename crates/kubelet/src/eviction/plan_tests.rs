use tree::{Value, json};

use super::*;

fn pod(name: &str, pod_spec: Value) -> Pod {
    tree::from_value(json!({"metadata": {"name": name}, "spec": pod_spec})).expect("a pod")
}

fn readings(all: &[(Signal, u64)]) -> BTreeMap<Signal, Observation> {
    all.iter().map(|&(signal, available)| (signal, Observation { available, capacity: 1000 })).collect()
}

#[test]
fn grace_reclaim_and_transition() {
    let disk = Signal::NodeBytes;
    let settings = Eviction {
        hard: BTreeMap::from([(disk, Threshold::Share(0.1))]),
        soft: BTreeMap::from([(disk, Threshold::Amount(300))]),
        soft_grace: BTreeMap::from([(disk, Duration::from_secs(30))]),
        minimum_reclaim: BTreeMap::from([(disk, Threshold::Amount(50))]),
        transition: Duration::from_secs(60),
        ..Eviction::default()
    };
    let mut history = History::default();
    // Columns: seconds, available amount, pressure condition, and whether the threshold is hard.
    for (now, available, pressure, hard) in [
        (0, 300, false, None),
        (10, 299, true, None),
        // The grace period restarts, and the minimum reclaim does not apply until it has passed.
        (20, 300, true, None),
        (30, 299, true, None),
        (50, 299, true, None),
        (60, 299, true, Some(false)),
        (70, 349, true, Some(false)),
        (80, 350, true, None),
        (129, 320, true, None),
        (130, 320, false, None),
        (140, 99, true, Some(true)),
        (150, 149, true, Some(true)),
        (160, 150, true, None),
    ] {
        let got = plan(&settings, &readings(&[(disk, available)]), &history, Duration::from_secs(now));
        assert_eq!(got.pressure, Pressure { disk: pressure, ..Pressure::default() }, "at {now}");
        assert_eq!(got.shortage.map(|shortage| shortage.hard), hard, "at {now}");
        history = got.history;
    }
}

#[test]
fn memory_is_checked_more_often_when_little_is_left() {
    // In MiB, above a threshold of 100. A shortage that no eviction ends is not worth more checks.
    for (node, pods, seconds) in [(4000, 4000, 10), (4000, 356, 4), (228, 4000, 2), (101, 101, 1), (9, 9, 10)]
    {
        let all = readings(&[(Signal::Memory, node << 20), (Signal::PodsMemory, pods << 20)]);
        let got = plan(&Eviction::default(), &all, &History::default(), Duration::ZERO);
        assert_eq!(got.interval, Duration::from_secs(seconds), "{node} {pods}");
    }
}

#[test]
fn memory_comes_first_and_counts_for_the_pods_too() {
    let ten = Threshold::Amount(10);
    let hard = BTreeMap::from([(Signal::Memory, ten), (Signal::ImageInodes, ten), (Signal::Pids, ten)]);
    let settings = Eviction { hard, ..Eviction::default() };
    let look = |all: &[(Signal, u64)]| {
        let got = plan(&settings, &readings(all), &History::default(), Duration::ZERO);
        let Pressure { memory, disk, pids } = got.pressure;
        (got.shortage.map(|shortage| shortage.signal), [memory, disk, pids])
    };
    assert_eq!(look(&[(Signal::NodeBytes, 0)]), (None, [false; 3]));
    assert_eq!(look(&[(Signal::Pids, 9)]), (Some(Signal::Pids), [false, false, true]));
    let both = [(Signal::ImageInodes, 9), (Signal::Memory, 10), (Signal::PodsMemory, 9)];
    assert_eq!(look(&both), (Some(Signal::PodsMemory), [true, true, false]));
}

fn candidate(name: &str, priority: i32, asks: &str, used: Option<u64>) -> Candidate {
    let container = json!({"name": "c", "resources": {"requests": {"memory": asks}}});
    let pod_spec =
        json!({"priority": priority, "terminationGracePeriodSeconds": 20, "containers": [container]});
    let containers = used.map(|used| ("c".to_owned(), used)).into_iter().collect();
    Candidate { pod: Arc::new(pod(name, pod_spec)), used, containers }
}

fn shortage(signal: Signal, hard: bool) -> Shortage {
    Shortage { signal, hard, available: 50 << 20, threshold: 100 << 20, enough: 100 << 20 }
}

#[test]
fn the_order_of_going() {
    for (signal, expect) in [
        (Signal::Memory, "unknown far near high within"),
        (Signal::NodeInodes, "unknown within near far high"),
        (Signal::Pids, "within near far unknown high"),
    ] {
        let mut all = vec![
            candidate("critical", spec::CRITICAL, "0", Some(9000)),
            candidate("within", -1, "500", Some(500)),
            candidate("high", 5, "0", Some(900)),
            candidate("near", 0, "390", Some(400)),
            candidate("far", 0, "100", Some(300)),
            candidate("unknown", 5, "0", None),
            candidate("static", -9, "0", Some(9000)),
        ];
        let annotations = Arc::make_mut(&mut all[6].pod).metadata.annotations.get_or_insert_default();
        annotations.insert(spec::CONFIG_SOURCE.into(), "file".into());
        let (settings, short) = (Eviction::default(), shortage(signal, true));
        let mut order: Vec<String> = Vec::new();
        while let Some(name) = next(&settings, &short, &all) {
            all.retain(|c| spec::name(&c.pod) != name);
            order.push(name);
        }
        assert_eq!(order.join(" "), expect, "{signal:?}");
    }
}

fn next(settings: &Eviction, short: &Shortage, all: &[Candidate]) -> Option<String> {
    victim(settings, short, all).map(|chosen| spec::name(chosen.pod).to_owned())
}

#[test]
fn no_pod_is_evicted_for_usage_outside_pods() {
    // 50 MiB are missing.
    for (only_if_it_helps, each, expect) in [(true, 24, false), (true, 25, true), (false, 24, true)] {
        let all = [
            candidate("a", 0, "0", Some(each << 20)),
            candidate("b", 0, "0", Some(each << 20)),
            candidate("unknown", 0, "0", None),
            candidate("critical", spec::CRITICAL, "0", Some(1 << 30)),
        ];
        let settings = Eviction { only_if_it_helps, ..Eviction::default() };
        let got = next(&settings, &shortage(Signal::NodeBytes, true), &all);
        assert_eq!(got.is_some(), expect, "{only_if_it_helps} {each}");
    }
}

#[test]
fn cleaning_comes_first_where_it_frees_what_is_short() {
    // With images on the node's file system, and on a separate one.
    for (signal, expect) in [
        (Signal::NodeBytes, [true, false]),
        (Signal::ImageInodes, [true, true]),
        (Signal::Memory, [false, false]),
        (Signal::Pids, [false, false]),
    ] {
        let cleans =
            [false, true].map(|separate_image_fs| shortage(signal, true).cleans_first(separate_image_fs));
        assert_eq!(cleans, expect, "{signal:?}");
    }
}

#[test]
fn the_last_reading_decides() {
    let all = [candidate("p", 0, "0", Some(1))];
    // Columns include the MiB left after measuring, and whether an eviction is in progress.
    for (signal, left, eviction_in_progress, expect) in [
        (Signal::NodeBytes, Some(109_u64), false, "available: 109Mi"),
        (Signal::NodeBytes, Some(110), false, "nothing"),
        (Signal::NodeBytes, None, false, "nothing"),
        (Signal::NodeBytes, Some(7), true, "wait"),
        (Signal::Memory, Some(7), true, "available: 7Mi"),
    ] {
        let short = Shortage { enough: 110 << 20, ..shortage(signal, true) };
        let reading = left.map(|left| Observation { available: left << 20, capacity: 1 << 30 });
        let got = match relief(&Eviction::default(), short, reading, eviction_in_progress, 0, &all) {
            EvictionAction::Nothing => "nothing".to_owned(),
            EvictionAction::Wait => "wait".to_owned(),
            EvictionAction::Evict(victim) => victim.message,
        };
        assert!(got.contains(expect), "{signal:?} {left:?} {eviction_in_progress}: {got}");
    }
}

#[test]
fn no_pod_is_evicted_in_place_of_one_being_evicted() {
    let all = [candidate("p", 0, "0", Some(1))];
    // 50 MiB are missing.
    let reading = Some(Observation { available: 50 << 20, capacity: 1 << 30 });
    for (coming, expect) in [(49_u64, true), (50, false)] {
        let short = shortage(Signal::Memory, true);
        let got = relief(&Eviction::default(), short, reading, true, coming << 20, &all);
        assert_eq!(matches!(got, EvictionAction::Evict(_)), expect, "{coming}");
    }
}

#[test]
fn what_is_reported_to_a_victim() {
    let all = [candidate("p", 0, "1Mi", Some(3 << 20))];
    for (hard, max_pod_grace, grace) in [(true, 10, 1), (false, 10, 10), (false, 60, 20), (false, 0, 1)] {
        let settings = Eviction { max_pod_grace, ..Eviction::default() };
        let got = victim(&settings, &shortage(Signal::Memory, hard), &all).expect("a victim");
        assert_eq!(got.grace, grace, "{hard} {max_pod_grace}");
        assert_eq!(
            got.message,
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. \
             Container c was using 3Mi, request is 1Mi, has larger consumption of memory. "
        );
    }
    let pod = pod("p", json!({"resources": {"requests": {"memory": "2Mi"}}, "containers": []}));
    let whole = Candidate { pod: Arc::new(pod), used: Some(3 << 20), containers: Default::default() };
    let message = message(&shortage(Signal::Memory, true), &whole);
    assert!(
        message.ends_with(". Pod p was using 3Mi, request is 2Mi, has larger consumption of memory. "),
        "{message}"
    );
}

#[test]
fn who_is_taken_under_pressure() {
    let memory = Pressure { memory: true, ..Pressure::default() };
    let both = Pressure { disk: true, ..memory };
    let plain = pod("plain", json!({"containers": [{"name": "c"}]}));
    let asking =
        pod("asking", json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]}));
    let tolerant =
        pod("tolerant", json!({"containers": [{"name": "c"}], "tolerations": [{"operator": "Exists"}]}));
    let critical = pod("critical", json!({"containers": [{"name": "c"}], "priority": spec::CRITICAL}));
    let mut begun = pod("begun", json!({"containers": [{"name": "c"}]}));
    begun.status.get_or_insert_default().start_time = Some(api::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH));
    for (pod, expect) in [
        (&plain, [true, false, false]),
        (&asking, [true, true, false]),
        (&tolerant, [true, true, false]),
        (&critical, [true; 3]),
        (&begun, [true; 3]),
    ] {
        let taken = [Pressure::default(), memory, both].map(|pressure| refusal(pod, pressure).is_none());
        assert_eq!(taken, expect, "{}", spec::name(pod));
    }
    let message = refusal(&plain, both);
    assert_eq!(message.as_deref(), Some("The node had condition: [MemoryPressure DiskPressure]. "));
}
