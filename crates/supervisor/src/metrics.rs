//! Adds to the kubelet's `/metrics` what has no port of its own under `up`: the node's problems and disk, and on a
//! server the members of the store, the snapshot schedule and the scheduler. All is read during the scrape.

use std::path::Path;
use std::sync::Arc;

use exposition::Samples;
use kubelet::MetricsSources;
use machine::certificates::EXPIRATION_METRIC;
use machine::configs::membership::MemberConfig;
use machine::snapshots::{self, Snapshots};
use process::world::World;
use replication::survey::{self, Server};
use settings::problems::{Problem, Problems, Severity};
use settings::{Directory, Settings};

use crate::component_metrics::ControlPlaneMetrics;

/// Adds the metrics that every node has.
pub fn add_node(sources: &MetricsSources, directory: &Directory) {
    let (problems, root, pki) = (Problems::of(directory), directory.root.clone(), directory.pki());
    add_blocking(sources, move |text| {
        write_problems(text, &problems.list());
        write_disk(text, &root);
        write_certificates(text, &pki);
        exposition::process::write(text);
    });
}

/// Adds those of a server.
pub fn add_server(
    sources: &MetricsSources,
    directory: &Directory,
    settings: &Settings,
    control_plane: &Arc<ControlPlaneMetrics>,
    snapshots: Option<Snapshots>,
    world: &World,
) {
    let control_plane = control_plane.clone();
    sources.add(move || Box::pin(std::future::ready(control_plane.of_scheduler_for_kubelet())));
    if let Some(Snapshots { schedule, directory, mark, .. }) = snapshots {
        let (clock, started) = (world.clock.clone(), world.clock.now());
        add_blocking(sources, move |text| {
            let (names, zone) = (snapshots::list(&directory).unwrap_or_default(), linux::time::time_zone());
            if let Some(due) = snapshots::plan::due(&schedule, &names, &mark, started, clock.now(), &zone) {
                let help = "When the next scheduled snapshot is due; in the past while snapshots fail.";
                Samples::gauge(text, "corten_snapshot_due_timestamp_seconds", help)
                    .sample(&[], due.as_second());
            }
        });
    }
    // An external etcd has metrics of its own.
    if settings.etcd.is_none() {
        let own = Arc::new((directory.clone(), settings.node_name.clone(), MemberConfig::of(settings)));
        sources.add(move || {
            let own = own.clone();
            Box::pin(async move { render_members(&members(&own.0, &own.1, own.2.as_ref()).await) })
        });
    }
}

/// Adds a source that reads files.
fn add_blocking(sources: &MetricsSources, write: impl Fn(&mut String) + Send + Sync + 'static) {
    let write = Arc::new(write);
    sources.add(move || {
        let write = write.clone();
        let render = move || {
            let mut text = String::new();
            write(&mut text);
            text
        };
        Box::pin(async move { tokio::task::spawn_blocking(render).await.unwrap_or_default() })
    });
}

fn write_certificates(text: &mut String, pki: &Path) {
    // A file may hold the same CA twice, and a series must not appear twice.
    let mut ends = std::collections::BTreeMap::new();
    for file in pki::inventory::files(pki).unwrap_or_default() {
        for it in file.read().unwrap_or_default() {
            ends.entry((file.name.clone(), it.subject, it.issuer)).or_insert(it.info.not_after);
        }
    }
    let mut family =
        Samples::gauge(text, EXPIRATION_METRIC, "When each CA and certificate of this machine expires.");
    for ((name, subject, issuer), end) in &ends {
        family.sample(&[("name", name), ("subject", subject), ("issuer", issuer)], end);
    }
}

fn write_problems(text: &mut String, problems: &[Problem]) {
    let mut family =
        Samples::gauge(text, "corten_problem", "1 for each problem that this node has reported.");
    for problem in problems {
        let severity = match problem.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        family.sample(&[("severity", severity), ("subject", &problem.subject)], 1);
    }
}

fn write_disk(text: &mut String, root: &Path) {
    let Ok(disk) = linux::mount::usage(root) else { return };
    for (name, help, value) in [
        ("corten_disk_capacity_bytes", "Size of the data directory's file system.", disk.capacity),
        ("corten_disk_available_bytes", "Free space on the data directory's file system.", disk.available),
    ] {
        Samples::gauge(text, name, help).sample(&[], value);
    }
}

/// The members of the store. A single server is its own leader.
async fn members(directory: &Directory, node_name: &str, member: Option<&MemberConfig>) -> Vec<Server> {
    if member.is_none() {
        let (name, peer_url) = (node_name.to_owned(), String::new());
        return vec![Server {
            id: 0,
            name,
            peer_url,
            voter: true,
            leader: true,
            witness: false,
            lag: Some(0),
            disk_fault: None,
        }];
    }
    let found = survey::of_local_member(directory, member).await;
    found.inspect_err(|error| tracing::warn!("reading the store's metrics: {error:#}")).unwrap_or_default()
}

fn render_members(members: &[Server]) -> String {
    let mut text = String::new();
    let mut gauge = |name, help, value: fn(&Server) -> Option<u64>| {
        let mut family = Samples::gauge(&mut text, name, help);
        for member in members {
            value(member).into_iter().for_each(|value| family.sample(&[("member", &member.name)], value));
        }
    };
    gauge("corten_store_member_up", "1 if the server or witness responds to this server.", |member| {
        Some(member.lag.is_some().into())
    });
    gauge("corten_store_member_leader", "1 if the member is the leader.", |member| {
        Some(member.leader.into())
    });
    gauge("corten_store_member_voter", "1 if the member votes.", |member| Some(member.voter.into()));
    gauge("corten_store_member_lag_entries", "Log entries that the member is behind.", |member| member.lag);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_is_down_has_no_lag() {
        let voter = |id, lag| survey::Server {
            id,
            name: format!("s{id}"),
            peer_url: String::new(),
            voter: true,
            leader: id == 1,
            witness: false,
            lag,
            disk_fault: None,
        };
        let text = render_members(&[voter(1, Some(0)), voter(2, None)]);
        let values = |name: &str| {
            let samples =
                text.lines().filter(|line| line.starts_with(&format!("corten_store_member_{name}{{")));
            samples.map(|line| line.rsplit(' ').next().unwrap()).collect::<Vec<_>>().join(" ")
        };
        for (name, expected) in [("up", "1 0"), ("voter", "1 1"), ("lag_entries", "0")] {
            assert_eq!(values(name), expected, "{name}");
        }
    }
}
