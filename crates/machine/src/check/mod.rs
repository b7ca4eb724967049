//! Checks the host before a start and the cluster after it, for `corten check`, `up` and `status`.
//!
//! Each file covers one topic, with one function that observes and a pure one that turns the observation into
//! [`Finding`]s. No check changes the host or sends a packet off it. Checks that need root are skipped
//! without it.

mod clock;
mod disk;
mod firewall;
mod kernel;
mod live_cluster;
mod name_servers;
mod network;
mod pod_network;
mod programs;
mod selinux;
mod stall;

use api::core::v1::{Node, NodeCondition};
use ordered::StableSort;
use settings::data_dir::pid_file;
use settings::problems::{Problem, Problems, Severity};
use settings::{Directory, Settings};

use crate::ip::routing;
use crate::{cgroups, container_runtime};

pub use stall::stalled_disk;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    Ok { subject: String, message: String },
    Skipped { subject: String, reason: String },
    Problem(Problem),
}

impl Finding {
    fn ok(subject: &str, message: impl Into<String>) -> Finding {
        Finding::Ok { subject: subject.into(), message: message.into() }
    }

    fn skipped(subject: &str, reason: impl Into<String>) -> Finding {
        Finding::Skipped { subject: subject.into(), reason: reason.into() }
    }

    fn error(subject: &str, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding::Problem(Problem::error(subject, message, remedy))
    }

    fn warning(subject: &str, message: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding::Problem(Problem::warning(subject, message, remedy))
    }

    /// Marks an error as one that lets no pod start.
    fn blocking_if(self, blocks_pods: bool) -> Finding {
        match self {
            Finding::Problem(problem) if problem.severity == Severity::Error => {
                Finding::Problem(Problem { blocks_pods, ..problem })
            }
            other => other,
        }
    }

    /// The problems as findings, or one OK finding if there are none.
    fn problems_or_ok(problems: Vec<Problem>, subject: &str, message: &str) -> Vec<Finding> {
        match problems.is_empty() {
            true => vec![Finding::ok(subject, message)],
            false => problems.into_iter().map(Finding::Problem).collect(),
        }
    }

    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Finding::Problem(problem) => Some(problem),
            _ => None,
        }
    }

    pub fn is_error(&self) -> bool {
        self.problem().is_some_and(|problem| problem.severity == Severity::Error)
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Finding::Ok { subject, message } => write!(f, "ok: {subject}: {message}"),
            Finding::Skipped { subject, reason } => write!(f, "skipped: {subject}: {reason}"),
            Finding::Problem(problem) => problem.fmt(f),
        }
    }
}

const NEEDS_ROOT: &str = "needs root";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterState {
    /// Or not created yet.
    Stopped,
    Running,
    /// Only root can find out.
    Unknown,
}

/// The host and cluster to check.
#[derive(Clone, Copy)]
struct Target<'a> {
    directory: &'a Directory,
    /// `None` before the first start.
    settings: Option<&'a Settings>,
    state: ClusterState,
    /// Skip checks that would slow a start, or that normally fail during boot.
    is_quick: bool,
}

impl<'a> Target<'a> {
    fn new(directory: &'a Directory, settings: Option<&'a Settings>, is_quick: bool) -> Target<'a> {
        let state = match pid_file::running(&directory.pid_file()) {
            Ok(Some(_)) => ClusterState::Running,
            // A directory that the caller may not read looks empty.
            Ok(None) if directory.pid_file().try_exists().is_ok() => ClusterState::Stopped,
            _ => ClusterState::Unknown,
        };
        Target { directory, settings, state, is_quick }
    }
}

/// The host's problems, errors first. It blocks, and may be called while the cluster starts.
///
/// The firewall is not checked: a running cluster reports on it through [`Problems`].
pub fn host(directory: &Directory, settings: Option<&Settings>) -> Vec<Problem> {
    let findings = block_on(|| examine_host(Target::new(directory, settings, true)));
    let mut problems = Vec::from_iter(findings.iter().filter_map(Finding::problem).cloned());
    problems.stable_sort();
    problems
}

/// Every check of the host and of its cluster.
pub fn everything(directory: &Directory, settings: Option<&Settings>) -> Vec<Finding> {
    let target = Target::new(directory, settings, false);
    block_on(|| async move {
        // The host last: it blocks on files while the others wait for programs and sockets.
        let (firewall, cluster, host) =
            tokio::join!(firewall::examine(target), live_cluster::examine(target), examine_host(target));
        let mut findings = [host, firewall, cluster].concat();
        if target.state == ClusterState::Running {
            // Fresh findings supersede what the cluster has reported.
            let mut reported = Problems::of(directory).list();
            let has_any = !reported.is_empty();
            reported.retain(|old| {
                !findings.iter().filter_map(Finding::problem).any(|new| new.subject == old.subject)
            });
            if !has_any || !reported.is_empty() {
                findings.extend(Finding::problems_or_ok(reported, "cluster", "reports no problem"));
            }
        }
        findings
    })
}

/// Below the default eviction thresholds a node admits no pod, but those that run already go on.
fn disk_of_node(target: Target<'_>) -> Vec<Finding> {
    let blocks_pods = || {
        target.settings.is_some_and(|settings| {
            let may_set_thresholds = |arg: &String| {
                ["eviction-hard", "config"].iter().any(|it| arg.trim_start_matches('-').starts_with(it))
            };
            settings.eviction.is_empty()
                && !settings.node.kubelet_arg.iter().any(may_set_thresholds)
                && !cgroups::has_processes(settings)
        })
    };
    let mark =
        |finding: Finding| if finding.is_error() { finding.blocking_if(blocks_pods()) } else { finding };
    disk::examine(target.directory).into_iter().map(mark).collect()
}

async fn examine_host(target: Target<'_>) -> Vec<Finding> {
    let lost_ip = target.settings.and_then(|settings| crate::node_address::loss(target.directory, settings));
    let lost_ip = Vec::from_iter(lost_ip.map(Finding::Problem));
    if target.settings.is_some_and(|settings| !settings.runs_pods()) {
        return [lost_ip, disk::examine(target.directory), vec![clock::examine(target).await]].concat();
    }
    let files = async {
        // A test cluster gives its nodes their network and name servers, and they may have no uplink.
        let (network, name_servers) = match crate::test_node::is_test_node() {
            true => (Vec::new(), Vec::new()),
            false => {
                (network::examine(target, &routing::table()), vec![name_servers::examine(target.settings)])
            }
        };
        [
            kernel::examine(target.settings.map(Settings::pod_network)),
            Finding::problems_or_ok(cgroups::problems(), "cgroups", "all controllers are available"),
            selinux::examine(target.settings),
            disk_of_node(target),
            network,
            pod_network::examine(target).await,
            name_servers,
        ]
        .concat()
    };
    let (programs, clock, files) = tokio::join!(programs::examine(target), clock::examine(target), files);
    // A start finds and reports these itself.
    let runtime = (!target.is_quick).then(|| {
        if !nix::unistd::geteuid().is_root() {
            return vec![Finding::skipped("container runtime", NEEDS_ROOT)];
        }
        let problems = container_runtime::problems(target.directory, target.settings);
        Finding::problems_or_ok(problems, "container runtime", "its configuration is usable")
    });
    [programs, lost_ip, files, runtime.unwrap_or_default(), vec![clock]].concat()
}

/// Runs on a separate thread, because the caller's may belong to a tokio runtime.
fn block_on<F: Future<Output = Vec<Finding>>>(work: impl FnOnce() -> F + Send) -> Vec<Finding> {
    let run = || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(work()),
        Err(error) => {
            vec![Finding::error("check", format!("cannot run: {error}"), "raise the limit of open files")]
        }
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Asserts the start of each finding's text, which is enough to tell them apart.
#[cfg(test)]
#[track_caller]
fn assert_findings(findings: &[Finding], expect: &[&str]) {
    let texts = Vec::from_iter(findings.iter().map(Finding::to_string));
    let is_expected =
        texts.len() == expect.len() && texts.iter().zip(expect).all(|(text, start)| text.starts_with(start));
    assert!(is_expected, "{texts:#?} instead of {expect:#?}");
}

/// The conditions that keep a Ready node from accepting pods: `DiskPressure (kubelet has disk pressure)`.
pub fn pressures(node: &Node) -> Vec<String> {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let pressing = conditions.filter(|c| c.type_.ends_with("Pressure") && c.status == "True");
    let text = |c: &NodeCondition| format!("{} ({})", c.type_, c.message.as_deref().unwrap_or_default());
    pressing.map(|c| format!("{}: it takes no new pods", text(c))).collect()
}
