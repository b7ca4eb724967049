//! `corten token`: the tokens with which other machines join.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::core::v1::Secret;
use clap::{Args, Subcommand};
use client::ListParams;
use machine::resolve::data_dir_flag::DataDirFlag;
use membership::join_tokens::{self, JoinCommand, Joiner};
use replication::server_tokens;
use serde::Serialize;
use settings::join_token::{self, NAMESPACE, SECRET_TYPE};

use super::Output;
use super::local_server::{Server, block_on};

#[derive(Subcommand)]
pub enum Command {
    /// Create a token, and print the command with which machines join
    Create(CreateFlags),
    /// List the tokens, without their secrets
    #[command(alias = "ls")]
    List(ListFlags),
    /// Delete tokens; nodes that have joined with them stay
    #[command(alias = "rm")]
    Delete(DeleteFlags),
}

#[derive(Args)]
pub struct CreateFlags {
    #[command(flatten)]
    which: DataDirFlag,
    /// How long the token is valid; 0 for no limit [default: 24h; 15m for a server]
    #[arg(long, value_name = "DURATION", value_parser = settings::flag_values::duration)]
    ttl: Option<Duration>,
    /// What the token is for, as `corten token list` shows it
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Print the command for upstream's kubeadm instead
    #[arg(long, conflicts_with_all = ["control_plane", "witness"])]
    kubeadm: bool,
    /// Create a token for one more server; it gives its holder the cluster's CA
    #[arg(long)]
    control_plane: bool,
    /// The same, and print the command for a witness
    #[arg(long)]
    witness: bool,
}

#[derive(Args)]
pub struct ListFlags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    output: Output,
}

#[derive(Args)]
pub struct DeleteFlags {
    #[command(flatten)]
    which: DataDirFlag,
    /// The tokens' IDs, or whole tokens
    #[arg(value_name = "ID", required = true)]
    tokens: Vec<String>,
}

pub fn run(command: Command) -> Result<ExitCode> {
    let connect = |which: &DataDirFlag| Server::connect(which, "token");
    block_on(async {
        match command {
            Command::Create(flags) => create(&connect(&flags.which)?, &flags).await,
            Command::List(flags) => list(&connect(&flags.which)?, flags.output).await,
            Command::Delete(flags) => delete(&connect(&flags.which)?, &flags.tokens).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn create(server: &Server, flags: &CreateFlags) -> Result<()> {
    let Server { directory, settings, client } = server;
    let joiner = match flags {
        CreateFlags { witness: true, .. } => Joiner::Witness,
        CreateFlags { control_plane: true, .. } => Joiner::Server,
        CreateFlags { kubeadm: true, .. } => Joiner::Kubeadm,
        _ => Joiner::Worker,
    };
    let description = flags.description.as_deref().unwrap_or_default();
    let JoinCommand { id, expires, command } =
        join_tokens::create(directory, settings, client, joiner, flags.ttl, description).await?;
    let until = expires.map_or("it is deleted".to_owned(), |at| at.strftime("%F %T UTC").to_string());
    if joiner.is_member() {
        eprintln!("token {id} admits one machine until {until}; run this as root there:");
    } else {
        eprintln!("token {id} is valid until {until}; run this as root on each new machine:");
    }
    println!("{command}");
    Ok(())
}

#[derive(Serialize)]
struct ListedToken {
    id: String,
    /// `worker` or `server`.
    role: &'static str,
    expires: Option<String>,
    description: String,
}

async fn list(server: &Server, output: Output) -> Result<()> {
    let tokens = ListParams::fields(format!("type={SECRET_TYPE}"));
    let secrets = server.client.list::<Secret>(NAMESPACE, &tokens).await.context("listing the tokens")?;
    let listed = secrets.items.iter().map(|secret| {
        let field =
            |key: &str| Some(String::from_utf8_lossy(&secret.data.as_ref()?.get(key)?.0).into_owned());
        ListedToken {
            id: field("token-id").unwrap_or_default(),
            role: "worker",
            expires: field("expiration"),
            description: field("description").unwrap_or_default(),
        }
    });
    let of_servers =
        server_tokens::list(&server.directory, &server.settings).await?.into_iter().map(|(id, record)| {
            ListedToken {
                id,
                role: "server",
                expires: Some(apimachinery::time::format(record.expires)),
                description: record.description,
            }
        });
    let listed: Vec<ListedToken> = listed.chain(of_servers).collect();
    if output.is_json() {
        println!("{}", serde_json::to_string_pretty(&listed)?);
        return Ok(());
    }
    println!("{:8}{:8}{:22}DESCRIPTION", "ID", "ROLE", "EXPIRES");
    for ListedToken { id, role, expires, description } in listed {
        let line = format!("{id:8}{role:8}{:22}{description}", expires.as_deref().unwrap_or("never"));
        println!("{}", line.replace(char::is_control, " ").trim_end());
    }
    Ok(())
}

async fn delete(server: &Server, tokens: &[String]) -> Result<()> {
    let ids: Option<Vec<&str>> = tokens.iter().map(|text| join_token::id_of(text)).collect();
    let ids =
        ids.context("a token's ID has six lower-case letters or digits; corten token list shows them")?;
    let mut missing = Vec::new();
    for id in ids {
        if server_tokens::delete(&server.directory, &server.settings, id).await? {
            println!("deleted token {id}");
            continue;
        }
        match server
            .client
            .delete::<Secret>(NAMESPACE, &join_token::secret_name(id), &Default::default())
            .await
        {
            Ok(()) => println!("deleted token {id}"),
            Err(error) if error.is_not_found() => missing.push(id),
            Err(error) => return Err(error).with_context(|| format!("deleting token {id}")),
        }
    }
    if !missing.is_empty() {
        bail!("there is no token {}; corten token list shows them", missing.join(", "));
    }
    Ok(())
}
