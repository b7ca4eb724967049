//! `kubectl rollout undo`: restores the pod template of an earlier revision.

use tree::{Value, json};

use super::revisions::{self, REVISION_ANNOTATION, Revision, Revisions};
use super::{USAGE, Workload, query};
use crate::cli::{Args, Command, Flag};
use crate::commands::describe::pod_template_text;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::output::escape_terminal;
use crate::printer::Printer;
use crate::query::Item;
use crate::rest::{Api, PatchType, WriteOptions};
use crate::{Context, Result, errln, error, fail, last_applied, typed};

/// The annotations that a Deployment keeps. It takes all others from the restored ReplicaSet.
const KEPT_ANNOTATIONS: [&str; 6] = [
    last_applied::ANNOTATION,
    REVISION_ANNOTATION,
    "deployment.kubernetes.io/revision-history",
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deprecated.deployment.rollback.to",
];

pub static COMMAND: Command = Command {
    usage: USAGE,
    description: "Rolls out the pod template of an earlier revision, which then becomes the newest one. The number of \
                  replicas does not change.",
    examples: &[
        ("Go back one revision", "kubectl rollout undo deployment/web"),
        (
            "See what revision 2 would restore",
            "kubectl rollout undo daemonset/agent --to-revision=2 --dry-run=client",
        ),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        &[
            flags::DRY_RUN,
            flags::SELECTOR,
            Flag::int("to-revision", "The revision to restore; 0 for the previous one"),
        ],
    ],
    run: Some(run),
    ..Command::new("undo", "Go back to an earlier revision of a workload")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let query = query(context, args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    query.visit(|item| {
        if last_applied::get(&item.object).is_some() {
            errln!(
                "Warning: resource {} was previously managed with 'kubectl apply'. Rolling back will not update the \
                 {} annotation, which may cause unexpected behavior on future 'kubectl apply' operations. Consider \
                 using 'kubectl apply' with your previous configuration file instead.",
                item.plural_and_name(),
                last_applied::ANNOTATION
            );
        }
        let outcome = undo(context.api()?, &item, args.int("to-revision"), &options)?;
        printer.print_typed(&item.object, &escape_terminal(&outcome))
    })
}

/// Returns what to print after the workload's name.
fn undo(api: &Api, item: &Item, number: i64, options: &WriteOptions) -> Result<String> {
    let workload = Workload::require(&item.resource, "rollbacker", "rollbacker")?;
    let revisions = revisions::load(api, workload, item)?;
    let revision = select(workload, &item.name, &revisions, number)?;
    if options.dry_run == DryRun::Client {
        let introduction = if workload == Workload::Deployment { "" } else { "will roll back to " };
        return Ok(format!("{introduction}{}", pod_template_text(revision.template())));
    }
    if item.object["spec"]["paused"].is_true() {
        fail!(
            "you cannot rollback a paused deployment; resume it first with 'kubectl rollout resume' and try again"
        );
    }
    let template = template_without_hash(&revision.object)?;
    if template == template_without_hash(&item.object)? {
        return Ok(format!("skipped rollback (current template already matches revision {number})"));
    }
    let (patch_type, patch) = match workload {
        Workload::Deployment => (
            PatchType::Json,
            json!([
                {"op": "replace", "path": "/spec/template", "value": template},
                {"op": "replace", "path": "/metadata/annotations", "value": restored_annotations(&item.object, &revision.record)},
            ]),
        ),
        _ => (PatchType::Strategic, revision.record["data"].clone()),
    };
    item.patch(api, patch_type, &patch, options)
        .map_err(|error| error!("failed restoring revision {number}: {error}"))?;
    Ok("rolled back".to_owned())
}

fn select<'a>(workload: Workload, name: &str, revisions: &'a Revisions, number: i64) -> Result<&'a Revision> {
    if number != 0 {
        return revisions
            .get(&number)
            .ok_or_else(|| error!("unable to find specified revision {number} in history"));
    }
    revisions.values().nth_back(1).ok_or_else(|| match workload {
        Workload::Deployment => error!("no rollout history found for deployment {}", go_compat::quote(name)),
        _ => error!("no last revision to roll back to"),
    })
}

/// The pod template without the label that the Deployment controller adds to its ReplicaSets.
fn template_without_hash(object: &Value) -> Result<Value> {
    let mut object = object.clone();
    object.at(&["spec", "template", "metadata", "labels"]).remove_field("pod-template-hash");
    Ok(typed::normalize(&object)?["spec"]["template"].clone())
}

fn restored_annotations(deployment: &Value, replica_set: &Value) -> Value {
    let is_kept = |(key, _): &(&str, &Value)| KEPT_ANNOTATIONS.contains(key);
    let kept = deployment["metadata"]["annotations"].entries().filter(is_kept);
    let restored = replica_set["metadata"]["annotations"].entries().filter(|entry| !is_kept(entry));
    kept.chain(restored).map(|(key, value)| (key, value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_selects_the_second_newest_revision() {
        let revisions: Revisions =
            [2, 7, 10].map(|number| (number, Revision { record: json!(number), object: Value::Null })).into();
        for (number, expected) in [(0, Some(7)), (2, Some(2)), (10, Some(10)), (3, None), (-1, None)] {
            let selected = select(Workload::Deployment, "web", &revisions, number);
            assert_eq!(selected.ok().map(|revision| revision.record.int()), expected, "{number}");
        }
    }

    #[test]
    fn only_bookkeeping_annotations_survive() {
        let with = |annotations: Value| json!({"metadata": {"annotations": annotations}});
        let deployment = with(json!({"deployment.kubernetes.io/revision": "2", "note": "new", "added": "x"}));
        let replica_set = with(json!({"deployment.kubernetes.io/revision": "1", "note": "old"}));
        assert_eq!(
            restored_annotations(&deployment, &replica_set),
            json!({"deployment.kubernetes.io/revision": "2", "note": "old"})
        );
    }
}
