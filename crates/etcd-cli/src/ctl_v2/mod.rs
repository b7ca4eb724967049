//! `ETCDCTL_API=2 corten etcdctl`: the client of the v2 API, with the commands, flags and formats of etcdctl 3.4.
//!
//! Start with [`run`]. `args` reads the command line, `http` talks to the members, `keys` and `cluster` are the commands.
//! Users and roles of the v2 API do not exist here.

mod args;
mod cluster;
mod http;
mod keys;
mod print;

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use args::{Args, Flag, switch, value};
use http::Client;

/// An error message and the program's exit code.
#[derive(Debug)]
struct Failure {
    text: String,
    code: u8,
}

/// Upstream's exit codes.
const BAD_ARGS: u8 = 1;
const BAD_CONNECTION: u8 = 2;
const SERVER_ERROR: u8 = 4;
const NOT_HEALTHY: u8 = 5;

fn bad(text: impl Into<String>) -> Failure {
    Failure { text: text.into(), code: BAD_ARGS }
}

const GLOBAL: &[Flag] = &[
    switch(&["no-sync"]),
    value(&["output", "o"]),
    value(&["endpoints", "endpoint", "peers", "C"]),
    value(&["cert-file"]),
    value(&["key-file"]),
    value(&["ca-file"]),
    value(&["timeout"]),
    value(&["total-timeout"]),
    switch(&["version", "v"]),
    switch(&["help", "h"]),
];

const COMMANDS: &str = "\
   backup          backup an etcd directory
   cluster-health  check the health of the etcd cluster
   mk              make a new key with a given value
   mkdir           make a new directory
   rm              remove a key or a directory
   rmdir           removes the key if it is an empty directory or a key-value pair
   get             retrieve the value of a key
   ls              retrieve a directory
   set             set the value of a key
   setdir          create a new directory or update an existing directory TTL
   update          update an existing key with a given value
   updatedir       update an existing directory
   watch           watch a key for changes
   exec-watch      watch a key for changes and exec an executable
   member          member add, remove and list subcommands";

/// Whether the v2 client has a command of this name.
pub(crate) fn has_command(name: &[u8]) -> bool {
    COMMANDS.lines().any(|line| line.split_whitespace().next().is_some_and(|known| known.as_bytes() == name))
}

/// The state that all commands share.
struct Context {
    client: Client,
    /// The output format.
    format: String,
    /// The total timeout for a command's requests, except watches.
    total: Duration,
}

impl Context {
    /// Applies the total timeout.
    async fn within<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        if self.total.is_zero() {
            return work.await;
        }
        let late = || Failure { text: "context deadline exceeded".into(), code: SERVER_ERROR };
        tokio::time::timeout(self.total, work).await.unwrap_or_else(|_| Err(late()))
    }
}

/// Runs the program with these arguments, the first of which is its name. Blocks.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<String> = args.into_iter().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("Error:  {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(command(&args)) {
        Ok(code) => code.into(),
        Err(failure) => {
            eprintln!("Error:  {}", failure.text);
            failure.code.into()
        }
    }
}

/// Runs the command, and returns the exit code.
async fn command(args: &[String]) -> Result<u8, Failure> {
    let (global, rest) = Args::read(args, GLOBAL, true).map_err(bad)?;
    if global.is("version") {
        println!("etcdctl version: 3.4.23\nAPI version: 2");
        return Ok(0);
    }
    let Some((name, args)) = rest.split_first().filter(|_| !global.is("help")) else {
        println!(
            "USAGE:\n   etcdctl [global options] command [command options] [arguments...]\n\nCOMMANDS:\n{COMMANDS}"
        );
        return Ok(0);
    };
    if name == "backup" {
        let known = ["data-dir", "backup-dir", "wal-dir", "backup-wal-dir"];
        let flags = [
            value(&["data-dir"]),
            value(&["backup-dir"]),
            value(&["wal-dir"]),
            value(&["backup-wal-dir"]),
            switch(&["with-v3"]),
        ];
        let (args, _) = Args::read(args, &flags, false).map_err(bad)?;
        let [from, to] = [args.text(known[0]), args.text(known[1])];
        if from.is_empty() || to.is_empty() {
            return Err(bad("--data-dir and --backup-dir are needed"));
        }
        return crate::utl::backup(from.as_ref(), to.as_ref()).map(|()| 0).map_err(bad);
    }
    let mut context = context(&global)?;
    match name.as_str() {
        "cluster-health" => cluster::health(&context, args).await,
        "member" => cluster::member(&context, args).await,
        name => match keys::find(name) {
            Some(command) => {
                let (args, _) = Args::read(args, command.flags, false).map_err(bad)?;
                if !global.is("no-sync") {
                    cluster::sync(&mut context).await?;
                }
                keys::run(&context, command, &args).await
            }
            None => {
                eprintln!("No help topic for '{name}'");
                Ok(3)
            }
        },
    }
}

fn context(global: &Args) -> Result<Context, Failure> {
    let from_environment = |names: &[&str]| names.iter().find_map(|name| std::env::var(name).ok());
    let either = |flag: &str, names: &[&str]| match global.text(flag) {
        "" => from_environment(names).unwrap_or_default(),
        text => text.to_owned(),
    };
    let mut endpoints = either("endpoints", &["ETCDCTL_ENDPOINTS", "ETCDCTL_ENDPOINT", "ETCDCTL_PEERS"]);
    if endpoints.is_empty() {
        endpoints = "http://127.0.0.1:2379,http://127.0.0.1:4001".into();
    }
    let files = [
        either("ca-file", &["ETCDCTL_CA_FILE"]),
        either("cert-file", &["ETCDCTL_CERT_FILE"]),
        either("key-file", &["ETCDCTL_KEY_FILE"]),
    ];
    let timeout = global.duration("timeout", Duration::from_secs(2)).map_err(bad)?;
    let total = global.duration("total-timeout", Duration::from_secs(5)).map_err(bad)?;
    let client = Client::new(&endpoints, files.each_ref().map(String::as_str), timeout)?;
    let format = if global.text("output").is_empty() { "simple" } else { global.text("output") };
    Ok(Context { client, format: format.into(), total })
}
