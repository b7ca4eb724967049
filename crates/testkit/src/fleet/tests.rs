//! Runs all phases at a tiny size, against a simulated cluster without nodes of its own.

use std::net::TcpListener;

use simulated_cluster::SimulatedCluster;

use super::*;

const NODES: usize = 4;

fn run_all_phases(nodes_per_connection: usize, spread: bool) {
    linux::disk::skip_syncs();
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens.csv");
    std::fs::write(&tokens, token_file(NODES)).unwrap();
    let config = simulated_cluster::Config {
        directory: directory.path().join("cluster"),
        nodes: Vec::new(),
        pod_cidr: "100.64.0.0/10".into(),
        service_cidr: "10.96.0.0/16".into(),
        api_server_args: vec![format!("token-auth-file={}", tokens.display())],
        controller_args: Vec::new(),
        scheduler_args: Vec::new(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let start = || SimulatedCluster::start(config.clone(), listener.try_clone().unwrap(), None).unwrap();
    let cluster = start();
    let fleet = Fleet::new(Config {
        servers: vec![listener.local_addr().unwrap()],
        ca: cluster.ca(),
        nodes: NODES,
        pods_per_node: 10,
        nodes_per_connection,
        spread,
        lease_interval: Duration::from_secs(1),
        phase_timeout: Duration::from_secs(100),
    })
    .unwrap();
    let run = |phase, units: Option<u64>| {
        let (result, report) = (fleet.run(phase), fleet.report());
        let context = format!("{phase:?}: {result} {report}");
        assert!(
            result["units"].as_u64().is_some_and(|found| units.is_none_or(|units| units == found)),
            "{context}"
        );
        assert_eq!(
            ["unreadyNodes", "evictedPods"].map(|key| report[key].as_u64()),
            [Some(0); 2],
            "{context}"
        );
        report
    };
    let running_pods = || {
        let progress = fleet.context.statistics.progress();
        progress.started_pods - progress.removed_pods
    };
    for (phase, units, latency) in [
        (Phase::Join, 4, "call"),
        (Phase::Deploy, 40, "call"),
        (Phase::Start, 100, "podStart"),
        (Phase::List, 3, "list"),
        (Phase::Roll, 30, "call"),
    ] {
        let report = run(phase, Some(units));
        assert!(report[latency]["count"].as_u64() > Some(0) && report["firstFailure"].is_null(), "{report}");
    }
    run(Phase::Idle, Some(4));
    run(Phase::Flood, None);
    cluster.stop();
    let _cluster = start();
    let report = run(Phase::Restart, Some(4));
    assert!(
        report["cutWatches"].as_u64() >= Some(8) && report["lease"]["count"].as_u64() >= Some(4),
        "{report}"
    );
    run(Phase::Delete, Some(40));
    assert_eq!(running_pods(), 101, "the latency pods and the restart's probe stay");
}

#[test]
fn nodes_with_their_own_connections_live_through_all_phases() {
    run_all_phases(1, false);
}

#[test]
fn nodes_that_share_connections_live_through_all_phases() {
    run_all_phases(3, true);
}
