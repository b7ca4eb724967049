//! HelmCharts, beside the recorded cluster.

use tree::{Value, json};

use super::server::Recorded;
use super::{check, overview};
use crate::Cause::{HelmChartFailed, NotReady};

fn chart(condition: Value) -> Value {
    json!({
        "apiVersion": "helm.cattle.io/v1", "kind": "HelmChart",
        "metadata": {"namespace": "limits", "name": "web", "uid": "chart"},
        "status": {"conditions": [condition]},
    })
}

#[test]
fn a_failed_chart_shows_helms_error() {
    let mut failed =
        chart(json!({"type": "Failed", "status": "True", "message": "install: 401 Unauthorized"}));
    let mut state = Recorded::broken().with(failed.clone());
    let parts = ["401 Unauthorized", "kubectl -n limits edit helmchart.helm.cattle.io/web"];
    check(&state.why("limits helmchart.helm.cattle.io/web"), &[HelmChartFailed], &parts);
    assert!(overview(&state, &["limits"]).problems.iter().any(|problem| problem.cause == HelmChartFailed));

    failed["metadata"]["deletionTimestamp"] = "2020-01-01T00:00:00Z".into();
    let parts = ["is not uninstalled", "annotate helmchart.helm.cattle.io/web", "unmanaged=true"];
    check(&state.with(failed).why("limits helmchart.helm.cattle.io/web"), &[HelmChartFailed], &parts);
}

#[test]
fn a_chart_that_is_not_ready_says_what_it_waits_for() {
    for (status, causes) in [("True", &[][..]), ("False", &[NotReady])] {
        let condition = json!({"type": "Ready", "status": status, "message": "running helm install"});
        check(
            &Recorded::broken().with(chart(condition)).why("limits helmchart.helm.cattle.io/web"),
            causes,
            &[],
        );
    }
}
