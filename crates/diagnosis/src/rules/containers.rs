//! Containers that do not start, exit, run out of memory or fail a probe.

use apimachinery::quantity::Quantity;
use tree::Value;

use super::{configuration, forecasts, images, mounts, owners};
use crate::fields::Fields;
use crate::report::{Cause, FollowUp, Problem};
use crate::snapshot::LogSource;
use crate::text::{count, duration};
use crate::view::View;

/// For how many seconds after its last exit a running container counts as crashing. The kubelet's back-off
/// is reset after the same time.
const RECENT_EXIT_SECONDS: i64 = 600;

/// One container of a pod.
pub struct Container<'a> {
    pub pod: &'a Value,
    pub spec: &'a Value,
    pub status: &'a Value,
    pub name: &'a str,
    /// `container NAME` or `init container NAME`.
    pub title: String,
}

pub fn examine(view: &View, pod: &Value) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (specs, statuses, noun) in [
        ("spec.initContainers", "status.initContainerStatuses", "init container"),
        ("spec.containers", "status.containerStatuses", "container"),
    ] {
        for status in pod.items(statuses) {
            let name = status.text("name");
            let Some(spec) = pod.items(specs).iter().find(|spec| spec.text("name") == name) else { continue };
            problems.extend(examine_one(
                view,
                &Container { pod, spec, status, name, title: format!("{noun} {name}") },
            ));
        }
    }
    problems
}

fn examine_one(view: &View, container: &Container) -> Vec<Problem> {
    let Container { pod, status, title, .. } = container;
    let (reason, message) = (status.text("state.waiting.reason"), status.text("state.waiting.message"));
    let (exit, last_exit) = (status.at("state.terminated"), status.at("lastState.terminated"));
    let problem = match reason {
        "ErrImagePull"
        | "ImagePullBackOff"
        | "InvalidImageName"
        | "ErrImageNeverPull"
        | "RegistryUnavailable" => Some(images::examine(view, container)),
        "CrashLoopBackOff" | "RunContainerError" if !last_exit.is_null() => {
            Some(exited(view, container, last_exit))
        }
        "ContainerCreating" | "PodInitializing" => None,
        "" if !exit.is_null() => {
            // A container of a pod that restarts always is about to be started again, even after success.
            let is_restarted = pod.text("spec.restartPolicy") == "Always" && !title.starts_with("init");
            (exit.int("exitCode") != 0 || is_restarted).then(|| exited(view, container, exit))
        }
        "" => running(view, container).or_else(|| forecasts::of_container(view, container)),
        _ => {
            let is_configuration = reason == "CreateContainerConfigError";
            let problems =
                if is_configuration { configuration::of_environment(view, container) } else { Vec::new() };
            if !problems.is_empty() {
                return problems;
            }
            if let Some(problem) = mounts::of_start(container, reason, message) {
                return vec![problem];
            }
            let problem =
                Problem::new(Cause::CannotStart, *pod, reason, format!("{title} cannot be started"));
            let change = if message.contains("runAsNonRoot") {
                "set securityContext.runAsUser to a number other than 0"
            } else {
                "correct what the message names"
            };
            Some(owners::change_spec(problem.detail(message), pod, change))
        }
    };
    problem.into_iter().collect()
}

fn running(view: &View, container: &Container) -> Option<Problem> {
    let Container { pod, spec, status, .. } = container;
    let last_exit = status.at("lastState.terminated");
    // After a reboot of the node, the reason is Unknown.
    let is_repeated = status.int("restartCount") > 1 && last_exit.text("reason") != "Unknown";
    let is_recent = view.age(last_exit, "finishedAt") < RECENT_EXIT_SECONDS;
    if is_recent && (is_repeated || last_exit.text("reason") == "OOMKilled") {
        let problem = exited(view, container, last_exit);
        return Some(if pod.is_ready() { problem.warning() } else { problem });
    }
    if status.flag("ready") || status.at("state.running").is_null() {
        return None;
    }
    let is_starting = !status.flag("started") && !spec.at("startupProbe").is_null();
    let kind = if is_starting { "startup" } else { "readiness" };
    let probe = Some(spec.at(&format!("{kind}Probe"))).filter(|probe| !probe.is_null())?;
    let age = view.age(status, "state.running.startedAt");
    let probed = age.saturating_sub(probe.int("initialDelaySeconds"));
    let allowance = probe.int("periodSeconds").saturating_mul(probe.int("failureThreshold"));
    let problem = failing_probe(view, container, kind, format!("running for {}, not ready", duration(age)));
    let problem = problem.settling(probed).transient_if(is_starting && probed <= allowance);
    Some(with_log(problem, pod, container.name, false))
}

/// The newest failure of a probe.
fn probe_event<'a>(view: &View<'a>, container: &Container, kind: &str) -> Option<&'a Value> {
    let path = format!("{{{}}}", container.name);
    view.events(container.pod).into_iter().find(|event| {
        event.text("involvedObject.fieldPath").ends_with(&path)
            && event.text("message").to_lowercase().starts_with(&format!("{kind} probe"))
    })
}

fn failing_probe(view: &View, container: &Container, kind: &str, finding: String) -> Problem {
    let probe = container.spec.at(&format!("{kind}Probe"));
    let port = ["httpGet.port", "tcpSocket.port", "grpc.port"].map(|path| probe.scalar(path)).concat();
    let target = match probe.text("httpGet.path") {
        _ if port.is_empty() => "a command".to_owned(),
        "" => format!("port {port}"),
        path => format!("GET {path} on port {port}"),
    };
    let message = probe_event(view, container, kind).map(|event| event.text("message")).unwrap_or_default();
    let change = match message {
        _ if message.contains("connection refused") => {
            format!(
                "nothing listens on port {port} of the pod's IP: correct the probe's port, or the program's address"
            )
        }
        _ if ["deadline exceeded", "timeout", "timed out"].iter().any(|words| message.contains(words)) => {
            "find out why the program responds slowly, or raise the probe's timeoutSeconds".to_owned()
        }
        _ if message.contains("statuscode: 404") => "correct the probe's path".to_owned(),
        _ => "see the log for why the program fails the probe, or correct the probe".to_owned(),
    };
    let summary = format!("{} fails its {kind} probe ({target})", container.title);
    let problem = Problem::new(Cause::ProbeFailing, container.pod, finding, summary).detail(message);
    owners::change_spec(problem, container.pod, &change)
}

fn exited(view: &View, container: &Container, exit: &Value) -> Problem {
    let Container { pod, spec, status, name, title } = container;
    let (code, message) = (exit.int("exitCode"), exit.text("message"));
    let previous = status.at("state.terminated").is_null();
    let is_final = pod.has_ended() || pod.text("spec.restartPolicy") == "Never";
    let mut finding = format!("exited {} ago", duration(view.age(exit, "finishedAt")));
    if !is_final {
        finding += &format!(", {}", count(status.int("restartCount"), "restart"));
    }
    if status.text("state.waiting.reason") == "CrashLoopBackOff" {
        finding += ", CrashLoopBackOff";
    }
    if exit.text("reason") == "OOMKilled" {
        return with_log(out_of_memory(container, finding), pod, name, previous);
    }
    if matches!(exit.text("reason"), "StartError" | "ContainerCannotRun") {
        // What precedes this names the layers of the runtime.
        let message = message.rsplit("container process: ").next().unwrap_or(message);
        if let Some(problem) = mounts::of_start(container, &finding, message) {
            return problem;
        }
        let problem =
            Problem::new(Cause::CannotStart, *pod, finding, format!("the command of {title} cannot be run"));
        return owners::change_spec(
            problem.detail(message),
            pod,
            "correct the command, or use an image that has it",
        );
    }
    // The kubelet stops a container that fails a probe with SIGTERM, then SIGKILL.
    let has_failed = |kind: &&str| {
        let lifetime = view.age(exit, "startedAt").saturating_add(RECENT_EXIT_SECONDS);
        !spec.at(&format!("{kind}Probe")).is_null()
            && probe_event(view, container, kind).is_some_and(|event| view.event_age(event) <= lifetime)
    };
    let probe = ["liveness", "startup"].into_iter().find(has_failed);
    if let Some(kind) = probe.filter(|_| matches!(code, 0 | 137 | 143)) {
        let problem = failing_probe(view, container, kind, finding);
        let note =
            "the kubelet kills it for that; if it only starts slowly, allow more time in a startupProbe";
        return with_log(problem.detail(note), pod, name, previous);
    }
    let (cause, summary) = if is_final {
        (Cause::ContainerFailed, format!("{title} failed with exit code {code}"))
    } else if code == 0 {
        (Cause::CrashLoop, format!("{title} keeps finishing with exit code 0, and is restarted"))
    } else {
        (Cause::CrashLoop, format!("{title} keeps crashing with exit code {code}"))
    };
    let event = probe.and_then(|kind| probe_event(view, container, kind));
    let problem = Problem::new(cause, *pod, finding, summary)
        .detail(message)
        .detail(event.map(|event| event.text("message")).unwrap_or_default());
    let fix = match code {
        0 => {
            let change = "run a command that keeps running, or use a Job for one that finishes";
            return with_log(problem.fix(change), pod, name, previous);
        }
        126 => "the command is not executable: check its permissions, and the image's architecture",
        127 => "a command was not found: correct it, or use an image that has it",
        137 | 143 => {
            "it was killed by a signal: look for a failing liveness probe, or a node that is short of memory"
        }
        139 => "the program crashed with a segmentation fault: see its log",
        _ => "correct the error that the program logs",
    };
    let template = if previous { "logs {} -c {} --previous" } else { "logs {} -c {}" };
    with_log(problem.fix(fix).command(pod.namespace(), template, &[pod.name(), name]), pod, name, previous)
}

fn out_of_memory(container: &Container, finding: String) -> Problem {
    let Container { pod, title, .. } = container;
    let problem =
        |summary: String| Problem::new(Cause::OutOfMemory, *pod, format!("OOMKilled, {finding}"), summary);
    let Some(limit) = memory_limit(container) else {
        let problem = problem(format!("{title} was killed because its node or its pod ran out of memory"));
        return owners::change_spec(problem, pod, "request as much memory as it uses");
    };
    let problem = problem(format!("{title} was killed at its memory limit of {limit}"));
    with_higher_limit(problem, container, limit, "raise the limit")
}

pub fn memory_limit(container: &Container) -> Option<Quantity> {
    Quantity::from_value(container.spec.at("resources.limits.memory")).ok()
}

/// Sets the fix: twice the memory limit.
pub fn with_higher_limit(
    problem: Problem,
    container: &Container,
    mut limit: Quantity,
    change: &str,
) -> Problem {
    let Container { pod, name, .. } = container;
    limit.mul(2);
    let change = format!("{change}, for example to {limit}");
    match owners::rolling_workload(pod) {
        Some(workload) => problem.fix(change).command(
            pod.namespace(),
            "set resources {} -c {} --limits=memory={}",
            &[&workload.to_string(), name, &limit.to_string()],
        ),
        None => owners::change_spec(problem, pod, &change),
    }
}

pub fn with_log(problem: Problem, pod: &Value, container: &str, previous: bool) -> Problem {
    let source = LogSource {
        namespace: pod.namespace().to_owned(),
        pod: pod.name().to_owned(),
        container: container.to_owned(),
        previous,
    };
    Problem { follow_up: Some(FollowUp::Log(source)), ..problem }
}
