//! `kubectl run`.

mod foreground;
mod pod;

use go_compat::quote;
use tree::{Map, Value, json};

use super::expose::ServiceOptions;
use super::{attach, exec};
use crate::cli::{Args, Command, Flag};
use crate::deletion::Deletion;
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::rest::WriteOptions;
use crate::{Context, Result, change_cause, errln, fail, last_applied, outln, overrides};

const POD_FLAGS: &[Flag] = &[
    Flag::string("image", "The container's image (required)"),
    Flag::string("image-pull-policy", "Always, IfNotPresent or Never [default: the server's choice]"),
    Flag::bool("command", "The words after -- are the command, and not the arguments of the image's"),
    Flag::array("env", "Set a variable: NAME=VALUE"),
    Flag::string("labels", "The pod's labels: KEY=VALUE,... [default: run=NAME]").short('l'),
    Flag::array("annotations", "Set an annotation: KEY=VALUE"),
    Flag::string("port", "The port that the container listens on"),
    Flag::bool("expose", "Also create a Service for --port"),
    Flag::string("restart", "The restart policy: Always, OnFailure or Never").default("Always"),
    Flag::bool("privileged", "Run the container in privileged mode"),
];

const ATTACH_FLAGS: &[Flag] = &[
    Flag::bool("attach", "Wait for the pod, and attach to it [default: true with -i]"),
    Flag::bool("leave-stdin-open", "Keep the container's standard input open after the first session"),
    Flag::bool("rm", "Delete the pod, and the Service, after the session"),
    attach::DETACH_KEYS,
    exec::POD_RUNNING_TIMEOUT,
];

/// Upstream's `run` has these flags of `delete`, but only `--cascade` does anything. Scripts pass the next four
/// together with `--rm`, so they are not refused.
const DELETE_FLAGS: &[Flag] = &[
    Flag::string("cascade", "How --rm treats dependents: background, foreground or orphan")
        .default("background")
        .implicit("background"),
    Flag::bool("force", NO_EFFECT),
    Flag::int("grace-period", NO_EFFECT).default("-1"),
    Flag::duration("timeout", "No effect, as in upstream's kubectl; see --pod-running-timeout"),
    Flag::bool("wait", NO_EFFECT),
    Flag::list("filename", "")
        .short('f')
        .deprecated("it is ignored by kubectl run and will be removed in a future release"),
    Flag::string("kustomize", "").short('k').unsupported(NO_FILES),
    Flag::bool("recursive", "").short('R').unsupported(NO_FILES),
];
const NO_EFFECT: &str = "No effect, as in upstream's kubectl";
const NO_FILES: &str = "run reads no files (upstream's ignores the flag); use kubectl create";

pub static COMMAND: Command = Command {
    usage: "NAME --image=IMAGE [--command] [-- ARGUMENT...]",
    description: "Creates a pod with one container. If kubectl attaches to it and the restart policy is Never, \
        the container's exit code becomes kubectl's.",
    examples: &[
        ("Start a web server, with a Service", "kubectl run web --image=nginx --port=80 --expose"),
        ("Open a shell in a temporary pod", "kubectl run -it --rm shell --image=busybox --restart=Never"),
        (
            "Print a pod's manifest",
            "kubectl run job --image=busybox --dry-run=client -o yaml --command -- sleep 60",
        ),
    ],
    flags: &[
        POD_FLAGS,
        ATTACH_FLAGS,
        exec::TERMINAL,
        DELETE_FLAGS,
        overrides::FLAGS,
        flags::OUTPUT,
        &[flags::DRY_RUN, flags::SAVE_CONFIG, flags::RECORD, flags::field_manager("kubectl-run")],
    ],
    run: Some(run),
    ..Command::new("run", "Run an image in a new pod")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    args.require(&["image"])?;
    let options = WriteOptions::from_flags(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let propagation = Deletion::from_flags(args, options.dry_run)?.policy;
    let Some((name, words)) = args.positional.split_first() else {
        fail!("NAME is required for run");
    };
    let timeout = exec::pod_running_timeout(args)?;
    let attaches = args.bool(if args.is_set("attach") { "attach" } else { "stdin" });
    validate(args, attaches, options.dry_run)?;
    let pod =
        create(context, args, "pods", overrides::apply(args, pod::build(args, name, words)?)?, &options)?;
    let service = args.bool("expose").then(|| expose(context, args, name, &options)).transpose();
    if !attaches {
        printer.print_typed(&pod, "created")?;
        return service?.map_or(Ok(()), |service| printer.print_typed(&service, "created"));
    }
    let service = service.unwrap_or_else(|why| {
        errln!("warning: couldn't create service/{name}: {why}");
        None
    });
    let result = foreground::run(context, args, &pod, timeout);
    if args.bool("rm") {
        remove(context, args, "pod", &pod, propagation);
        service.inspect(|service| remove(context, args, "service", service, propagation));
    }
    result
}

fn validate(args: &Args, attaches: bool, dry_run: DryRun) -> Result<()> {
    match args.string("image") {
        "" => fail!("--image is required"),
        image if !crate::image::is_reference(image) => {
            fail!("invalid image name {}: invalid reference format", quote(image))
        }
        _ => {}
    }
    let (restart, pull_policy) = (args.string("restart"), args.string("image-pull-policy"));
    let problem = if args.bool("tty") && !args.bool("stdin") {
        "-i/--stdin is required for containers with -t/--tty=true"
    } else if args.bool("expose") && args.string("port").is_empty() {
        "--port must be set when exposing a service"
    } else if !args.string("port").is_empty() && args.string("port").parse::<i64>().is_err() {
        "--port must be a number"
    } else if !matches!(restart, "" | "Always" | "OnFailure" | "Never") {
        &format!("invalid restart policy: {restart}, valid values are: Always, OnFailure, Never")
    } else if args.bool("rm") && !attaches {
        "--rm should only be used for attached containers"
    } else if attaches && dry_run != DryRun::None {
        "--dry-run=[server|client] can't be used with attached containers options (--attach, --stdin, or --tty)"
    } else if !matches!(pull_policy, "" | "Always" | "IfNotPresent" | "Never") {
        &format!("invalid image pull policy: {pull_policy}, valid values are: Always, IfNotPresent, Never")
    } else {
        return Ok(());
    };
    fail!("{problem}")
}

fn create(
    context: &Context,
    args: &Args,
    plural: &str,
    mut object: Value,
    options: &WriteOptions,
) -> Result<Value> {
    change_cause::record(args, &mut object);
    let (namespace, is_explicit) = context.namespace_and_origin()?;
    if options.dry_run == DryRun::Client {
        if is_explicit {
            *object.at(&["metadata", "namespace"]) = namespace.into();
        }
        return Ok(object);
    }
    last_applied::update_typed(&mut object, args.bool("save-config"))?;
    context.api()?.create(&Resource::builtin("v1", plural), namespace, &object, options)
}

fn expose(context: &Context, args: &Args, name: &str, options: &WriteOptions) -> Result<Value> {
    let selector = pod::labels(args, name)?;
    let labels = if args.string("labels").is_empty() { Map::new() } else { selector.clone() };
    let ports = pod::port(args)?.into_iter().collect();
    let service = ServiceOptions { name, labels, selector, ports, ..ServiceOptions::default() }.build()?;
    create(context, args, "services", service, options)
}

/// A failure leaves the exit code alone, which is the container's.
fn remove(context: &Context, args: &Args, kind: &str, object: &Value, propagation: &str) {
    let (resource, options) =
        (Resource::builtin("v1", &format!("{kind}s")), json!({"propagationPolicy": propagation}));
    match context.api().and_then(|api| api.delete(&resource, object.namespace(), object.name(), &options)) {
        Ok(_) if args.bool("quiet") => {}
        Ok(_) => outln!("{kind} {} deleted from {} namespace", quote(object.name()), object.namespace()),
        Err(why) if why.is_not_found() => {}
        Err(why) => errln!("warning: couldn't delete {kind}/{}: {why}", object.name()),
    }
}
