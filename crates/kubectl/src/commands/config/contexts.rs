//! `kubectl config current-context`, `use-context`, `set-context` and `rename-context`.

use go_compat::quote;

use super::{copy_flags, unexpected_arguments, writable_files};
use crate::cli::{Args, Command, Flag};
use crate::kubeconfig::Section::Contexts;
use crate::kubeconfig::{self, Paths};
use crate::{Context, Result, fail, outln};

pub static CURRENT: Command = Command {
    run: Some(current),
    ..Command::new("current-context", "Print the name of the current context")
};

pub static USE: Command = Command {
    aliases: &["use"],
    usage: "NAME",
    examples: &[("Work with the staging cluster from now on", "kubectl config use-context staging")],
    run: Some(switch),
    ..Command::new("use-context", "Make a context the current one")
};

pub static SET: Command = Command {
    usage: "(NAME | --current)",
    description: "A context names a cluster, a user and a namespace. What no flag sets stays as it is.",
    examples: &[
        ("Add a context", "kubectl config set-context staging --cluster staging --user ana"),
        ("Change the default namespace", "kubectl config set-context --current --namespace dev"),
    ],
    flags: &[&[
        Flag::bool("current", "Change the current context"),
        Flag::string("cluster", "The context's cluster"),
        Flag::string("user", "The context's user"),
        Flag::string("namespace", "The context's namespace").short('n'),
    ]],
    run: Some(set),
    ..Command::new("set-context", "Add or change a context")
};

pub static RENAME: Command = Command {
    usage: "NAME NEW_NAME",
    description: "The current context stays current.",
    examples: &[("Give a context a shorter name", "kubectl config rename-context admin@staging staging")],
    run: Some(rename),
    ..Command::new("rename-context", "Rename a context")
};

fn current(context: &Context, _: &Args) -> Result<()> {
    match kubeconfig::files(context).load_existing()?.current_context() {
        "" => fail!("current-context is not set"),
        name => outln!("{name}"),
    }
    Ok(())
}

fn switch(context: &Context, args: &Args) -> Result<()> {
    let [name] = args.positional.as_slice() else { return Err(unexpected_arguments(args)) };
    if name.is_empty() {
        fail!("empty context names are not allowed");
    }
    kubeconfig::files(context).modify(Paths::Keep, |config| {
        if !config[Contexts].contains_key(name) {
            fail!("no context exists with the name: {}", quote(name));
        }
        config.set_current_context(name);
        Ok(())
    })?;
    outln!("Switched to context {}.", quote(name));
    Ok(())
}

fn set(context: &Context, args: &Args) -> Result<()> {
    if args.positional.len() > 1 {
        return Err(unexpected_arguments(args));
    }
    let given = args.positional.first().filter(|name| !name.is_empty());
    let files = match (given, args.bool("current")) {
        (None, false) => fail!("you must specify a non-empty context name or --current"),
        (Some(_), true) => fail!("you cannot specify both a context name and --current"),
        (None, true) => kubeconfig::files(context),
        (Some(_), false) => writable_files(context),
    };
    let (name, existed) = files.modify(Paths::Keep, |config| {
        let name = given.map_or(config.current_context(), String::as_str).to_owned();
        if name.is_empty() {
            fail!("no current context is set");
        }
        let existed = config[Contexts].contains_key(&name);
        let entry = config[Contexts].entry(name.clone()).or_default();
        copy_flags(args, &["cluster", "user", "namespace"], &mut entry.body);
        Ok((name, existed))
    })?;
    outln!("Context {} {}.", quote(&name), if existed { "modified" } else { "created" });
    Ok(())
}

fn rename(context: &Context, args: &Args) -> Result<()> {
    let [old, new] = args.positional.as_slice() else { return Err(unexpected_arguments(args)) };
    if new.is_empty() {
        fail!("You must specify a new non-empty context name");
    }
    let files = kubeconfig::files(context);
    let (refusal, file) = (format!("cannot rename the context {}", quote(old)), files.default_file());
    files.modify(Paths::Keep, |config| {
        let is_taken = config[Contexts].contains_key(new);
        let Some(entry) = config[Contexts].remove(old) else {
            fail!("{refusal}, it's not in {}", file.display())
        };
        if is_taken {
            fail!("{refusal}, the context {} already exists in {}", quote(new), file.display());
        }
        config[Contexts].insert(new.clone(), entry);
        if config.current_context() == old {
            config.set_current_context(new);
        }
        Ok(())
    })?;
    outln!("Context {} renamed to {}.", quote(old), quote(new));
    Ok(())
}
