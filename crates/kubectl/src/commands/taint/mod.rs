//! `kubectl taint`: adds taints to nodes, and removes them.

mod changes;

use tree::{Value, json};

use self::changes::TaintChanges;
use crate::cli::{Args, Command, Flag};
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::printer::Printer;
use crate::query::Query;
use crate::rest::{PatchType, WriteOptions};
use crate::{Context, Error, Result, fail, pods, typed};

pub static COMMAND: Command = Command {
    usage: "nodes (NAME... | -l SELECTOR | --all) KEY[=VALUE]:EFFECT...",
    description: "A taint keeps away the pods that do not tolerate it. Its effect is NoSchedule, PreferNoSchedule, or \
                  NoExecute, which also evicts running pods. Keys and values follow the rules of labels. A trailing \
                  dash removes a taint.",
    examples: &[
        ("Reserve a node", "kubectl taint nodes node1 dedicated=gpu:NoSchedule"),
        ("Remove that taint", "kubectl taint nodes node1 dedicated:NoSchedule-"),
        ("Remove all taints with a key from some nodes", "kubectl taint nodes -l pool=gpu dedicated-"),
    ],
    flags: &[
        flags::OUTPUT,
        &[
            Flag::bool("all", "Select all nodes"),
            flags::DRY_RUN,
            flags::field_manager("kubectl-taint"),
            Flag::bool("overwrite", "Replace a taint that has the same key and effect"),
            flags::SELECTOR,
            flags::VALIDATE,
        ],
    ],
    run: Some(run),
    ..Command::new("taint", "Add or remove the taints of nodes")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let options = WriteOptions::from_flags(args)?;
    let is_taint = |word: &String| word.contains(['=', ':']) || word.ends_with('-');
    let words = &args.positional;
    let (nodes, taints) = words.split_at(words.iter().position(is_taint).unwrap_or(words.len()));
    if let Some(misplaced) = taints.iter().find(|word| !is_taint(word)) {
        fail!("all resources must be specified before taint changes: {misplaced}");
    }
    let Some((type_name, names)) = nodes.split_first() else {
        fail!("one or more resources must be specified as <resource> <name>");
    };
    if taints.is_empty() {
        fail!("at least one taint update is required");
    }
    let changes = TaintChanges::parse(taints).map_err(|error| args.usage_error(error))?;
    let type_name = type_name.to_lowercase();
    if context.resource(&type_name).map_err(Error::without_prefix)?.kind != "Node" {
        fail!("invalid resource type {type_name}, only node types are supported");
    }
    changes.check_conflicts()?;
    let arguments = match (args.bool("all"), !args.string("selector").is_empty()) {
        (true, true) => fail!("setting 'all' parameter with a non empty selector is prohibited"),
        (false, false) if names.is_empty() => {
            fail!("at least one resource name must be specified since 'all' parameter is not set")
        }
        (false, false) => pods::with_default_type("nodes", names),
        // As upstream does, this lets the flag win over any names.
        _ => vec!["nodes".to_owned()],
    };

    // Unlike its other verbs, upstream's taint does not say that a run is dry.
    let printer = Printer::from_flags(args, DryRun::None)?;
    Query::from_flags(context, args, &arguments)?.visit(|mut node| {
        if node.resource.kind != "Node" {
            fail!("unexpected type *{}.{}, expected Node", node.resource.version, node.resource.kind);
        }
        let (taints, operation) = changes.apply(&node.object, args.bool("overwrite"))?;
        let taints = if taints.is_empty() { Value::Null } else { taints.into() };
        if options.dry_run == DryRun::Client {
            *node.object.at(&["spec", "taints"]) = taints;
            return printer.print(&typed::normalize(&node.object)?, operation);
        }
        let patch = json!({"spec": {"taints": taints}});
        printer.print_typed(&node.patch(context.api()?, PatchType::Strategic, &patch, &options)?, operation)
    })
}
