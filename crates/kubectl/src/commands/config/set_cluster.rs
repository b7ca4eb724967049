//! `kubectl config set-cluster`.

use super::{FileSetting, copy_flags, unexpected_arguments, writable_files};
use crate::cli::{Args, Command, Flag};
use crate::kubeconfig::{Paths, Section};
use crate::{Context, Result, fail, outln, settings};

const AUTHORITY: &str = "certificate-authority";
const INSECURE: &str = "insecure-skip-tls-verify";

pub static COMMAND: Command = Command {
    usage: "NAME",
    description: "What no flag sets stays as it is, except that --server clears the TLS server name.",
    examples: &[
        ("Add a cluster", "kubectl config set-cluster staging --server https://10.0.0.1:6443"),
        (
            "Store its CA in the kubeconfig",
            "kubectl config set-cluster staging --certificate-authority ca.crt --embed-certs",
        ),
    ],
    flags: &[&[
        Flag::string("server", "The API server's URL"),
        Flag::string(AUTHORITY, "The file with the CA that verifies the server"),
        Flag::bool("embed-certs", "Store the CA itself, and not its path"),
        Flag::bool(INSECURE, "Do not verify the server's certificate"),
        Flag::string("tls-server-name", "The name that the server's certificate must have"),
        Flag::string("proxy-url", "The HTTP, HTTPS or SOCKS5 proxy for this cluster"),
    ]],
    run: Some(run),
    ..Command::new("set-cluster", "Add or change a cluster")
};

fn run(context: &Context, args: &Args) -> Result<()> {
    let [name] = args.positional.as_slice() else { return Err(unexpected_arguments(args)) };
    let has_authority = !args.string(AUTHORITY).is_empty();
    if name.is_empty() {
        fail!("you must specify a non-empty cluster name");
    }
    if has_authority && args.bool(INSECURE) {
        fail!("you cannot specify a certificate authority and insecure mode at the same time");
    }
    if !has_authority && args.bool("embed-certs") {
        fail!("you must specify a --{AUTHORITY} to embed");
    }
    let authority = FileSetting::from_flag(args, AUTHORITY)?;
    writable_files(context).modify(Paths::Relativize, |config| {
        let cluster = &mut config[Section::Clusters].entry(name.clone()).or_default().body;
        if args.is_set("server") {
            settings::remove(cluster, &["tls-server-name"]);
        }
        copy_flags(args, &["server", "tls-server-name", "proxy-url"], cluster);
        if args.is_set(INSECURE) || has_authority {
            cluster[INSECURE] = args.bool(INSECURE).into();
        }
        if args.bool(INSECURE) {
            settings::remove(cluster, &[AUTHORITY, "certificate-authority-data"]);
        }
        authority.iter().for_each(|file| file.apply(cluster));
        Ok(())
    })?;
    outln!("Cluster {} set.", go_compat::quote(name));
    Ok(())
}
