//! `kubectl logs`: prints or follows the logs of containers.

use std::time::{Duration, Instant};

use futures::FutureExt as _;
use go_compat::quote;
use http::Method;
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::object::ValueExt as _;
use crate::query::Query;
use crate::rest::{Api, Request};
use crate::{Context, Result, errln, error, fail, flags, outln, output, pods};

const USAGE: &str = "[-f] [-p] (POD | TYPE/NAME) [-c CONTAINER]";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub static COMMAND: Command = Command {
    usage: USAGE,
    description: "Prints what a container wrote to its standard output and standard error. For a workload or a \
                  Service, one of its pods is chosen, unless --all-pods is given.",
    examples: &[
        ("Follow the log of a pod", "kubectl logs -f web"),
        ("See why a container crashed", "kubectl logs web -c app --previous"),
        ("The last hour from all pods of a Deployment", "kubectl logs deployment/web --all-pods --since=1h"),
        ("Select pods by label", "kubectl logs -l app=web --prefix --tail=100"),
    ],
    flags: &[&[
        Flag::bool("all-containers", "Print the logs of all containers of each pod"),
        Flag::bool("all-pods", "Print the logs of all pods of a workload; implies --prefix"),
        Flag::string("container", "The container [default: the annotated one, or the first]").short('c'),
        Flag::bool("follow", "Keep printing new lines").short('f'),
        Flag::bool("ignore-errors", "Go on if a log cannot be read"),
        Flag::bool(
            "insecure-skip-tls-verify-backend",
            "Let the API server skip verifying the kubelet's certificate",
        ),
        Flag::int("limit-bytes", "Print at most this many bytes of each log; 0 for no limit"),
        Flag::int("max-log-requests", "Follow at most this many logs at once").default("5"),
        Flag::duration("pod-running-timeout", "How long to wait for a pod").default("20s"),
        Flag::bool("prefix", "Start each line with the names of its pod and container"),
        Flag::bool("previous", "Print the log from before the container's last restart").short('p'),
        flags::SELECTOR,
        Flag::duration("since", "Print only lines that are younger than this, such as 5m"),
        Flag::string("since-time", "Print only lines after this RFC 3339 time"),
        Flag::int("tail", "Print only the last lines; -1 for all, and 10 by default with a selector")
            .default("-1"),
        Flag::bool("timestamps", "Start each line with its time"),
    ]],
    run: Some(run),
    ..Command::new("logs", "Print the logs of a container")
};

/// The log of one container.
struct Log {
    request: Request,
    prefix: String,
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let container = match (args.positional.as_slice(), args.string("selector")) {
        ([_], selector) if !selector.is_empty() => {
            return Err(args.usage_error("only a selector (-l) or a POD name is allowed"));
        }
        ([], "") | ([_, _, _, ..], _) => {
            return Err(args.usage_error(format_args!(
                "expected 'logs {USAGE}'.\nPOD or TYPE/NAME is a required argument for the logs command"
            )));
        }
        ([_, container], _) => container.as_str(),
        _ => args.string("container"),
    };
    let timeout = args.duration("pod-running-timeout");
    if timeout.is_zero() {
        fail!("--pod-running-timeout must be higher than zero");
    }
    let parameters = parameters(args)?;
    let objects = selected_objects(context, args)?;
    validate(args, container)?;

    let mut logs = Vec::new();
    for pod in pods_of(context, objects, args.bool("all-pods"), timeout)? {
        for name in container_names(&pod, container, args)? {
            let request = (parameters.iter())
                .fold(log_request(&pod, &name)?, |request, (name, value)| request.query(name, value));
            let has_prefix = args.bool("prefix") || args.bool("all-pods");
            let prefix = if has_prefix { format!("[pod/{}/{name}] ", pod.name()) } else { String::new() };
            logs.push(Log { request, prefix });
        }
    }

    let (api, ignore_errors) = (context.api()?, args.bool("ignore-errors"));
    if !args.bool("follow") {
        return logs
            .iter()
            .try_for_each(|log| tolerate(context.block_on(log.print(api, false)), ignore_errors));
    }
    let (count, limit) = (logs.len(), args.int("max-log-requests"));
    if count > 1 && count as i64 > limit {
        fail!(
            "you are attempting to follow {count} log streams, but maximum allowed concurrency is {limit}, use \
             --max-log-requests to increase the limit"
        );
    }
    let followers = logs.iter().map(|log| log.follow(api, count > 1, ignore_errors, timeout));
    context.block_on(futures::future::try_join_all(followers)).map(drop)
}

/// Prints the log that a container has written so far.
pub(super) fn print_container_log(context: &Context, pod: &Value, container: &str) -> Result<()> {
    let log = Log { request: log_request(pod, container)?, prefix: String::new() };
    context.block_on(log.print(context.api()?, false))
}

pub(super) fn log_request(pod: &Value, container: &str) -> Result<Request> {
    let request = Request::object(Method::GET, &pods::resource(), pod.namespace(), pod.name(), "log")?;
    Ok(request.query("container", container))
}

/// `--since`, rounded to whole seconds.
fn since_seconds(args: &Args) -> i64 {
    (args.nanoseconds("since") as f64 / 1e9).round() as i64
}

/// The `PodLogOptions` that all containers share.
fn parameters(args: &Args) -> Result<Vec<(&'static str, String)>> {
    let switches = [
        ("follow", "follow"),
        ("previous", "previous"),
        ("timestamps", "timestamps"),
        ("insecure-skip-tls-verify-backend", "insecureSkipTLSVerifyBackend"),
    ];
    let enabled = switches.into_iter().filter(|(flag, _)| args.bool(flag));
    let mut parameters: Vec<_> = enabled.map(|(_, name)| (name, "true".to_owned())).collect();
    if !args.string("since-time").is_empty() {
        let moment =
            apimachinery::time::parse(args.string("since-time")).map_err(|error| error!("{error}"))?;
        let time = jiff::Timestamp::from_second(moment.seconds).map_err(|error| error!("{error}"))?;
        parameters.push(("sinceTime", apimachinery::time::format(time)));
    }
    let tail = if args.is_set("tail") || args.string("selector").is_empty() { args.int("tail") } else { 10 };
    for (name, is_given, value) in [
        ("sinceSeconds", args.nanoseconds("since") != 0, since_seconds(args)),
        ("limitBytes", args.int("limit-bytes") != 0, args.int("limit-bytes")),
        ("tailLines", tail != -1, tail),
    ] {
        parameters.extend(is_given.then(|| (name, value.to_string())));
    }
    Ok(parameters)
}

fn validate(args: &Args, container: &str) -> Result<()> {
    if !args.string("since-time").is_empty() && args.nanoseconds("since") != 0 {
        fail!("at most one of `sinceTime` or `sinceSeconds` may be specified");
    } else if args.bool("all-containers") && !container.is_empty() {
        fail!("--all-containers=true should not be specified with container name {container}");
    } else if args.is_set("container") && args.positional.len() == 2 {
        fail!("only one of -c or an inline [CONTAINER] arg is allowed");
    } else if args.int("limit-bytes") < 0 {
        fail!("--limit-bytes must be greater than 0");
    } else if since_seconds(args) < 0 {
        fail!("--since must be greater than 0");
    } else if args.int("tail") < -1 {
        fail!("--tail must be greater than or equal to -1");
    }
    Ok(())
}

/// The named object, or the pods that the selector matches.
fn selected_objects(context: &Context, args: &Args) -> Result<Vec<Value>> {
    let arguments = match args.positional.first() {
        Some(name) if name.is_empty() => Vec::new(),
        Some(name) => pods::with_default_type("pods", std::slice::from_ref(name)),
        None => vec!["pods".to_owned()],
    };
    let query = Query::from_flags(context, args, &arguments)?;
    let items = query.items().map_err(|error| match error.is_not_found() {
        true => error!("error from server (NotFound): {error} in namespace {}", quote(&query.namespace)),
        false => error,
    })?;
    if items.is_empty() {
        errln!("No resources found in {} namespace.", query.namespace);
    }
    Ok(items.into_iter().map(|item| item.object).collect())
}

fn pods_of(context: &Context, objects: Vec<Value>, all_pods: bool, timeout: Duration) -> Result<Vec<Value>> {
    let Some(workload) = objects.first().filter(|object| !pods::is_pod(object)) else { return Ok(objects) };
    let mut pods = pods::pods_for_logs(context, workload, timeout)?;
    if pods.len() > 1 && !all_pods {
        errln!("Found {} pods, using pod/{}", pods.len(), pods[0].name());
        pods.truncate(1);
    }
    Ok(pods)
}

fn container_names(pod: &Value, requested: &str, args: &Args) -> Result<Vec<String>> {
    if args.bool("all-containers") {
        return Ok(pods::containers(pod).map(|container| container["name"].text().to_owned()).collect());
    }
    // Unlike `exec` and `attach`, `logs` goes on if the annotation is wrong.
    let name = match pod["metadata"]["annotations"][pods::DEFAULT_CONTAINER_ANNOTATION].text() {
        default if default.is_empty() || !requested.is_empty() => requested,
        default if pods::has_container(pod, default) => default,
        default => {
            errln!("Default container name {} not found in pod {}", quote(default), pod.name());
            ""
        }
    };
    Ok(vec![pods::find_or_first_container(pod, name, args.bool("all-pods"))?])
}

/// With `--ignore-errors`, upstream prints the error among the lines of the logs.
fn tolerate(result: Result<()>, ignore_errors: bool) -> Result<()> {
    match result {
        Err(error) if ignore_errors => outln!("error: {error}"),
        result => result?,
    }
    Ok(())
}

impl Log {
    /// With `interleaved`, other logs are printed at the same time, so only whole lines may be written.
    async fn print(&self, api: &Api, interleaved: bool) -> Result<()> {
        let mut stream = api.open_stream(self.request.clone()).await?;
        let by_line = interleaved || !self.prefix.is_empty();
        loop {
            let mut next =
                std::pin::pin!(async { if by_line { stream.line().await } else { stream.chunk().await } });
            // Flushing only before a wait keeps a long log from costing one write per line.
            let received = match next.as_mut().now_or_never() {
                Some(received) => received,
                None => {
                    output::flush();
                    next.await
                }
            };
            let Some(text) = received? else {
                output::flush();
                return Ok(());
            };
            output::write(self.prefix.as_bytes());
            output::write(&text);
        }
    }

    /// Retries while the server refuses, which it does until the container has started.
    async fn follow(
        &self,
        api: &Api,
        interleaved: bool,
        ignore_errors: bool,
        timeout: Duration,
    ) -> Result<()> {
        let start = Instant::now();
        loop {
            let Err(error) = tolerate(self.print(api, interleaved).await, ignore_errors) else {
                output::flush();
                return Ok(());
            };
            errln!("{error}");
            if error.status().is_none() {
                return Err(error);
            }
            tokio::time::sleep(RETRY_INTERVAL.min(timeout.saturating_sub(start.elapsed()))).await;
            if start.elapsed() >= timeout {
                fail!("context deadline exceeded");
            }
        }
    }
}
