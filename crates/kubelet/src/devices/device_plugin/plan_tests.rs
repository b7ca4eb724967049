use tree::json;

use super::*;

const GPU: &str = "example.com/gpu";

/// Each letter is a device; a capital is unhealthy.
fn resource(devices: &str, connection: Connection) -> Resource {
    let device = |id: char| {
        (
            id.to_lowercase().to_string(),
            Device { is_healthy: id.is_lowercase(), numa_nodes: vec![NO_NUMA_NODE] },
        )
    };
    Resource { devices: devices.chars().map(device).collect(), connection, skips_pre_start: false }
}

/// Each word is `pod/container=devices`. With `?` at the end, it comes from the checkpoint.
fn allocations(words: &str) -> Vec<Allocation> {
    let allocation = |word: &str| {
        let parts = Vec::from_iter(word.trim_end_matches('?').split(['/', '=']));
        Allocation {
            pod: parts[0].into(),
            container: parts[1].into(),
            resource: GPU.into(),
            devices: [(NO_NUMA_NODE, parts[2].chars().map(String::from).collect())].into(),
            is_confirmed: !word.ends_with('?'),
            ..Allocation::default()
        }
    };
    words.split_whitespace().map(allocation).collect()
}

#[test]
fn requests_are_planned() {
    let pod: Pod = tree::from_value(json!({"metadata": {"uid": "p"}, "spec": {
        "initContainers": [{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}],
        "containers": [{"name": "first"}, {"name": "app"}]}}))
    .unwrap();
    let start = Instant::now();
    let (open, pending, closed) = (Connection::Open, Connection::Pending(start), Connection::Closed(start));
    for (devices, connection, seconds, held, count, expect) in [
        (None, open, 0, "", 1, "nothing"),
        (None, open, 0, "other/c=a", 1, "reject: cannot allocate unregistered device"),
        (Some("aBc"), open, 0, "", 2, "reuse , choose from ac"),
        (Some("abc"), open, 0, "other/c=a", 1, "reuse , choose from bc"),
        (Some("AB"), open, 0, "", 1, "reject: no healthy devices present"),
        (
            Some("aBc"),
            open,
            0,
            "other/c=a",
            2,
            "reject: requested number of devices unavailable for example.com/gpu. Requested: 2, Available: 1",
        ),
        (Some("ab"), open, 0, "ending/c=a", 2, "wait: a terminating pod"),
        (Some("Ab"), open, 0, "ending/c=a", 2, "reject: requested number"),
        (Some("abc"), open, 0, "p/init=ab", 1, "reuse a, choose from c"),
        (Some("abc"), open, 0, "p/init=ab", 3, "reuse ab, choose from c"),
        (Some("abc"), open, 0, "p/init=ab p/sidecar=a", 2, "reuse b, choose from c"),
        (Some("ab"), open, 0, "p/init=ab p/sidecar=a p/first=b", 1, "reject: requested number"),
        (Some("A"), closed, 999, "p/app=a", 1, "nothing"),
        (Some("a"), closed, 30, "", 1, "wait: the device plugin"),
        (Some("a"), pending, 31, "", 1, "reject: no healthy devices present"),
        (Some("a"), pending, 300, "p/app=a?", 1, "wait: the device plugin"),
        (Some("a"), pending, 301, "p/app=a?", 1, "reject: no healthy devices present"),
        (Some("ab"), open, 0, "p/app=a?", 1, "nothing"),
        (Some("Ab"), open, 0, "p/app=a?", 1, "reject: previously allocated devices are no longer healthy"),
    ] {
        let resources = devices.map(|devices| (GPU.to_owned(), resource(devices, connection)));
        let state = State { resources: resources.into_iter().collect(), allocations: allocations(held) };
        let request = DeviceRequest { container: "app".into(), resource: GPU.into(), count };
        let plan = match state.plan(
            &pod,
            &request,
            &["other".into()].into(),
            start + Duration::from_secs(seconds),
        ) {
            Plan::Nothing => "nothing".to_owned(),
            Plan::Allocate { reused, free } => {
                format!("reuse {}, choose from {}", reused.concat(), free.concat())
            }
            Plan::Wait(why) => format!("wait: {why}"),
            Plan::Reject(why) => format!("reject: {why}"),
        };
        assert!(plan.starts_with(expect), "{devices:?} {held} {count}: {plan}");
    }
}

#[test]
fn a_preference_cannot_take_what_is_not_free() {
    let ids = |letters: &str| Vec::from_iter(letters.chars().map(String::from));
    for (count, reused, preferred, expect) in [
        (2, "", "", "ab"),
        (2, "", "cb", "cb"),
        (2, "", "ccx", "ca"),
        (2, "r", "cbr", "rc"),
        (1, "", "cba", "c"),
    ] {
        assert_eq!(choose(count, &ids(reused), &ids("abc"), &ids(preferred)).concat(), expect);
    }
}

#[test]
fn capacity_outlasts_a_plugin_by_the_grace_period() {
    let start = Instant::now();
    for (connection, seconds, counts, health) in [
        (Connection::Open, 999, [3, 2], "Healthy"),
        (Connection::Closed(start), 0, [3, 0], "Unknown"),
        (Connection::Closed(start), 300, [3, 0], "Unknown"),
        (Connection::Closed(start), 301, [0, 0], "Unknown"),
        (Connection::Pending(start), 30, [3, 2], "Unknown"),
        (Connection::Pending(start), 31, [3, 0], "Unknown"),
        (Connection::Pending(start), 301, [0, 0], "Unknown"),
    ] {
        let resource = resource("abC", connection);
        assert_eq!(
            (resource.counts(start + Duration::from_secs(seconds)), resource.health("a")),
            (counts, health)
        );
    }
}

#[test]
fn only_extended_resources_without_a_claim_are_requests() {
    let limits = json!({"limits": {"cpu": "1", GPU: "2", "example.com/none": "0", "example.com/dra": "1"}});
    let pod: Pod = tree::from_value(json!({
        "spec": {"containers": [{"name": "app", "resources": limits.clone()}],
            "initContainers": [{"name": "init", "resources": limits}]},
        "status": {"extendedResourceClaimStatus": {"resourceClaimName": "c", "requestMappings": [
            {"containerName": "app", "resourceName": "example.com/dra", "requestName": "r"}]}}}))
    .unwrap();
    let found =
        Vec::from_iter(requests(&pod).iter().map(|r| format!("{} {} {}", r.container, r.resource, r.count)));
    assert_eq!(found, ["init example.com/dra 1", "init example.com/gpu 2", "app example.com/gpu 2"]);
}
