//! `corten token`: the tokens with which other machines join.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::core::v1::Secret;
use clap::{Args, Subcommand};
use client::ListParams;
use components::world::World;
use kubeadm::token::{self, JoinToken, KUBEADM_GROUP, NAMESPACE, NODE_GROUP, SECRET_TYPE};
use machine::configs::membership::JoinedNodesConfig;
use machine::resolve::data_dir_flag::DataDirFlag;
use membership::{cluster_info, server_tokens};
use serde::Serialize;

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
    #[arg(long, value_name = "DURATION", value_parser = components::flags::duration)]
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
    if flags.kubeadm && !settings.anonymous_auth {
        bail!(
            "kubeadm reads cluster-info anonymously, which --anonymous-auth=false forbids; use corten join"
        );
    }
    let World { clock, entropy } = World::real();
    let token = JoinToken::generate(&components::text::read(&directory.authority())?, &*entropy)?;
    if flags.control_plane || flags.witness {
        let description = flags.description.as_deref().unwrap_or_default();
        let until = server_tokens::create(directory, settings, &token, flags.ttl, description)
            .await?
            .expires
            .strftime("%F %T UTC");
        eprintln!("token {} admits one machine until {until}; run this as root there:", token.id);
        // Not the virtual IP, which is gone while the first server restarts.
        let address = SocketAddr::new(settings.advertise_address, settings.secure_port);
        let role = if flags.witness { "--witness" } else { "--control-plane" };
        println!("corten join https://{address} --token {} {role}", token.reveal());
        return Ok(());
    }
    let ttl = flags.ttl.unwrap_or(Duration::from_secs(24 * 3600));
    let expires = (!ttl.is_zero()).then(|| clock.now().checked_add(ttl)).transpose()?;
    // The server may have started only just now, or long enough ago for the CA to have been renewed.
    cluster_info::publish(directory, &JoinedNodesConfig::of(settings), client).await?;
    // The group tells the server that the node needs a kube-proxy pod.
    let group = if flags.kubeadm { KUBEADM_GROUP } else { NODE_GROUP };
    let secret = token.to_secret(group, expires, flags.description.as_deref().unwrap_or_default());
    client.create(&secret).await.context("creating the token's Secret")?;

    let until = expires.map_or("it is deleted".to_owned(), |at| at.strftime("%F %T UTC").to_string());
    eprintln!("token {} is valid until {until}; run this as root on each new machine:", token.id);
    let address = settings.public_endpoint();
    if flags.kubeadm {
        let (bearer, hash) = (token.bearer(), &token.ca_hash);
        println!("kubeadm join {address} --token {bearer} --discovery-token-ca-cert-hash {hash}");
    } else {
        println!("corten join https://{address} --token {}", token.reveal());
    }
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
    let ids: Option<Vec<&str>> = tokens.iter().map(|text| token::id_of(text)).collect();
    let ids =
        ids.context("a token's ID has six lower-case letters or digits; corten token list shows them")?;
    let mut missing = Vec::new();
    for id in ids {
        if server_tokens::delete(&server.directory, &server.settings, id).await? {
            println!("deleted token {id}");
            continue;
        }
        match server.client.delete::<Secret>(NAMESPACE, &token::secret_name(id), &Default::default()).await {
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
