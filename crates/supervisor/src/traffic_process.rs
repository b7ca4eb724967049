//! Starts and stops `corten traffic`, which serves the DNS and the Ingress.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use anyhow::{Context, Result};
use ingress::data_plane::AccessLog;
use machine::service::units::machine_is_stopping;
use process::logging::{LogQueue, MAX_FILE_SIZE, RotatingLog};
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;
use traffic::{Config, Serving, Traffic};

/// The hidden command that runs the process.
pub const COMMAND: &str = "traffic";
const SUBJECT: &str = "DNS and Ingress";
const SAVING_SUBJECT: &str = "saving traffic.json";

fn run_directory(directory: &Directory) -> PathBuf {
    format!("/run/corten-traffic-{}", directory.id()).into()
}

pub async fn start(directory: &Directory, tasks: &Tasks) -> Traffic {
    let (problems, tasks) = (Problems::of(directory), tasks.named("traffic"));
    let remedy = format!("Corten keeps starting it; `corten logs{}` has its errors", directory.as_flag());
    let of_saving = problems.clone();
    let config = Config {
        program: process::environment::own_program(),
        arguments: vec![COMMAND.into()],
        run_directory: run_directory(directory),
        data_directory: directory.root.clone(),
        saved: directory.traffic_configuration(),
        access_log: access_log(directory),
        report_saving: Box::new(move |reason| match reason {
            Some(reason) => {
                let message = format!(
                    "after a boot without a server, older names and routes would be served: {reason}"
                );
                of_saving.report(&Problem::warning(
                    SAVING_SUBJECT,
                    message,
                    "free space in the data directory",
                ));
            }
            None => of_saving.clear(SAVING_SUBJECT),
        }),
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
    Traffic::start(config, &tasks).await
}

/// What is served while the cluster's process is stopped.
pub async fn serving(directory: &Directory) -> Serving {
    traffic::serving(&run_directory(directory)).await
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

/// Its thread and its file start with the first line.
fn access_log(directory: &Directory) -> AccessLog {
    let path = directory.logs().join("ingress.log");
    let queue = LazyLock::new(move || {
        let report = |_| {
            tracing::warn!("lines of the Ingress's access log were dropped, because the disk is too slow")
        };
        LogQueue::start(LazyLog { path, file: None }, report)
    });
    Arc::new(move |lines| queue.iter().for_each(|queue| queue.push(lines.as_bytes())))
}

/// It is opened on the queue's thread, since that can wait for the disk too.
struct LazyLog {
    path: PathBuf,
    file: Option<RotatingLog>,
}

impl Write for LazyLog {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let file = self.file.take().map_or_else(|| RotatingLog::open(&self.path, MAX_FILE_SIZE), Ok)?;
        self.file.insert(file).write(lines)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
