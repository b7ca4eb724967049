//! `kubectl cordon` and `kubectl uncordon`: whether the scheduler may put pods on a node.

use go_compat::quote;
use tree::json;

use crate::cli::{Args, Command};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::query::{Item, Query};
use crate::rest::{Api, PatchType, WriteOptions};
use crate::{Context, Result, errln, fail, outln, pods};

pub static CORDON: Command = Command {
    usage: "NODE",
    description: "The scheduler puts no new pods on a cordoned node. The pods that are there keep running.",
    examples: &[
        ("Cordon one node", "kubectl cordon node1"),
        ("Select by label", "kubectl cordon -l pool=old"),
    ],
    flags: &[&[flags::DRY_RUN, flags::SELECTOR]],
    run: Some(|context, args| run(context, args, true)),
    ..Command::new("cordon", "Mark node as unschedulable")
};

pub static UNCORDON: Command = Command {
    usage: "NODE",
    description: "Undoes cordon and drain: the scheduler may use the node again. No pod is moved back.",
    examples: &[
        ("Uncordon one node", "kubectl uncordon node1"),
        ("Select by label", "kubectl uncordon -l pool=old"),
    ],
    flags: &[&[flags::DRY_RUN, flags::SELECTOR]],
    run: Some(|context, args| run(context, args, false)),
    ..Command::new("uncordon", "Mark node as schedulable")
};

fn run(context: &Context, args: &Args, unschedulable: bool) -> Result<()> {
    check_arguments(args)?;
    let dry_run = DryRun::from_flags(args)?;
    let nodes = selected_nodes(context, args)?;
    set_unschedulable(context.api()?, &nodes, unschedulable, dry_run);
    Ok(())
}

pub(super) fn check_arguments(args: &Args) -> Result<()> {
    if args.positional.is_empty() && !args.is_set("selector") {
        let verb = args.path.rsplit(' ').next().unwrap_or_default();
        return Err(args.usage_error(format_args!("USAGE: {verb} NODE [flags]")));
    }
    if !args.positional.is_empty() && !args.string("selector").is_empty() {
        return Err(args.usage_error("error: cannot specify both a node name and a --selector option"));
    }
    Ok(())
}

pub(super) fn selected_nodes(context: &Context, args: &Args) -> Result<Vec<Item>> {
    let arguments = match args.string("selector") {
        "" => pods::with_default_type("nodes", &args.positional),
        _ => vec!["nodes".to_owned()],
    };
    let query = Query {
        single_type: true,
        continue_on_error: false,
        ..Query::from_flags(context, args, &arguments)?
    };
    let nodes = query.items()?;
    if let Some(other) = nodes.iter().find(|item| item.resource.qualified_plural() != "nodes") {
        fail!("expected resource of type node, got {}", quote(&other.resource.go_resource()));
    }
    Ok(nodes)
}

/// As upstream's does, this reports a failure but leaves the exit code at zero.
pub(super) fn set_unschedulable(api: &Api, nodes: &[Item], unschedulable: bool, dry_run: DryRun) {
    let verb = if unschedulable { "cordon" } else { "uncordon" };
    let patch = json!({"spec": {"unschedulable": unschedulable.then_some(true)}});
    let options = WriteOptions { dry_run, ..WriteOptions::default() };
    for node in nodes {
        let is_unchanged = node.object["spec"]["unschedulable"].is_true() == unschedulable;
        if !is_unchanged
            && dry_run != DryRun::Client
            && let Err(error) = node.patch(api, PatchType::Strategic, &patch, &options)
        {
            errln!("error: unable to {verb} node {}: {error}", quote(&node.name));
            continue;
        }
        outln!(
            "node/{} {}{verb}ed{}",
            node.name,
            if is_unchanged { "already " } else { "" },
            dry_run.suffix()
        );
    }
}
