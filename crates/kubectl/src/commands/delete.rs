//! `kubectl delete`.

use std::io::BufRead as _;

use http::Method;

use crate::cli::{Args, Command, Flag};
use crate::deletion::{self, Deletion, PendingDeletion};
use crate::flags::{self, DryRun};
use crate::query::{Item, Query, Targets};
use crate::rest::Api;
use crate::{Context, Error, Result, fail, out, outln, output, raw};

pub static COMMAND: Command = Command {
    usage: "([-f FILENAME] | [-k DIRECTORY] | TYPE [(NAME | -l label | --all)])",
    description: "Deletes objects, and waits until they are gone. A pod first gets its grace period to stop.\n\n\
                  --force removes a pod from the API at once, while its processes may still run on the node. Use it \
                  only if the node is dead, or two copies of the pod do no harm.",
    examples: &[
        ("Delete the objects of a file", "kubectl delete -f web.yaml"),
        ("Delete pods and services by label", "kubectl delete pods,services -l app=web"),
        ("Delete a deployment, but keep its pods", "kubectl delete deployment web --cascade=orphan"),
    ],
    flags: &[
        flags::FILES,
        deletion::FLAGS,
        &[
            flags::ALL,
            flags::ALL_NAMESPACES,
            flags::SELECTOR,
            flags::FIELD_SELECTOR,
            flags::DRY_RUN,
            Flag::bool("force", "Remove the objects at once, without a grace period"),
            Flag::bool(
                "ignore-not-found",
                "A missing object is no error; on by default with selectors and --all",
            ),
            Flag::bool("interactive", "List the objects, and ask before deleting them").short('i'),
            Flag::bool("now", "The same as --grace-period=1"),
            Flag::string("output", "With name, print only TYPE/NAME").short('o'),
            Flag::string("raw", "Send a DELETE request to this path"),
            Flag::bool("wait", "Wait until the objects are gone").default("true"),
        ],
    ],
    run: Some(run),
    ..Command::new("delete", "Delete objects by file, name or selector")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let mut deletion = Deletion::from_flags(args, DryRun::None)?;
    deletion.grace_period = grace_period(deletion.grace_period, args.bool("now"), args.bool("force"))?;
    deletion.dry_run = DryRun::from_flags(args)?;
    if !args.string("raw").is_empty() {
        check(args, &deletion)?;
        if args.bool("interactive") {
            fail!("--interactive can not be used with --raw");
        }
        return raw::send(context, args, Method::DELETE);
    }
    let query = Query { fetch: false, ..Query::from_flags(context, args, &args.positional)? };
    let mut targets = query.targets()?;
    check(args, &deletion)?;
    let selects =
        query.all || !args.string("selector").is_empty() || !args.string("field-selector").is_empty();
    let ignore_not_found =
        if args.is_set("ignore-not-found") { args.bool("ignore-not-found") } else { selects };
    let visit = |targets, each: &mut dyn FnMut(Item) -> Result<()>| match query.visit_targets(targets, each) {
        Err(error) if ignore_not_found => without_not_found(error),
        result => result,
    };
    if args.bool("interactive") {
        let mut items = Vec::new();
        visit(targets, &mut |item| {
            items.push(item);
            Ok(())
        })?;
        if !items.is_empty() && !confirm(&items) {
            outln!("deletion is cancelled");
            return Ok(());
        }
        targets = Targets::Named(items);
    }
    let api = context.api()?;
    let (mut pending, mut found, mut warn_about_scope) = (Vec::new(), false, query.enforce_namespace);
    visit(targets, &mut |item| {
        found = true;
        if !item.resource.namespaced && std::mem::take(&mut warn_about_scope) {
            output::warn("deleting cluster-scoped resources, not scoped to the provided namespace");
        }
        pending.extend(delete_and_report(api, args, &deletion, &item)?);
        Ok(())
    })?;
    if !found {
        outln!("No resources found");
    }
    if !args.bool("wait") {
        return Ok(());
    }
    // Permission to delete is enough for the command to succeed.
    deletion
        .wait(api, &pending)
        .or_else(|error| if deletion::is_refusal(&error) { Ok(()) } else { Err(error) })
}

/// Only `--force` deletes without a grace period.
fn grace_period(flag: i64, now: bool, force: bool) -> Result<i64> {
    Ok(match (flag, now, force) {
        (-1, true, _) | (0, false, false) => 1,
        (_, true, _) => fail!("--now and --grace-period cannot be specified together"),
        (..0, _, true) => 0,
        _ => flag,
    })
}

fn check(args: &Args, deletion: &Deletion) -> Result<()> {
    let format = args.string("output");
    if !matches!(format, "" | "name") {
        fail!("unexpected -o output mode: {format}. We only support '-o name'");
    }
    if args.bool("force") {
        if deletion.grace_period > 0 {
            fail!("--force and --grace-period greater than 0 cannot be specified together");
        }
        output::warn(
            "Immediate deletion does not wait for confirmation that the running resource has been terminated. The \
             resource may continue to run on the cluster indefinitely.",
        );
    }
    Ok(())
}

fn without_not_found(error: Error) -> Result<()> {
    Error::aggregate(error.into_list().into_iter().filter(|error| !error.is_not_found()))
}

fn confirm(items: &[Item]) -> bool {
    outln!("You are about to delete the following {} resource(s):", items.len());
    for item in items {
        outln!("{}/{}", item.resource.qualified_kind(), item.name);
    }
    out!("Do you want to continue? (y/N): ");
    output::flush();
    let mut reply = String::new();
    std::io::stdin().lock().read_line(&mut reply).is_ok() && reply.trim().eq_ignore_ascii_case("y")
}

/// Deletes one object, and prints the line that says so.
pub fn delete_and_report(
    api: &Api,
    args: &Args,
    deletion: &Deletion,
    item: &Item,
) -> Result<Option<PendingDeletion>> {
    let pending = deletion.delete(api, item).map_err(|error| error.with_source("deleting", &item.source))?;
    let (kind, name) = (item.resource.qualified_kind(), &item.name);
    if args.string("output") == "name" {
        outln!("{kind}/{name}");
    } else {
        let force = if deletion.grace_period == 0 { "force " } else { "" };
        let place = if item.resource.namespaced {
            format!(" from {} namespace", item.namespace)
        } else {
            String::new()
        };
        outln!("{kind} \"{name}\" {force}deleted{place}{}", deletion.dry_run.suffix());
    }
    Ok(pending)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_force_skips_the_grace_period() {
        for (flag, now, force, expected) in [
            (-1, false, false, Some(-1)),
            (0, false, false, Some(1)),
            (0, false, true, Some(0)),
            (-1, false, true, Some(0)),
            (-1, true, false, Some(1)),
            (30, false, false, Some(30)),
            (30, true, false, None),
        ] {
            assert_eq!(super::grace_period(flag, now, force).ok(), expected, "{flag} {now} {force}");
        }
    }
}
