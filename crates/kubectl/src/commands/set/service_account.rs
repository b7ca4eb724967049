//! `kubectl set serviceaccount`.

use super::{Unchanged, Updater, containers, typed_items};
use crate::cli::{Args, Command};
use crate::object::ValueExt as _;
use crate::{Context, Result, fail, flags};

pub static COMMAND: Command = Command {
    aliases: &["sa"],
    usage: "(-f FILENAME | TYPE NAME) SERVICE_ACCOUNT",
    description: "Works for workloads with a pod template.",
    examples: &[
        ("Run a Deployment's pods as builder", "kubectl set serviceaccount deployment web builder"),
        ("Print a changed manifest", "kubectl set sa -f web.yaml builder --local -o yaml"),
    ],
    flags: &[flags::FILES, &[flags::RECORD], super::FLAGS, flags::OUTPUT],
    run: Some(run),
    ..Command::new("serviceaccount", "Change the service account of a workload's pods")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let updater = Updater::new(context, args, "serviceaccount updated")?;
    let Some((account, arguments)) = args.positional.split_last() else {
        fail!("serviceaccount is required")
    };
    let items = typed_items(&updater.query(if args.bool("local") { &[] } else { arguments })?)?;
    updater.update_all(&items, "failed to patch ServiceAccountName", Unchanged::Print, |object| {
        *containers::pod_spec(object)?.at(&["serviceAccountName"]) = account.as_str().into();
        Ok(true)
    })
}
