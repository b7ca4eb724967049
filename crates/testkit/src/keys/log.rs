//! Measures the write throughput of Corten's store without a server.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, Result};
use etcd::disk::RealDisk;
use etcd::{Put, Store};
use tokio::task::JoinSet;
use tree::{Value, json};

use super::put;

/// `writers` put `operations` keys into a store in an empty directory. Each waits until its previous put is
/// durable.
pub async fn run(directory: &Path, writers: usize, operations: usize) -> Result<Value> {
    let disk = Arc::new(RealDisk::new(directory));
    let (store, writer) = Store::open(etcd::Config::default(), disk).context("opening the store")?;
    let clock = Instant::now();
    let thread = std::thread::spawn(move || writer.run(move || clock.elapsed()));
    let next = Arc::new(AtomicUsize::new(0));
    let begin = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..writers.max(1) {
        let (store, next) = (store.clone(), Arc::clone(&next));
        tasks.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= operations {
                    return Ok::<_, etcd::Error>(());
                }
                let request = put(number % 10_000, number);
                store.put(Put::new(request.key, request.value)).await?;
            }
        });
    }
    while let Some(writer) = tasks.join_next().await {
        writer.context("a writer")??;
    }
    let elapsed = begin.elapsed();
    store.stop();
    thread.join().map_err(|_| anyhow::anyhow!("the store's thread has panicked"))?;
    Ok(json!({"writers": writers, "perSecond": operations as f64 / elapsed.as_secs_f64()}))
}
