//! A container, from its creation to its removal.

mod copy;
mod create;
pub mod exec;
mod volumes;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cri::log_files::LIMITS_ANNOTATION;
use cri::v1::{self, ContainerEventType, ContainerState};
use linux::run_blocking;

use crate::error::{Error, Result};
use crate::monitor::protocol::{ContainerOptions, LogLimits, Request};
use crate::node::{Node, Reservation};
use crate::records::{self, ContainerRecord};
use crate::sandbox::Sandbox;
use crate::spec::cgroup::{self, CgroupName};
use crate::task::{Task, TaskState};
use crate::{files, lock, stats};

pub use create::create;

pub struct Container {
    pub sandbox: Arc<Sandbox>,
    pub task: Arc<Task>,
    record: Mutex<Arc<ContainerRecord>>,
    name: Mutex<Option<Reservation>>,
    /// Held while the container is changed. True once its bundle and its mounts are gone.
    is_released: tokio::sync::Mutex<bool>,
    pub cpu_sample: stats::CpuSample,
    pub disk_sample: stats::DiskSample,
}

fn unique_name(sandbox: &Sandbox, metadata: Option<&v1::ContainerMetadata>) -> String {
    let v1::ContainerMetadata { name, attempt } = metadata.cloned().unwrap_or_default();
    format!("{name}_{attempt}_{}", sandbox.id)
}

fn new_task(node: &Node, sandbox: &Sandbox, id: &str) -> Task {
    Task {
        id: id.to_owned(),
        oci: sandbox.pause.oci.clone(),
        bundle: node.layout.bundle(id),
        record_dir: node.layout.container_record(id),
        cgroup: CgroupName::new(sandbox.cgroup_parent(), id, sandbox.record.systemd_cgroup),
        state: Default::default(),
    }
}

/// The keys in the image store: the container's ID for its root, and `ID-N` for its image volumes.
fn rootfs_keys(node: &Node, id: &str) -> Vec<String> {
    node.images.rootfs_keys().into_iter().filter(|key| key.starts_with(id)).collect()
}

async fn remove_bundle(task: &Task) -> Result<()> {
    let bundle = task.bundle.clone();
    run_blocking(move || files::remove_with_mounts(&bundle)).await
}

async fn remove_storage(node: &Node, task: &Task) -> Result<()> {
    for key in rootfs_keys(node, &task.id) {
        node.images.remove_rootfs(&key).await?;
    }
    let dir = task.record_dir.clone();
    // The record first: without its `exit`, it would look like a container that has not run.
    run_blocking(move || {
        let _ = std::fs::remove_file(dir.join("record"));
        files::remove_tree(&dir)
    })
    .await
}

fn state_of(task: &TaskState) -> ContainerState {
    match task {
        TaskState { exit: Some(_), .. } => ContainerState::ContainerExited,
        TaskState { start: Some(_), .. } => ContainerState::ContainerRunning,
        _ => ContainerState::ContainerCreated,
    }
}

impl Container {
    pub fn new(
        node: &Node,
        sandbox: &Arc<Sandbox>,
        record: ContainerRecord,
        name: Option<Reservation>,
    ) -> Container {
        let name = name.or_else(|| node.reserve(unique_name(sandbox, record.status.metadata.as_ref())).ok());
        Container {
            sandbox: sandbox.clone(),
            task: Arc::new(new_task(node, sandbox, &record.status.id)),
            record: Mutex::new(Arc::new(record)),
            name: Mutex::new(name),
            is_released: Default::default(),
            cpu_sample: Default::default(),
            disk_sample: Default::default(),
        }
    }

    pub fn record(&self) -> Arc<ContainerRecord> {
        lock(&self.record).clone()
    }

    pub async fn start(&self, node: &Node) -> Result<()> {
        let _sandbox = self.sandbox.operation.read().await;
        let is_released = self.is_released.lock().await;
        let state = self.task.state();
        if *is_released || state.is_launched || state.exit.is_some() {
            return Err(Error::wrong_state(format!(
                "the container {} is not in the state \"created\"",
                self.task.id
            )));
        }
        self.sandbox.check_ready()?;
        let record = self.record();
        let options = ContainerOptions {
            log: Some(&record.status.log_path).filter(|path| !path.is_empty()).map(PathBuf::from),
            log_limits: record
                .status
                .annotations
                .get(LIMITS_ANNOTATION)
                .and_then(|text| LogLimits::parse(text)),
            stdin_once: record.stdin_once,
            shares_pids: record.shares_pids,
            ..Default::default()
        };
        self.task.start(node, record.tty, record.stdin, options).await
    }

    pub async fn stop(&self, node: &Node, grace: Duration) -> Result<()> {
        // Waits for a start. The lock is not kept, so that a second call can cut the grace period short.
        drop(self.is_released.lock().await);
        self.task.stop(node, self.record().stop_signal, grace).await
    }

    /// Kills the container if it runs, and frees all but its record and its writable layer.
    pub async fn release(&self, node: &Node) -> Result<()> {
        let mut is_released = self.is_released.lock().await;
        if *is_released {
            return Ok(());
        }
        self.task.stop(node, 0, Duration::ZERO).await?;
        self.task.delete(node).await?;
        for key in rootfs_keys(node, &self.task.id) {
            node.images.unmount_rootfs(&key).await?;
        }
        remove_bundle(&self.task).await?;
        *is_released = true;
        let unsaved_exit = self.task.state().exit.filter(|_| !self.task.record_dir.join("exit").exists());
        // The disk was full when the monitor tried. If it still is, stopping the pod must not fail.
        let _ = unsaved_exit.map(|exit| records::write_json(&self.task.record_dir.join("exit"), &exit));
        // Nothing waits for the disk.
        let dirs = [node.layout.sandbox_record(&self.sandbox.id), self.task.record_dir.clone()];
        node.operations.spawn(run_blocking(move || {
            if let Err(error) = dirs.iter().try_for_each(|dir| records::sync(dir)) {
                tracing::warn!("{error}");
            }
        }));
        Ok(())
    }

    pub async fn remove(&self, node: &Node) -> Result<()> {
        self.release(node).await?;
        let _operation = self.is_released.lock().await;
        remove_storage(node, &self.task).await?;
        *lock(&self.name) = None;
        if node.containers.remove(&self.task.id) {
            node.publish(ContainerEventType::ContainerDeletedEvent, &self.task.id, &self.sandbox);
        }
        Ok(())
    }

    pub async fn update(&self, node: &Node, update: v1::LinuxContainerResources) -> Result<()> {
        let is_released = self.is_released.lock().await;
        let mut record = ContainerRecord::clone(&self.record());
        let old = record.status.resources.take().and_then(|resources| resources.linux).unwrap_or_default();
        let limits = cgroup::merge(&old, update);
        if !*is_released && self.task.state().exit.is_none() {
            let mut resources = cgroup::resources(&limits, &node.host);
            if self.task.pid().is_some() {
                let path = self.task.bundle.join("update.json");
                files::write(&path, resources.to_string().as_bytes(), 0o600)?;
                let updated = self
                    .task
                    .oci
                    .run(&["update", "--resources", &path.to_string_lossy(), &self.task.id])
                    .await;
                // It may have exited meanwhile.
                if self.task.pid().is_some() {
                    updated?;
                }
            } else {
                let mut spec = self.task.read_spec()?;
                resources["devices"] = spec["linux"]["resources"]["devices"].take();
                spec["linux"]["resources"] = resources;
                self.task.write_spec(&spec)?;
            }
        }
        record.status.resources = Some(v1::ContainerResources { linux: Some(limits) });
        records::write_record(&self.task.record_dir, &record)?;
        *lock(&self.record) = Arc::new(record);
        Ok(())
    }

    pub async fn reopen_log(&self, node: &Node) -> Result<()> {
        self.check_running()?;
        node.ask_monitor(&Request::ReopenLog { id: self.task.id.clone() }).await.map(drop)
    }

    pub fn state(&self) -> ContainerState {
        state_of(&self.task.state.borrow())
    }

    pub fn check_running(&self) -> Result<()> {
        match self.state() {
            ContainerState::ContainerRunning => Ok(()),
            state => Err(Error::wrong_state(format!("container is in {} state", state.as_str_name()))),
        }
    }

    pub fn summary(&self) -> v1::Container {
        let record = self.record();
        let status = &record.status;
        v1::Container {
            id: status.id.clone(),
            pod_sandbox_id: self.sandbox.id.clone(),
            metadata: status.metadata.clone(),
            image: status
                .image
                .clone()
                .map(|image| v1::ImageSpec { image: record.requested_image.clone(), ..image }),
            image_ref: status.image_id.clone(),
            image_id: status.image_id.clone(),
            state: self.state().into(),
            created_at: status.created_at,
            labels: status.labels.clone(),
            annotations: status.annotations.clone(),
        }
    }

    pub fn status(&self) -> v1::ContainerStatus {
        let (mut status, task) = (self.record().status.clone(), self.task.state());
        status.state = state_of(&task).into();
        status.started_at = task.start.map_or(0, |start| start.started_at);
        if let Some(exit) = task.exit {
            let reason = match exit.error {
                Some(_) if task.start.is_none() => "StartError",
                Some(_) => "Unknown",
                None if exit.oom_killed => "OOMKilled",
                None if exit.code == 0 => "Completed",
                None => "Error",
            };
            (status.finished_at, status.exit_code) = (exit.finished_at, exit.code);
            (status.reason, status.message) = (reason.to_owned(), exit.error.unwrap_or_default());
        }
        status
    }
}
