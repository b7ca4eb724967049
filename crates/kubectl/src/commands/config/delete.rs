//! `kubectl config delete-cluster`, `delete-context` and `delete-user`.

use super::{print_help, writable_files};
use crate::cli::{Args, Command};
use crate::kubeconfig::{Paths, Section};
use crate::{Context, Result, errln, fail, outln};

pub static CLUSTER: Command = Command {
    usage: "NAME",
    examples: &[("Forget the staging cluster", "kubectl config delete-cluster staging")],
    run: Some(|context, args| run(context, args, Section::Clusters)),
    ..Command::new("delete-cluster", "Remove a cluster from the kubeconfig")
};

pub static CONTEXT: Command = Command {
    usage: "NAME",
    examples: &[("Remove a context, and keep its cluster and user", "kubectl config delete-context staging")],
    run: Some(|context, args| run(context, args, Section::Contexts)),
    ..Command::new("delete-context", "Remove a context from the kubeconfig")
};

pub static USER: Command = Command {
    usage: "NAME",
    examples: &[("Remove a user's credentials", "kubectl config delete-user ana")],
    run: Some(|context, args| run(context, args, Section::Users)),
    ..Command::new("delete-user", "Remove a user from the kubeconfig")
};

fn run(context: &Context, args: &Args, section: Section) -> Result<()> {
    let [name] = args.positional.as_slice() else {
        if section == Section::Users {
            return Err(args.usage_error("user to delete is required"));
        }
        // As upstream, this is not an error for the other two.
        print_help(args);
        return Ok(());
    };
    let files = writable_files(context);
    let (what, file) = (section.singular(), files.default_file());
    files.modify(Paths::Keep, |config| {
        if config[section].remove(name).is_none() {
            fail!("cannot delete {what} {name}, not in {}", file.display());
        }
        if section == Section::Contexts && config.current_context() == name {
            errln!(
                "warning: this removed your active context, use \"kubectl config use-context\" to select a \
                 different one"
            );
        }
        Ok(())
    })?;
    outln!("deleted {what} {name} from {}", file.display());
    Ok(())
}
