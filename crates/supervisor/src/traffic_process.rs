//! Starts and stops `corten traffic`, which serves the DNS and the Ingress.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use components::logging::{MAX_FILE_SIZE, RotatingLog};
use ingress::data_plane::AccessLog;
use machine::Directory;
use machine::problems::{Problem, Problems};
use machine::service::units::machine_is_stopping;
use tasks::Tasks;
use tokio::sync::mpsc;
use traffic::{Config, Traffic};

/// The hidden command that runs the process.
pub const COMMAND: &str = "traffic";
const SUBJECT: &str = "DNS and Ingress";
/// The batches of the access log that may wait for the disk.
const ACCESS_LOG_BACKLOG: usize = 64;

fn run_directory(directory: &Directory) -> PathBuf {
    format!("/run/corten-traffic-{}", directory.id()).into()
}

pub async fn start(directory: &Directory, tasks: &Tasks) -> Traffic {
    let (problems, tasks) = (Problems::of(directory), tasks.named("traffic"));
    let remedy = format!("Corten keeps starting it; `corten logs{}` has its errors", directory.as_flag());
    let config = Config {
        program: components::environment::own_program(),
        arguments: vec![COMMAND.into()],
        run_directory: run_directory(directory),
        data_directory: directory.root.clone(),
        saved: directory.traffic_configuration(),
        access_log: access_log(directory, &tasks),
        report: Box::new(move |reason| match reason {
            Some(reason) => {
                problems.report(&Problem::error(
                    SUBJECT,
                    format!("their process keeps failing: {reason}"),
                    &remedy,
                ));
            }
            None => problems.clear(SUBJECT),
        }),
    };
    // A joined node of Corten 0.2 kept its DNS records there.
    let _ = std::fs::remove_file(directory.root.join("dns.json"));
    Traffic::start(config, &tasks).await
}

/// Also deletes the saved configuration, unless the machine is shutting down.
pub async fn stop(directory: &Directory) -> Result<()> {
    if machine_is_stopping() {
        return stop_until_boot(directory).await;
    }
    let stopped = traffic::stop(&run_directory(directory), Some(&directory.traffic_configuration())).await;
    stopped.context("stopping the DNS and the Ingress")
}

pub async fn stop_until_boot(directory: &Directory) -> Result<()> {
    traffic::stop(&run_directory(directory), None).await.context("stopping the DNS and the Ingress")
}

/// The file is opened with its first line. Lines are dropped while the disk is full or stalled.
fn access_log(directory: &Directory, tasks: &Tasks) -> AccessLog {
    let (sender, mut batches) = mpsc::channel::<String>(ACCESS_LOG_BACKLOG);
    let path = directory.logs().join("ingress.log");
    tasks.job("access-log", async move {
        let mut file = None;
        while let Some(lines) = batches.recv().await {
            let path = path.clone();
            let write = move || {
                let mut file = file.map_or_else(|| RotatingLog::open(&path, MAX_FILE_SIZE), Ok)?;
                file.write_all(lines.as_bytes()).map(|()| file)
            };
            let result = linux::run_blocking(write).await;
            file = result.inspect_err(|error| tracing::debug!(%error, "writing the access log")).ok();
        }
    });
    Arc::new(move |lines| _ = sender.try_send(lines.to_owned()))
}
