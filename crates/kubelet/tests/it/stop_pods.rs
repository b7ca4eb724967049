//! Tests of stopping pods while no kubelet runs.

use std::time::Duration;

use tree::{Value, json};

use crate::node::{self, Node};
use crate::{WAIT, container, phase, shell, until_ready};

/// Writes to the shared journal in its hook and on SIGTERM.
fn recorder(name: &str, on_term: &str) -> Value {
    let script = format!("trap '{on_term}; echo {name} >>/out/journal; exit 0' TERM; touch /tmp/up; {WAIT}");
    let hook = format!("echo {name}-hook >>/out/journal");
    json!({"name": name, "command": ["sh", "-c", script],
        "startupProbe": {"exec": {"command": ["test", "-e", "/tmp/up"]}, "periodSeconds": 1, "failureThreshold": 99},
        "lifecycle": {"preStop": {"exec": {"command": ["sh", "-c", hook]}}},
        "volumeMounts": [{"name": "out", "mountPath": "/out"}]})
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_run_and_an_interrupted_pod_does_not_succeed() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("n1").await;
    let out = node.dir.path().join("out");
    let volumes = json!([{"name": "out", "hostPath": {"path": out.to_str(), "type": "DirectoryOrCreate"}}]);
    let mut sidecar = recorder("sidecar", "true");
    sidecar["restartPolicy"] = json!("Always");
    let main = recorder("main", "sleep 1");
    node.create("hooks", json!({"initContainers": [sidecar], "containers": [main], "volumes": volumes}));
    let deaf = json!({"name": "c", "command": ["sh", "-c", WAIT]});
    node.create("deaf", json!({"containers": [deaf], "terminationGracePeriodSeconds": 3}));
    for (name, policy) in [("once", "Never"), ("retry", "OnFailure"), ("spared", "Always")] {
        node.create(name, json!({"containers": [shell(WAIT)], "restartPolicy": policy}));
    }
    for name in ["hooks", "deaf", "once", "retry", "spared"] {
        until_ready(&node, name).await;
    }
    node.stop_kubelet().await;

    let select = |sandbox: &cri::v1::PodSandbox| sandbox.labels["io.kubernetes.pod.name"] != "spared";
    assert_eq!(kubelet::stop_pods(&node.cri, select, None).await.expect("stopped"), 4);
    assert_eq!(kubelet::stop_pods(&node.cri, select, None).await.expect("stopped"), 0);
    let journal = || std::fs::read_to_string(out.join("journal")).expect("a journal");
    let written = journal();
    let line = |text: &str| written.lines().position(|line| line == text).expect(text);
    assert!(line("main-hook") < line("main") && line("main") < line("sidecar"), "{written}");
    assert!(line("sidecar-hook") < line("sidecar"), "{written}");

    node.start_kubelet().await;
    node.api.until("once fails", |api| api.pod("once").filter(|pod| phase(pod) == "Failed")).await;
    for (name, main, exit_code) in [("retry", "c", 143), ("deaf", "c", 137), ("hooks", "main", 143)] {
        let restarted = |pod: &Value| container(pod, main)["restartCount"] == 1 && crate::ready(pod);
        let pod = node.api.until(name, |api| api.pod(name).filter(restarted)).await;
        assert_eq!(container(&pod, main)["lastState"]["terminated"]["exitCode"], exit_code, "{name}");
    }
    assert_eq!(container(&until_ready(&node, "spared").await, "c")["restartCount"], 0);

    node.stop_kubelet().await;
    assert_eq!(kubelet::stop_pods(&node.cri, |_| true, Some(Duration::ZERO)).await.expect("killed"), 4);
    assert_eq!(journal(), written, "without a grace period no hook runs");
    node.end().await;
}
