//! `corten user`: gives people access to the cluster, and takes it away.

use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use machine::resolve::data_dir_flag::DataDirFlag;
use membership::users::{self, Binding, NewUser};

use super::local_server::{Server, block_on};
use super::{Output, print_table};

#[derive(Subcommand)]
pub enum Command {
    /// Add a user with a role, and print the user's kubeconfig
    Add(AddFlags),
    /// List the users and their roles
    #[command(alias = "list")]
    Ls(ListFlags),
    /// Remove a user: revoke the token, end its open streams, and take the user out of all role bindings
    #[command(alias = "rm")]
    Remove(RemoveFlags),
}

#[derive(Args)]
pub struct AddFlags {
    #[command(flatten)]
    which: DataDirFlag,
    /// The user's name, such as alice or alice@example.com
    name: String,
    /// A ClusterRole such as view, edit, admin or cluster-admin, or a Role in the namespace
    #[arg(long)]
    role: String,
    /// Give the role only in this namespace [default: in the whole cluster]
    #[arg(short, long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    namespace: Option<String>,
}

#[derive(Args)]
pub struct ListFlags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
pub struct RemoveFlags {
    #[command(flatten)]
    which: DataDirFlag,
    /// The user's name
    name: String,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

pub fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Add(flags) => block_on(add(&flags))?,
        Command::Ls(flags) => list(&flags)?,
        Command::Remove(flags) => remove(&flags)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn add(flags: &AddFlags) -> Result<()> {
    let Server { directory, settings, client } = Server::connect(&flags.which, "user")?;
    let (name, namespace) = (&flags.name, flags.namespace.as_deref());
    let new = NewUser { name, role: &flags.role, namespace };
    let kubeconfig = users::add(&directory, &settings, (&client, &client), new).await?;
    let mut output = std::io::stdout();
    if let Err(error) = output.write_all(kubeconfig.as_bytes()).and_then(|()| output.flush()) {
        // That was the only copy of the token, and the user's name would be taken.
        users::remove(&client, name).await.with_context(|| format!("writing the kubeconfig: {error}"))?;
        bail!("writing the kubeconfig: {error}; {name} was not added");
    }
    Ok(())
}

fn read_users(which: &DataDirFlag) -> Result<Vec<users::User>> {
    block_on(async { users::list(&Server::connect(which, "user")?.client).await })
}

fn describe_role(binding: &Binding) -> String {
    format!("{} in {}", binding.role, binding.namespace.as_deref().unwrap_or("the whole cluster"))
}

fn list(flags: &ListFlags) -> Result<()> {
    let users = read_users(&flags.which)?;
    if flags.output.is_json() {
        println!("{}", serde_json::to_string_pretty(&users)?);
        return Ok(());
    }
    let rows = users.into_iter().map(|user| {
        let roles = Vec::from_iter(user.bindings.iter().map(describe_role)).join(", ");
        [user.name, user.created, roles]
    });
    print_table(["NAME", "CREATED", "ROLES"], rows);
    Ok(())
}

fn remove(RemoveFlags { which, name, yes }: &RemoveFlags) -> Result<()> {
    let user = read_users(which)?.into_iter().find(|user| user.name == *name);
    let user = user.with_context(|| format!("there is no user {name:?}; corten user ls shows them"))?;
    for binding in &user.bindings {
        // Any namespace's administrator chooses these names.
        let line = format!("{name} has the role {} by the {binding}", describe_role(binding));
        eprintln!("{}", line.replace(char::is_control, " "));
    }
    if !yes && std::io::stdin().is_terminal() && !super::ask(&format!("Remove {name}?"))? {
        bail!("nothing was changed");
    }
    block_on(async { users::remove(&Server::connect(which, "user")?.client, name).await })?;
    println!("removed user {name}");
    Ok(())
}
