//! Measures a server's startup time, up to the first 200 on `/readyz`.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tokio::process::Command;
use tree::{Value, json};

use crate::connection::Target;
use crate::usage::{micros, quantile};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Starts the program `repeat` times. Each time it waits for readiness, sends SIGTERM, and waits for the
/// exit.
pub async fn run(target: &Target, program: &[String], repeat: usize) -> Result<Value> {
    let [name, args @ ..] = program else { bail!("no program was named") };
    let mut taken = Vec::new();
    for _ in 0..repeat {
        let begin = Instant::now();
        let mut server = Command::new(name)
            .args(args)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {name}"))?;
        tokio::time::timeout(TIMEOUT, ready(target)).await.context("the server did not become ready")?;
        taken.push(micros(begin.elapsed()));
        let pid = server.id().context("the server exited unexpectedly")?;
        Command::new("kill").arg(pid.to_string()).status().await.context("sending SIGTERM to the server")?;
        tokio::time::timeout(TIMEOUT, server.wait()).await.context("the server did not exit")??;
    }
    taken.sort_unstable();
    Ok(json!({
        "starts": repeat,
        "medianMillis": f64::from(quantile(&taken, 0.5)) / 1e3,
        "slowestMillis": f64::from(quantile(&taken, 1.0)) / 1e3,
    }))
}

/// Waits until `/readyz` returns 200.
pub async fn ready(target: &Target) {
    loop {
        if let Ok(mut connection) = target.connect().await {
            // The port may be open before the server is ready.
            for _ in 0..1000 {
                if connection.is_ready().await {
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
