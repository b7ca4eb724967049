//! `kubectl autoscale`.

use apimachinery::quantity::Quantity;
use tree::{Value, json};

use crate::cli::{Args, Command, Flag};
use crate::discovery::Resource;
use crate::flags::{self, DryRun};
use crate::printer::Printer;
use crate::query::Query;
use crate::rest::WriteOptions;
use crate::{Context, Result, change_cause, error, fail, last_applied};

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | TYPE NAME | TYPE/NAME) [--min=PODS] --max=PODS [--cpu=TARGET] [--memory=TARGET]",
    description: "Works for every resource with a scale subresource. A target is an average over the pods: a \
        percentage of their requests, or a quantity. Without a target, the server aims for 80% CPU.",
    examples: &[
        ("Keep between 2 and 10 pods", "kubectl autoscale deployment web --min=2 --max=10"),
        ("Aim for 60% CPU and 512 MiB per pod", "kubectl autoscale deployment web --max=5 --cpu=60% --memory=512Mi"),
    ],
    flags: &[
        &[
            Flag::int("min", "The fewest pods; the server's default if not positive").default("-1"),
            Flag::int("max", "The most pods (required)").default("-1"),
            Flag::string("cpu", "The CPU target: 70%, or a quantity; a bare number is in millicores"),
            Flag::string("memory", "The memory target: 70%, or a quantity; a bare number is in MiB"),
            Flag::int("cpu-percent", "").default("-1").deprecated(
                "Use --cpu with percentage or resource quantity format (e.g., '70%' for utilization or '500m' for milliCPU).",
            ),
            Flag::string("name", "The autoscaler's name [default: the object's]"),
            flags::DRY_RUN,
            flags::SAVE_CONFIG,
            flags::RECORD,
            flags::field_manager("kubectl-autoscale"),
        ],
        flags::FILES,
        flags::OUTPUT,
    ],
    run: Some(run),
    ..Command::new("autoscale", "Create a HorizontalPodAutoscaler for a workload")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    args.require(&["max"])?;
    let options = WriteOptions::from_flags(args)?;
    let mut spec = limits_and_metrics(args)?;
    let printer = Printer::from_flags(args, options.dry_run)?;
    let query = Query::from_flags(context, args, &args.positional)?;
    let mut is_empty = true;
    query.visit(|item| {
        is_empty = false;
        let Resource { kind, subresources, .. } = &*item.resource;
        if !subresources.iter().any(|subresource| subresource.name == "scale") {
            fail!(
                "cannot autoscale a {kind}: could not find scale subresource for {} in discovery information",
                item.resource.go_resource()
            );
        }
        spec["scaleTargetRef"] =
            json!({"apiVersion": item.resource.api_version(), "kind": kind, "name": item.name});
        let name = Some(args.string("name")).filter(|name| !name.is_empty()).unwrap_or(&item.name);
        let mut autoscaler = json!({
            "apiVersion": "autoscaling/v2",
            "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": name},
            "spec": spec,
        });
        if query.enforce_namespace {
            autoscaler["metadata"]["namespace"] = query.namespace.as_str().into();
        }
        change_cause::record(args, &mut autoscaler);
        if options.dry_run == DryRun::Client {
            return printer.print_typed(&autoscaler, "created");
        }
        last_applied::update_typed(&mut autoscaler, args.bool("save-config"))?;
        let autoscalers = Resource::builtin("autoscaling/v2", "horizontalpodautoscalers");
        let created = context.api()?.create(&autoscalers, &query.namespace, &autoscaler, &options)?;
        printer.print_typed(&created, "autoscaled")
    })?;
    if is_empty {
        fail!("no objects passed to autoscale");
    }
    Ok(())
}

fn limits_and_metrics(args: &Args) -> Result<Value> {
    let (min, max) = (args.int("min"), args.int("max"));
    if max < 1 {
        fail!("--max=MAXPODS is required and must be at least 1, max: {max}");
    }
    if max < min {
        fail!("--max=MAXPODS must be larger or equal to --min=MINPODS, max: {max}, min: {min}");
    }
    let cpu = match (args.int("cpu-percent"), args.string("cpu")) {
        (..=0, cpu) => cpu.to_owned(),
        (percent, "") => format!("{percent}%"),
        _ => fail!("--cpu-percent and --cpu are mutually exclusive"),
    };
    let mut metrics = Vec::new();
    for (name, text, unit) in [("cpu", cpu.as_str(), "m"), ("memory", args.string("memory"), "Mi")] {
        if !text.is_empty() {
            let target = parse_target(name, text.trim(), unit)?;
            metrics.push(json!({"type": "Resource", "resource": {"name": name, "target": target}}));
        }
    }
    Ok(json!({"minReplicas": (min > 0).then_some(min), "maxReplicas": max, "metrics": metrics}))
}

fn parse_target(resource: &str, text: &str, default_unit: &str) -> Result<Value> {
    if text.is_empty() {
        fail!("empty input");
    }
    if let Some(percent) = text.strip_suffix('%') {
        return match percent.parse::<i32>() {
            Ok(percent @ 0..) => Ok(json!({"type": "Utilization", "averageUtilization": percent})),
            _ => fail!("invalid percentage value: {percent}"),
        };
    }
    let with_unit = text.parse::<f64>().map(|number| format!("{number}{default_unit}"));
    let quantity = Quantity::parse(with_unit.as_deref().unwrap_or(text))
        .map_err(|_| error!("invalid resource {resource} value: {text}"))?;
    Ok(json!({"type": "AverageValue", "averageValue": quantity.canonical()}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_percentage_or_a_quantity() {
        for (text, expected) in [
            ("70%", r#"{"averageUtilization":70,"type":"Utilization"}"#),
            ("500", r#"{"averageValue":"500m","type":"AverageValue"}"#),
            ("2000m", r#"{"averageValue":"2","type":"AverageValue"}"#),
            ("-1%", "invalid percentage value: -1"),
            ("0.5%", "invalid percentage value: 0.5"),
            ("much", "invalid resource cpu value: much"),
        ] {
            assert_eq!(
                parse_target("cpu", text, "m").map_or_else(|e| e.to_string(), |it| it.to_string()),
                expected
            );
        }
    }
}
