//! A HelmChart's status, and the problems that `corten status` reads from it.

use api::meta::v1::Time;
use client::{Client, ListParams};
use serde::{Deserialize, Serialize};
use settings::problems::Problem;
use tree::{Value, json};

use super::found;
use super::objects::{self, HelmChart};
use super::plan::Progress;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub observed_generation: i64,
    /// Without `progress`, it is the name of k3s's Job.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub job_name: String,
    pub conditions: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
}

pub enum Health {
    Ready,
    Working(String),
    Failed(String),
}

impl Health {
    /// During an attempt. A failure stays visible while it is retried.
    pub fn during(progress: &Progress) -> Health {
        match &progress.attempt {
            Some(attempt) if attempt.failures > 0 => Health::Failed(attempt.error.clone()),
            Some(attempt) => Health::Working(format!("running helm {}", attempt.operation.name())),
            None => Health::Ready,
        }
    }
}

impl Status {
    /// The Job that this controller has created.
    pub fn own_job(&self) -> Option<&str> {
        Some(self.job_name.as_str()).filter(|name| !name.is_empty() && self.progress.is_some())
    }

    /// With the conditions for `health`. `Failed` and `JobCreated` are k3s's.
    pub fn with_health(mut self, generation: Option<i64>, health: &Health, now: &Time) -> Status {
        let (reason, message) = match health {
            Health::Ready => ("Deployed", ""),
            Health::Working(message) => ("Progressing", message.as_str()),
            Health::Failed(message) => ("Failed", message.as_str()),
        };
        let has_failed = matches!(health, Health::Failed(_));
        let condition = |kind: &str, is_true: bool, has_message: bool| {
            let status = if is_true { "True" } else { "False" };
            let before = self.conditions.iter().find(|it| it["type"] == kind && it["status"] == status);
            let since =
                before.and_then(|it| it.get("lastTransitionTime")).map_or_else(|| json!(now), Value::clone);
            let mut condition = json!({"type": kind, "status": status, "lastTransitionTime": since});
            if has_message {
                (condition["reason"], condition["message"]) = (reason.into(), message.into());
            }
            condition
        };
        self.conditions = vec![
            condition("Ready", matches!(health, Health::Ready), true),
            condition("Failed", has_failed, has_failed),
            condition("JobCreated", self.own_job().is_some(), false),
        ];
        self.observed_generation = generation.unwrap_or_default();
        self
    }
}

/// One problem for each HelmChart that has failed. They are read from the cluster, so every server shows them.
pub async fn problems(admin: &Client) -> client::Result<Vec<Problem>> {
    let charts = found(admin.dynamic(&objects::charts()).list("", &ListParams::default()).await)?;
    let charts = charts.into_iter().flat_map(|list| list.items);
    Ok(charts.filter_map(|chart| problem(&tree::from_value(chart).ok()?)).collect())
}

fn problem(chart: &HelmChart) -> Option<Problem> {
    let failure = chart.status.conditions.iter().find(|it| it["type"] == "Failed" && it["status"] == "True");
    let message = failure.filter(|_| !chart.is_unmanaged())?["message"].as_str().unwrap_or_default();
    let object = format!("-n {} helmchart/{}", chart.namespace(), chart.name());
    let remedy = if chart.is_deleted() {
        format!(
            "remove the cause; to keep the release instead, run kubectl annotate {object} {}=",
            objects::UNMANAGED
        )
    } else {
        format!("remove the cause, or correct the HelmChart; see kubectl describe {object}")
    };
    Some(Problem::error(format!("HelmChart {}", chart.key()), message.replace(char::is_control, " "), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_a_problem_and_keeps_its_time() {
        let at =
            |second: u8| tree::from_value::<Time>(json!(format!("2020-01-01T00:00:0{second}Z"))).unwrap();
        let failed =
            |status: Status, second| status.with_health(Some(1), &Health::Failed("no".into()), &at(second));
        let mut chart = objects::example(json!({}));
        chart.status = failed(Status::default(), 1);
        assert_eq!(failed(chart.status.clone(), 2), chart.status);
        let found = problem(&chart).unwrap();
        assert_eq!([found.subject, found.message], ["HelmChart kube-system/web", "no"]);
        chart.status = chart.status.with_health(Some(2), &Health::Ready, &at(3));
        assert_eq!(chart.status.conditions[0]["lastTransitionTime"], json!(at(3)));
        assert_eq!(problem(&chart), None);
    }
}
