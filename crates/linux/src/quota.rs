//! Project quotas, which limit the size of a directory tree on XFS and ext4.
//!
//! Every function takes an open file or directory, which also names the file system.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc;

const PRJQUOTA: u32 = 2;
const Q_XGETQSTAT: u32 = 0x5805;
const Q_GETQUOTA: u32 = 0x80_0007;
const Q_SETQUOTA: u32 = 0x80_0008;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;
const FS_IOC_FSGETXATTR: libc::Ioctl = libc::_IOR::<FileAttributes>(b'X' as u32, 31);
const FS_IOC_FSSETXATTR: libc::Ioctl = libc::_IOW::<FileAttributes>(b'X' as u32, 32);
/// The unit of limits.
const BLOCK: u64 = 1024;

/// The kernel's `struct fsxattr`.
#[repr(C)]
#[derive(Default)]
struct FileAttributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    rest: [u32; 3],
}

/// The kernel's `struct fs_quota_stat`.
#[repr(C)]
#[derive(Default)]
struct QuotaState {
    version: i8,
    flags: u16,
    rest: [u64; 9],
}

/// The kernel's `struct if_dqblk`.
#[repr(C)]
#[derive(Default)]
struct DiskQuota {
    hard_limit: u64,
    soft_limit: u64,
    used: u64,
    inode_limits: [u64; 2],
    inodes: u64,
    grace_times: [u64; 2],
    valid: u32,
}

/// What the kernel records of a project. All are zero for a project that is not in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    pub used_bytes: u64,
    pub inodes: u64,
    /// Zero means no limit.
    pub limit_bytes: u64,
}

/// # Safety
/// `T` must be the structure that `command` reads or writes.
unsafe fn quotactl<T>(file: &File, command: u32, project: u32, data: &mut T) -> nix::Result<()> {
    let data = std::ptr::from_mut(data);
    // SAFETY: the descriptor is open, and the caller promises that `data` fits the command.
    let result = unsafe {
        libc::syscall(libc::SYS_quotactl_fd, file.as_raw_fd(), command << 8 | PRJQUOTA, project, data)
    };
    Errno::result(result).map(drop)
}

/// Whether the file system enforces project quotas. It never does for a kernel before 5.14.
pub fn is_enforced(file: &File) -> bool {
    let mut state = QuotaState::default();
    // SAFETY: this command writes a `fs_quota_stat`.
    unsafe { quotactl(file, Q_XGETQSTAT, 0, &mut state) }.is_ok() && state.flags & FS_QUOTA_PDQ_ENFD != 0
}

/// The use and the limit of `project`.
pub fn get(file: &File, project: u32) -> io::Result<Quota> {
    let mut quota = DiskQuota::default();
    // SAFETY: this command writes an `if_dqblk`.
    match unsafe { quotactl(file, Q_GETQUOTA, project, &mut quota) } {
        // XFS has no record of a project that was never used.
        Ok(()) | Err(Errno::ENOENT) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(Quota { used_bytes: quota.used, inodes: quota.inodes, limit_bytes: quota.hard_limit * BLOCK })
}

/// Limits `project` to `bytes`, rounded up to a KiB. Zero removes the limit.
pub fn set_limit(file: &File, project: u32, bytes: u64) -> io::Result<()> {
    let mut quota =
        DiskQuota { hard_limit: bytes.div_ceil(BLOCK), valid: libc::QIF_BLIMITS, ..DiskQuota::default() };
    // SAFETY: this command reads an `if_dqblk`.
    Ok(unsafe { quotactl(file, Q_SETQUOTA, project, &mut quota) }?)
}

fn attributes(file: &File) -> io::Result<FileAttributes> {
    let mut attributes = FileAttributes::default();
    // SAFETY: the descriptor is open, and this request writes one `fsxattr`.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FSGETXATTR, &raw mut attributes) })?;
    Ok(attributes)
}

/// The project that `file` belongs to. Zero is the default project.
pub fn project(file: &File) -> io::Result<u32> {
    Ok(attributes(file)?.project)
}

/// Puts `directory`, and everything that is created in it later, into `project`.
pub fn set_project(directory: &File, project: u32) -> io::Result<()> {
    let old = attributes(directory)?;
    let new = FileAttributes { flags: old.flags | FS_XFLAG_PROJINHERIT, project, ..old };
    // SAFETY: the descriptor is open, and this request reads one `fsxattr`.
    Errno::result(unsafe { libc::ioctl(directory.as_raw_fd(), FS_IOC_FSSETXATTR, &raw const new) })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_structures_have_the_kernels_sizes() {
        assert_eq!(
            [size_of::<FileAttributes>(), size_of::<QuotaState>(), size_of::<DiskQuota>()],
            [28, 80, 72]
        );
    }

    #[test]
    fn a_file_system_without_quotas_enforces_none() {
        assert!(!is_enforced(&File::open("/proc").unwrap()));
    }
}
