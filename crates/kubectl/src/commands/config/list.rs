//! `kubectl config get-clusters`, `get-contexts` and `get-users`.

use crate::cli::{Args, Command, Flag};
use crate::kubeconfig::{self, Section};
use crate::settings::text;
use crate::tabwriter::{Layout, align};
use crate::{Context, Error, Result, error, fail, out, outln};

pub static CLUSTERS: Command = Command {
    run: Some(|context, _| names(context, Section::Clusters)),
    ..Command::new("get-clusters", "List the clusters of the kubeconfig")
};

pub static USERS: Command = Command {
    run: Some(|context, _| names(context, Section::Users)),
    ..Command::new("get-users", "List the users of the kubeconfig")
};

pub static CONTEXTS: Command = Command {
    usage: "[NAME...]",
    examples: &[
        ("List all contexts; * marks the current one", "kubectl config get-contexts"),
        ("Print only their names", "kubectl config get-contexts -o name"),
    ],
    flags: &[&[
        Flag::bool("no-headers", "Do not print the header"),
        Flag::string("output", "name: print only the names").short('o'),
    ]],
    run: Some(contexts),
    ..Command::new("get-contexts", "List the contexts of the kubeconfig")
};

fn names(context: &Context, section: Section) -> Result<()> {
    let config = kubeconfig::files(context).load_existing()?;
    outln!("NAME");
    config[section].keys().for_each(|name| outln!("{name}"));
    Ok(())
}

fn contexts(context: &Context, args: &Args) -> Result<()> {
    let is_names_only = match args.string("output") {
        "" => false,
        "name" => true,
        other => fail!(
            "--output {other} is not available in kubectl config get-contexts; resetting to default output format"
        ),
    };
    let config = kubeconfig::files(context).load_existing()?;
    let all = &config[Section::Contexts];
    let mut table = String::new();
    if !is_names_only && !args.bool("no-headers") {
        table.push_str("CURRENT\tNAME\tCLUSTER\tAUTHINFO\tNAMESPACE\n");
    }
    for (name, entry) in
        all.iter().filter(|(name, _)| args.positional.is_empty() || args.positional.contains(name))
    {
        let mark = if name == config.current_context() { "*" } else { " " };
        let [cluster, user, namespace] =
            ["cluster", "user", "namespace"].map(|field| text(&entry.body, field));
        table += &match is_names_only {
            true => format!("{name}\n"),
            false => format!("{mark}\t{name}\t{cluster}\t{user}\t{namespace}\n"),
        };
    }
    out!("{}", align(&table, Layout::TABLE));
    let missing = args.positional.iter().filter(|name| !all.contains_key(*name));
    Error::aggregate(missing.map(|name| error!("context {name} not found")))
}
