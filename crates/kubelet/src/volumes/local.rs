//! Mounts the `local` volumes that cannot be used in place: a file system on a block device, and a directory
//! with mount options.
//!
//! Each pod gets its own mount of a device. The kernel shares the file system among them, and so counts the
//! references.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use api::core::v1::{PersistentVolume, Pod};

use super::program::{self, ProgramError};
use super::{claims, pod_dir, setup};
use crate::pod::spec;

const DEFAULT_FS_TYPE: &str = "ext4";
/// For formatting or checking a large disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(3600);
/// How much of a device must be zeros for it to be formatted.
const BLANK_BYTES: u64 = 16 << 20;
/// The options that belong to a mount, rather than to its file system.
const MOUNT_FLAGS: [&str; 18] = [
    "ro",
    "rw",
    "suid",
    "nosuid",
    "dev",
    "nodev",
    "exec",
    "noexec",
    "atime",
    "noatime",
    "diratime",
    "nodiratime",
    "relatime",
    "norelatime",
    "strictatime",
    "nosymfollow",
    "bind",
    "defaults",
];

/// A volume that needs a mount.
#[derive(Debug, Clone)]
pub struct LocalMount {
    name: String,
    source: PathBuf,
    /// The device number; `None` for a directory.
    device: Option<u64>,
    fs_type: String,
    options: Vec<String>,
    /// Options of a file system, which cannot be set for one of its directories.
    pub ignored_options: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Preparation {
    Nothing,
    Format,
    Check,
}

/// Decides from `blkid`'s result what to do with a device that is not mounted. Only a blank one is formatted.
fn plan(probe: Result<String, ProgramError>, fs_type: &str, read_only: bool) -> Result<Preparation, String> {
    let found = match probe {
        Ok(found) => found,
        // blkid has the same code for a device that it cannot read, but then it says so.
        Err(error) if error.code == Some(2) && error.is_silent => {
            return match read_only {
                true => {
                    Err("the device has no file system, and is not formatted for a read-only claim".into())
                }
                false => Ok(Preparation::Format),
            };
        }
        Err(error) => return Err(error.to_string()),
    };
    let value = |key: &str| found.lines().find_map(|line| line.strip_prefix(key));
    match value("TYPE=") {
        Some(_) if read_only => Ok(Preparation::Nothing),
        Some(there) if there == fs_type => Ok(Preparation::Check),
        // ext4 mounts its predecessors. For any other mismatch, mount's error is reported.
        Some(_) => Ok(Preparation::Nothing),
        None if value("PTTYPE=").is_some() => {
            Err("the device has a partition table: name a partition".into())
        }
        // A blank partition has only its entry in the disk's table.
        None if read_only => Err("the device has no file system".into()),
        None => Ok(Preparation::Format),
    }
}

/// Whether a device begins with zeros. `blkid` also finds nothing on one with a damaged superblock, with
/// encryption that has no header, or with a database's raw data.
fn is_blank(device: impl Read) -> std::io::Result<bool> {
    let mut start = Vec::new();
    device.take(BLANK_BYTES).read_to_end(&mut start)?;
    Ok(!start.is_empty() && start.iter().all(|byte| *byte == 0))
}

/// Serializes the pods that mount one device, so that it is neither formatted twice nor checked while mounted.
fn device_lock(device: u64) -> Arc<tokio::sync::Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<u64, Weak<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = locks.get(&device).and_then(Weak::upgrade).unwrap_or_default();
    locks.insert(device, Arc::downgrade(&lock));
    lock
}

impl LocalMount {
    /// `None` if the volume needs no mount, or is unusable: [`claims::set_up`] handles both.
    pub fn of(root: &Path, volume: &PersistentVolume) -> Option<LocalMount> {
        let local = volume.spec.as_ref()?.local.as_ref().filter(|_| !claims::is_device(volume))?;
        let source = claims::local_path_of(root, volume, local).ok()?;
        let found = fs::metadata(&source).ok()?;
        let device = found.file_type().is_block_device().then(|| found.rdev());
        let applies = |option: &String| device.is_some() || MOUNT_FLAGS.contains(&option.as_str());
        let all = claims::mount_options(volume, false);
        if device.is_none() && (all.is_empty() || !found.is_dir()) {
            return None;
        }
        let (options, ignored_options) = all.into_iter().partition(applies);
        let fs_type =
            local.fs_type.as_deref().filter(|it| !it.is_empty()).unwrap_or(DEFAULT_FS_TYPE).to_owned();
        Some(LocalMount {
            name: volume.metadata.name.clone()?,
            source,
            device,
            fs_type,
            options,
            ignored_options,
        })
    }

    /// Mounts the volume for a pod, and applies its `fsGroup`. Each step can be repeated after a crash.
    pub async fn set_up(self, root: PathBuf, pod: Arc<Pod>, read_only: bool) -> Result<PathBuf, String> {
        let directory = pod_dir(&root, spec::uid(&pod));
        let path = directory.join(claims::LOCAL_VOLUMES).join(&self.name);
        let ready = directory.join("plugins/kubernetes.io~local-volume").join(&self.name).join("ready");
        let is_mounted = setup::is_mounted(&path)?;
        if is_mounted && ready.exists() {
            return Ok(path);
        }
        if !is_mounted {
            fs::create_dir_all(&path).map_err(setup::io("creating", &path))?;
        }
        match self.device {
            Some(_) if is_mounted => {}
            Some(device) => self.mount_device(device, &path, read_only).await?,
            None => self.bind(&path, is_mounted).await?,
        }
        let tail = Path::new(claims::LOCAL_VOLUMES).join(&self.name);
        let own_pod = Path::new(spec::uid(&pod)).join(&tail);
        let mounts = linux::mount::list_mounts().map_err(|e| e.chain())?;
        // As upstream, ownership is not changed while another pod uses the volume.
        let is_shared = mounts.iter().any(|it| it.target.ends_with(&tail) && !it.target.ends_with(&own_pod));
        linux::run_blocking(move || {
            if !read_only && !is_shared {
                setup::give_to_pod(&pod, &path)?;
            }
            fs::create_dir_all(&ready).map_err(setup::io("creating", &ready)).map(|()| path)
        })
        .await
    }

    async fn bind(&self, path: &Path, is_mounted: bool) -> Result<(), String> {
        let source = self.source.to_string_lossy();
        if !is_mounted {
            program::mount(&source, path, "", &["bind".into()]).await?;
        }
        // The kernel ignores options on the bind itself.
        let options = [&["bind".to_owned(), "remount".to_owned()], &self.options[..]].concat();
        program::mount(&source, path, "", &options).await
    }

    async fn mount_device(&self, device: u64, path: &Path, read_only: bool) -> Result<(), String> {
        let _turn = device_lock(device).lock_owned().await;
        let (source, mut options) = (self.source.to_string_lossy(), self.options.clone());
        let read_only = read_only || options.iter().any(|option| option == "ro");
        let numbers = (nix::sys::stat::major(device), nix::sys::stat::minor(device));
        let mounts = linux::mount::list_mounts().map_err(|e| e.chain())?;
        // Btrfs reports device numbers of its own.
        let real = fs::canonicalize(&self.source).unwrap_or_else(|_| self.source.clone());
        let there = mounts.iter().find(|mount| {
            (u64::from(mount.device.0), u64::from(mount.device.1)) == numbers
                || Path::new(&mount.source) == real
        });
        let is_read_only = match there {
            // A file system is writable or not for all of its mounts. The container's mount is read-only anyway.
            Some(there) => there.super_options.iter().any(|option| option == "ro"),
            None => self.prepare(&source, read_only).await.map(|()| read_only)?,
        };
        if is_read_only && !read_only {
            return Err(format!("{source} is mounted read-only for another user"));
        }
        options.extend(is_read_only.then(|| "ro".to_owned()));
        program::mount(&source, path, &self.fs_type, &options).await
    }

    async fn prepare(&self, device: &str, read_only: bool) -> Result<(), String> {
        // The type becomes part of a program's name.
        if !self.fs_type.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(format!("{:?} is not a file system type", self.fs_type));
        }
        let args = ["-p", "-s", "TYPE", "-s", "PTTYPE", "-o", "export", device];
        let probe = program::run("blkid", &args, program::MOUNT_TIMEOUT).await;
        match plan(probe, &self.fs_type, read_only).map_err(|why| format!("{device}: {why}"))? {
            Preparation::Nothing => Ok(()),
            Preparation::Format => {
                let source = self.source.clone();
                let is_blank = linux::run_blocking(move || is_blank(fs::File::open(source)?));
                if !is_blank.await.map_err(setup::io("reading", &self.source))? {
                    return Err(format!(
                        "{device} has no file system that blkid knows, but is not blank, so it is not formatted: \
                         repair it, or run mkfs.{} on it if its data is not needed",
                        self.fs_type
                    ));
                }
                tracing::info!(device, fs_type = self.fs_type, "formatting a blank device");
                let flags: &[&str] = match self.fs_type.as_str() {
                    "ext3" | "ext4" => &["-F", "-m0"],
                    "xfs" => &["-f"],
                    _ => &[],
                };
                let (program, args) = (format!("mkfs.{}", self.fs_type), [flags, &[device]].concat());
                program::run(&program, &args, DISK_TIMEOUT).await.map(drop).map_err(|error| error.to_string())
            }
            // As upstream, only errors that fsck has found and left stop the mount.
            Preparation::Check => match program::run("fsck", &["-a", device], DISK_TIMEOUT).await {
                Err(error) if error.code == Some(4) => Err(error.to_string()),
                _ => Ok(()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_with_a_wiped_superblock_is_not_blank() {
        let zeros = |bytes| std::io::repeat(0).take(bytes);
        assert!(is_blank(zeros(u64::MAX)).expect("read") && is_blank(zeros(4096)).expect("read"));
        assert!(!is_blank(zeros(1 << 20).chain(&b"data"[..])).expect("read"));
        assert!(!is_blank(zeros(0)).expect("read"));
    }

    #[tokio::test]
    async fn only_a_blank_device_is_formatted() {
        for (blkid, read_only, expect) in [
            ("exit 2", false, Some(Preparation::Format)),
            ("echo DEVNAME=/dev/sda1", false, Some(Preparation::Format)),
            ("exit 2", true, None),
            ("echo Permission denied >&2; exit 2", false, None),
            ("exit 8", false, None),
            ("echo PTTYPE=gpt", false, None),
            ("echo TYPE=ext4", false, Some(Preparation::Check)),
            ("echo TYPE=ext4", true, Some(Preparation::Nothing)),
            ("echo TYPE=crypto_LUKS", false, Some(Preparation::Nothing)),
        ] {
            let probe = program::run("sh", &["-c", blkid], DISK_TIMEOUT).await;
            assert_eq!(plan(probe, "ext4", read_only).ok(), expect, "{blkid} {read_only}");
        }
    }
}
