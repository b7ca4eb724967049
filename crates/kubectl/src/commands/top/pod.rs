//! `kubectl top pod`.

use apimachinery::quantity::Quantity;
use apimachinery::time::timestamp;
use jiff::{SignedDuration, Timestamp};
use tree::Value;

use super::{Options, SHARED_FLAGS, print_rows, usage, usage_cell, usage_header};
use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::{Context, Result, errln, fail, flags};

pub static COMMAND: Command = Command {
    aliases: &["pods", "po"],
    usage: "[NAME | -l SELECTOR] [flags]",
    description: "Prints each pod's usage. A new pod has none until it has been measured.",
    examples: &[
        ("List the pods of all namespaces, the largest first", "kubectl top pod -A --sort-by=memory"),
        ("Print the containers of one pod", "kubectl top pod web --containers"),
    ],
    flags: &[
        SHARED_FLAGS,
        &[
            flags::ALL_NAMESPACES,
            flags::FIELD_SELECTOR,
            Flag::bool("containers", "Print a row for each container"),
            Flag::bool("sum", "Add a row with the total"),
        ],
    ],
    run: Some(run),
    ..Command::new("pod", "Print the CPU and memory usage of pods")
};

/// A pod that is older than this should have metrics.
const MEASUREMENT_DELAY: SignedDuration = SignedDuration::from_mins(2);

#[derive(Clone, Copy)]
struct Layout {
    with_header: bool,
    with_namespace: bool,
    with_containers: bool,
    with_sum: bool,
}

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = Options::from_flags(args, "pod", "selector")?;
    let (namespace, all_namespaces) = (context.namespace()?, args.bool("all-namespaces"));
    let (scope, pods) = (if all_namespaces { "" } else { namespace }, Resource::builtin("v1", "pods"));
    let mut metrics = options.read_metrics(context, "pods", scope)?;
    if !metrics.is_empty() && !options.list_options.field_selector.is_empty() {
        let pods = options.read(context, &pods, scope)?;
        let selected = ordered::btree_set(pods.iter().map(|pod| (pod.namespace(), pod.name())));
        metrics.retain(|pod| selected.contains(&(pod.namespace(), pod.name())));
    }
    if metrics.is_empty() {
        check_no_pods(&options.read(context, &pods, namespace)?, Timestamp::now())?;
        match all_namespaces {
            true => errln!("No resources found"),
            false => errln!("No resources found in {namespace} namespace."),
        }
        return Ok(());
    }
    let layout = Layout {
        with_header: !args.bool("no-headers"),
        with_namespace: all_namespaces,
        with_containers: args.bool("containers"),
        with_sum: args.bool("sum"),
    };
    print_rows(&rows(&options, layout, &metrics));
    Ok(())
}

/// Explains why there are pods, but no metrics.
fn check_no_pods(pods: &[Value], now: Timestamp) -> Result<()> {
    for pod in pods {
        let age =
            timestamp(pod["metadata"]["creationTimestamp"].text()).map(|created| now.duration_since(created));
        if let Some(age) = age.filter(|age| *age > MEASUREMENT_DELAY) {
            let age = go_compat::format_std_duration(age.unsigned_abs());
            fail!("Metrics not available for pod {}/{}, age: {age}", pod.namespace(), pod.name());
        }
    }
    if !pods.is_empty() {
        fail!("metrics not available yet");
    }
    Ok(())
}

fn sum(quantities: impl Iterator<Item = Quantity>) -> Quantity {
    let mut total = Quantity::zero();
    quantities.for_each(|quantity| total.add(&quantity));
    total
}

fn pod_usage(pod: &Value, resource: &str) -> Quantity {
    sum(pod["containers"].items().iter().map(|container| usage(container, resource)))
}

fn rows(options: &Options, layout: Layout, metrics: &[Value]) -> Vec<Vec<String>> {
    let row = |[namespace, pod, name]: [&str; 3], cell: &dyn Fn(&str) -> String| {
        let names =
            [layout.with_namespace.then_some(namespace), layout.with_containers.then_some(pod), Some(name)];
        let names = names.into_iter().flatten().map(str::to_owned);
        names.chain(options.resources.iter().map(|resource| cell(resource))).collect::<Vec<_>>()
    };
    let mut rows =
        Vec::from_iter(layout.with_header.then(|| row(["NAMESPACE", "POD", "NAME"], &usage_header)));
    let mut pods: Vec<&Value> = metrics.iter().collect();
    options.sort(&mut pods, pod_usage, |pod| [pod.namespace(), pod.name()]);
    for pod in pods {
        if !layout.with_containers {
            rows.push(row([pod.namespace(), "", pod.name()], &|resource| {
                usage_cell(resource, &pod_usage(pod, resource))
            }));
            continue;
        }
        let mut containers: Vec<&Value> = pod["containers"].items().iter().collect();
        options.sort(&mut containers, usage, |container| ["", container["name"].text()]);
        rows.extend(containers.into_iter().map(|container| {
            let names = [pod.namespace(), pod.name(), container["name"].text()];
            row(names, &|resource| usage_cell(resource, &usage(container, resource)))
        }));
    }
    if layout.with_sum {
        // Upstream places these by the width of the header, and as if there were always two resources.
        let width = rows.first().filter(|_| layout.with_header).map_or(options.resources.len() + 1, Vec::len);
        let indent = || std::iter::repeat_n(String::new(), width - 2);
        let total =
            |resource: &&str| usage_cell(resource, &sum(metrics.iter().map(|pod| pod_usage(pod, resource))));
        rows.push(indent().chain(["________".to_owned(), "________".to_owned()]).collect());
        rows.push(indent().chain(options.resources.iter().map(total)).collect());
    }
    rows
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn pods_add_up_their_containers() {
        let container =
            |name: &str, memory: &str| json!({"name": name, "usage": {"cpu": "1m", "memory": memory}});
        let metrics = [
            json!({"metadata": {"name": "a"}, "containers": [container("x", "2Mi")]}),
            json!({"metadata": {"name": "b"}, "containers": [container("y", "1Mi"), container("z", "1536Ki")]}),
        ];
        let options = Options {
            name: None,
            list_options: Default::default(),
            sort_by: "memory",
            resources: &["cpu", "memory"],
        };
        let layout =
            Layout { with_header: false, with_namespace: false, with_containers: false, with_sum: true };
        for (layout, expected) in [
            (layout, "b 2m 2Mi|a 1m 2Mi| ________ ________| 3m 4Mi"),
            (Layout { with_containers: true, with_sum: false, ..layout }, "b z 1m 1Mi|b y 1m 1Mi|a x 1m 2Mi"),
        ] {
            let lines: Vec<String> =
                rows(&options, layout, &metrics).iter().map(|row| row.join(" ")).collect();
            assert_eq!(lines.join("|"), expected);
        }
    }

    #[test]
    fn only_old_pods_are_named_as_missing_metrics() {
        let pods = [
            json!({"metadata": {"name": "a", "namespace": "n", "creationTimestamp": "2020-01-01T00:00:00Z"}}),
        ];
        for (now, expected) in [
            ("2020-01-01T00:01:00Z", "metrics not available yet"),
            ("2020-01-01T00:03:00Z", "Metrics not available for pod n/a, age: 3m0s"),
        ] {
            assert_eq!(check_no_pods(&pods, timestamp(now).unwrap()).unwrap_err().to_string(), expected);
        }
    }
}
