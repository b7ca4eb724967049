//! `kubectl rollout`: the rollouts of Deployments, DaemonSets and StatefulSets.

mod history;
mod pause;
mod progress;
mod restart;
mod revisions;
mod status;
mod undo;

use go_compat::quote;
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::object::with_group;
use crate::printer::Printer;
use crate::query::{Item, Query};
use crate::rest::{PatchType, WriteOptions};
use crate::{Context, Error, Result, errln, error, fail};

pub static COMMAND: Command = Command {
    usage: "SUBCOMMAND",
    description: "A rollout replaces the pods of a Deployment, a DaemonSet or a StatefulSet after its template has \
                  changed. A type without a name selects all its objects in the namespace.",
    examples: &[
        ("Wait for a rollout to finish", "kubectl rollout status deployment/web"),
        ("Go back to the previous template", "kubectl rollout undo deployment/web"),
    ],
    subcommands: &[
        &history::COMMAND,
        &pause::PAUSE,
        &restart::COMMAND,
        &pause::RESUME,
        &status::COMMAND,
        &undo::COMMAND,
    ],
    ..Command::new("rollout", "Manage the rollout of a workload")
};

const USAGE: &str = "(TYPE [NAME] | TYPE/NAME | -f FILE)";

/// The flags of the subcommands that use [`patch_each`].
const PATCH_FLAGS: &[&[Flag]] =
    &[flags::FILES, flags::OUTPUT, &[flags::SELECTOR, flags::field_manager("kubectl-rollout")]];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Workload {
    Deployment,
    DaemonSet,
    StatefulSet,
}

impl Workload {
    fn of(resource: &Resource) -> Option<Workload> {
        match (resource.group.as_str(), resource.kind.as_str()) {
            ("apps", "Deployment") => Some(Workload::Deployment),
            ("apps", "DaemonSet") => Some(Workload::DaemonSet),
            ("apps", "StatefulSet") => Some(Workload::StatefulSet),
            _ => None,
        }
    }

    /// Fails in upstream's words, which depend on whether the kind has pods. `subject` and `viewer` are two of its
    /// names for what is missing.
    fn require(resource: &Resource, subject: &str, viewer: &str) -> Result<Workload> {
        let (group, kind) = (resource.group.as_str(), resource.kind.as_str());
        let name = quote(&with_group(kind, group));
        Workload::of(resource).ok_or_else(|| match (group, kind) {
            ("", "Pod" | "ReplicationController") | ("apps", "ReplicaSet") | ("batch", "Job" | "CronJob") => {
                error!("no {viewer} has been implemented for {name}")
            }
            _ => error!(
                "error retrieving {subject} for {name}, no visitor method exists for {{{group} {kind}}}"
            ),
        })
    }
}

fn query<'a>(context: &'a Context, args: &Args) -> Result<Query<'a>> {
    let query =
        Query { latest: true, type_selects_all: true, ..Query::from_flags(context, args, &args.positional)? };
    if args.positional.is_empty() && !query.has_files() {
        fail!("required resource not specified");
    }
    Ok(query)
}

/// `--revision`, where zero means none.
fn revision_flag(args: &Args) -> Result<i64> {
    match args.int("revision") {
        revision if revision < 0 => fail!("revision must be a positive integer: {revision}"),
        revision => Ok(revision),
    }
}

/// Why an object cannot be changed: `deployments.apps "web" is not paused`.
fn refusal(item: &Item, why: &str) -> Error {
    error!("error: {} {} {why}", item.resource.qualified_plural(), quote(&item.name))
}

/// Sends each selected object its strategic merge patch, and goes on after errors.
fn patch_each(
    context: &Context,
    args: &Args,
    operation: &str,
    patch_for: &dyn Fn(&Item) -> Result<Value>,
) -> Result<()> {
    let query = query(context, args)?;
    let (options, printer) = (WriteOptions::from_flags(args)?, Printer::from_flags(args, DryRun::None)?);
    let (items, read) = query.collect();
    if items.is_empty() && read.is_ok() {
        errln!("No resources found in {} namespace.", query.namespace);
    }
    let patch = |item: &Item| {
        let patched = item.patch(context.api()?, PatchType::Strategic, &patch_for(item)?, &options);
        printer.print_typed(&patched.map_err(|error| error!("failed to patch: {error}"))?, operation)
    };
    Error::aggregate(read.err().into_iter().chain(items.iter().filter_map(|item| patch(item).err())))
}
