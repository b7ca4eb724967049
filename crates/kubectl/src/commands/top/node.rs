//! `kubectl top node`.

use apimachinery::quantity::Quantity;
use tree::Value;

use super::{Options, SHARED_FLAGS, print_rows, usage, usage_cell, usage_header};
use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::object::ValueExt as _;
use crate::{Context, Result, fail};

pub static COMMAND: Command = Command {
    aliases: &["nodes", "no"],
    usage: "[NAME | -l SELECTOR] [flags]",
    description: "Prints each node's usage, and its share of what the node can allocate to pods.",
    examples: &[
        ("List all nodes, the busiest first", "kubectl top node --sort-by=cpu"),
        ("Print one node", "kubectl top node node1"),
    ],
    flags: &[
        SHARED_FLAGS,
        &[Flag::bool("show-capacity", "Compute shares of the capacity, not of the allocatable")],
    ],
    run: Some(run),
    ..Command::new("node", "Print the CPU and memory usage of nodes")
};

const UNKNOWN: &str = "<unknown>";

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = Options::from_flags(args, "node", "--selector")?;
    let metrics = options.read_metrics(context, "nodes", "")?;
    if metrics.is_empty() {
        fail!("metrics not available yet");
    }
    let nodes = options.read(context, &Resource::builtin("v1", "nodes"), "")?;
    let mut rows =
        rows(&options, &metrics, &nodes, if args.bool("show-capacity") { "capacity" } else { "allocatable" });
    if !args.bool("no-headers") {
        let headers = options
            .resources
            .iter()
            .flat_map(|name| [usage_header(name), format!("{}(%)", name.to_uppercase())]);
        rows.insert(0, ["NAME".to_owned()].into_iter().chain(headers).collect());
    }
    print_rows(&rows);
    Ok(())
}

/// `total_field` is the field of a node's status that shares refer to. Nodes without metrics come last.
fn rows(options: &Options, metrics: &[Value], nodes: &[Value], total_field: &str) -> Vec<Vec<String>> {
    let mut nodes: indexmap::IndexMap<&str, &Value> =
        nodes.iter().map(|node| (node.name(), &node["status"])).collect();
    let mut metrics: Vec<&Value> = metrics.iter().collect();
    options.sort(&mut metrics, usage, |node| ["", node.name()]);
    let mut rows = Vec::new();
    for measured in metrics {
        let status = nodes.shift_remove(measured.name());
        let mut row = vec![measured.name().to_owned()];
        for &resource in options.resources {
            let used = usage(measured, resource);
            let total = status.map(|status| match resource {
                "swap" => &status["nodeInfo"]["swap"]["capacity"],
                _ => &status[total_field][resource],
            });
            if resource == "swap" && total.is_some_and(Value::is_null) {
                row.extend([UNKNOWN.to_owned(), UNKNOWN.to_owned()]);
                continue;
            }
            row.push(usage_cell(resource, &used));
            let total =
                total.filter(|total| !total.is_null()).and_then(|total| Quantity::from_value(total).ok());
            row.extend(total.map(|total| percentage(&used, &total)));
        }
        rows.push(row);
    }
    let unknown = || std::iter::repeat_n(UNKNOWN, options.resources.len() * 2);
    rows.extend(nodes.keys().map(|name| [*name].into_iter().chain(unknown()).map(str::to_owned).collect()));
    rows
}

fn percentage(used: &Quantity, total: &Quantity) -> String {
    let share = if total.is_zero() { 0.0 } else { used.milli_value() as f64 / total.milli_value() as f64 };
    format!("{}%", (share * 100.0) as i64)
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    #[test]
    fn shares_refer_to_the_nodes_status() {
        let options = Options {
            name: None,
            list_options: Default::default(),
            sort_by: "cpu",
            resources: &["cpu", "swap"],
        };
        let measured =
            |name: &str, cpu: &str| json!({"metadata": {"name": name}, "usage": {"cpu": cpu, "swap": "1Mi"}});
        let node = |name: &str, swap: Value| json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "2"}, "nodeInfo": {"swap": swap}}});
        let nodes = [node("a", Value::Null), node("b", json!({"capacity": 4194304})), node("c", Value::Null)];
        assert_eq!(
            rows(&options, &[measured("a", "1500001n"), measured("b", "1")], &nodes, "allocatable"),
            [
                ["b", "1000m", "50%", "1Mi", "25%"],
                ["a", "2m", "0%", UNKNOWN, UNKNOWN],
                ["c", UNKNOWN, UNKNOWN, UNKNOWN, UNKNOWN]
            ]
        );
    }
}
