//! CPU time per cached DNS query, beside CoreDNS.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::proxies::free_ports;
use super::{ROUNDS, kubectl, median, send};
use crate::bench::testbed::{Process, Testbed, cpu_seconds};
use crate::run::{command, output};

const NAMES: usize = 100;
const PASSES: usize = 2000;

/// Where the node's DNS listens.
pub fn address(bed: &Testbed) -> Result<SocketAddr> {
    let template = "-o=jsonpath={.endpoints[0].addresses[0]}:{.ports[0].port}";
    Ok(kubectl(bed, &["get", "-nkube-system", "endpointslice/kube-dns-ipv4", template])?.trim().parse()?)
}

/// Asks for each name in turn, without retries.
pub fn dnsperf(bed: &Testbed, server: SocketAddr, names: &[String]) -> Result<Command> {
    std::fs::write(bed.path("queries"), names.join(" A\n") + " A\n")?;
    let mut dnsperf = command("dnsperf", &["-s", &server.ip().to_string(), "-p", &server.port().to_string()]);
    dnsperf.arg("-d").arg(bed.path("queries"));
    Ok(dnsperf)
}

/// The queries in dnsperf's report, and how many of them have failed.
pub fn counts(report: &str) -> Result<(u64, u64)> {
    let after = |label: &str| report.split_once(label)?.1.split_whitespace().next()?.parse::<u64>().ok();
    let sent = after("Queries sent:").with_context(|| format!("dnsperf has reported:\n{report}"))?;
    // Those that were on their way when it was stopped.
    let sent = sent - after("Queries interrupted:").unwrap_or(0);
    Ok((sent, sent - after("NOERROR").unwrap_or(0)))
}

/// A Service's name, and what a pod's search path makes of other names.
pub fn train(bed: &Testbed) -> Result<()> {
    let unknown = (0..NAMES).map(|index| format!("host{index}.default.svc.cluster.local"));
    let names = Vec::from_iter(unknown.flat_map(|name| [name, "web.default.svc.cluster.local".to_owned()]));
    let report = output(dnsperf(bed, address(bed)?, &names)?.args(["-q32", "-n200"]))?;
    let (sent, failed) = counts(&report)?;
    ensure!(failed < sent, "all DNS queries have failed:\n{report}");
    Ok(())
}

/// CoreDNS has the names in a file, behind its cache. Corten forwards them to it.
pub fn compare(bed: &Testbed, coredns: &Path) -> Result<()> {
    let ([port], own) = (free_ports()?, address(bed)?);
    let other = SocketAddr::new(own.ip(), port);
    let names = Vec::from_iter((0..NAMES).map(|index| format!("host{index}.bench.test")));
    std::fs::write(
        bed.path("hosts"),
        String::from_iter(names.iter().map(|name| format!("192.0.2.1 {name}\n"))),
    )?;
    let plugins = format!("bind {}\ncache 30\nhosts {}", own.ip(), bed.path("hosts").display());
    std::fs::write(bed.path("Corefile"), format!(".:{port} {{\n{plugins}\n}}\n"))?;
    let mut start = Command::new(coredns);
    start.arg("-conf").arg(bed.path("Corefile")).stdout(Stdio::null());
    let coredns = Process::new(start.spawn().context("starting CoreDNS")?);
    let custom = json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": "kube-system", "name": "coredns-custom"},
        "data": {"bench.server": format!("bench.test:53 {{\nforward . {other}\n}}\n")}});
    send(bed, "create", [custom])?;
    std::thread::sleep(Duration::from_secs(2));
    let (servers, mut results) =
        ([(bed.traffic_pid()?, own), (coredns.id(), other)], [Vec::new(), Vec::new()]);
    for _ in 0..ROUNDS {
        for ((pid, server), results) in servers.into_iter().zip(&mut results) {
            let before = cpu_seconds(pid)?;
            let report = output(dnsperf(bed, server, &names)?.args(["-q32", "-n", &PASSES.to_string()]))?;
            let (sent, failed) = counts(&report)?;
            ensure!(failed == 0, "queries to {server} have failed:\n{report}");
            results.push((cpu_seconds(pid)? - before) * 1e6 / sent as f64);
        }
    }
    let [own, other] = results.map(median);
    println!("CPU time per cached DNS query: Corten {own:.1} µs, CoreDNS {other:.1} µs");
    Ok(())
}
