//! `kubectl apply view-last-applied`, `set-last-applied` and `edit-last-applied`.

use apimachinery::codec::{json, yaml};
use tree::Value;

use super::{CLIENT_SIDE_MANAGER, explain_read_error};
use crate::cli::{Args, Command, Flag};
use crate::commands::edit;
use crate::flags::{self, DryRun};
use crate::object::{parse_json, to_json};
use crate::printer::{Printer, indent_json_by};
use crate::query::Query;
use crate::rest::{PatchType, WriteOptions};
use crate::{Context, Result, error, fail, last_applied, out, outln};

pub static VIEW: Command = Command {
    usage: "(TYPE [NAME | -l label] | TYPE/NAME | -f FILENAME)",
    description: "Prints the configuration that client-side apply has stored in an object's annotation.",
    examples: &[
        ("By name", "kubectl apply view-last-applied deployment/web"),
        ("By file, as JSON", "kubectl apply view-last-applied -f web.yaml -o json"),
    ],
    flags: &[
        flags::FILES,
        &[
            flags::ALL,
            flags::SELECTOR,
            Flag::string("output", "The format: yaml or json").short('o').default("yaml"),
        ],
    ],
    run: Some(view),
    ..Command::new("view-last-applied", "Print the last applied configuration of objects")
};

pub static SET: Command = Command {
    usage: "-f FILENAME",
    description: "Stores a file as the last applied configuration, and changes nothing else in the object. The next \
                  apply removes the fields that this file has and its own does not.",
    examples: &[
        ("Replace the stored configuration", "kubectl apply set-last-applied -f web.yaml"),
        ("Store one for the first time", "kubectl apply set-last-applied -f web.yaml --create-annotation"),
    ],
    flags: &[
        flags::OUTPUT,
        &[
            flags::FILES[0],
            flags::DRY_RUN,
            Flag::bool("create-annotation", "Also change objects that have no last applied configuration"),
        ],
    ],
    run: Some(set),
    ..Command::new("set-last-applied", "Set the last applied configuration of objects from a file")
};

pub static EDIT: Command = Command {
    usage: "(RESOURCE/NAME | -f FILENAME)",
    description: "Opens the last applied configuration in $KUBE_EDITOR, $EDITOR or vi. Only the annotation changes.",
    examples: &[
        ("By name", "kubectl apply edit-last-applied deployment/web"),
        ("By file, as JSON", "kubectl apply edit-last-applied -f web.yaml -o json"),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        &[
            flags::VALIDATE,
            flags::RECORD,
            flags::field_manager(CLIENT_SIDE_MANAGER),
            edit::WINDOWS_LINE_ENDINGS,
        ],
    ],
    run: Some(edit::edit_last_applied),
    ..Command::new("edit-last-applied", "Edit the last applied configuration of objects")
};

fn view(context: &Context, args: &Args) -> Result<()> {
    let query = Query::from_flags(context, args, &args.positional)?;
    let query =
        Query { latest: true, continue_on_error: false, type_selects_all: query.enforce_namespace, ..query };
    let mut configurations = Vec::new();
    query.visit(|item| {
        match last_applied::get(&item.object) {
            Some(text) => configurations.push(text.to_owned()),
            // As upstream, only an object from a file must have the annotation.
            None if item.source.is_empty() => {}
            None => {
                let problem =
                    format!("no last-applied-configuration annotation found on resource: {}\n", item.name);
                return Err(error!("<nil>").with_source(&problem, &item.source));
            }
        }
        Ok(())
    })?;
    for text in configurations {
        match args.string("output") {
            "yaml" => out!("{}", yaml::to_string(&parse_json(text.as_bytes())?)),
            "json" => {
                let compact = json::compacted(text.as_bytes()).map_err(|error| error!("{error}"))?;
                out!(
                    "{}{}",
                    indent_json_by(compact.as_bytes(), 2).trim_end(),
                    &text[text.trim_end().len()..]
                );
            }
            other => {
                return Err(args.usage_error(format!(
                    "Unexpected -o output mode: {other}, the flag 'output' must be one of yaml|json"
                )));
            }
        }
    }
    Ok(())
}

fn set(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    // Nothing is written until all objects have been checked.
    let mut changes = Vec::new();
    Query { continue_on_error: false, ..Query::from_flags(context, args, &[])? }.visit(|mut item| {
        let configuration: Value = item.object.clone();
        let fetched = item.fetch(context.api()?, "");
        fetched.map_err(|error| if error.is_not_found() { error } else { explain_read_error(&item, error) })?;
        match last_applied::get(&item.object) {
            None if !args.bool("create-annotation") => fail!(
                "no last-applied-configuration annotation found on resource: {}, to create the annotation, run the \
                 command with --create-annotation",
                item.name
            ),
            Some(stored) if stored == to_json(&configuration) + "\n" => {
                outln!("set-last-applied {}: no changes required.", item.name);
            }
            _ => changes.push((last_applied::patch(&configuration), item)),
        }
        Ok(())
    })?;
    changes.into_iter().try_for_each(|(patch, item)| match options.dry_run {
        DryRun::Client => printer.print(&item.object, "configured"),
        _ => printer.print(&item.patch(context.api()?, PatchType::Merge, &patch, &options)?, "configured"),
    })
}
