//! `kubectl exec`.

use std::time::Duration;

use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::object::ValueExt as _;
use crate::query::{Query, Targets};
use crate::streams::session::Process;
use crate::streams::standard_io;
use crate::{Context, Result, fail, pods};

pub const CONTAINER: Flag = Flag::string(
    "container",
    "The container [default: the one that the pod's annotation names, or the first]",
)
.short('c');
pub const POD_RUNNING_TIMEOUT: Flag =
    Flag::duration("pod-running-timeout", "How long to wait for a pod").default("1m0s");
pub const TERMINAL: &[Flag] = &[
    Flag::bool("stdin", "Pass standard input to the container").short('i'),
    Flag::bool("tty", "Use a terminal; needs -i").short('t'),
    Flag::bool("quiet", "Print only the container's output").short('q'),
];

pub static COMMAND: Command = Command {
    usage: "(POD | TYPE/NAME) [-c CONTAINER] -- COMMAND [ARGUMENT...]",
    description: "The command is not run by a shell, and its exit code becomes kubectl's. For a workload or a \
        Service, one of its pods is chosen.",
    examples: &[
        ("Print the date in a pod", "kubectl exec web -- date"),
        ("Open a shell in one of its containers", "kubectl exec -it web -c sidecar -- sh"),
        (
            "Send a file to a command in a Deployment's pod",
            "kubectl exec -i deployment/db -- psql < dump.sql",
        ),
    ],
    flags: &[
        &[
            CONTAINER,
            POD_RUNNING_TIMEOUT,
            Flag::list("filename", "A file with the pod or the workload").short('f'),
        ],
        TERMINAL,
    ],
    run: Some(run),
    ..Command::new("exec", "Run a command in a container")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let has_files = !args.list("filename").is_empty();
    if args.dash_at.map_or(args.positional.len() > usize::from(!has_files), |names| names > 1) {
        return Err(args.usage_error(
            "exec [POD] [COMMAND] is not supported anymore. Use exec [POD] -- [COMMAND] instead",
        ));
    }
    let (names, command) = args.positional.split_at(args.dash_at.unwrap_or(args.positional.len()));
    let name = names.first().filter(|name| !name.is_empty());
    let timeout = pod_running_timeout(args)?;
    if name.is_none() && !has_files {
        fail!("pod, type/name or --filename must be specified");
    }
    if command.is_empty() {
        fail!("you must specify at least one command for the container");
    }
    let object = named_object(context, args, name.map(|name| ("pods", name.as_str())))?;
    let pod = pods::attachable_pod(context, &object, timeout)?;
    let container = container_to_exec_in(&pod, args.string("container"), args.bool("quiet"))?;
    let streams = standard_io::choose_streams(args.bool("stdin"), args.bool("tty"), args.bool("quiet"));
    standard_io::run(context, &pod, &container, &Process::Exec(command), streams, None)
}

pub fn pod_running_timeout(args: &Args) -> Result<Duration> {
    let timeout = Some(args.duration("pod-running-timeout")).filter(|timeout| !timeout.is_zero());
    timeout.ok_or_else(|| args.usage_error("--pod-running-timeout must be higher than zero"))
}

/// The one object that `-f` or a name refers to. The name may be `TYPE/NAME`, or else has the given type.
pub fn named_object(context: &Context, args: &Args, name: Option<(&str, &str)>) -> Result<Value> {
    let arguments =
        name.map(|(default_type, name)| pods::with_default_type(default_type, &[name.to_owned()]));
    let query = Query {
        continue_on_error: false,
        ..Query::from_flags(context, args, &arguments.unwrap_or_default())?
    };
    let targets = query.targets()?;
    let is_one_source = !matches!(&targets, Targets::Files(sources) if sources.len() != 1);
    let mut objects = Vec::new();
    query.visit_targets(targets, &mut |item| {
        objects.push(item.object);
        Ok(())
    })?;
    match objects.pop() {
        Some(object) if objects.is_empty() && is_one_source => Ok(object),
        _ => fail!("cannot exec into multiple objects at a time"),
    }
}

pub fn is_completed(pod: &Value) -> bool {
    matches!(pod["status"]["phase"].text(), "Succeeded" | "Failed")
}

pub fn container_to_exec_in(pod: &Value, name: &str, quiet: bool) -> Result<String> {
    if is_completed(pod) {
        fail!(
            "cannot exec into a container in a completed pod; current phase is {}",
            pod["status"]["phase"].text()
        );
    }
    pods::find_or_default_container(pod, name, quiet)
}
