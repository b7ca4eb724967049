//! `kubectl replace`.

use std::time::Duration;

use http::Method;
use tree::Value;

use super::delete::delete_and_report;
use crate::cli::{Args, Command, Flag};
use crate::deletion::{self, Deletion};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::query::{Item, Query};
use crate::rest::{Api, Request, WriteOptions};
use crate::{Context, Error, Result, change_cause, fail, last_applied, outln, raw};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

pub static COMMAND: Command = Command {
    usage: "-f FILENAME",
    description: "Replaces whole objects with those of a file: a field that the file lacks is removed. If the file has \
                  a resourceVersion, the object must not have changed since.",
    examples: &[
        ("Replace an object", "kubectl replace -f web.yaml"),
        (
            "Delete an object and create it again, to change an immutable field",
            "kubectl replace --force -f job.yaml",
        ),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        deletion::FLAGS,
        &[
            flags::DRY_RUN,
            flags::VALIDATE,
            flags::SAVE_CONFIG,
            flags::SUBRESOURCE,
            flags::RECORD,
            flags::field_manager("kubectl-replace"),
            Flag::bool("force", "Delete the objects, and create them again"),
            Flag::string("raw", "Send the file to this path with a PUT request"),
            Flag::bool("wait", "With --force, wait for finalizers without the default limit of 5 minutes"),
        ],
    ],
    run: Some(run),
    ..Command::new("replace", "Replace objects with those of a file")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let deletion = Deletion::from_flags(args, DryRun::None)?;
    let force = args.bool("force");
    let query = Query::from_flags(context, args, if force { &args.positional } else { &[] })?;
    if !query.has_files() {
        fail!("must specify one of -f and -k");
    }
    if deletion.grace_period >= 0 && !force {
        fail!("--grace-period must have --force specified");
    }
    if deletion.timeout.is_some() && !force {
        fail!("--timeout must have --force specified");
    }
    if force && options.dry_run != DryRun::None {
        fail!("--dry-run can not be used when --force is set");
    }
    if !args.string("raw").is_empty() {
        return raw::send(context, args, Method::PUT);
    }
    if force {
        // Nothing is deleted unless all of the input can be read.
        let items = query.items()?;
        delete_all(context.api()?, args, deletion, &items)?;
        let api = context.api()?;
        return Error::aggregate(items.into_iter().filter_map(|mut item| {
            annotate(args, &mut item.object);
            item.object.at(&["metadata"]).remove_field("resourceVersion");
            let created = api.create(&item.resource, &item.namespace, &item.object, &options);
            created.and_then(|created| printer.print(&created, "replaced")).err()
        }));
    }
    query.visit(|mut item| {
        annotate(args, &mut item.object);
        if options.dry_run != DryRun::Client {
            item.object = replace(context.api()?, &item, &options)
                .map_err(|error| error.with_source("replacing", &item.source))?;
        }
        printer.print(&item.object, "replaced")
    })
}

fn annotate(args: &Args, object: &mut Value) {
    last_applied::update(object, args.bool("save-config"));
    change_cause::record(args, object);
}

/// An object without a resource version replaces whichever is current.
fn replace(api: &Api, item: &Item, options: &WriteOptions) -> Result<Value> {
    let mut object = item.object.clone();
    if object["metadata"]["resourceVersion"].text().is_empty() {
        let request =
            Request::object(Method::GET, &item.resource, &item.namespace, &item.name, &options.subresource)?;
        // Some kinds are created by an update, so the server decides what a missing object means.
        if let Ok(current) = api.json(request) {
            *object.at(&["metadata", "resourceVersion"]) = current["metadata"]["resourceVersion"].clone();
        }
    }
    api.replace(&item.resource, &item.namespace, &object, options)
}

fn delete_all(api: &Api, args: &Args, mut deletion: Deletion, items: &[Item]) -> Result<()> {
    if items.is_empty() {
        outln!("No resources found");
        fail!("no objects passed to replace");
    }
    // The new object must not run beside the old one, so there is no deletion without a grace period.
    if deletion.grace_period == 0 {
        deletion.grace_period = 1;
    } else if !args.bool("wait") {
        deletion.timeout.get_or_insert(DEFAULT_TIMEOUT);
    }
    let (mut pending, mut errors) = (Vec::new(), Vec::new());
    for item in items {
        match delete_and_report(api, args, &deletion, item) {
            Ok(deleted) => pending.extend(deleted),
            Err(error) if error.is_not_found() => {}
            Err(error) => errors.push(error),
        }
    }
    Error::aggregate(errors)?;
    deletion.wait(api, &pending)
}
