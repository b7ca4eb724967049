//! `kubectl drain`: cordons nodes, and removes their pods.

use apimachinery::labels::Selector;
use drain::{DrainPlan, Driver, DriverError, LookupFailure, PodFilter, PodRemover, Step};
use go_compat::{format_std_duration, quote};
use http::Method;
use tree::Value;

use super::cordon;
use crate::cli::{Args, Command, Flag};
use crate::discovery::{Discovery, Resource};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::rest::{Api, ListOptions, Request, decode};
use crate::{Context, Error, Result, errln, error, log, outln, output, pods};

pub static COMMAND: Command = Command {
    usage: "NODE",
    description: "Cordons the node, evicts its pods, and waits until they are gone. An eviction that a \
                  PodDisruptionBudget forbids is tried again. Mirror pods and the pods of DaemonSets stay. If one pod \
                  needs a flag that is not given, no pod is removed. Use uncordon to put the node back into service.",
    examples: &[
        ("Drain a node that runs DaemonSets", "kubectl drain node1 --ignore-daemonsets"),
        ("See which pods would go", "kubectl drain node1 --ignore-daemonsets --dry-run=client"),
        ("Accept the loss of local data", "kubectl drain node1 --delete-emptydir-data --force --timeout=5m"),
    ],
    flags: &[&[
        flags::CHUNK_SIZE,
        Flag::bool("delete-emptydir-data", "Also remove pods with emptyDir volumes, whose data is lost"),
        Flag::bool("disable-eviction", "Delete the pods, which bypasses PodDisruptionBudgets"),
        flags::DRY_RUN,
        Flag::bool("force", "Also remove pods that no controller will create again"),
        Flag::int("grace-period", "The seconds that each pod has to stop; negative for its own setting")
            .default("-1"),
        Flag::bool("ignore-daemonsets", "Go on although pods of DaemonSets stay"),
        Flag::string("pod-selector", "Remove only the pods with these labels"),
        flags::SELECTOR,
        Flag::int(
            "skip-wait-for-delete-timeout",
            "Do not wait for pods that should have stopped this many seconds ago",
        ),
        Flag::duration("timeout", "How long to wait for the pods of each node; 0 for no limit"),
    ]],
    run: Some(run),
    ..Command::new("drain", "Remove the pods from a node before maintenance")
};

struct Drainer<'a> {
    context: &'a Context,
    remover: PodRemover<CommandLine<'a>>,
    pod_options: ListOptions,
    disable_eviction: bool,
}

struct CommandLine<'a> {
    api: &'a Api,
    dry_run: DryRun,
}

impl DriverError for Error {
    fn from_message(message: String) -> Error {
        Error::Message(message)
    }

    fn status(&self) -> Option<&apimachinery::status::Status> {
        Error::status(self)
    }
}

impl Driver for CommandLine<'_> {
    type Error = Error;

    async fn send(&self, method: Method, pod: &Value, subresource: &str, body: &Value) -> Result<Value> {
        let request =
            Request::object(method.clone(), &pods::resource(), pod.namespace(), pod.name(), subresource)?;
        let request = match method {
            Method::GET => return decode(&self.api.fetch(request).await?),
            // A refused eviction has a Retry-After, and each attempt is to be reported.
            Method::POST => request.json(body).without_retries(),
            _ => request.json(body),
        };
        self.api.fetch(request).await.map(|_| Value::Null)
    }

    fn report(&self, pod: &Value, step: Step<'_, Error>) {
        let (suffix, is_verbose) = (self.dry_run.suffix(), log::enabled(2) && self.dry_run == DryRun::None);
        let (name, namespace) = (quote(pod.name()), quote(pod.namespace()));
        let print = |operation: &str| outln!("pod/{} {operation}{suffix}", pod.name());
        match step {
            Step::Evicting => {
                if is_verbose {
                    print("eviction started");
                }
                outln!("evicting pod {}/{}{suffix}", pod.namespace(), pod.name());
            }
            Step::Refused { error, is_namespace_terminating, retry_after } => {
                let subject = match is_namespace_terminating {
                    true => format!("pod {name} from terminating namespace {namespace}"),
                    false => format!("pods/{name} -n {namespace}"),
                };
                let delay = format_std_duration(retry_after);
                errln!("error when evicting {subject} (will retry after {delay}): {error}");
            }
            Step::Deleting if is_verbose => print("deletion started"),
            Step::Deleting | Step::Stopping => {}
            Step::Gone { was_evicted } => print(if was_evicted { "evicted" } else { "deleted" }),
            Step::WaitFailed { was_evicted } => {
                print(if was_evicted { "eviction failed" } else { "deletion failed" })
            }
            Step::Skipped { after_seconds } => {
                outln!("pod {name} has DeletionTimestamp older than {after_seconds} seconds, skipping");
            }
        }
        output::flush();
    }
}

fn run(context: &Context, args: &Args) -> Result<()> {
    cordon::check_arguments(args)?;
    let dry_run = DryRun::from_flags(args)?;
    let pod_selector = Selector::parse(args.string("pod-selector"))
        .map_err(|_| error!("--pod-selector=<pod_selector> must be a valid label selector"))?;
    let nodes = cordon::selected_nodes(context, args)?;
    let api = context.api()?;
    let filter = PodFilter {
        force: args.bool("force"),
        ignore_daemon_sets: args.bool("ignore-daemonsets"),
        delete_empty_dir_data: args.bool("delete-emptydir-data"),
        skip_after_seconds: args.int("skip-wait-for-delete-timeout"),
    };
    let grace_period = Some(args.int("grace-period")).filter(|seconds| *seconds >= 0);
    let drainer = Drainer {
        context,
        remover: PodRemover {
            driver: CommandLine { api, dry_run },
            filter,
            is_dry_run: dry_run != DryRun::None,
            grace_period,
            timeout: args.duration("timeout"),
            spares_successors: false,
        },
        pod_options: ListOptions {
            chunk_size: args.int("chunk-size"),
            ..ListOptions::labels(pod_selector.to_string())
        },
        disable_eviction: args.bool("disable-eviction"),
    };

    // All nodes are cordoned first, so that no pod moves to one that is drained later.
    cordon::set_unschedulable(api, &nodes, true, dry_run);
    let (mut errors, mut pending) = (Vec::new(), String::new());
    for node in &nodes {
        match drainer.drain(&node.name) {
            Ok(()) => outln!("node/{} drained{}", node.name, dry_run.suffix()),
            Err(error) => {
                errln!(
                    "error: unable to drain node {} due to error: {error}, continuing command...",
                    quote(&node.name)
                );
                pending += &format!("\n {}", node.name);
                errors.push(error);
            }
        }
    }
    if errors.is_empty() {
        return Ok(());
    }
    errln!("There are pending nodes to be drained:{pending}");
    Error::aggregate(errors)
}

impl Drainer<'_> {
    fn plan(&self, node: &str) -> Result<DrainPlan> {
        let api = self.remover.driver.api;
        let field_selector = apimachinery::fields::Selector::equals("spec.nodeName", node).to_string();
        let pods =
            api.list(&pods::resource(), "", &ListOptions { field_selector, ..self.pod_options.clone() })?;
        let mut find_daemon_set = |namespace: &str, name: &str| {
            let found = api.get(&Resource::builtin("apps/v1", "daemonsets"), namespace, name);
            found.map(drop).map_err(|error| LookupFailure {
                not_found: error.is_not_found(),
                message: error.to_string(),
            })
        };
        Ok(self.remover.filter.plan(pods, jiff::Timestamp::now().as_second(), &mut find_daemon_set))
    }

    fn drain(&self, node: &str) -> Result<()> {
        let plan = self.plan(node)?;
        Error::aggregate(plan.refusals.into_iter().map(Error::Message)).map_err(Error::without_prefix)?;
        if !plan.warnings.is_empty() {
            output::warn(&plan.warnings.join("; "));
        }
        if self.remover.driver.dry_run == DryRun::Client {
            plan.pods
                .iter()
                .for_each(|pod| outln!("evicting pod {}/{} (dry run)", pod.namespace(), pod.name()));
            return Ok(());
        }
        let removed = match self.eviction_version()? {
            Some(version) => {
                let errors = self.context.block_on(self.remover.evict(&plan.pods, &version));
                Error::aggregate(errors).map_err(Error::without_prefix)
            }
            None => self.context.block_on(self.remover.delete(&plan.pods)),
        };
        removed.inspect_err(|error| self.report_pending_pods(node, error))
    }

    /// The `apiVersion` of an Eviction, or `None` if pods are to be deleted.
    fn eviction_version(&self) -> Result<Option<String>> {
        if self.disable_eviction {
            return Ok(None);
        }
        // A stale cache must not make this bypass PodDisruptionBudgets.
        let find = |discovery: &Discovery| {
            let mut subresources = discovery.by_kind("", "v1", "Pod")?.subresources.iter();
            subresources.find(|subresource| subresource.name == "eviction").map(|it| it.api_version.clone())
        };
        match find(&*self.context.discovery()?) {
            Some(version) => Ok(Some(version)),
            None => Ok(find(&*self.context.fresh_discovery()?)),
        }
    }

    fn report_pending_pods(&self, node: &str, cause: &Error) {
        let listed = self.plan(node).and_then(|plan| {
            if !plan.pods.is_empty() {
                errln!("There are pending pods in node {} when an error occurred: {cause}", quote(node));
            }
            plan.pods.iter().for_each(|pod| errln!("pod/{}", pod.name()));
            Error::aggregate(plan.refusals.into_iter().map(Error::Message))
        });
        if let Err(error) = listed {
            errln!("Following errors occurred while getting the list of pods to delete:\n{error}");
        }
    }
}
