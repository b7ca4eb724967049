//! `kubectl set selector`.

use apimachinery::labels::LabelSelector;
use tree::{Value, json};

use super::{Updater, typed_item};
use crate::cli::{Args, Command, Flag};
use crate::object::ValueExt as _;
use crate::{Context, Result, error, fail, flags};

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | TYPE NAME) KEY=VALUE,…",
    description: "The new selector replaces the old one. Only Services are supported.",
    examples: &[
        ("Send traffic to other pods", "kubectl set selector service web app=web,track=green"),
        ("Print a changed manifest", "kubectl set selector -f service.yaml app=web --local -o yaml"),
    ],
    flags: &[
        &[
            Flag::list("filename", "A file, directory or URL with objects; - for standard input").short('f'),
            Flag::bool("recursive", "Read the directories of -f recursively").short('R').default("true"),
            Flag::string("resource-version", "Fail unless the Service has this resource version"),
            flags::RECORD,
        ],
        super::FLAGS,
        flags::OUTPUT,
    ],
    run: Some(run),
    ..Command::new("selector", "Change the selector of a Service")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let updater = Updater::new(context, args, "selector updated")?;
    let Some((selector, arguments)) = args.positional.split_last() else { fail!("one selector is required") };
    let selector = LabelSelector::parse(selector).map_err(|error| error!("{error}"))?;
    updater.query(arguments)?.visit(|item| {
        let item = typed_item(item)?;
        let (mut changed, mut patch) =
            updater.plan(&item.object, |object| replace_selector(object, &selector))?;
        let version = args.string("resource-version");
        if !version.is_empty() {
            for value in [&mut changed, &mut patch] {
                *value.at(&["metadata", "resourceVersion"]) = version.into();
            }
        }
        updater.printer.print_typed(&updater.send(&item, changed, &patch)?, updater.operation)
    })
}

fn replace_selector(object: &mut Value, selector: &LabelSelector) -> Result<bool> {
    if object.kind() != "Service" {
        fail!("setting a selector is only supported for Services");
    }
    let expressions: Vec<String> = (selector.match_expressions.iter().flatten())
        .map(|it| {
            format!("{{{} {} [{}]}}", it.key, it.operator, it.values.as_deref().unwrap_or_default().join(" "))
        })
        .collect();
    if !expressions.is_empty() {
        fail!("match expression [{}] not supported on this object", expressions.join(" "));
    }
    *object.at(&["spec", "selector"]) = json!(selector.match_labels);
    Ok(true)
}
