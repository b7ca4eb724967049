//! HelmCharts whose release is not installed, upgraded or uninstalled.

use tree::Value;

use super::{deletion, workloads};
use crate::fields::Fields;
use crate::report::{Cause, ObjectRef, Problem};
use crate::resource::JOBS;
use crate::view::View;

const UNMANAGED: &str = "helmcharts.helm.cattle.io/unmanaged";
/// Where Corten runs Helm's Jobs.
const JOB_NAMESPACE: &str = "kube-system";

pub fn examine(view: &View, chart: &Value) -> Vec<Problem> {
    let is_managed = chart.at("metadata.annotations")[UNMANAGED].is_null();
    let Some(failure) = chart.condition("Failed", "True").filter(|_| is_managed) else {
        return without_failure(view, chart);
    };
    let of_job = of_job(view, chart);
    if !of_job.is_empty() {
        return of_job;
    }
    let summary =
        if chart.is_deleted() { "its release is not uninstalled" } else { "its chart is not applied" };
    let problem =
        Problem::new(Cause::HelmChartFailed, chart, "failed", summary).detail(failure.text("message"));
    vec![if chart.is_deleted() {
        let arguments = [ObjectRef::from(chart).to_string(), format!("{UNMANAGED}=true")];
        let problem = problem.fix("remove the cause, or let the HelmChart go and keep the release");
        problem.command(chart.namespace(), "annotate {} {}", &[&arguments[0], &arguments[1]])
    } else {
        problem.fix("remove the cause, or correct the HelmChart").command_on("edit", chart)
    }]
}

/// Why Helm's Job does not get as far as running Helm.
fn of_job(view: &View, chart: &Value) -> Vec<Problem> {
    let name = chart.text("status.jobName");
    let job = (!name.is_empty()).then(|| view.optional(|| view.get(&JOBS, JOB_NAMESPACE, name)).found());
    let Some(job) = job.flatten().filter(|job| job.int("status.active") > 0) else { return Vec::new() };
    view.cover(job);
    workloads::job(view, job).into_iter().map(|problem| problem.via(chart, "waits for its Job")).collect()
}

fn without_failure(view: &View, chart: &Value) -> Vec<Problem> {
    match chart.condition("Ready", "False") {
        Some(working) => {
            let problem = Problem::new(Cause::NotReady, chart, "not ready", working.text("message"));
            let problem = problem.fix("if it stays, see whether the pods of the chart's hooks run").warning();
            vec![problem.settling(view.age(working, "lastTransitionTime"))]
        }
        None if chart.is_deleted() => deletion::examine(view, chart),
        None => Vec::new(),
    }
}
