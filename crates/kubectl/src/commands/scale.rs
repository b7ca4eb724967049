//! `kubectl scale`.

use std::time::{Duration, Instant};

use apimachinery::status::reason;
use go_compat::quote;
use http::Method;
use tree::{Value, json};

use crate::cli::{Args, Command, Flag};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::query::{Item, Query};
use crate::rest::{Api, PatchType, Request, WriteOptions};
use crate::{Context, Result, change_cause, fail};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long an update with preconditions is repeated after conflicts.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(300);

pub static COMMAND: Command = Command {
    usage: "(TYPE NAME | -f FILE) --replicas=N",
    description: "Works with every resource that has a scale subresource.",
    examples: &[
        ("Run three pods", "kubectl scale deployment web --replicas=3"),
        (
            "Scale only if the size is still 2",
            "kubectl scale statefulset db --current-replicas=2 --replicas=3",
        ),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        &[
            Flag::int("replicas", "The new number of replicas"),
            Flag::int("current-replicas", "Fail unless this is the current number").default("-1"),
            Flag::string("resource-version", "Fail unless the object has this resource version"),
            Flag::duration("timeout", "Wait this long for the replicas to exist"),
            flags::ALL,
            flags::SELECTOR,
            flags::DRY_RUN,
            flags::RECORD,
        ],
    ],
    run: Some(run),
    ..Command::new("scale", "Set the number of replicas")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    if !args.is_set("replicas") {
        fail!("required flag(s) \"replicas\" not set");
    }
    let options = WriteOptions { subresource: "scale".to_owned(), ..WriteOptions::from_flags(args)? };
    let printer = Printer::from_flags(args, options.dry_run)?;
    if args.int("replicas") < 0 {
        fail!("The --replicas=COUNT flag is required, and COUNT must be greater than or equal to 0");
    }
    if args.int("current-replicas") < -1 {
        fail!("The --current-replicas must specify an integer of -1 or greater");
    }
    let (items, unreadable) = Query::from_flags(context, args, &args.positional)?.collect();
    if items.len() > 1 && !args.string("resource-version").is_empty() {
        fail!("cannot use --resource-version with multiple resources");
    }
    if items.is_empty() && unreadable.is_ok() {
        fail!("no objects passed to scale");
    }
    for mut item in items {
        let mut replicas = args.int("replicas");
        if options.dry_run != DryRun::Client {
            replicas = update(context.api()?, args, &item, &options)?["spec"]["replicas"].int();
            if options.dry_run == DryRun::None && args.nanoseconds("timeout") != 0 {
                wait_for_replicas(context.api()?, &item, replicas, args.duration("timeout"))?;
            }
            change_cause::record_on_server(context, args, &item, &options)?;
        }
        if matches!(item.resource.group.as_str(), "" | "apps") {
            *item.object.at(&["spec", "replicas"]) = replicas.into();
        }
        printer.print(&item.object, "scaled")?;
    }
    unreadable
}

fn read(api: &Api, item: &Item) -> Result<Value> {
    api.json(Request::object(Method::GET, &item.resource, &item.namespace, &item.name, "scale")?)
}

/// Returns the updated Scale.
fn update(api: &Api, args: &Args, item: &Item, options: &WriteOptions) -> Result<Value> {
    let (replicas, expected_size, expected_version) =
        (args.int("replicas"), args.int("current-replicas"), args.string("resource-version"));
    if expected_size == -1 && expected_version.is_empty() {
        return item.patch(api, PatchType::Merge, &json!({"spec": {"replicas": replicas}}), options);
    }
    let start = Instant::now();
    loop {
        let mut scale = read(api, item)?;
        let (size, version) = (scale["spec"]["replicas"].int(), scale["metadata"]["resourceVersion"].text());
        if expected_size != -1 && size != expected_size {
            fail!("Expected replicas to be {expected_size}, was {size}");
        }
        if !expected_version.is_empty() && version != expected_version {
            fail!("Expected resource version to be {expected_version}, was {version}");
        }
        *scale.at(&["spec", "replicas"]) = replicas.into();
        match api.replace(&item.resource, &item.namespace, &scale, options) {
            Err(error) if error.has_reason(reason::CONFLICT) && start.elapsed() < CONFLICT_TIMEOUT => {
                std::thread::sleep(POLL_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Also ends if another client changes the size.
fn wait_for_replicas(api: &Api, item: &Item, replicas: i64, timeout: Duration) -> Result<()> {
    let start = Instant::now();
    loop {
        let scale = read(api, item)?;
        if scale["spec"]["replicas"].int() != replicas || scale["status"]["replicas"].int() == replicas {
            return Ok(());
        }
        if start.elapsed() >= timeout {
            fail!("timed out waiting for {} to be synced", quote(&item.name));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
