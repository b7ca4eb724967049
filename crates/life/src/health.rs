//! Whether the cluster has converged, and what `corten status` says about it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tree::Value;

use crate::cluster::{Cluster, in_parallel};
use crate::history::{Client, Complaint, Defect, Request, StatusInquiry, lock};
use crate::protocols::Api;
use crate::schedule::{MACHINES, MachineId};

/// How long the cluster may take to converge after a step.
pub const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long every client must have gone without a failure.
const QUIET_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(12);
/// A server that is this few entries behind has only missed the clients' latest writes.
const NO_LAG: i64 = 50;

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn status(cluster: &Cluster, machine: MachineId) -> Result<Value> {
    let output = cluster.machine(machine).output("corten status -o json", STATUS_TIMEOUT)?;
    serde_json::from_str(&output.stdout)
        .with_context(|| format!("corten status on {machine}: {}", output.stderr))
}

fn is_caught_up(server: &Value) -> bool {
    server["lag"].as_i64().is_some_and(|lag| lag <= NO_LAG)
}

/// What a status shows that is not as it should be.
fn complaints(status: &Value, usual_warnings: &BTreeSet<String>) -> Vec<String> {
    let mut all = Vec::new();
    if status["state"] != "running" {
        all.push(format!("it is {}", text(&status["state"])));
    }
    if status["store"]["healthy"] == false {
        all.push(format!("the store is not healthy: {}", text(&status["store"]["message"])));
    }
    if status["pods"]["running"] != status["pods"]["total"] {
        all.push(format!("{} of {} pods run", status["pods"]["running"], status["pods"]["total"]));
    }
    let lagging = items(&status["servers"]).filter(|it| !is_caught_up(it));
    all.extend(lagging.map(|it| format!("{} has the lag {}", text(&it["name"]), it["lag"])));
    let unfit =
        items(&status["nodes"]).filter(|it| it["ready"] != true || items(&it["pressures"]).count() > 0);
    all.extend(
        unfit.map(|it| format!("{}: {} {}", text(&it["name"]), text(&it["message"]), it["pressures"])),
    );
    let is_usual = |problem: &Value| {
        let is_about_host =
            problem["severity"] == "warning" && usual_warnings.contains(text(&problem["subject"]));
        is_about_host || problem["message"] == "two servers give no failover"
    };
    let problems = items(&status["problems"]).filter(|it| !is_usual(it));
    all.extend(problems.map(|it| format!("{}: {}", text(&it["subject"]), text(&it["message"]))));
    all
}

fn complaints_of(cluster: &Cluster, reporter: MachineId) -> Result<Vec<Complaint>> {
    let status = status(cluster, reporter)?;
    let texts = complaints(&status, &lock(&cluster.usual_warnings));
    Ok(texts.into_iter().map(|text| Complaint { reporter, text }).collect())
}

/// Notes the warnings of a cluster to which nothing has happened, such as one about cgroup v1.
pub fn note_usual_warnings(cluster: &Cluster) -> Result<()> {
    for status in in_parallel(MACHINES, |machine| status(cluster, machine)) {
        let status = status?;
        let warnings =
            items(&status["problems"]).filter(|it| it["severity"] == "warning" && it["subject"] != "servers");
        lock(&cluster.usual_warnings).extend(warnings.map(|it| text(&it["subject"]).to_owned()));
    }
    Ok(())
}

/// Records what `corten status` says on these machines while the defects last. One that fails or hangs says nothing.
pub fn inquire(cluster: &Cluster, machines: &[MachineId], defects: &[Defect]) {
    let at = cluster.recorder.now();
    let running = machines.iter().filter(|it| cluster.machine(**it).is_on());
    let complaints = in_parallel(running, |it| complaints_of(cluster, *it).unwrap_or_default()).concat();
    let inquiry =
        |defect: &Defect| StatusInquiry { at, defect: defect.clone(), complaints: complaints.clone() };
    cluster.recorder.history().status_inquiries.extend(defects.iter().map(inquiry));
}

/// Waits until this server's status shows every server without lag.
pub fn wait_for_servers(cluster: &Cluster, server: MachineId) -> Result<()> {
    let deadline = cluster.recorder.now() + CONVERGENCE_TIMEOUT;
    loop {
        let servers = &status(cluster, server)?["servers"];
        if items(servers).all(is_caught_up) && items(servers).any(|it| it["leader"] == true) {
            return Ok(());
        }
        ensure!(cluster.recorder.now() < deadline, "the servers have not caught up: {servers}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The clients that have failed lately, or have not succeeded since `step_end`.
fn client_defects(cluster: &Cluster, step_end: Duration) -> Vec<Defect> {
    let (members, quiet_since) = (cluster.members(), cluster.recorder.now().saturating_sub(QUIET_TIME));
    let history = cluster.recorder.history();
    let defect = |client: Client| {
        let mut latest_first = history.requests.iter().rev().filter(|it| it.client == client).peekable();
        let latest: Option<&Request> = latest_first.peek().copied();
        let recent = latest_first.take_while(|it| it.end >= quiet_since);
        let reason = match recent.chain(latest).find_map(|it| it.failure.as_ref()) {
            Some(failure) => failure.message.as_str(),
            None if latest.is_some_and(|it| it.begin >= step_end.max(quiet_since)) => return None,
            None => "no response",
        };
        Some(Defect { machine: client.machine(), message: format!("{client} fails: {reason}") })
    };
    let clients = Client::all(cluster.database).into_iter();
    clients.filter(|it| it.machine().is_none_or(|it| members.contains(&it))).filter_map(defect).collect()
}

/// How the nodes and pods in the API differ from what the members and the workload should give.
fn object_defects(members: &[MachineId], nodes: &Value, pods: &Value) -> Vec<Defect> {
    let is_ready = |object: &&Value| {
        let is_true = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
        object["metadata"]["deletionTimestamp"].is_null()
            && items(&object["status"]["conditions"]).any(is_true)
    };
    let mut defects = Vec::new();
    for machine in MACHINES {
        let node = items(&nodes["items"]).find(|it| text(&it["metadata"]["name"]) == machine.to_string());
        let problem = match members.contains(&machine) {
            true => node.filter(is_ready).is_none().then_some("is not Ready"),
            false => node.map(|_| "was removed, and still exists"),
        };
        defects.extend(
            problem.map(|it| Defect { machine: Some(machine), message: format!("the node {machine} {it}") }),
        );
    }
    // As upstream, the pods of a deleted node are collected only after a minute.
    let is_on_removed_node = |pod: &Value| {
        MACHINES.iter().any(|it| !members.contains(it) && text(&pod["spec"]["nodeName"]) == it.to_string())
    };
    for (app, expected) in
        [("web", 4), ("database", 1), ("probe", members.len()), ("isolated", members.len())]
    {
        let of_app = items(&pods["items"]).filter(|pod| pod["metadata"]["labels"]["app"] == app);
        let active = Vec::from_iter(of_app.filter(|pod| !is_on_removed_node(pod)));
        let (total, ready) = (active.len(), active.into_iter().filter(is_ready).count());
        if (total, ready) != (expected, expected) {
            let message =
                format!("{app} has {total} pods, of which {ready} are ready; it should have {expected}");
            defects.push(Defect { machine: None, message });
        }
    }
    defects
}

fn api_defects(cluster: &Cluster) -> Result<Vec<Defect>> {
    let mut api = Api::new(cluster.server_other_than(&[])?)?;
    let (nodes, pods) = (api.get("/api/v1/nodes")?, api.get("/api/v1/namespaces/default/pods")?);
    Ok(object_defects(&cluster.members(), &nodes, &pods))
}

fn status_defects(cluster: &Cluster, machine: MachineId) -> Vec<Defect> {
    let messages = match complaints_of(cluster, machine) {
        Ok(complaints) => {
            complaints.iter().map(|it| format!("corten status on {machine}: {}", it.text)).collect()
        }
        Err(error) => vec![format!("{error:#}")],
    };
    messages.into_iter().map(|message| Defect { machine: Some(machine), message }).collect()
}

/// Looks at the clients, the API and `corten status`. Unless `is_thorough`, it stops at the first that shows a defect.
fn defects(cluster: &Cluster, step_end: Duration, is_thorough: bool) -> Vec<Defect> {
    let mut defects = client_defects(cluster, step_end);
    if is_thorough || defects.is_empty() {
        let unreadable =
            |error| vec![Defect { machine: None, message: format!("listing nodes and pods: {error:#}") }];
        defects.extend(api_defects(cluster).unwrap_or_else(unreadable));
    }
    if is_thorough || defects.is_empty() {
        defects.extend(in_parallel(cluster.members(), |machine| status_defects(cluster, machine)).concat());
    }
    defects
}

/// Waits for the cluster to converge. If it does not, this records what stays broken, and returns false.
pub fn converge(cluster: &Cluster, timeout: Duration) -> bool {
    let (recorder, step_end) = (&cluster.recorder, cluster.recorder.now());
    // The harm of a kill takes a moment to show.
    std::thread::sleep(QUIET_TIME);
    loop {
        let now = recorder.now();
        let is_last_try = now > step_end + timeout;
        let defects = defects(cluster, step_end, is_last_try);
        if defects.is_empty() {
            recorder.mark_converged();
            return true;
        }
        if is_last_try {
            inquire(cluster, &cluster.members(), &defects);
            recorder.history().defects.extend(defects.into_iter().map(|defect| (now, defect)));
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn only_what_a_healthy_cluster_does_not_show_is_a_complaint() {
        let status = json!({
            "state": "running",
            "pods": {"running": 2, "total": 2},
            "servers": [{"name": "a", "lag": 1}, {"name": "b", "lag": null}],
            "nodes": [{"name": "a", "ready": true, "pressures": []}],
            "problems": [
                {"severity": "warning", "subject": "cgroups", "message": "v1"},
                {"severity": "error", "subject": "cgroups", "message": "none"},
            ],
        });
        assert_eq!(
            complaints(&status, &["cgroups".to_owned()].into()),
            ["b has the lag null", "cgroups: none"]
        );
    }

    #[test]
    fn a_removed_node_and_a_pod_that_is_not_ready_are_defects() {
        let object = |name: &str, ready: &str| {
            json!({
                "metadata": {"name": name, "labels": {"app": name}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        let list = |items: Vec<Value>| json!({"items": Value::from_iter(items)});
        let nodes = list(vec![object("server-1", "True"), object("server-2", "True")]);
        let mut pods = vec![object("web", "True"); 4];
        pods.extend([object("probe", "True"), object("isolated", "True"), object("database", "False")]);
        let defects = object_defects(&MACHINES[..1], &nodes, &list(pods));
        assert_eq!(
            Vec::from_iter(defects.iter().map(|it| it.message.as_str())),
            [
                "the node server-2 was removed, and still exists",
                "database has 1 pods, of which 0 are ready; it should have 1"
            ]
        );
    }
}
