//! `corten status`: the state of the cluster's process, nodes and pods, and its problems.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::{Node, Pod};
use clap::Args;
use client::{Client, HttpTransport, ListParams};
use cluster_backup::backup_record::{self, BackupRecord};
use machine::certificates::worker;
use machine::configs::membership::MemberConfig;
use machine::preflight::require_root;
use machine::resolve::data_dir_flag::DataDirFlag;
use machine::service::Service;
use machine::{check, snapshots};
use node_link::saved_state;
use process::world::World;
use replication::survey::{self, Server};
use rollout::endpoint::{self, Command};
use rollout::machine_comparison::{MachineComparison, NodeStatus, node_status};
use serde::Serialize;
use settings::data_dir::pid_file;
use settings::data_dir::run_record::{Log, RunRecord};
use settings::data_dir::trial::Trial;
use settings::problems::{Problem, Problems};
use settings::{Directory, Role, Settings};
use traffic::Serving;

use super::{Output, logs, machine_comparison};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    #[command(flatten)]
    output: Output,
}

#[derive(Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum State {
    #[default]
    Absent,
    /// It waits for a server to admit it.
    Joining,
    Stopped,
    Running,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    state: State,
    /// The cluster runs and all its nodes are Ready.
    ready: bool,
    data_dir: PathBuf,
    /// The unit or script that starts it at boot.
    service: Option<PathBuf>,
    /// What the traffic process serves while the cluster is stopped.
    traffic: Option<Serving>,
    pid: Option<i32>,
    resident_bytes: Option<u64>,
    /// The version of the running process, which may be older than this binary after an upgrade.
    version: Option<String>,
    /// Whether that program is not installed yet, because an upgrade is under way.
    is_on_trial: bool,
    kubernetes_version: Option<String>,
    /// The version that the API server emulates, if it is not its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    emulated_version: Option<String>,
    server: Option<String>,
    kubeconfig: Option<PathBuf>,
    log: Option<String>,
    store: Option<StoreStatus>,
    /// Empty unless the store is replicated.
    servers: Vec<Server>,
    last_snapshot: Option<Snapshot>,
    /// `None` on a machine that is no server.
    backups: Option<BackupRecord>,
    #[serde(flatten)]
    comparison: MachineComparison,
    nodes: Vec<NodeStatus>,
    pods: Option<PodCounts>,
    problems: Vec<Problem>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StoreStatus {
    healthy: bool,
    /// Why it is not healthy.
    message: Option<String>,
    /// `None` for an external etcd.
    size_bytes: Option<u64>,
}

#[derive(Serialize)]
struct Snapshot {
    file: PathBuf,
    time: jiff::Timestamp,
}

#[derive(Serialize)]
struct PodCounts {
    running: usize,
    total: usize,
}

/// Exit code 0 when the cluster runs and its nodes are Ready, 1 when not.
pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    let status = observe(&directory)?;
    if flags.output.is_json() {
        println!("{}", serde_json::to_string_pretty(&status)?);
    } else {
        print(&status, &directory);
    }
    Ok(if status.ready { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn last_exit(directory: &Directory) -> Vec<Problem> {
    let remedy = format!("see corten logs{}", directory.as_flag());
    let error = RunRecord::read(directory).and_then(|record| record.error);
    Vec::from_iter(error.map(|error| Problem::error("last exit", error, remedy)))
}

fn observe(directory: &Directory) -> Result<Status> {
    let service = Service::of(directory).map(|service| service.manager.file().to_owned());
    let mut status = Status { data_dir: directory.root.clone(), service, ..Status::default() };
    if directory.is_joining() {
        require_root("corten status")?;
        status.pid = pid_file::running(&directory.pid_file())?;
        status.state = if status.pid.is_some() { State::Joining } else { State::Stopped };
        status.problems =
            if status.pid.is_some() { Problems::of(directory).list() } else { last_exit(directory) };
    }
    let Some(settings) = directory.settings()? else { return Ok(status) };
    require_root("corten status")?;
    status.last_snapshot = last_snapshot(directory, &settings);
    status.pid = pid_file::running(&directory.pid_file())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let Some(pid) = status.pid else {
        status.traffic = Some(runtime.block_on(supervisor::served_traffic(directory)));
        status.problems = last_exit(directory);
        return Ok(Status { state: State::Stopped, ..status });
    };
    status.state = State::Running;
    status.resident_bytes = resident_bytes(pid);
    let record = RunRecord::read(directory).filter(|record| i32::try_from(record.pid) == Ok(pid));
    status.version = record.map(|record| record.version);
    status.is_on_trial = Trial::holds_formats(directory);
    status.server = (settings.role() != Role::Witness).then(|| settings.api_server_url());
    if let Some(joined) = &settings.server {
        status.server =
            Some(settings::data_dir::known_servers::KnownServers::load(directory, joined).current);
    }
    if settings.role() == Role::Server {
        status.kubeconfig = Some(settings.kubeconfig.clone().unwrap_or_else(|| directory.admin_conf()));
    }
    status.log = Some(match logs::location(directory, Some(pid)) {
        Log::File => directory.log_file().display().to_string(),
        Log::Journal(unit) => format!("journalctl -u {unit}"),
        Log::StandardError => "the process's standard error".to_owned(),
    });
    status.problems = Problems::of(directory).list_with(machine::check::host(directory, Some(&settings)));
    status.problems.splice(0..0, check::stalled_disk(pid));
    match runtime.block_on(survey::of_local_member(directory, MemberConfig::of(&settings).as_ref())) {
        Ok(servers) => status.servers = servers,
        Err(error) => status.problems.push(Problem::error(
            "servers",
            format!("{error:#}"),
            format!("see corten logs{}", directory.as_flag()),
        )),
    }
    status.problems.extend(survey::problem(&status.servers));
    if settings.role() == Role::Witness {
        return Ok(Status { ready: survey::spare_voters(&status.servers) >= 0, ..status });
    }
    let outcome = runtime.block_on(async {
        let result = tokio::time::timeout(REQUEST_TIMEOUT, ask(directory, &settings, &mut status)).await;
        result.with_context(|| format!("no response within {} s", REQUEST_TIMEOUT.as_secs()))?
    });
    match outcome {
        Ok(()) => {
            let has_own_node = !status.nodes.is_empty() || settings.is_agentless();
            status.ready = has_own_node && status.nodes.iter().all(|node| node.ready);
        }
        // The process has reported why.
        Err(_) if status.problems.iter().any(|problem| problem.subject == saved_state::SUBJECT) => {}
        Err(error) => {
            let remedy = format!("see corten logs{}", directory.as_flag());
            status.problems.insert(0, Problem::error("API server", format!("{error:#}"), remedy));
        }
    }
    Ok(status)
}

async fn ask(directory: &Directory, settings: &Settings, status: &mut Status) -> Result<()> {
    // A joined node may see only itself.
    let joined = settings.role() == Role::Worker;
    let own = |field: &str| match joined {
        true => ListParams::fields(format!("{field}={}", settings.node_name)),
        false => ListParams::default(),
    };
    let access = match joined {
        true => worker::access(directory, settings, &World::real())?,
        false => machine::admin_kubeconfig::access(directory)?,
    };
    let client = Client::new(std::sync::Arc::new(HttpTransport::new(access)?), "corten-status");
    let version: tree::Value = client.get_path("/version").await.context("requesting the version")?;
    status.kubernetes_version = version["gitVersion"].as_str().map(str::to_owned);
    let emulated = version["emulationMinor"].as_str().filter(|minor| version["minor"] != *minor);
    status.emulated_version = emulated.map(|minor| format!("1.{minor}"));
    if !joined {
        let health = client.raw(http::Request::get("/readyz/etcd").body(Default::default())?).await;
        let message = match health {
            Ok(response) => (!response.status().is_success()).then(|| response.status().to_string()),
            Err(error) => Some(error.to_string()),
        };
        let files = std::fs::read_dir(directory.store()).into_iter().flatten().flatten();
        let size = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        let size_bytes = settings.etcd.is_none().then_some(size);
        status.store = Some(StoreStatus { healthy: message.is_none(), message, size_bytes });
    }
    let nodes = client.list::<Node>("", &own("metadata.name")).await.context("listing nodes")?;
    status.nodes = nodes.items.iter().map(node_status).collect();
    status.problems.extend(node_link::address_conflicts::problems(directory, settings, &client).await?);
    if !joined {
        // It fails if the running server is older than this program, which the version's row says.
        let view = endpoint::send(&client, directory, Command::View).await.unwrap_or_default();
        status.comparison = MachineComparison::of(&view, &nodes.items);
    }
    let pods = client.list::<Pod>("", &own("spec.nodeName")).await.context("listing pods")?.items;
    let runs = |pod: &&Pod| pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
    status.pods = Some(PodCounts { running: pods.iter().filter(runs).count(), total: pods.len() });
    if !joined {
        let (record, problems) =
            backup_record::examine(&client, directory, World::real().clock.now()).await?;
        status.backups = Some(record);
        status.problems.extend(problems);
        status.problems.extend(cluster_backup::move_problems(&client, directory).await);
        status.problems.extend(addons::helm::problems(&client).await.context("listing HelmCharts")?);
    }
    Ok(())
}

fn last_snapshot(directory: &Directory, settings: &Settings) -> Option<Snapshot> {
    let folder = directory.snapshots(Some(settings));
    let names = snapshots::list(&folder).ok()?;
    let mark = snapshots::mark(settings);
    let (time, name) =
        names.iter().filter_map(|name| Some((snapshots::plan::taken(name, &mark)?, name))).max()?;
    Some(Snapshot { file: folder.join(name), time })
}

fn resident_bytes(pid: i32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().trim_end_matches(" kB").parse::<u64>().ok().map(|kib| kib << 10)
}

fn print(status: &Status, directory: &Directory) {
    let which = directory.as_flag();
    match status.state {
        State::Absent => println!("no cluster in {} (corten up creates one)", directory.root.display()),
        State::Joining => println!("waiting to join a cluster"),
        State::Stopped if status.service.is_some() => {
            println!("stopped; corten restart starts the service, and corten logs shows its log");
        }
        State::Stopped => println!("stopped; corten up{which} starts it"),
        State::Running => print_running(status, &which),
    }
    status.traffic.iter().for_each(|serving| print_traffic(*serving, &which));
    status.problems.iter().for_each(|problem| println!("{problem}"));
}

fn print_traffic(Serving { dns, ingress }: Serving, which: &str) {
    let served = match (dns, ingress) {
        (true, true) => "the DNS and the Ingress",
        (true, false) => "the DNS",
        (false, true) => "the Ingress",
        (false, false) => return println!("neither the DNS nor the Ingress is served"),
    };
    println!("the traffic process still serves {served}; corten down{which} stops it");
}

fn print_running(status: &Status, which: &str) {
    let row = |name: &str, value: Option<String>| {
        value.inspect(|value| println!("{name:<11} {value}")).map_or((), drop)
    };
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let mut version = format!("corten {}", status.version.as_deref().unwrap_or("of unknown version"));
    version.extend(status.kubernetes_version.iter().map(|kubernetes| format!(", Kubernetes {kubernetes}")));
    version.extend(status.emulated_version.iter().map(|emulated| format!(", emulating {emulated}")));
    if status.version.as_deref() != Some(env!("CARGO_PKG_VERSION")) && !status.is_on_trial {
        version.push_str(&format!("; corten restart{which} runs {}", env!("CARGO_PKG_VERSION")));
    }
    row("version", Some(version));
    row(
        "process",
        status.pid.map(|pid| format!("{pid}, {} MiB resident", status.resident_bytes.unwrap_or(0) >> 20)),
    );
    row("service", path(&status.service));
    row("API server", status.server.clone());
    row("kubeconfig", path(&status.kubeconfig));
    row("log", status.log.clone());
    if let Some(store) = &status.store {
        let health = store.message.as_ref().map_or("healthy".to_owned(), |why| format!("not healthy: {why}"));
        let size = store.size_bytes.map(|bytes| format!("{:.1} MB on disk", bytes as f64 / 1e6));
        row("store", Some(format!("{health}, {}", size.as_deref().unwrap_or("external etcd"))));
        let snapshot =
            status.last_snapshot.as_ref().map(|last| format!("{}, {}", last.time, last.file.display()));
        row("snapshot", snapshot.or(Some(format!("none yet; corten snapshot save{which} takes one"))));
    }
    row("backup", status.backups.as_ref().and_then(backup_record::summary));
    status.servers.iter().for_each(|server| row("server", Some(server.to_string())));
    machine_comparison::rows(&status.comparison, which)
        .into_iter()
        .for_each(|(name, text)| row(name, Some(text)));
    for node in &status.nodes {
        let state = if node.ready { "Ready".to_owned() } else { format!("not ready: {}", node.message) };
        row("node", Some(format!("{}: {state}", node.name)));
        node.pressures.iter().for_each(|pressure| row("", Some(pressure.clone())));
    }
    row("pods", status.pods.as_ref().map(|pods| format!("{} of {} running", pods.running, pods.total)));
}
