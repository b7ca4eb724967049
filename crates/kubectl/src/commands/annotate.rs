//! `kubectl annotate`.

use crate::cli::{Args, Command};
use crate::metadata_update::{self, MetadataUpdate};
use crate::printer::Printer;
use crate::query::split_pairs;
use crate::rest::WriteOptions;
use crate::{Context, Result, change_cause, fail, flags};

pub static COMMAND: Command = Command {
    usage: "(TYPE NAME | -f FILE) KEY=VALUE... KEY-...",
    description: "KEY=VALUE sets an annotation, and KEY- removes one. Changing a value needs --overwrite.",
    examples: &[
        ("Annotate a Deployment", "kubectl annotate deployment web owner='the shop team'"),
        ("Remove an annotation from all pods", "kubectl annotate pods --all owner-"),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        metadata_update::FLAGS,
        &[flags::field_manager("kubectl-annotate")],
    ],
    run: Some(run),
    ..Command::new("annotate", "Set or remove annotations")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let (objects, pairs) = split_pairs(&args.positional, "annotation")?;
    let update = MetadataUpdate::new("annotations", pairs);
    let query = update.query(context, args, objects, "rsrc")?;
    if let keys @ [_, ..] = &update.contradictions()[..] {
        fail!(
            "can not both modify and remove the following annotation(s) in the same command: {}",
            keys.join(", ")
        );
    }
    let is_only_object = query.implies_single_item();
    query.visit(|mut item| {
        let conflicts: Vec<String> = (update.overwritten(&item.object))
            .filter(|(key, _)| *key != change_cause::ANNOTATION && !args.bool("overwrite"))
            .map(|(key, value)| format!("'{key}' already has a value ({value})"))
            .collect();
        if !conflicts.is_empty() {
            fail!(
                "--overwrite is false but found the following declared annotation(s): {}",
                conflicts.join("; ")
            );
        }
        let changes = update.apply(&mut item.object);
        if metadata_update::is_sent(args, &options) {
            item.object = update.send(context, args, &item, changes, &options)?;
        }
        if args.bool("list") {
            update.list(&item, is_only_object);
            return Ok(());
        }
        printer.print(&item.object, "annotated")
    })
}
