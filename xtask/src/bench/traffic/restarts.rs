//! Counts the requests and DNS queries that fail during restarts and upgrades.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result};

use super::dns;
use crate::bench::testbed::Testbed;
use crate::run::{command, output};

const RESTARTS: usize = 20;
const CLIENTS: usize = 8;

/// Returns whether the connection may be used again.
fn get(connection: &mut BufReader<TcpStream>) -> Option<bool> {
    connection.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: any.test\r\n\r\n").ok()?;
    let head = Vec::from_iter(connection.lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    head.first().filter(|line| line.contains(" 200 "))?;
    connection.read_exact(&mut [0; 1024]).ok()?;
    Some(!head.iter().any(|line| line == "connection: close"))
}

/// Sends requests without retries, and returns how many, and how many have failed.
fn client(port: u16, keeps_alive: bool, is_over: &AtomicBool) -> (u64, u64) {
    let connect = || {
        let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(5))).ok().map(|()| BufReader::new(stream))
    };
    let (mut kept, mut sent, mut failed) = (None, 0, 0);
    while !is_over.load(Relaxed) {
        kept = kept.or_else(connect);
        let result = kept.as_mut().and_then(get);
        kept = kept.filter(|_| keeps_alive && result == Some(true));
        (sent, failed) = (sent + 1, failed + u64::from(result.is_none()));
        std::thread::sleep(Duration::from_millis(2));
    }
    (sent, failed)
}

/// Half of the clients keep their connections. Every other restart is with a new copy of the program.
pub fn measure(bed: &Testbed, http_port: u16) -> Result<()> {
    let mut queries =
        dns::dnsperf(bed, dns::address(bed)?, &["kubernetes.default.svc.cluster.local".to_owned()])?;
    let queries =
        queries.args(["-Q2000", "-l3600"]).stdout(Stdio::piped()).spawn().context("starting dnsperf")?;
    let is_over = &AtomicBool::new(false);
    let (restarted, requests) = std::thread::scope(|scope| {
        let start = |index| scope.spawn(move || client(http_port, index % 2 == 0, is_over));
        let clients = Vec::from_iter((0..CLIENTS).map(start));
        let restarted = (0..RESTARTS).try_for_each(|round| {
            bed.restart(round % 2 == 1)?;
            std::thread::sleep(Duration::from_secs(1));
            anyhow::Ok(())
        });
        is_over.store(true, Relaxed);
        let counts = clients.into_iter().filter_map(|client| client.join().ok());
        (restarted, counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1)))
    });
    output(&mut command("kill", &["-INT", &queries.id().to_string()]))?;
    let report = String::from_utf8_lossy(&queries.wait_with_output()?.stdout).into_owned();
    restarted?;
    let ((sent, failed), (asked, lost)) = (requests, dns::counts(&report)?);
    println!(
        "{RESTARTS} restarts and upgrades: {failed} of {sent} requests and {lost} of {asked} DNS queries failed"
    );
    Ok(())
}
