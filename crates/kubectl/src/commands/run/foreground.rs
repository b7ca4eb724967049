//! `run --attach`: waits for the pod, attaches to it, and reports how it ended.

use std::time::{Duration, Instant};

use apimachinery::status::Status;
use tree::Value;

use crate::cli::Args;
use crate::commands::attach::attach;
use crate::commands::exec::is_completed;
use crate::commands::logs::{log_request, print_container_log};
use crate::object::ValueExt as _;
use crate::{Context, Error, Result, errln, error, fail, output, pods};

pub fn run(context: &Context, args: &Args, created: &Value, timeout: Duration) -> Result<()> {
    let pod = wait_for(context, created, timeout, |pod| is_completed(pod) || is_ready(pod))?;
    let container = || pods::find_or_default_container(&pod, "", args.bool("quiet"));
    if is_completed(&pod) {
        print_container_log(context, &pod, &container()?)?;
    } else {
        let read_log = || context.api()?.bytes(log_request(&pod, &container()?)?);
        // Attaching shows only what is written from then on.
        let shown = read_log().inspect_err(|why| errln!("warning: couldn't fetch pre-attach logs: {why}"));
        let shown = shown.unwrap_or_default();
        output::write(&shown);
        output::flush();
        if let Err(why) = attach(context, args, &pod, "") {
            errln!("warning: couldn't attach to pod/{}, falling back to streaming logs: {why}", pod.name());
            let log = read_log()?;
            output::write(log.strip_prefix(&*shown).unwrap_or(&log));
        }
    }
    let has_ended: fn(&Value) -> bool = match super::pod::restart_policy(args) {
        _ if args.bool("leave-stdin-open") => return Ok(()),
        "Never" => is_completed,
        "OnFailure" => has_succeeded,
        _ => return Ok(()),
    };
    outcome(&wait_for(context, created, timeout, has_ended)?)
}

fn wait_for(
    context: &Context,
    pod: &Value,
    timeout: Duration,
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let deadline = Instant::now().checked_add(timeout);
    let check = |current: Option<&Value>| match current {
        Some(current) => Ok(condition(current).then(|| current.clone())),
        None => Err(Status::not_found("", "pods", pod.name()).into()),
    };
    let found = context.api()?.wait_until(&pods::resource(), pod.namespace(), pod.name(), deadline, check)?;
    found.ok_or_else(|| error!("timed out waiting for the condition"))
}

fn is_ready(pod: &Value) -> bool {
    let is_met = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
    pod["status"]["phase"] == "Running" && pod["status"]["conditions"].items().iter().any(is_met)
}

fn has_succeeded(pod: &Value) -> bool {
    pod["status"]["phase"] == "Succeeded"
}

/// The result for a completed pod: the exit code of its first container.
fn outcome(pod: &Value) -> Result<()> {
    if has_succeeded(pod) {
        return Ok(());
    }
    let name = format!("{}/{}", pod.namespace(), pod.name());
    let state = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
    if state["exitCode"].int() == 0 {
        fail!("pod {name} failed with unknown exit code");
    }
    let message = format!("pod {name} terminated ({})\n{}", state["reason"].text(), state["message"].text());
    // The system keeps the low byte, which must not look like success.
    let code = (state["exitCode"].int() as u8).max(1);
    Err(Error::Exit { code, message: crate::output::escape_terminal(&message).into_owned() })
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn the_exit_code_is_the_containers() {
        for (phase, code, expect) in
            [("Succeeded", 0, 0), ("Failed", 42, 42), ("Failed", 0, 1), ("Failed", 256, 1)]
        {
            let state = json!({"terminated": {"exitCode": code}});
            let pod = json!({"status": {"phase": phase, "containerStatuses": [{"state": state}]}});
            assert_eq!(outcome(&pod).err().map_or(0, |error| error.exit_code()), expect, "{phase} {code}");
        }
    }
}
