//! `kubectl rollout restart`: starts a rollout by putting the time into the pod template.

use tree::{Value, json};

use super::{PATCH_FLAGS, USAGE, Workload, patch_each, refusal};
use crate::cli::{Args, Command};
use crate::object::ValueExt as _;
use crate::query::Item;
use crate::{Context, Result, fail};

const ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

pub static COMMAND: Command = Command {
    usage: USAGE,
    description: "Annotates the pod template with the current time, so the pods are replaced as the workload's update \
                  strategy says.",
    examples: &[
        ("Restart one Deployment", "kubectl rollout restart deployment/web"),
        ("Restart all DaemonSets of a namespace", "kubectl rollout restart daemonset -n monitoring"),
    ],
    flags: PATCH_FLAGS,
    run: Some(run),
    ..Command::new("restart", "Replace the pods of a workload")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    // Go's RFC 3339: local time, and `Z` for UTC.
    let now = jiff::Zoned::now().strftime("%Y-%m-%dT%H:%M:%S%:z").to_string().replace("+00:00", "Z");
    patch_each(context, args, "restarted", &|item| restart(item, &now))
}

fn restart(item: &Item, now: &str) -> Result<Value> {
    let spec = &item.object["spec"];
    if Workload::of(&item.resource).is_none() {
        return Err(refusal(item, "restarting is not supported"));
    }
    if spec["paused"].is_true() {
        return Err(refusal(item, "can't restart paused deployment (run rollout resume first)"));
    }
    if spec["template"]["metadata"]["annotations"][ANNOTATION] == now {
        fail!(
            "failed to create patch for {}: if restart has already been triggered within the past second, please \
             wait before attempting to trigger another",
            item.name
        );
    }
    let mut patch = Value::Null;
    *patch.at(&["spec", "template", "metadata", "annotations", ANNOTATION]) = json!(now);
    Ok(patch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::Resource;

    #[test]
    fn a_restart_that_would_change_nothing_is_refused() {
        let resource = Resource { kind: "DaemonSet".into(), ..Resource::builtin("apps/v1", "daemonsets") };
        let mut item = Item::of(resource.into(), json!({}), "");
        item.object = restart(&item, "first").unwrap();
        assert!(restart(&item, "first").unwrap_err().to_string().contains("already been triggered"));
        assert!(restart(&item, "second").is_ok());
    }
}
