//! `kubectl rollout pause` and `kubectl rollout resume`.

use tree::{Value, json};

use super::{PATCH_FLAGS, USAGE, Workload, patch_each, refusal};
use crate::Result;
use crate::cli::Command;
use crate::object::ValueExt as _;
use crate::query::Item;

pub static PAUSE: Command = Command {
    usage: USAGE,
    description: "The pods of a paused Deployment keep running, and changes to its template wait until it is resumed.",
    examples: &[
        ("Pause before making several changes", "kubectl rollout pause deployment/web"),
        ("Select by label", "kubectl rollout pause deployment -l app=shop"),
    ],
    flags: PATCH_FLAGS,
    run: Some(|context, args| patch_each(context, args, "paused", &pause)),
    ..Command::new("pause", "Stop a Deployment from rolling out changes")
};

pub static RESUME: Command = Command {
    usage: USAGE,
    description: "Rolls out the changes that were made while the Deployment was paused.",
    examples: &[
        ("Resume one Deployment", "kubectl rollout resume deployment/web"),
        ("Select by label", "kubectl rollout resume deployment -l app=shop"),
    ],
    flags: PATCH_FLAGS,
    run: Some(|context, args| patch_each(context, args, "resumed", &resume)),
    ..Command::new("resume", "Let a paused Deployment roll out again")
};

fn pause(item: &Item) -> Result<Value> {
    match (Workload::of(&item.resource), item.object["spec"]["paused"].is_true()) {
        (Some(Workload::Deployment), false) => Ok(json!({"spec": {"paused": true}})),
        (Some(Workload::Deployment), true) => Err(refusal(item, "is already paused")),
        _ => Err(refusal(item, "pausing is not supported")),
    }
}

fn resume(item: &Item) -> Result<Value> {
    match (Workload::of(&item.resource), item.object["spec"]["paused"].is_true()) {
        (Some(Workload::Deployment), true) => Ok(json!({"spec": {"paused": null}})),
        (Some(Workload::Deployment), false) => Err(refusal(item, "is not paused")),
        _ => Err(refusal(item, "resuming is not supported")),
    }
}
