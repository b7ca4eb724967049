//! Tests eviction under node pressure.

use super::cluster::{Cluster, IMAGE, step};

/// How many more processes this machine could have.
fn pids_available() -> u64 {
    let number = |path: &str, field: usize| -> u64 {
        let text = std::fs::read_to_string(path).expect(path);
        text.split([' ', '/', '\n']).nth(field).and_then(|word| word.parse().ok()).expect(path)
    };
    number("/proc/sys/kernel/pid_max", 0).min(number("/proc/sys/kernel/threads-max", 0))
        - number("/proc/loadavg", 4)
}

fn pod(name: &str, script: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  \
         containers: [{{name: c, image: '{IMAGE}', command: [sh, -c, '{script}; sleep 100000']}}]\n"
    )
}

#[test]
fn the_pod_that_takes_the_process_ids_is_evicted() {
    let Some(c) = Cluster::prepare(&[]) else { return };
    // Other tests' threads come and go by far fewer than a thousand.
    let soft = format!("--eviction-soft=pid.available<{}", pids_available() - 1000);

    step("a soft threshold needs a grace period");
    c.up_with(&[&soft]).fails().has(&["needs a grace period"]);

    step("the flags are kept for the next start");
    c.up_with(&[&soft, "--eviction-soft-grace-period=pid.available=1s"]).ok();
    c.corten(&["down"], &[]).ok();
    c.up_with(&["--eviction-pressure-transition-period=15s"]).ok();

    step("one pod goes, and its neighbour stays");
    c.apply(&pod("modest", "true"));
    c.until_field("default", "pod/modest", "{.status.phase}", "Running");
    c.apply(&pod("greedy", "for i in $(seq 2000); do sleep 100000 & done"));
    let pressure = "{.status.conditions[?(@.type==\"PIDPressure\")].status}";
    let node = format!("node/{}", c.words("default", "nodes", "{.items[*].metadata.name}").concat());
    c.until_field("default", &node, pressure, "True");
    c.until_field("default", "pod/greedy", "{.status.reason}", "Evicted");
    c.field("default", "pod/greedy", "{.status.message}").ok().has(&["low on resource: pids"]);
    c.until_field("default", &node, pressure, "False");
    c.field("default", "pod/modest", "{.status.phase}").ok().has(&["Running"]);
}

#[test]
fn a_pod_that_grows_is_evicted_and_one_that_fills_the_page_cache_is_not() {
    const LEFT_FOR_PODS: u64 = 160 << 20;
    let Some(c) = Cluster::prepare(&[]) else { return };
    let total = linux::sysinfo::memory().expect("the memory").total;

    step("by default, more is kept from the pods than upstream's threshold");
    c.up_with(&[]).ok();
    let allocatable = c.words("default", "nodes", "{.items[*].status.allocatable.memory}").concat();
    let allocatable = apimachinery::quantity::Quantity::parse(&allocatable).expect("a quantity").value();
    assert!(allocatable < (total - (100 << 20)) as i64, "{allocatable} of {total}");

    step("the cache fills the limit of all pods");
    c.corten(&["down"], &[]).ok();
    let reserved = format!("--system-reserved=memory={}", total - LEFT_FOR_PODS);
    c.up_with(&[&reserved, "--eviction-hard=memory.available<80Mi"]).ok();
    c.apply(&pod(
        "reader",
        "head -c 120000000 /dev/zero >/file; while sync; do cat /file >/dev/null; sleep 1; done",
    ));
    c.until_field("default", "pod/reader", "{.status.phase}", "Running");

    step("only the pod that grows goes");
    c.apply(&pod("greedy", "while :; do head -c 2000000 /dev/zero; sleep 0.2; done | tail"));
    c.until_field("default", "pod/greedy", "{.status.reason}", "Evicted");
    c.field("default", "pod/greedy", "{.status.message}").ok().has(&["low on resource: memory"]);
    c.field("default", "pod/reader", "{.status.phase}").ok().has(&["Running"]);
}
