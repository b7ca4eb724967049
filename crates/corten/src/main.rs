//! `corten`: Kubernetes in one binary. Start here; each command has a file of its own under `commands` (what a
//! user of a cluster types) or `components` (one upstream program each).

mod certificates;
mod check;
mod cluster;
mod commands;
mod components;
mod logging;
mod manifests;
mod service;
mod snapshots;
mod text;
mod unsupported;
mod wiring;

use std::process::ExitCode;

use apimachinery::version::GIT_VERSION;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use components::command_line::{as_in_go, without_empty};
use components::given::WithGiven;
use tikv_jemallocator::Jemalloc;

/// Why not glibc's: docs/decisions/0008-allocator.md.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// What a component says before its version. kubeadm reads the kubelet's.
const KUBERNETES: &str = "Kubernetes";

#[derive(Parser)]
#[command(name = "corten", version, about = "Kubernetes in one binary", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(about = commands::up_flags::ABOUT, after_help = commands::up_flags::REMEMBERED)]
    Up(Box<commands::up::Flags>),
    /// Stop the cluster and its pods; --purge also deletes its data
    Down(commands::down::Flags),
    /// Stop Corten and leave the containers running
    Stop(commands::control::Flags),
    /// Restart Corten with the current configuration; containers keep running
    Restart(commands::control::Flags),
    /// Show the state of the cluster and what is wrong
    Status(commands::status::Flags),
    /// Examine the host and the cluster, and say how to fix what is wrong
    Check(commands::check::Flags),
    /// Print Corten's log
    Logs(commands::logs::Flags),
    /// Show the settings
    #[command(subcommand)]
    Config(commands::config::Command),
    /// Print the versions of Corten and Kubernetes
    Version(commands::version::Flags),
    /// Print the completion script for a shell
    Completion(commands::reference::CompletionFlags),
    /// Write the man pages
    #[command(hide = true)]
    Man(commands::reference::ManFlags),
    /// Install and start a service that runs `up` at boot; `install join FILE` does so for a node
    Install(commands::install::Flags),
    /// Stop the pods and remove the service; data stays unless --purge is given
    Uninstall(commands::install::UninstallFlags),
    /// Print the file with which another machine joins the cluster
    Invite(commands::invite::Flags),
    #[command(about = commands::join::ABOUT, after_help = commands::up_flags::REMEMBERED)]
    Join(Box<commands::join::Flags>),
    /// Explain why a pod has no node, and what would give it one
    ExplainPod(commands::explain_pod::Flags),
    /// Save, list and restore snapshots of the cluster's state
    #[command(subcommand)]
    Snapshot(commands::snapshot::Command),
    /// Import, pull, list and remove images
    #[command(subcommand)]
    Image(commands::image::Command),
    /// The client of etcd, as upstream's: `corten etcdctl --help` lists its commands
    #[command(disable_help_flag = true)]
    Etcdctl(commands::etcdctl::Flags),
    /// Look into and restore backups of etcd, this one's and upstream's
    Etcdutl(commands::etcdutl::Flags),
    /// The API server with the store, alone
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = as_in_go)]
    KubeApiserver(Box<WithGiven<components::kube_apiserver::Flags>>),
    /// The controllers, alone
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = as_in_go)]
    KubeControllerManager(Box<components::kube_controller_manager::Flags>),
    /// The scheduler, alone
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = as_in_go)]
    KubeScheduler(Box<WithGiven<components::kube_scheduler::Flags>>),
    /// The kubelet, alone
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = as_in_go)]
    Kubelet(Box<components::kubelet::Flags>),
    /// The Service proxy, alone
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = as_in_go)]
    KubeProxy(components::kube_proxy::Flags),
    /// The store, alone, as etcd's server
    #[command(disable_help_flag = true)]
    Etcd(components::etcd::Flags),
}

fn main() -> ExitCode {
    end_quietly_without_a_reader();
    let_no_others_write();
    // As every program in Go does. Shells and systemd give 1,024, and each connection takes one.
    if let Err(error) = linux::process::raise_open_files() {
        eprintln!("corten: {error}");
    }
    match run(arguments(std::env::args_os())) {
        Ok(code) => code,
        Err(error) => {
            if let Some(usage) = error.downcast_ref::<clap::Error>() {
                usage.exit();
            }
            eprintln!("corten: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(words: Vec<std::ffi::OsString>) -> anyhow::Result<ExitCode> {
    // These two read the configuration file with their flags.
    let command = match words.get(1).and_then(|name| name.to_str()) {
        Some("up") => Command::Up(Box::new(commands::up::Flags::parse(&words[2..])?)),
        Some("join") => Command::Join(Box::new(commands::join::Flags::parse(&words[2..])?)),
        _ => {
            Cli::from_arg_matches(&commands::reference::grouped(Cli::command()).try_get_matches_from(words)?)?
                .command
        }
    };
    match command {
        Command::Up(flags) => commands::up::run(*flags),
        Command::Stop(flags) => commands::control::stop(flags),
        Command::Restart(flags) => commands::control::restart(flags),
        Command::Check(flags) => commands::check::run(flags),
        Command::Logs(flags) => commands::logs::run(flags),
        Command::Config(command) => commands::config::run(command),
        Command::Version(flags) => commands::version::run(flags),
        Command::Completion(flags) => commands::reference::completion(flags, Cli::command()),
        Command::Man(flags) => commands::reference::man(flags, Cli::command()),
        Command::Install(flags) => commands::install::install(flags),
        Command::Uninstall(flags) => commands::install::uninstall(flags),
        Command::Invite(flags) => commands::invite::run(flags),
        Command::Join(flags) => commands::join::run(*flags),
        Command::Status(flags) => commands::status::run(flags),
        Command::ExplainPod(flags) => commands::explain_pod::run(flags),
        Command::Down(flags) => commands::down::run(flags),
        Command::Snapshot(command) => commands::snapshot::run(command),
        Command::Image(command) => commands::image::run(command),
        Command::Etcdctl(_) => commands::etcdctl::run(),
        Command::Etcdutl(flags) => commands::etcdutl::run(flags),
        Command::KubeApiserver(flags) => components::kube_apiserver::run(*flags),
        Command::KubeControllerManager(flags) => components::kube_controller_manager::run(*flags),
        Command::KubeScheduler(flags) => components::kube_scheduler::run(*flags),
        Command::Kubelet(flags) => components::kubelet::run(*flags),
        Command::KubeProxy(flags) => components::kube_proxy::run(flags),
        Command::Etcd(flags) => components::etcd::run(flags),
    }
}

/// `corten status | head -1`: `println!` panics when its reader has gone, where other programs end by SIGPIPE. That signal stays
/// ignored, or any peer that hangs up would end a server.
fn end_quietly_without_a_reader() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match panic.payload_as_str() {
        Some(said) if said.starts_with("failed printing to stdout: Broken pipe") => {}
        _ => usual(panic),
    }));
}

/// Whatever mask the caller has: who can write containerd's or the pod network's configuration is root. A stricter one stays.
fn let_no_others_write() {
    use nix::sys::stat::{Mode, umask};
    let others = Mode::S_IWGRP | Mode::S_IWOTH;
    let given = umask(others);
    umask(given | others);
}

/// The command line as clap is to read it.
fn arguments(given: impl Iterator<Item = std::ffi::OsString>) -> Vec<std::ffi::OsString> {
    let words: Vec<_> = by_program_name(given).collect();
    let corten = Cli::command();
    let program = words.get(1).and_then(|name| corten.find_subcommand(name));
    match program {
        Some(program) if program.get_display_name() == Some(KUBERNETES) => without_empty(program, words),
        _ => words,
    }
}

/// A link named `kube-apiserver` to this binary is that program.
fn by_program_name(
    args: impl Iterator<Item = std::ffi::OsString>,
) -> impl Iterator<Item = std::ffi::OsString> {
    const PROGRAMS: &[&str] = &[
        "etcd",
        "etcdctl",
        "etcdutl",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
        "kubelet",
        "kube-proxy",
    ];
    let mut args = args.peekable();
    let called = args.peek().map(std::path::PathBuf::from);
    let name = called.as_deref().and_then(|path| path.file_name()).and_then(|name| name.to_str());
    let program = PROGRAMS.iter().find(|program| Some(**program) == name);
    args.by_ref().next().into_iter().chain(program.map(|program| (*program).into())).chain(args)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_command_can_be_parsed() {
        super::Cli::command().debug_assert();
    }

    #[test]
    fn components_say_their_version_as_upstreams() {
        for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"] {
            let said = super::Cli::command().try_get_matches_from(["corten", name, "--version"]).unwrap_err();
            assert!(said.to_string().starts_with("Kubernetes v1.36."), "{said}");
        }
    }
}
