//! `kubectl set subject`.

use super::{Unchanged, Updater, typed_items};
use crate::cli::{Args, Command};
use crate::commands::create::{SUBJECT_FLAGS, subjects};
use crate::object::ValueExt as _;
use crate::{Context, Result, fail, flags};

pub static COMMAND: Command = Command {
    usage: "(-f FILENAME | TYPE NAME) [--user=USER] [--group=GROUP] [--serviceaccount=NAMESPACE:NAME]",
    description: "The binding keeps the subjects that it has.",
    examples: &[
        ("Add a user and a group", "kubectl set subject rolebinding editors --user=ada --group=staff"),
        (
            "Add a service account",
            "kubectl set subject clusterrolebinding viewers --serviceaccount=ci:builder",
        ),
    ],
    flags: &[SUBJECT_FLAGS, flags::FILES, &[flags::SELECTOR], super::FLAGS, flags::OUTPUT],
    run: Some(run),
    ..Command::new("subject", "Add subjects to a RoleBinding or ClusterRoleBinding")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let updater = Updater::new(context, args, "subjects updated")?;
    let items = typed_items(&updater.query(&args.positional)?)?;
    let sorted = |flag: &str| ordered::btree_set(args.list(flag)).into_iter().collect();
    let desired = subjects(sorted, context.namespace()?)?;
    if desired.is_empty() {
        fail!("you must specify at least one value of user, group or serviceaccount");
    }
    if args.list("serviceaccount").iter().any(|account| account.starts_with(':'))
        && items.iter().any(|item| item.object.kind() == "ClusterRoleBinding")
    {
        fail!("serviceaccount must be <namespace>:<name>, namespace must be specified");
    }
    updater.update_all(&items, "failed to patch subjects to rolebinding:", Unchanged::Skip, |object| {
        if !["RoleBinding", "ClusterRoleBinding"].contains(&object.kind()) {
            fail!("setting subjects is only supported for RoleBinding/ClusterRoleBinding");
        }
        let existing = object["subjects"].items();
        let added = desired.iter().filter(|subject| !existing.contains(subject));
        object["subjects"] = existing.iter().chain(added).cloned().collect();
        Ok(true)
    })
}
