//! Tests that a fresh cluster serves pod metrics and autoscales, with no add-on installed.

use super::cluster::{Cluster, eventually, step};

/// Uses its whole CPU limit, which is four times the autoscaler's target.
const BUSY: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: busy}
spec:
  selector: {matchLabels: {app: busy}}
  template:
    metadata: {labels: {app: busy}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: c
        image: e2e.local/busybox:1
        command: [sh, -c, "while :; do :; done"]
        resources: {requests: {cpu: 50m}, limits: {cpu: 100m}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: busy}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}
  maxReplicas: 3
  metrics:
  - type: Resource
    resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}
"#;

#[test]
fn scaling() {
    let period = "--kube-controller-manager-arg=horizontal-pod-autoscaler-sync-period=3s";
    let Some(c) = Cluster::with(&[period]) else { return };
    step("pods and nodes say what they use");
    c.apply(BUSY);
    eventually("kubectl top shows the pod", || {
        let output = c.kubectl(&["top", "pods", "--no-headers"]);
        if output.out.starts_with("busy-") { Ok(output) } else { Err(output) }
    });
    eventually("kubectl top shows the node", || c.kubectl(&["top", "nodes"]).done());

    step("a busy Deployment is scaled up");
    c.until_field("default", "deploy/busy", "{.spec.replicas}", "3");
    c.until_field("default", "deploy/busy", "{.status.readyReplicas}", "3");
    c.until_field("default", "hpa/busy", "{.status.conditions[?(@.type==\"ScalingActive\")].status}", "True");
    c.kubectl(&["describe", "hpa", "busy"]).ok().has(&["SuccessfulRescale", "above target"]);
}
