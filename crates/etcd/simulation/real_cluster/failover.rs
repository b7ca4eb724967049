//! Measures how long writes are unavailable after the leader is killed.

use std::time::{Duration, Instant};

use etcd::client::{Client, within};
use etcd::proto::etcdserverpb::PutRequest;

use super::faults::{leader, members};
use super::testbed::{Result, Testbed};

/// A put is retried after this timeout.
const PUT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long all members must be healthy before the next kill.
const HEALTHY_PERIOD: Duration = Duration::from_secs(2);

/// Kills the leader `count` times, while one client sends sequential puts to any member that responds.
pub async fn fail_over(mut bed: Testbed, count: u64) -> Result<String> {
    let began = Instant::now();
    let client = Client::new(bed.client(1..=bed.machines.len() as u8))?;
    let mut times = Vec::new();
    bed.step(Duration::ZERO)?;
    for _ in 0..count {
        let rest = Instant::now();
        let mut well = false;
        while !well || rest.elapsed() < HEALTHY_PERIOD {
            tokio::time::sleep(Duration::from_millis(100)).await;
            bed.step(began.elapsed())?;
            well = is_well(&bed).await;
        }
        put(&client).await;
        let Some(number) = leader(&bed).await else { continue };
        let killed = Instant::now();
        bed.machine(number).kill(began.elapsed() + PUT_TIMEOUT)?;
        while !put(&client).await {}
        times.push(killed.elapsed().as_millis());
        println!("m{number} was killed: no write for {} ms", killed.elapsed().as_millis());
        bed.machine(number).heal()?;
    }
    times.sort_unstable();
    let [median, most] = [times.len() / 2, times.len() - 1].map(|at| times.get(at).copied().unwrap_or(0));
    Ok(format!("{} times: {median} ms without a write in the median, {most} at most", times.len()))
}

async fn put(client: &Client) -> bool {
    let request = PutRequest { key: "/k/a".into(), value: "1".into(), ..PutRequest::default() };
    within(PUT_TIMEOUT, client.kv().put(request)).await.is_ok()
}

/// Whether every member responds, which requires a leader.
async fn is_well(bed: &Testbed) -> bool {
    for machine in &bed.machines {
        let Ok(client) = Client::new(bed.client([machine.number])) else { return false };
        if !put(&client).await {
            return false;
        }
    }
    members(bed).await.is_ok()
}
