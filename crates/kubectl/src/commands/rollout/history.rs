//! `kubectl rollout history`: lists the revisions of a workload, or shows one.

use super::revisions::{self, Revision, Revisions};
use super::{USAGE, Workload, query, revision_flag};
use crate::cli::{Args, Command, Flag};
use crate::commands::describe::pod_template_text;
use crate::flags::{self, DryRun};
use crate::object::ValueExt as _;
use crate::output::escape_terminal;
use crate::printer::Printer;
use crate::tabwriter::{self, Layout};
use crate::{Context, Result, change_cause, error};

pub static COMMAND: Command = Command {
    usage: USAGE,
    description: "Lists the revisions that can be restored, each with its kubernetes.io/change-cause annotation. With \
                  -o, the objects of the revisions are printed.",
    examples: &[
        ("List the revisions", "kubectl rollout history deployment/web"),
        ("Show the pod template of one", "kubectl rollout history deployment/web --revision=2"),
    ],
    flags: &[
        flags::FILES,
        flags::OUTPUT,
        &[flags::SELECTOR, Flag::int("revision", "Show this revision in detail")],
    ],
    run: Some(run),
    ..Command::new("history", "Show the revisions of a workload")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let (query, number) = (query(context, args)?, revision_flag(args)?);
    let printer = Printer::from_flags(args, DryRun::None)?;
    query.visit(|item| {
        let workload = Workload::require(&item.resource, "history", "history viewer")?;
        let revisions = revisions::load(context.api()?, workload, &item)?;
        let selected =
            || revisions.get(&number).ok_or_else(|| error!("unable to find the specified revision"));
        if args.is_set("output") {
            let shown = if number > 0 { vec![selected()?] } else { revisions.values().collect() };
            return shown.iter().try_for_each(|revision| printer.print_typed(&revision.object, ""));
        }
        let heading = if number > 0 { format!("with revision #{number}") } else { String::new() };
        let body = match number {
            _ if revisions.is_empty() => "No rollout history found.".to_owned(),
            0 => table(workload, &revisions),
            _ => details(workload, selected()?),
        };
        printer.print_typed(&item.object, &format!("{heading}\n{}", escape_terminal(&body)))
    })
}

fn table(workload: Workload, revisions: &Revisions) -> String {
    let mut text = "REVISION\tCHANGE-CAUSE\n".to_owned();
    for (number, revision) in revisions {
        let in_template = revision.template()["metadata"]["annotations"][change_cause::ANNOTATION].text();
        let cause = match revision.change_cause() {
            "" if workload == Workload::Deployment && !in_template.is_empty() => in_template,
            "" => "<none>",
            cause => cause,
        };
        text += &format!("{number}\t{cause}\n");
    }
    tabwriter::align(&text, Layout::DESCRIBE)
}

/// For a Deployment, upstream shows the change cause among the template's annotations.
fn details(workload: Workload, revision: &Revision) -> String {
    let mut template = revision.template().clone();
    if workload == Workload::Deployment && !revision.change_cause().is_empty() {
        *template.at(&["metadata", "annotations", change_cause::ANNOTATION]) = revision.change_cause().into();
    }
    pod_template_text(&template)
}
