//! `kubectl label`.

use apimachinery::names::is_label_value;
use go_compat::quote;

use crate::cli::{Args, Command};
use crate::metadata_update::{self, MetadataUpdate};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::query::split_pairs;
use crate::rest::WriteOptions;
use crate::{Context, Error, Result, change_cause, error, fail, flags, outln};

pub static COMMAND: Command = Command {
    usage: "(TYPE NAME | -f FILE) KEY=VALUE... KEY-...",
    description: "KEY=VALUE sets a label, and KEY- removes one. Changing a value needs --overwrite.",
    examples: &[
        ("Label a node", "kubectl label node worker-1 disk=ssd"),
        ("Change a label of all pods", "kubectl label pods --all --overwrite tier=web"),
        ("Remove a label", "kubectl label pod web tier-"),
    ],
    flags: &[flags::FILES, flags::OUTPUT, metadata_update::FLAGS, &[flags::field_manager("kubectl-label")]],
    run: Some(run),
    ..Command::new("label", "Set or remove labels")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let (objects, pairs) = split_pairs(&args.positional, "label")?;
    let update = parse(pairs)?;
    let query = update.query(context, args, objects, "pod")?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let is_only_object = query.implies_single_item();
    query.visit(|mut item| {
        let is_sent = metadata_update::is_sent(args, &options);
        for key in update
            .remove
            .iter()
            .filter(|key| is_sent && item.object["metadata"]["labels"].get(*key).is_none())
        {
            outln!("label {} not found.", quote(key));
        }
        if !args.bool("overwrite") {
            let conflict =
                |(key, value)| error!("'{key}' already has a value ({value}), and --overwrite is false");
            Error::aggregate(update.overwritten(&item.object).map(conflict))?;
        }
        let changes = update.apply(&mut item.object);
        let has = |removed: bool| changes.entries().any(|(_, value)| value.is_null() == removed);
        let operation = match (has(false), has(true)) {
            (true, true) => "modified",
            (true, false) => "labeled",
            (false, true) => "unlabeled",
            (false, false) => "not labeled",
        };
        if is_sent && changes.entries().next().is_some() {
            update.send(context, args, &item, changes, &options)?;
            change_cause::record(args, &mut item.object);
        }
        if args.bool("list") {
            update.list(&item, is_only_object);
            return Ok(());
        }
        printer.print(&item.object, operation)
    })
}

fn parse(pairs: &[String]) -> Result<MetadataUpdate> {
    for pair in pairs {
        match pair.split_once('=').map(|(_, value)| (value.contains('='), is_label_value(value))) {
            Some((true, _)) => fail!("invalid label spec: {pair}"),
            Some((_, problems)) if !problems.is_empty() => {
                fail!("invalid label value: {}: {}", quote(pair), problems.join(";"))
            }
            _ => {}
        }
    }
    let update = MetadataUpdate::new("labels", pairs);
    if !update.contradictions().is_empty() {
        fail!("can not both modify and remove a label in the same command");
    }
    Ok(update)
}
