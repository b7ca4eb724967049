//! `kubectl diff`: applies as a server dry run, and compares the result with the live objects.

mod program;
mod secret;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use apimachinery::codec::yaml;
use apimachinery::status::reason;
use ordered::StableSort;
use tree::Value;

use self::program::Directories;
use super::apply::client_side::ClientSideApply;
use super::apply::prune::{AppliedObjects, Pruner};
use super::apply::{self, file_query, warn_if_deleting, write_options};
use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::remove_managed_fields;
use crate::query::{Item, Query};
use crate::rest::{PatchType, WriteOptions};
use crate::{Context, Error, Result, last_applied, log, patch};

/// The exit code for errors, since 1 means that there are differences.
const FAILURE: u8 = 2;
/// The last attempt does not insist that the object stays the same between the two requests.
const ATTEMPTS: usize = 4;
const MAX_CONCURRENCY: usize = 64;

pub static COMMAND: Command = Command {
    usage: "-f FILENAME",
    description: "Shows what apply would change, as YAML. The exit code is 0 without differences, 1 with some, and 2 \
                  after an error.\n\n\
                  It runs `diff -u -N`, or $KUBECTL_EXTERNAL_DIFF, on two directories.",
    examples: &[
        ("Compare a file with the cluster", "kubectl diff -f web.yaml"),
        ("Use another program", "KUBECTL_EXTERNAL_DIFF='colordiff -u -N' kubectl diff -f manifests/"),
    ],
    flags: &[
        flags::FILES,
        apply::SHARED_FLAGS,
        &[
            Flag::int("concurrency", "How many objects to compare at the same time").default("1"),
            Flag::bool("prune", "Also show the objects that apply --prune would delete"),
            Flag::bool("show-managed-fields", "Also compare managedFields"),
            Flag::bool("show-secrets", "Do not mask the values of Secrets"),
        ],
    ],
    run: Some(run),
    flag_error: Some(|args, message| as_failure(&args.usage_error(message))),
    ..Command::new("diff", "Show what applying a file would change")
};

fn as_failure(error: &Error) -> Error {
    Error::Exit { code: FAILURE, message: error.report() }
}

fn run(context: &Context, args: &Args) -> Result<()> {
    match compare(context, args) {
        Ok(false) => Ok(()),
        Ok(true) => Err(Error::silent(1)),
        Err(error) => Err(as_failure(&error)),
    }
}

/// Returns whether there are differences.
fn compare(context: &Context, args: &Args) -> Result<bool> {
    let query = Query { continue_on_error: false, ..file_query(context, args)? };
    let options = WriteOptions { dry_run: DryRun::Server, ..write_options(args)? };
    let pruner = Pruner::from_flags(context, args)?;
    let items = query.items()?;
    let client_side = ClientSideApply {
        api: context.api()?,
        options: &options,
        overwrite: true,
        strategic_for_extensions: true,
        recreation: None,
    };
    let concurrency = usize::try_from(args.int("concurrency")).unwrap_or(1).clamp(1, MAX_CONCURRENCY);
    let versions = map_concurrently(&items, concurrency, |item| both_versions(&client_side, item))?;
    let (directories, mut applied) = (Directories::create()?, AppliedObjects::default());
    for (item, [mut live, mut merged]) in items.iter().zip(versions) {
        applied.add(item, &live);
        warn_if_deleting(&live);
        if !args.bool("show-managed-fields") {
            [&mut live, &mut merged].into_iter().for_each(remove_managed_fields);
        }
        let is_masked = secret::is_secret(&merged) && !args.bool("show-secrets");
        if is_masked {
            secret::mask(&mut live, &mut merged);
        }
        // Upstream shows a missing object as an empty file, but a missing Secret as `null`.
        let live = if live.is_null() && !is_masked { String::new() } else { yaml::to_string(&live) };
        directories.write(item, &[live, yaml::to_string(&merged)])?;
    }
    let mut write_pruned = |item: &Item| {
        let mut live = item.object.clone();
        if secret::is_secret(&live) && !args.bool("show-secrets") {
            secret::mask_pruned(&mut live);
        }
        directories.write(item, &[yaml::to_string(&live)])
    };
    if let Some(Err(error)) = pruner.map(|pruner| pruner.visit_obsolete(&applied, &mut write_pruned)) {
        log::warning(&format!("pruning failed and could not be evaluated err: {error}"));
    }
    directories.compare()
}

/// The results in the order of the items, or the first error.
fn map_concurrently<T: Send>(
    items: &[Item],
    threads: usize,
    work: impl Fn(&Item) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    if threads == 1 {
        return items.iter().map(work).collect();
    }
    // An item cannot be shared between threads, but its parts can.
    let parts: Vec<(&Resource, &Value, &str)> =
        items.iter().map(|item| (&*item.resource, &item.object, item.source.as_str())).collect();
    let (next, has_failed) = (AtomicUsize::new(0), AtomicBool::new(false));
    let work_on_next = || {
        if has_failed.load(Ordering::Relaxed) {
            return None;
        }
        let position = next.fetch_add(1, Ordering::Relaxed);
        let (resource, object, source) = *parts.get(position)?;
        let result = work(&Item::of(resource.clone().into(), object.clone(), source));
        has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
        Some((position, result))
    };
    let mut results: Vec<_> = std::thread::scope(|scope| {
        let spawn = |_| scope.spawn(|| std::iter::from_fn(work_on_next).collect::<Vec<_>>());
        let workers: Vec<_> = (0..threads.min(parts.len())).map(spawn).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    results.stable_sort_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}

/// The live object, null if there is none, and what applying would make of it.
fn both_versions(apply: &ClientSideApply<'_>, item: &Item) -> Result<[Value; 2]> {
    let mut attempt = 1;
    loop {
        let live = match apply.api.get(&item.resource, &item.namespace, &item.name) {
            Err(error) if error.is_not_found() => Value::Null,
            live => live?,
        };
        let is_last = attempt == ATTEMPTS;
        if is_last {
            let kind = item.resource.go_kind();
            log::warning(&format!("Object ({kind}: {}) keeps changing, diffing without lock", item.name));
        }
        match merged_version(apply, item, &live, !is_last) {
            Err(error) if error.has_reason(reason::CONFLICT) && !is_last => attempt += 1,
            merged => return Ok([live, merged?]),
        }
    }
}

fn merged_version(apply: &ClientSideApply<'_>, item: &Item, live: &Value, lock: bool) -> Result<Value> {
    // Only server-side apply has this option.
    if apply.options.force.is_some() {
        return item.patch(apply.api, PatchType::Apply, &item.object, apply.options);
    }
    if live.is_null() {
        return apply.create(item, item.object.clone());
    }
    // The annotation stays as it is, or it would repeat every difference.
    let mut modified = item.object.clone();
    last_applied::set(&mut modified);
    modified.at(&["metadata", "annotations"]).remove_field(last_applied::ANNOTATION);
    let merged = apply.create_patch(&modified, live).and_then(|mut patch| {
        if lock && !patch::is_empty(&patch) {
            *patch.at(&["metadata", "resourceVersion"]) = live["metadata"]["resourceVersion"].clone();
        }
        apply.send_patch(item, live, patch)
    });
    merged.map_err(|error| error.with_source("patching", &item.source))
}
