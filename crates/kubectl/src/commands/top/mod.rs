//! `kubectl top`: CPU and memory usage from the metrics API.

mod node;
mod pod;

use std::cmp::Reverse;

use apimachinery::labels::Selector;
use apimachinery::quantity::Quantity;
use ordered::StableSort;
use tree::Value;

use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::output::escape_terminal;
use crate::rest::ListOptions;
use crate::table_writer::TableWriter;
use crate::{Context, Result, error, fail, flags};

pub static COMMAND: Command = Command {
    description: "Prints the recent CPU and memory usage of nodes or pods, as autoscalers see it. The cluster must \
                  serve the metrics API, metrics.k8s.io.",
    subcommands: &[&node::COMMAND, &pod::COMMAND],
    ..Command::new("top", "Print the CPU and memory usage of nodes or pods")
};

const METRICS_VERSIONS: [&str; 2] = ["metrics.k8s.io/v1", "metrics.k8s.io/v1beta1"];

const SHARED_FLAGS: &[Flag] = &[
    flags::SELECTOR,
    Flag::bool("no-headers", "Leave out the header of the table"),
    Flag::bool("show-swap", "Add the usage of swap"),
    Flag::string("sort-by", "Sort by cpu or memory, highest first"),
    Flag::bool("use-protocol-buffers", "Changes no output: metrics are always requested as JSON")
        .default("true"),
];

/// What the subcommands' arguments and flags have in common.
struct Options<'a> {
    name: Option<&'a str>,
    list_options: ListOptions,
    sort_by: &'a str,
    /// The measured resources: `cpu`, `memory` and perhaps `swap`.
    resources: &'static [&'static str],
}

impl<'a> Options<'a> {
    /// `subcommand` and `selector_name` are for upstream's messages.
    fn from_flags(args: &'a Args, subcommand: &str, selector_name: &str) -> Result<Options<'a>> {
        if args.positional.len() > 1 {
            return Err(args.usage_error(format!("{subcommand} [NAME | -l label]")));
        }
        let sort_by = args.string("sort-by");
        if !matches!(sort_by, "" | "cpu" | "memory") {
            fail!("--sort-by accepts only cpu or memory");
        }
        let name = args.positional.first().map(String::as_str).filter(|name| !name.is_empty());
        let (labels, fields) = (args.string("selector"), args.string("field-selector"));
        if name.is_some() && !(labels.is_empty() && fields.is_empty()) {
            fail!("only one of NAME or {selector_name} can be provided");
        }
        Selector::parse(labels).map_err(|cause| error!("{cause}"))?;
        apimachinery::fields::Selector::parse(fields).map_err(|cause| error!("{cause}"))?;
        Ok(Options {
            name,
            list_options: ListOptions {
                label_selector: labels.into(),
                field_selector: fields.into(),
                chunk_size: 0,
            },
            sort_by,
            resources: if args.bool("show-swap") { &["cpu", "memory", "swap"] } else { &["cpu", "memory"] },
        })
    }

    /// The named object, or the selected ones.
    fn read(&self, context: &Context, resource: &Resource, namespace: &str) -> Result<Vec<Value>> {
        match self.name {
            Some(name) => Ok(vec![context.api()?.get(resource, namespace, name)?]),
            None => context.api()?.list(resource, namespace, &self.list_options),
        }
    }

    fn read_metrics(&self, context: &Context, plural: &str, namespace: &str) -> Result<Vec<Value>> {
        let discovery = context.fresh_discovery()?;
        let Some(version) = metrics_version(&discovery.group_versions) else {
            fail!("Metrics API not available")
        };
        let resource = Resource { namespaced: plural == "pods", ..Resource::builtin(version, plural) };
        // The metrics API knows no fields of a pod but its name and namespace.
        let label_selector = self.list_options.label_selector.clone();
        let list_options = ListOptions { label_selector, field_selector: String::new(), chunk_size: 0 };
        Options { list_options, ..*self }.read(context, &resource, namespace)
    }

    /// Sorts by `--sort-by`, highest first, or without it by `names`.
    fn sort<'v>(
        &self,
        items: &mut [&'v Value],
        usage: fn(&Value, &str) -> Quantity,
        names: fn(&'v Value) -> [&'v str; 2],
    ) {
        match self.sort_by {
            "" => items.stable_sort_by_key(|item| names(item)),
            "cpu" => items.stable_sort_by_cached_key(|item| Reverse(usage(item, "cpu").milli_value())),
            resource => items.stable_sort_by_cached_key(|item| Reverse(usage(item, resource).value())),
        }
    }
}

/// The version that the server prefers, of those that are known.
fn metrics_version(served: &[String]) -> Option<&str> {
    served.iter().map(String::as_str).find(|version| METRICS_VERSIONS.contains(version))
}

/// The usage of a node or a container.
fn usage(metrics: &Value, resource: &str) -> Quantity {
    Quantity::from_value(&metrics["usage"][resource]).unwrap_or_else(|_| Quantity::zero())
}

fn usage_cell(resource: &str, quantity: &Quantity) -> String {
    match resource {
        "cpu" => format!("{}m", quantity.milli_value()),
        _ => format!("{}Mi", quantity.value() / (1 << 20)),
    }
}

fn usage_header(resource: &str) -> String {
    format!("{}({})", resource.to_uppercase(), if resource == "cpu" { "cores" } else { "bytes" })
}

/// As upstream, the last cell is padded too.
fn print_rows(rows: &[Vec<String>]) {
    let mut writer = TableWriter::default();
    rows.iter().for_each(|cells| writer.write_line(&escape_terminal(&(cells.join("\t") + "\t"))));
    writer.flush();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_version_of_the_metrics_api_serves() {
        for (served, expect) in
            [("v1 v1beta1", Some("v1")), ("v2 v1beta1", Some("v1beta1")), ("v1alpha1", None)]
        {
            let served = Vec::from_iter(served.split(' ').map(|version| format!("metrics.k8s.io/{version}")));
            assert_eq!(metrics_version(&served).and_then(|found| found.rsplit('/').next()), expect);
        }
    }
}
