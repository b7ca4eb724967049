//! `testkit fleet`: the load generator of `cargo xtask bench fleet`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, Subcommand, ValueEnum};
use pki::issue::CertKeyPair;
use testkit::fleet::{self, Config, Fleet, Phase};
use tree::json;

#[derive(Subcommand)]
pub enum Command {
    /// Print the API server's --token-auth-file for nodes that share connections
    Tokens { nodes: usize },
    /// Read the name of a phase, or `report`, from each line of the input, and print a line of JSON for it
    Run(Options),
}

#[derive(Args)]
pub struct Options {
    /// An API server
    #[arg(long, value_name = "ADDRESS:PORT", required = true)]
    server: Vec<SocketAddr>,
    /// Directory with ca.crt and ca.key
    #[arg(long, value_name = "D")]
    pki: PathBuf,
    #[arg(long)]
    nodes: usize,
    #[arg(long)]
    pods_per_node: usize,
    /// [default: 1, or as many as the limit on open files requires]
    #[arg(long)]
    nodes_per_connection: Option<usize>,
    /// Give the pods topology spread constraints and anti-affinity
    #[arg(long)]
    spread: bool,
    /// Seconds after which a phase counts as not finished
    #[arg(long, default_value_t = 300)]
    timeout: u64,
}

pub fn run(command: Command) -> Result<()> {
    match command {
        Command::Tokens { nodes } => print!("{}", fleet::token_file(nodes)),
        Command::Run(options) => run_phases(options)?,
    }
    Ok(())
}

fn run_phases(options: Options) -> Result<()> {
    // A server does the same.
    linux::process::raise_open_files()?;
    let read = |name: &str| {
        let path = options.pki.join(name);
        std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
    };
    let nodes_per_connection =
        options.nodes_per_connection.unwrap_or_else(|| fleet::fewest_nodes_per_connection(options.nodes));
    let fleet = Fleet::new(Config {
        ca: CertKeyPair { certificate: read("ca.crt")?, key: read("ca.key")? },
        servers: options.server,
        nodes: options.nodes,
        pods_per_node: options.pods_per_node,
        nodes_per_connection,
        spread: options.spread,
        lease_interval: Duration::from_secs(10),
        phase_timeout: Duration::from_secs(options.timeout),
    })?;
    println!("{}", json!({"nodesPerConnection": nodes_per_connection}));
    for line in std::io::stdin().lines() {
        let result = match line?.trim() {
            "report" => fleet.report(),
            name => fleet.run(Phase::from_str(name, false).map_err(anyhow::Error::msg)?),
        };
        println!("{result}");
    }
    Ok(())
}
