//! `corten`: Kubernetes in one binary. This crate holds the command line. Each command for users has a file under
//! `commands`; the standalone programs are in the crate `components`.

pub mod commands;
#[cfg(test)]
mod component_flag_tests;

use std::io::Write as _;
use std::process::ExitCode;

use apimachinery::version::GIT_VERSION;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use components::flags::go_compat::{with_go_booleans, without_empty_flags};
use components::flags::parsed::WithParsedFlags;
use components::{cluster_dns, controller_manager};
use machine::container_runtime::builtin;
use machine::resolve::{self, join_flags, up_flags};
use tikv_jemallocator::Jemalloc;

/// See docs/decisions/0008-allocator.md for why this is not glibc's allocator.
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// The name that a component prints before its version. kubeadm parses the kubelet's.
const KUBERNETES: &str = "Kubernetes";

#[derive(Parser)]
#[command(name = "corten", version, about = "Kubernetes in one binary", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(about = resolve::up_flags::ABOUT, after_help = resolve::up_flags::SETTINGS_HELP)]
    Up(Box<up_flags::Flags>),
    /// Stop the cluster and its pods; --purge also deletes the cluster
    Down(commands::down::Flags),
    /// Stop Corten and leave the containers running
    Stop(commands::control::Flags),
    /// Restart Corten with the current configuration; containers keep running
    Restart(commands::control::RestartFlags),
    /// Show the state of the cluster and its problems
    Status(commands::status::Flags),
    /// Check the host and the cluster, and say how to fix each problem
    Check(commands::check::Flags),
    /// Print Corten's log
    Logs(commands::logs::Flags),
    /// Show the settings, and change those of the whole cluster
    #[command(subcommand)]
    Config(commands::config::Command),
    /// Upgrade every machine, one at a time, and go back if one fails
    Upgrade(commands::upgrade::Flags),
    /// Follow or abort a change of settings or an upgrade
    #[command(subcommand)]
    Rollout(commands::rollout::Command),
    /// Print the versions of Corten and Kubernetes
    Version(commands::version::Flags),
    /// Print the completion script for a shell
    Completion(commands::reference::CompletionFlags),
    /// Write the man pages
    #[command(hide = true)]
    Man(commands::reference::ManFlags),
    /// Install and start a service that runs `up` at boot; `install join …` does so for a node
    Install(commands::install::Flags),
    /// Stop the pods and remove the service; the cluster stays unless --purge is given
    Uninstall(commands::install::UninstallFlags),
    /// Create, list and delete the tokens with which other machines join
    #[command(subcommand)]
    Token(commands::token::Command),
    #[command(about = join_flags::ABOUT, after_help = resolve::up_flags::SETTINGS_HELP)]
    Join(Box<join_flags::Flags>),
    /// Remove machines from the cluster
    #[command(subcommand)]
    Node(commands::node::Command),
    /// Add, list and remove the people who may use the cluster
    #[command(subcommand)]
    User(commands::user::Command),
    /// List the certificates, or replace certificates and keys
    #[command(subcommand)]
    Certificate(commands::certificate::Command),
    /// Make this server a cluster of its own, after most of the servers are lost
    #[command(after_help = commands::recover::HELP)]
    Recover(commands::recover::Flags),
    /// Find out why an object is unhealthy, and the smallest fix
    #[command(after_help = commands::why::HELP)]
    Why(commands::why::Flags),
    /// Show what changed: an object's revisions with diffs, or the cluster's timeline
    History(commands::history::Flags),
    /// Return an object to an earlier state, revert one change, or bring back a deleted object or namespace
    Undo(commands::undo::Flags),
    /// Serve a web UI for a cluster, and print its link
    Dashboard(commands::dashboard::Flags),
    /// Back up the cluster's objects, keys and local volumes, and restore them
    #[command(subcommand)]
    Backup(commands::backup::Command),
    /// List and move the volumes on the nodes' own disks
    #[command(subcommand)]
    Volume(commands::volume::Command),
    /// Save, list and restore snapshots of the cluster's state
    #[command(subcommand)]
    Snapshot(commands::snapshot::Command),
    /// Take over this machine's k3s or kubeadm, with its objects, keys, volumes and images
    #[command(subcommand)]
    Import(commands::import::Source),
    /// Import, pull, list and remove images
    #[command(subcommand)]
    Image(commands::image::Command),
    /// Print a directory with etcd, kube-apiserver and kubectl, for KUBEBUILDER_ASSETS
    #[command(after_help = commands::envtest::HELP)]
    Envtest,
    /// Create, snapshot and delete clusters for tests, any number side by side
    #[command(subcommand)]
    Cluster(Box<commands::cluster::Command>),
    /// The Kubernetes command line, as upstream's; `corten kubectl --help` lists its commands
    #[command(disable_help_flag = true)]
    Kubectl(commands::kubectl::Flags),
    /// kind's command line, on test clusters; `corten kind --help` lists its commands
    #[command(disable_help_flag = true)]
    Kind(commands::kind::Flags),
    /// Set up a classic cluster with static pods, as upstream's kubeadm does
    #[command(subcommand)]
    Kubeadm(commands::kubeadm::Command),
    /// Run the cluster DNS in a pod
    #[command(hide = true)]
    ClusterDns(cluster_dns::Flags),
    /// Run the built-in pod network in a pod
    #[command(hide = true)]
    PodNetwork(commands::pod_network::Flags),
    /// The etcd client, as upstream's; `corten etcdctl --help` lists its commands
    #[command(disable_help_flag = true)]
    Etcdctl(commands::etcdctl::Flags),
    /// Inspect and restore etcd snapshots, Corten's or upstream's
    Etcdutl(commands::etcdutl::Flags),
    /// Run the API server, with the built-in store or an etcd
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = with_go_booleans)]
    KubeApiserver(Box<WithParsedFlags<components::apiserver::Flags>>),
    /// Run the controller manager
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = with_go_booleans)]
    KubeControllerManager(Box<controller_manager::Flags>),
    /// Run the scheduler
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = with_go_booleans)]
    KubeScheduler(Box<WithParsedFlags<components::scheduler::Flags>>),
    /// Run the kubelet
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = with_go_booleans)]
    Kubelet(Box<components::kubelet::Flags>),
    /// Run the Service proxy
    #[command(display_name = KUBERNETES, version = GIT_VERSION, args_override_self = true, mut_args = with_go_booleans)]
    KubeProxy(components::proxy::Flags),
    /// Run an etcd server on Corten's store
    #[command(disable_help_flag = true)]
    Etcd(components::etcd::Flags),
    /// Run the built-in container runtime, for any kubelet
    Runtime(commands::runtime::Flags),
}

fn main() -> ExitCode {
    // First of all: it must start fast, and it keeps the user's umask and limits.
    if let Some(arguments) = commands::kubectl::own_arguments(std::env::args_os()) {
        return commands::kubectl::run(arguments);
    }
    if std::env::var_os(linux::disk::NO_FSYNC_VARIABLE).is_some_and(|value| value == "1") {
        linux::disk::skip_syncs();
    }
    // It stays for the life of the containers, so it touches none of the memory that the rest needs.
    if std::env::args_os().nth(1).is_some_and(|command| command == builtin::MONITOR_COMMAND) {
        return runtime::monitor::main(std::env::args_os().skip(2));
    }
    if std::env::args_os().nth(1).is_some_and(|command| command == supervisor::TRAFFIC_COMMAND) {
        return traffic::process::main(std::env::args_os().skip(2));
    }
    if std::env::args_os().nth(1).is_some_and(|command| command == addons::helm::sandbox::COMMAND) {
        return addons::helm::sandbox::main();
    }
    if std::env::args_os().nth(1).is_some_and(|command| command == test_machine::COMMAND) {
        return test_machine::main();
    }
    if std::env::args_os().nth(1).is_some_and(|command| command == test_cluster::process::COMMAND) {
        return test_cluster::process::main(std::env::args_os().skip(2));
    }
    catch_output_errors(run_and_report)
}

fn run_and_report() -> ExitCode {
    let_no_others_write();
    // As the Go runtime does. Shells and systemd set a limit of 1,024, and each connection takes a
    // descriptor.
    if let Err(error) = linux::process::raise_open_files() {
        eprintln!("corten: {error}");
    }
    let result = run(arguments(std::env::args_os()));
    process::logging::flush();
    match result {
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
    // Before the flags are parsed, which may read a token from a pipe.
    if words.get(1).is_some_and(|name| ["up", "join", "install"].iter().any(|own| name == own)) {
        commands::secret_flags::move_to_environment()?;
    }
    // These two merge their flags with the configuration file.
    let command = match words.get(1).and_then(|name| name.to_str()) {
        Some("up") => Command::Up(Box::new(up_flags::Flags::parse(&words[2..])?)),
        Some("join") => Command::Join(Box::new(join_flags::Flags::parse(&words[2..])?)),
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
        Command::Upgrade(flags) => commands::upgrade::run(flags),
        Command::Rollout(command) => commands::rollout::run(command),
        Command::Version(flags) => commands::version::run(flags),
        Command::Completion(flags) => commands::reference::completion(flags, Cli::command()),
        Command::Man(flags) => commands::reference::man(flags, Cli::command()),
        Command::Install(flags) => commands::install::install(flags),
        Command::Uninstall(flags) => commands::install::uninstall(flags),
        Command::Token(command) => commands::token::run(command),
        Command::Join(flags) => commands::join::run(*flags),
        Command::Node(command) => commands::node::run(command),
        Command::User(command) => commands::user::run(command),
        Command::Certificate(command) => commands::certificate::run(command),
        Command::Recover(flags) => commands::recover::run(flags),
        Command::Status(flags) => commands::status::run(flags),
        Command::Why(flags) => commands::why::run(flags),
        Command::History(flags) => commands::history::run(flags),
        Command::Undo(flags) => commands::undo::run(flags),
        Command::Dashboard(flags) => commands::dashboard::run(flags),
        Command::Down(flags) => commands::down::run(flags),
        Command::Backup(command) => commands::backup::run(command),
        Command::Volume(command) => commands::volume::run(command),
        Command::Snapshot(command) => commands::snapshot::run(command),
        Command::Import(source) => commands::import::run(source),
        Command::Cluster(command) => commands::cluster::run(*command),
        Command::Image(command) => commands::image::run(command),
        Command::Envtest => commands::envtest::run(),
        Command::Kubectl(flags) => Ok(commands::kubectl::run(flags.arguments)),
        Command::Kind(flags) => Ok(commands::kind::run(flags)),
        Command::Kubeadm(command) => commands::kubeadm::run(command),
        Command::ClusterDns(flags) => cluster_dns::run(flags),
        Command::PodNetwork(flags) => commands::pod_network::run(flags),
        Command::Etcdctl(_) => commands::etcdctl::run(),
        Command::Etcdutl(flags) => commands::etcdutl::run(flags),
        Command::KubeApiserver(flags) => commands::envtest::run_api_server(*flags),
        Command::KubeControllerManager(flags) => controller_manager::run(*flags),
        Command::KubeScheduler(flags) => components::scheduler::run(*flags),
        Command::Kubelet(flags) => components::kubelet::run(*flags),
        Command::KubeProxy(flags) => components::proxy::run(flags),
        Command::Runtime(flags) => commands::runtime::run(flags),
        Command::Etcd(flags) => components::etcd::run(flags),
    }
}

/// Turns the panic of a `println!` that cannot write into an exit code. A closed pipe, as in
/// `corten status | head -1`, ends the command as SIGPIPE ends other programs. That signal must stay ignored, or
/// any peer that disconnects would kill a server.
fn catch_output_errors(command: fn() -> ExitCode) -> ExitCode {
    const PREFIX: &str = "failed printing to ";
    const KILLED_BY_SIGPIPE: u8 = 141;
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !panic.payload_as_str().is_some_and(|message| message.starts_with(PREFIX))
            && !process::logging::log_panic(panic)
        {
            default_hook(panic);
        }
    }));
    std::panic::catch_unwind(command).unwrap_or_else(|panic| {
        process::logging::flush();
        match panic.downcast_ref::<String>().filter(|message| message.starts_with(PREFIX)) {
            Some(message) if message.contains("Broken pipe") => ExitCode::from(KILLED_BY_SIGPIPE),
            Some(message) => {
                // It may be standard error that has failed.
                let _ = writeln!(std::io::stderr(), "corten: {message}");
                ExitCode::FAILURE
            }
            None => std::panic::resume_unwind(panic),
        }
    })
}

/// Adds 022 to the umask: a user who can write containerd's or the CNI configuration can become root. A
/// stricter umask is kept.
fn let_no_others_write() {
    use nix::sys::stat::{Mode, umask};
    let others = Mode::S_IWGRP | Mode::S_IWOTH;
    let given = umask(others);
    umask(given | others);
}

/// Prepares the command line for clap.
fn arguments(given: impl Iterator<Item = std::ffi::OsString>) -> Vec<std::ffi::OsString> {
    let words: Vec<_> = by_program_name(given).collect();
    let corten = Cli::command();
    let program = words.get(1).and_then(|name| corten.find_subcommand(name));
    match program {
        Some(program) if program.get_display_name() == Some(KUBERNETES) => {
            without_empty_flags(program, words)
        }
        _ => words,
    }
}

/// Inserts the subcommand if the binary is run through a link such as `kube-apiserver`.
fn by_program_name(
    mut args: impl Iterator<Item = std::ffi::OsString>,
) -> impl Iterator<Item = std::ffi::OsString> {
    const PROGRAMS: &[&str] = &[
        "etcd",
        "etcdctl",
        "etcdutl",
        "kind",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
        "kubeadm",
        "kubelet",
        "kube-proxy",
    ];
    let path = args.next().unwrap_or_default();
    let name = std::path::Path::new(&path).file_name().and_then(|name| name.to_str());
    let start = match PROGRAMS.iter().find(|program| Some(**program) == name) {
        // clap prints the binary's name before the subcommand's in the usage, unless it is empty.
        Some(program) => vec!["".into(), (*program).into()],
        None => vec![path],
    };
    start.into_iter().chain(args)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_command_can_be_parsed() {
        super::Cli::command().debug_assert();
    }

    /// Without clap's assertions in the profile, the test above could not fail.
    #[test]
    #[should_panic(expected = "logging-format")]
    fn a_flag_that_is_declared_twice_is_found() {
        let twice = |command: clap::Command| command.arg(clap::Arg::new("twice").long("logging-format"));
        super::Cli::command().mut_subcommand("kube-apiserver", twice).debug_assert();
    }

    #[test]
    fn every_visible_command_and_flag_has_help() {
        fn undocumented(command: &clap::Command, path: &str, found: &mut Vec<String>) {
            // A text that only gives the default does not say what the flag does.
            let is_missing = |help: Option<&clap::builder::StyledStr>| {
                help.map(ToString::to_string)
                    .is_none_or(|text| text.is_empty() || text.starts_with("[default"))
            };
            if is_missing(command.get_about()) {
                found.push(path.to_owned());
            }
            let flags =
                command.get_arguments().filter(|flag| !flag.is_hide_set() && is_missing(flag.get_help()));
            found.extend(flags.map(|flag| format!("{path} {}", flag.get_id())));
            for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
                undocumented(below, &format!("{path} {}", below.get_name()), found);
            }
        }
        let mut found = Vec::new();
        undocumented(&super::Cli::command(), "corten", &mut found);
        assert!(found.is_empty(), "these have no help text: {found:#?}");
    }

    #[test]
    fn usage_names_the_command_as_it_was_typed() {
        for (line, expect) in [
            ("/usr/bin/kubelet --help", "Usage: kubelet ["),
            ("kube-proxy --no-such-flag", "Usage: kube-proxy "),
            ("etcdutl snapshot --help", "Usage: etcdutl snapshot "),
            ("/usr/bin/corten kubelet --help", "Usage: corten kubelet ["),
        ] {
            let words = super::arguments(line.split(' ').map(Into::into));
            let usage = super::Cli::command().try_get_matches_from(words).unwrap_err().to_string();
            assert!(usage.contains(expect), "{line}: {usage}");
        }
    }

    #[test]
    fn components_say_their_version_as_upstreams() {
        for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"] {
            let message =
                super::Cli::command().try_get_matches_from(["corten", name, "--version"]).unwrap_err();
            assert!(message.to_string().starts_with("Kubernetes v1.37."), "{message}");
        }
    }
}
