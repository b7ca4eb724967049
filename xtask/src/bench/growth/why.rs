//! `corten why` in a cluster in which some things are broken.

use anyhow::Result;
use serde_json::{Value, json};

use super::cluster::{Client, LARGE_NAMESPACE, SMALL_NAMESPACE, pod_sizes};
use super::inputs::{self, name};
use super::run::Run;

/// For each unit of scale, the number of Services that select nothing, of Ingresses whose Service is missing,
/// and of CronJobs.
const BROKEN: usize = 20;

fn create_problems(client: &Client, scale: usize) -> Result<()> {
    let place = |name| (LARGE_NAMESPACE, name);
    let mut crashing = inputs::deployment(place("crashing"), 3);
    crashing["spec"]["template"]["metadata"]["annotations"] = json!({"corten.dev/simulate": "crash"});
    let mut oversized = inputs::object("v1", "Pod", place("oversized"), inputs::pod_template("oversized"));
    oversized["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "64".into();
    let mut objects = vec![crashing, oversized];
    for number in 0..BROKEN * scale {
        let (name, mut template) = (format!("{}-old", name(number)), inputs::pod_template("report"));
        let place = (LARGE_NAMESPACE, &*name);
        template["spec"]["restartPolicy"] = "Never".into();
        let cron_job =
            json!({"spec": {"schedule": "0 0 29 2 *", "jobTemplate": {"spec": {"template": template}}}});
        objects.extend([
            inputs::service(place, &name),
            inputs::ingress(place, &format!("{name}er")),
            inputs::object("batch/v1", "CronJob", place, cron_job),
        ]);
    }
    client.create(&objects)?;
    let wait = |words: &str| client.kubectl(&format!("wait -n {LARGE_NAMESPACE} --timeout=2m {words}"));
    wait("pod/oversized --for=condition=PodScheduled=False")?;
    wait("deployment/crashing --for=jsonpath={.status.replicas}=3")?;
    wait(
        "pods -l app=crashing --for=jsonpath={.status.containerStatuses[0].state.waiting.reason}=CrashLoopBackOff",
    )?;
    Ok(())
}

/// The causes in the report, one to a line. The command fails if there is an error among them.
fn causes(client: &Client, words: &str) -> Result<String> {
    let finished = client.command(&format!("why -o json {words}")).output()?;
    let report: Value = serde_json::from_slice(&finished.stdout).unwrap_or_default();
    let Some(problems) = report["problems"].as_array() else {
        anyhow::bail!("why has printed no report: {}", String::from_utf8_lossy(&finished.stderr));
    };
    Ok(problems.iter().map(|problem| format!("{}\n", problem["cause"])).collect())
}

pub fn measure(run: &mut Run) -> Result<()> {
    let (client, pods) = Client::populated(run)?;
    let ((among, all), broken, pod) = (pod_sizes(pods), BROKEN * run.scale, client.web_pod()?);
    create_problems(&client, run.scale)?;
    let large = format!("-n {LARGE_NAMESPACE}");
    for (feature, size, words, expected) in [
        ("a crashing Deployment", &among, format!("{large} deployment/crashing"), ("CrashLoop", 1)),
        ("a connection", &among, format!("{large} --from {pod} --to web:80"), ("\n", 0)),
        ("a node", &among, "node/node-7".to_owned(), ("\n", 0)),
        ("a small namespace", &among, format!("-n {SMALL_NAMESPACE}"), ("\n", 0)),
        // The advice is the smallest change on any node.
        ("a pod that fits on no node", &all, format!("{large} pod/oversized"), ("Unschedulable", 1)),
        ("the cluster", &all, "-A".to_owned(), ("SelectorMismatch", broken)),
    ] {
        run.output(&format!("`why`: {feature}"), size, || causes(&client, &words), expected)?;
    }
    Ok(())
}
