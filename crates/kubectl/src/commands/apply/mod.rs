//! `kubectl apply`. Objects are written in the order of the input, because later ones may need earlier ones.

mod applyset;
pub mod client_side;
mod last_applied_commands;
mod migration;
mod pipeline;
pub mod prune;
mod server_side;

use tree::{Value, json};

use self::applyset::ApplySet;
use self::client_side::ClientSideApply;
use self::pipeline::Pipeline;
use self::prune::{AppliedObjects, Pruner};
use crate::cli::{Args, Command, Flag};
use crate::deletion::{self, Deletion};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::query::{Item, Query};
use crate::rest::WriteOptions;
use crate::{Context, Error, Result, change_cause, errln, error, fail};

const CLIENT_SIDE_MANAGER: &str = "kubectl-client-side-apply";
const SERVER_SIDE_MANAGER: &str = "kubectl";

/// The flags that `diff` has too.
pub const SHARED_FLAGS: &[Flag] = &[
    flags::SELECTOR,
    flags::field_manager(CLIENT_SIDE_MANAGER),
    Flag::bool("server-side", "Let the server merge, and track who owns each field"),
    Flag::bool("force-conflicts", "With --server-side, take over fields that other managers own"),
    Flag::array(
        "prune-allowlist",
        "Prune this GROUP/VERSION/KIND, such as core/v1/Secret, and not the default kinds",
    ),
];

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | -k DIRECTORY)",
    description: "Creates the objects of a file, or changes them to agree with it. A field that was applied before and \
                  is no longer in the file is removed; fields that other clients set are kept.\n\n\
                  With KUBECTL_APPLYSET=true, --applyset=[TYPE/]NAME --prune records the applied kinds in a parent \
                  object, and prunes exactly the members of that set.",
    examples: &[
        ("Apply a file", "kubectl apply -f web.yaml"),
        ("Apply a directory tree on the server", "kubectl apply --server-side -R -f manifests/"),
        (
            "Also delete labelled objects that the files no longer have",
            "kubectl apply --prune -l app=web -f manifests/",
        ),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        deletion::FLAGS,
        SHARED_FLAGS,
        &[
            flags::DRY_RUN,
            flags::VALIDATE,
            flags::SUBRESOURCE,
            flags::RECORD,
            Flag::bool("all", "With --prune, consider all objects, whatever their labels"),
            Flag::string("applyset", "").hidden(),
            Flag::bool(
                "force",
                "Delete an object and create it again if the patch is invalid or keeps conflicting",
            ),
            Flag::bool("openapi-patch", "Use strategic merge patches also for CRDs and APIServices")
                .default("true"),
            Flag::bool("overwrite", "Overwrite fields that changed on the server since the last apply")
                .default("true"),
            Flag::bool(
                "prune",
                "Delete objects that were applied before and are not in the files; needs -l or --all",
            ),
            Flag::bool("wait", "Wait until pruned objects are gone"),
        ],
    ],
    subcommands: &[&last_applied_commands::EDIT, &last_applied_commands::SET, &last_applied_commands::VIEW],
    run: Some(run),
    ..Command::new("apply", "Create or update objects from a file")
};

/// The options for the requests of `apply` and `diff`.
pub fn write_options(args: &Args) -> Result<WriteOptions> {
    let mut options = WriteOptions::from_flags(args)?;
    if args.bool("server-side") {
        options.force = Some(args.bool("force-conflicts"));
        if !args.is_set("field-manager") {
            options.field_manager = SERVER_SIDE_MANAGER.to_owned();
        }
    }
    Ok(options)
}

/// The objects of `-f` or `-k`, which is all that `apply` and `diff` take.
pub fn file_query<'a>(context: &'a Context, args: &Args) -> Result<Query<'a>> {
    if !args.positional.is_empty() {
        return Err(args.usage_error(format!("Unexpected args: [{}]", args.positional.join(" "))));
    }
    let query = Query { all: false, ..Query::from_flags(context, args, &[])? };
    if !query.has_files() {
        fail!("must specify one of -f and -k");
    }
    if args.bool("force-conflicts") && !args.bool("server-side") {
        fail!("--force-conflicts only works with --server-side");
    }
    Ok(query)
}

pub fn warn_if_deleting(object: &Value) {
    if !object["metadata"]["deletionTimestamp"].is_null() {
        errln!("Warning: Detected changes to resource {} which is currently being deleted.", object.name());
    }
}

/// As upstream prints an object's place in errors.
fn describe(item: &Item) -> String {
    let [resource, kind, name, namespace] =
        [&item.resource.go_resource(), &item.resource.go_kind(), &item.name, &item.namespace]
            .map(|text| go_compat::quote(text));
    format!("Resource: {resource}, GroupVersionKind: {kind}\nName: {name}, Namespace: {namespace}")
}

fn explain_read_error(item: &Item, error: Error) -> Error {
    let action = format!("retrieving current configuration of:\n{}\nfrom server for:", describe(item));
    error.with_source(&action, &item.source)
}

fn check_flags(args: &Args, dry_run: DryRun) -> Result<()> {
    let [server_side, force, all, prune] =
        ["server-side", "force", "all", "prune"].map(|name| args.bool(name));
    let [selects, has_set, has_subresource] =
        ["selector", "applyset", "subresource"].map(|name| !args.string(name).is_empty());
    let rules = [
        (
            dry_run == DryRun::Client && server_side,
            "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)",
        ),
        (server_side && force, "--force cannot be used with --server-side"),
        (dry_run == DryRun::Server && force, "--dry-run=server cannot be used with --force"),
        (all && selects, "cannot set --all and --selector at the same time"),
        (has_set && !prune, "--applyset requires --prune"),
        (prune && force, "--force cannot be used with --prune"),
        (has_set && all, "--all is incompatible with --applyset"),
        (has_set && selects, "--selector is incompatible with --applyset"),
        (has_set && args.is_set("prune-allowlist"), "--prune-allowlist is incompatible with --applyset"),
        (
            prune && !has_set && !all && !selects,
            "all resources selected for prune without explicitly passing --all. To prune all resources, pass the \
             --all flag. If you did not mean to prune all resources, specify a label selector",
        ),
        (
            prune && !has_set && server_side,
            "--prune is in alpha and doesn't currently work on objects created by server-side apply",
        ),
        (has_subresource && !server_side, "--subresource can only be specified for --server-side"),
    ];
    rules.iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, message)| Err(error!("{message}")))
}

fn run(context: &Context, args: &Args) -> Result<()> {
    if args.is_set("applyset") && !applyset::is_enabled() {
        fail!("unknown flag: --applyset\nSee '{} --help' for usage.", args.path);
    }
    let options = write_options(args)?;
    let deletion = Deletion::from_flags(args, options.dry_run)?;
    let query = file_query(context, args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    check_flags(args, options.dry_run)?;
    let mut set = ApplySet::from_flags(context, args, &options)?;
    let pruner = Pruner::from_flags(context, args)?;
    let (mut items, read) = query.collect();
    if items.is_empty() {
        read?;
        fail!("no objects passed to apply");
    }
    if let Some(set) = &mut set {
        set.admit(&mut items)?;
    }
    let mut errors: Vec<Error> = read.err().into_iter().collect();
    errors.extend(apply_all(context, args, (&options, deletion), &printer, &mut items)?);
    // After an error the applied objects are not all that the user wants to keep, so nothing is pruned.
    Error::aggregate(errors)?;
    if printer.prints_objects() {
        print_objects(&printer, &items)?;
    }
    let mut applied = AppliedObjects::default();
    applied.namespaces.extend(query.enforce_namespace.then(|| query.namespace.clone()));
    items.iter().for_each(|item| applied.add(item, &item.object));
    let mut pending = Vec::new();
    let mut delete = |item: &Item| {
        pending.extend(deletion.delete(context.api()?, item)?);
        // Upstream prints no separator between these documents.
        Printer::from_flags(args, options.dry_run)?.print(&item.object, "pruned")
    };
    match (set, pruner) {
        (Some(set), _) => set.prune(&applied, &mut delete)?,
        (None, Some(pruner)) => pruner.visit_obsolete(&applied, &mut delete)?,
        (None, None) => {}
    }
    if args.bool("wait") { deletion.wait(context.api()?, &pending) } else { Ok(()) }
}

/// Replaces each item's object with the result, and returns the errors of those that failed.
fn apply_all(
    context: &Context,
    args: &Args,
    (options, deletion): (&WriteOptions, Deletion),
    printer: &Printer,
    items: &mut [Item],
) -> Result<Vec<Error>> {
    let api = context.api()?;
    let client_side = ClientSideApply {
        api,
        options,
        overwrite: args.bool("overwrite"),
        strategic_for_extensions: args.bool("openapi-patch"),
        recreation: args.bool("force").then_some(deletion),
    };
    items.iter_mut().for_each(|item| change_cause::record(args, &mut item.object));
    let mut pipeline = Pipeline::default();
    let mut apply = |remaining: &mut [Item]| {
        // A forced deletion can take dependents with it, which must not have been read before.
        let progress = match args.bool("server-side") || client_side.recreation.is_some() {
            true => None,
            false => pipeline.next(api, options, remaining),
        };
        let item = &mut remaining[0];
        let prefix = item.object["metadata"]["generateName"].text();
        if item.name.is_empty() && !prefix.is_empty() {
            fail!("from {prefix}: cannot use generate name with apply");
        }
        let (object, operation) = match args.bool("server-side") {
            true => (server_side::apply(api, item, options)?, "serverside-applied"),
            false => client_side.apply(item, progress)?,
        };
        item.object = object;
        warn_if_deleting(&item.object);
        if printer.prints_objects() { Ok(()) } else { printer.print(&item.object, operation) }
    };
    Ok((0..items.len()).filter_map(|position| apply(&mut items[position..]).err()).collect())
}

fn print_objects(printer: &Printer, items: &[Item]) -> Result<()> {
    if let [item] = items {
        return printer.print(&item.object, "");
    }
    let objects: Value = items.iter().map(|item| item.object.clone()).collect();
    printer.print_typed(&json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": objects}), "")
}
