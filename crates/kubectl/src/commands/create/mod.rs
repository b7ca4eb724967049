//! `kubectl create`: objects from files here, and one generator per kind in the modules.

mod binding;
mod config_map;
mod data_sources;
mod deployment;
mod disruption_budget;
mod generator;
mod ingress;
mod job;
mod key_pair;
mod namespace;
mod priority_class;
mod quota;
mod role;
mod secret;
mod service;
mod service_account;

use http::Method;

pub use binding::{SUBJECT_FLAGS, subjects};
pub use data_sources::check_variable_name;
pub use quota::parse_resource_list;

use crate::cli::{Args, Command, Flag};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::query::Query;
use crate::rest::WriteOptions;
use crate::{Context, Result, change_cause, fail, last_applied, raw};

pub static COMMAND: Command = Command {
    usage: "-f FILENAME",
    description: "Files may be YAML or JSON. An object that exists already is an error; use apply to create or \
        update. The subcommands create common objects from flags alone.",
    examples: &[
        ("Create the objects of a file", "kubectl create -f web.yaml"),
        (
            "Create the objects of a directory tree that have a label",
            "kubectl create -R -f manifests -l tier=db",
        ),
        (
            "Write a manifest to start from",
            "kubectl create deployment web --image=nginx --dry-run=client -o yaml",
        ),
    ],
    flags: &[
        flags::FILES,
        &[
            flags::SELECTOR,
            Flag::bool("edit", "Open each object in an editor first"),
            Flag::bool("windows-line-endings", "With --edit, give the editor CRLF line endings"),
            Flag::string("raw", "POST the file as it is to this path of the server"),
            flags::RECORD,
        ],
        generator::FLAGS,
        flags::OUTPUT,
    ],
    subcommands: &[
        &role::CLUSTER_ROLE,
        &binding::CLUSTER_ROLE_BINDING,
        &config_map::COMMAND,
        &job::CRON_JOB,
        &deployment::COMMAND,
        &ingress::COMMAND,
        &job::JOB,
        &namespace::COMMAND,
        &disruption_budget::COMMAND,
        &priority_class::COMMAND,
        &quota::COMMAND,
        &role::ROLE,
        &binding::ROLE_BINDING,
        &secret::COMMAND,
        &service::COMMAND,
        &service_account::COMMAND,
        &service_account::TOKEN,
    ],
    run: Some(run),
    ..Command::new("create", "Create objects from files, or from flags")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    if !args.positional.is_empty() {
        return Err(args.usage_error(format!("Unexpected args: [{}]", args.positional.join(" "))));
    }
    let options = WriteOptions::from_flags(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let query = Query::from_flags(context, args, &[])?;
    if !query.has_files() {
        fail!("must specify one of -f and -k");
    }
    if !args.string("raw").is_empty() {
        return post_raw(context, args);
    }
    if args.bool("edit") {
        return super::edit::edit_and_create(context, args);
    }
    let mut is_empty = true;
    query.visit(|item| {
        is_empty = false;
        let mut object = item.object;
        last_applied::update(&mut object, args.bool("save-config"));
        change_cause::record(args, &mut object);
        if options.dry_run != DryRun::Client {
            // The server refuses a version, and the output of `get` has one.
            object.get_mut("metadata").map(|metadata| metadata.remove_field("resourceVersion"));
            let created = context.api()?.create(&item.resource, &item.namespace, &object, &options);
            object = created.map_err(|error| error.with_source("creating", &item.source))?;
        }
        printer.print(&object, "created")
    })?;
    if is_empty {
        fail!("no objects passed to create");
    }
    Ok(())
}

fn post_raw(context: &Context, args: &Args) -> Result<()> {
    if args.bool("edit") {
        fail!("--raw and --edit are mutually exclusive");
    }
    if !args.string("selector").is_empty() {
        fail!("--raw and --selector (-l) are mutually exclusive");
    }
    raw::send(context, args, Method::POST)
}
