//! What is stored on disk, and where.
//!
//! ```text
//! ROOT/sandboxes/ID/record        protobuf: SandboxRecord
//! ROOT/containers/ID/record       protobuf: ContainerRecord
//!                    start, exit  JSON, written by the monitor
//!                    volumes/N    the volumes that the image declares
//! STATE/sandboxes/ID/ready        JSON: Readiness; beside it resolv.conf, hostname and hosts
//!                    mounts/      the pinned namespaces, and /dev/shm
//!                    pause/       the bundle of the pause process, if there is one
//! STATE/bundles/ID/config.json    the OCI spec, until the container has exited
//!                  mounts/        ID-mapped volumes
//! STATE/oci/BOOT_ID/PROGRAM/      the state of runc or crun, whose PIDs mean nothing after a reboot
//!                  corten-monitor/  what a monitor leaves for its successor: `monitor/handover.rs`
//! SCRATCH/oci/                    where STATE/oci/BOOT_ID links to
//!         exec/                   the spec, PID file and log of each exec that is starting
//! NETNS_DIR/corten-ID             a sandbox's network namespace, pinned a second time
//! ```
//!
//! Nothing is synced while a pod starts: after a power cut the pod is gone anyway. A container's files are
//! synced once it has exited.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cri::v1;
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Context as _, Error, Result};
use crate::files;

const VERSION: u32 = 1;

#[derive(Debug, Clone)]
pub struct Layout {
    pub root: PathBuf,
    pub state: PathBuf,
    pub scratch: PathBuf,
}

impl Layout {
    pub fn sandbox_record(&self, id: &str) -> PathBuf {
        self.root.join("sandboxes").join(id)
    }

    pub fn container_record(&self, id: &str) -> PathBuf {
        self.root.join("containers").join(id)
    }

    pub fn sandbox_state(&self, id: &str) -> PathBuf {
        self.state.join("sandboxes").join(id)
    }

    pub fn bundle(&self, id: &str) -> PathBuf {
        self.state.join("bundles").join(id)
    }

    pub fn oci_state(&self, boot_id: &str) -> PathBuf {
        self.state.join("oci").join(boot_id)
    }

    /// What a monitor leaves for its successor.
    pub fn handover(&self, boot_id: &str) -> PathBuf {
        self.oci_state(boot_id).join("corten-monitor")
    }

    /// The files of processes that are being started in running containers.
    pub fn exec_files(&self) -> PathBuf {
        self.scratch.join("exec")
    }

    /// Makes [`Layout::oci_state`] a link into the scratch directory, because some OCI runtimes create a file there
    /// for each exec. A directory that this boot has used stays, since it has the state of running containers.
    pub fn prepare_oci_state(&self, boot_id: &str) -> Result<()> {
        let (link, target) = (self.oci_state(boot_id), self.scratch.join("oci"));
        if link.is_dir() {
            return Ok(());
        }
        files::remove_tree(&link).and_then(|()| files::remove_tree(&target))?;
        files::create_dir(&target, 0o711)?;
        std::os::unix::fs::symlink(&target, &link).at("creating", &link)
    }

    pub fn monitor_socket(&self) -> PathBuf {
        self.state.join("monitor.sock")
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct SandboxRecord {
    #[prost(message, required, tag = "2")]
    pub config: v1::PodSandboxConfig,
    #[prost(int64, tag = "3")]
    pub created_at: i64,
    #[prost(string, tag = "4")]
    pub handler: String,
    /// The OCI runtime and the cgroup driver stay with a pod, even if the node's settings change.
    #[prost(string, tag = "5")]
    pub program: String,
    #[prost(bool, tag = "6")]
    pub systemd_cgroup: bool,
    /// The SELinux labels of its processes and its files. Empty if it has none.
    #[prost(string, tag = "7")]
    pub process_label: String,
    #[prost(string, tag = "8")]
    pub file_label: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ContainerRecord {
    /// The fields that do not depend on the process.
    #[prost(message, required, tag = "2")]
    pub status: v1::ContainerStatus,
    #[prost(string, tag = "3")]
    pub sandbox_id: String,
    #[prost(int32, tag = "4")]
    pub stop_signal: i32,
    #[prost(bool, tag = "5")]
    pub tty: bool,
    #[prost(bool, tag = "6")]
    pub stdin: bool,
    #[prost(bool, tag = "7")]
    pub stdin_once: bool,
    /// Without a PID namespace of its own, a container's other processes outlive its first one.
    #[prost(bool, tag = "8")]
    pub shares_pids: bool,
    /// The status names the image by its first tag, and a list as the request did.
    #[prost(string, tag = "9")]
    pub requested_image: String,
}

/// Exists from the end of a sandbox's setup until it is stopped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Readiness {
    pub boot_id: String,
    pub ips: Vec<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Start {
    pub pid: i32,
    /// Nanoseconds since 1970, as all times here.
    pub started_at: i64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Exit {
    pub code: i32,
    pub finished_at: i64,
    pub oom_killed: bool,
    /// Why the process did not start, or why its exit code is unknown.
    pub error: Option<String>,
}

impl Exit {
    /// containerd's code for a container whose exit it has missed.
    pub const UNKNOWN_CODE: i32 = 255;

    /// The code is containerd's.
    pub fn start_error(error: String) -> Exit {
        Exit { code: 128, finished_at: crate::now(), oom_killed: false, error: Some(error) }
    }
}

/// Field 1 of each protobuf record.
#[derive(Clone, PartialEq, Message)]
struct Header {
    #[prost(uint32, tag = "1")]
    version: u32,
}

#[derive(Serialize, Deserialize)]
struct JsonFile<T> {
    version: u32,
    #[serde(flatten)]
    content: T,
}

fn check_version(path: &Path, version: u32) -> Result<()> {
    if version == VERSION {
        return Ok(());
    }
    let path = path.display();
    Err(Error::failed(format!("{path} has the unknown version {version}; use the Corten that wrote it")))
}

pub fn write_record(dir: &Path, record: &impl Message) -> Result<()> {
    let bytes = [Header { version: VERSION }.encode_to_vec(), record.encode_to_vec()].concat();
    files::write(&dir.join("record"), &bytes, 0o600)
}

/// `None` if the record is missing, or a power cut has damaged it.
pub fn read_record<T: Message + Default>(dir: &Path) -> Result<Option<T>> {
    let path = dir.join("record");
    let bytes = files::optional(fs::read(&path)).at("reading", &path)?.unwrap_or_default();
    match Header::decode(&*bytes) {
        Ok(Header { version: 0 }) | Err(_) => Ok(None),
        Ok(header) => check_version(&path, header.version).map(|()| T::decode(&*bytes).ok()),
    }
}

pub fn write_json(path: &Path, content: &impl Serialize) -> Result<()> {
    files::write(
        path,
        &serde_json::to_vec(&JsonFile { version: VERSION, content }).at("encoding", path)?,
        0o600,
    )
}

/// Like [`write_json`], but a file that exists keeps its blocks, so that this works on a full disk. It is for small
/// files that need not survive a power cut: a kill cannot divide the one write.
pub fn overwrite_json(path: &Path, content: &impl Serialize) -> Result<()> {
    let Some(mut file) = files::optional(fs::File::options().write(true).open(path)).at("opening", path)?
    else {
        return write_json(path, content);
    };
    let mut text = serde_json::to_vec(&JsonFile { version: VERSION, content }).at("encoding", path)?;
    let old_length = file.metadata().at("reading", path)?.len() as usize;
    text.resize(text.len().max(old_length), b' ');
    std::io::Write::write_all(&mut file, &text).at("writing", path)
}

/// `None` if the file is missing, or a power cut has damaged it.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let bytes = files::optional(fs::read(path)).at("reading", path)?.unwrap_or_default();
    let Ok(file) = serde_json::from_slice::<JsonFile<serde_json::Value>>(&bytes) else { return Ok(None) };
    check_version(path, file.version)?;
    serde_json::from_value(file.content).at("reading", path)
}

/// Makes the files of a record's directory durable.
pub fn sync(dir: &Path) -> Result<()> {
    let paths = ["record", "start", "exit", ".", ".."].map(|name| dir.join(name));
    for path in paths {
        files::optional(fs::File::open(&path).and_then(|file| linux::disk::sync_all(&file)))
            .at("syncing", &path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_record<T: Message + Default + PartialEq + std::fmt::Debug>(record: T, golden: &[u8]) {
        let dir = tempfile::tempdir().unwrap();
        write_record(dir.path(), &record).unwrap();
        assert_eq!(fs::read(dir.path().join("record")).unwrap(), golden);
        assert_eq!(read_record(dir.path()).unwrap(), Some(record));
    }

    fn check_json<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(content: T, golden: &str) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write_json(&path, &content).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), golden);
        assert_eq!(read_json(&path).unwrap(), Some(content));
    }

    #[test]
    fn version_1_is_unchanged() {
        let sandbox = SandboxRecord {
            config: v1::PodSandboxConfig { hostname: "web".into(), ..Default::default() },
            created_at: 7,
            handler: "h".into(),
            program: "/runc".into(),
            systemd_cgroup: true,
            ..Default::default()
        };
        let golden = b"\x08\x01\x12\x05\x12\x03web\x18\x07\x22\x01h\x2a\x05/runc\x30\x01";
        check_record(sandbox.clone(), golden);
        // A reader that does not know these fields skips them.
        let labelled = SandboxRecord { process_label: "p".into(), file_label: "f".into(), ..sandbox };
        check_record(labelled, &[&golden[..], b"\x3a\x01p\x42\x01f"].concat());
        let container = ContainerRecord {
            status: v1::ContainerStatus { id: "c".into(), ..Default::default() },
            sandbox_id: "s".into(),
            stop_signal: 15,
            tty: true,
            stdin: true,
            stdin_once: true,
            shares_pids: true,
            requested_image: "i".into(),
        };
        check_record(
            container,
            b"\x08\x01\x12\x03\x0a\x01c\x1a\x01s\x20\x0f\x28\x01\x30\x01\x38\x01\x40\x01\x4a\x01i",
        );
        check_json(
            Readiness { boot_id: "b".into(), ips: vec![[10, 42, 0, 2].into()] },
            r#"{"version":1,"boot_id":"b","ips":["10.42.0.2"]}"#,
        );
        check_json(Start { pid: 9, started_at: 1 }, r#"{"version":1,"pid":9,"started_at":1}"#);
        check_json(
            Exit { code: 137, finished_at: 2, oom_killed: true, error: None },
            r#"{"version":1,"code":137,"finished_at":2,"oom_killed":true,"error":null}"#,
        );
    }

    #[test]
    fn damage_is_tolerated_but_a_newer_version_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        for damaged in [&b""[..], b"\0\0\0\0", b"\x08\x01\x12\x05\x12"] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(read_record::<SandboxRecord>(dir.path()).unwrap(), None);
            assert_eq!(read_json::<Start>(&path).unwrap(), None);
        }
        fs::write(&path, b"\x08\x02").unwrap();
        assert!(read_record::<SandboxRecord>(dir.path()).unwrap_err().to_string().contains("version 2"));
        fs::write(&path, r#"{"version":2}"#).unwrap();
        assert!(read_json::<Start>(&path).unwrap_err().to_string().contains("version 2"));
    }
}
