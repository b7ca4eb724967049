//! `kubectl rollout status`: reports a rollout's progress until it is done.

use std::time::Instant;

use tree::Value;

use super::progress::{Progress, progress};
use super::{USAGE, Workload, query, revision_flag};
use crate::cli::{Args, Command, Flag};
use crate::object::with_group;
use crate::query::Item;
use crate::{Context, Result, errln, error, fail, flags, outln, output};

pub static COMMAND: Command = Command {
    usage: USAGE,
    description: "Prints a line for each change until the latest rollout is done. It fails if a Deployment exceeds \
                  its progress deadline.",
    examples: &[
        ("Wait for at most five minutes", "kubectl rollout status deployment/web --timeout=5m"),
        ("Print the current state only", "kubectl rollout status statefulset/db --watch=false"),
    ],
    flags: &[
        flags::FILES,
        &[
            flags::SELECTOR,
            Flag::int("revision", "Fail unless a Deployment is at this revision; 0 for any"),
            Flag::duration("timeout", "How long to wait for each workload; 0 for no limit"),
            Flag::bool("watch", "Wait until the rollout is done").short('w').default("true"),
        ],
    ],
    run: Some(run),
    ..Command::new("status", "Wait for a rollout, and show its progress")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let (query, revision) = (query(context, args)?, revision_flag(args)?);
    let mut found = false;
    query.visit(|item| {
        found = true;
        watch(context, args, &item, revision)
    })?;
    if !found {
        errln!("No resources found in {} namespace.", query.namespace);
    }
    Ok(())
}

fn watch(context: &Context, args: &Args, item: &Item, revision: i64) -> Result<()> {
    let Some(workload) = Workload::of(&item.resource) else {
        fail!(
            "no status viewer has been implemented for {}",
            with_group(&item.resource.kind, &item.resource.group)
        );
    };
    let timeout = args.duration("timeout");
    let deadline = Instant::now().checked_add(timeout).filter(|_| !timeout.is_zero());
    let mut reported_version = None;
    let report = |object: Option<&Value>| {
        let Some(object) = object else { fail!("object has been deleted") };
        // A resumed watch repeats the last state.
        let version = &object["metadata"]["resourceVersion"];
        if reported_version.replace(version.clone()).as_ref() == Some(version) {
            return Ok(None);
        }
        let (line, is_last) = match progress(workload, object, revision)? {
            Progress::Waiting(line) => (line, !args.bool("watch")),
            Progress::Done(line) => (line, true),
        };
        outln!("{}", output::escape_terminal(&line));
        Ok(is_last.then_some(()))
    };
    let finished =
        context.api()?.wait_until(&item.resource, &item.namespace, &item.name, deadline, report)?;
    finished.ok_or_else(|| error!("timed out waiting for the condition"))
}
