//! Container log rotation, like upstream's container log manager.
//!
//! **Invariant.** No runtime call is made while all logs exist and are small. The pod workers know which
//! containers are running.

pub mod files;
pub mod plan;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tasks::Finished;

use crate::context::Context;
use crate::pod::runtime_state::{State, state};
use crate::pod::spec;
use crate::pods::Pods;

/// Runs until `shutdown`. The next kubelet finishes an interrupted rotation.
pub async fn run(context: Arc<Context>, pods: Pods) -> Finished {
    let policy = context.config.log_rotation;
    if policy.max_size.is_none() {
        return Finished;
    }
    loop {
        tokio::time::sleep(policy.interval).await;
        once(&context, &pods).await;
    }
}

async fn once(context: &Context, pods: &Pods) {
    // The log is a link to a file of Docker's, which rotates it by its own `log-opts` and cannot reopen it.
    if context.runtime.kind() == cri::RuntimeKind::Docker {
        return;
    }
    let mut plain = Vec::new();
    for id in due(context, pods) {
        match rotate(context, &id).await {
            Ok(files) => plain.extend(files),
            Err(error) => tracing::warn!(container = id, "rotating a log: {error}"),
        }
    }
    // Compression comes last, because it is slow and fails on a full disk.
    for file in plain {
        match files::compress(&file).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!("compressing {}: {error}", file.display());
            }
            _ => {}
        }
    }
}

/// `None` if there is no such file.
fn size(log: &Path) -> Option<u64> {
    std::fs::metadata(log).ok().map(|meta| meta.len())
}

/// The running containers whose logs are too large or missing.
fn due(context: &Context, pods: &Pods) -> Vec<String> {
    let mut ids = Vec::new();
    for handle in pods.list() {
        let (dir, status) = (context.log_dir(&handle.pod()), handle.status());
        for (one, id) in spec::running(&status) {
            let log = dir.join(&one.name).join(format!("{}.log", one.restart_count));
            if size(&log).is_none_or(|size| context.config.log_rotation.is_due(size)) {
                ids.push(id.to_owned());
            }
        }
    }
    ids
}

/// Rotates a container's log, and returns the files to compress.
async fn rotate(context: &Context, id: &str) -> Result<Vec<PathBuf>, String> {
    let (client, policy) = (&context.runtime.client, &context.config.log_rotation);
    let log = match client.container_status(id).await {
        Ok(status) if state(status.state) == State::Running => PathBuf::from(status.log_path),
        Err(error) if !error.is_not_found() => return Err(error.to_string()),
        _ => return Ok(Vec::new()),
    };
    let reopen = async { client.reopen_container_log(id).await.map_err(|error| error.to_string()) };
    let plan = match size(&log) {
        // The runtime is writing to a deleted file, which would grow forever.
        None => return reopen.await.map(|()| Vec::new()),
        Some(size) if policy.is_due(size) => {
            plan::plan(&files::older(&log), policy.max_files, context.clock.now())
        }
        Some(_) => None,
    };
    let Some(plan) = plan else { return Ok(Vec::new()) };
    files::rotate(&log, &plan, reopen).await?;
    Ok(plan.compress.iter().map(|ending| files::with_ending(&log, ending)).collect())
}
