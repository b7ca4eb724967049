//! Strategies for the `batch` group.

mod cron_job;
mod indexes;
mod job;
mod job_status;
mod policies;
mod scheduling;

use crate::strategy::Strategy;

pub fn strategy(kind: &str) -> Option<&'static Strategy> {
    Some(match kind {
        "CronJob" => &cron_job::STRATEGY,
        "Job" => &job::STRATEGY,
        _ => return None,
    })
}

/// `["a" "b"]`, as Go prints a list of strings.
fn quoted_list(values: &[&str]) -> String {
    let quoted: Vec<String> = values.iter().map(|value| format!("\"{value}\"")).collect();
    format!("[{}]", quoted.join(" "))
}
