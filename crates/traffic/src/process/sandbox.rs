//! Takes away the process's privileges. Afterwards it can use the descriptors that it has or gets, and open TCP and
//! UDP sockets. It cannot open a file or a Unix socket, start a program, or signal another process.

use std::fs::File;
use std::io;

use network::policy::TRAFFIC_USER;
use nix::libc;
use nix::unistd::{Gid, Uid, getpid, setgroups, setresgid, setresuid};
use seccompiler::SeccompCmpArgLen::Dword;
use seccompiler::SeccompCmpOp::{self, Eq, MaskedEq};
use seccompiler::{BpfProgram, SeccompAction, SeccompCondition, SeccompFilter, SeccompRule};

#[rustfmt::skip]
const ALLOWED: &[libc::c_long] = &[
    // Memory.
    libc::SYS_brk, libc::SYS_madvise, libc::SYS_mremap, libc::SYS_munmap,
    // Threads and signals.
    libc::SYS_exit, libc::SYS_exit_group, libc::SYS_futex, libc::SYS_getpid, libc::SYS_gettid, libc::SYS_restart_syscall,
    libc::SYS_rseq, libc::SYS_rt_sigaction, libc::SYS_rt_sigprocmask, libc::SYS_rt_sigreturn, libc::SYS_sched_getaffinity,
    libc::SYS_sched_yield, libc::SYS_set_robust_list, libc::SYS_sigaltstack, libc::SYS_getcpu,
    // Time and randomness.
    libc::SYS_clock_gettime, libc::SYS_clock_nanosleep, libc::SYS_getrandom, libc::SYS_gettimeofday, libc::SYS_nanosleep,
    // Descriptors.
    libc::SYS_close, libc::SYS_epoll_create1, libc::SYS_epoll_ctl, libc::SYS_epoll_pwait, libc::SYS_eventfd2,
    libc::SYS_fcntl, libc::SYS_fstat, libc::SYS_ppoll, libc::SYS_read, libc::SYS_readv, libc::SYS_write, libc::SYS_writev,
    #[cfg(target_arch = "x86_64")] libc::SYS_epoll_wait,
    #[cfg(target_arch = "x86_64")] libc::SYS_poll,
    // Sockets.
    libc::SYS_accept4, libc::SYS_bind, libc::SYS_connect, libc::SYS_getpeername, libc::SYS_getsockname,
    libc::SYS_getsockopt, libc::SYS_recvfrom, libc::SYS_recvmmsg, libc::SYS_recvmsg, libc::SYS_sendmmsg, libc::SYS_sendmsg,
    libc::SYS_sendto, libc::SYS_setsockopt, libc::SYS_shutdown,
];

/// For all threads, and for good.
#[allow(unexpected_cfgs, reason = "only `cargo xtask dist` sets it")]
pub fn enter() -> io::Result<()> {
    // The build that is trained for profile-guided optimization writes its counts to a file when it exits.
    if cfg!(instrumented) {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(TRAFFIC_USER), Gid::from_raw(TRAFFIC_USER));
    setgroups(&[])?;
    setresgid(group, group, group)?;
    // This also clears the capabilities.
    setresuid(user, user, user)?;
    // No other process of that user may read the TLS keys, and no core dump has them.
    nix::sys::prctl::set_dumpable(false)?;
    seccompiler::apply_filter_all_threads(&filter().map_err(io::Error::other)?).map_err(io::Error::other)
}

/// The C library's `fstat` is the system call `newfstatat`, which also takes paths and is refused. rustix's is not.
pub fn is_deleted(file: &File) -> io::Result<bool> {
    Ok(rustix::fs::fstat(file)?.st_nlink == 0)
}

fn filter() -> Result<BpfProgram, seccompiler::BackendError> {
    let condition = |index: u8, operator: SeccompCmpOp, value: libc::c_int| {
        SeccompCondition::new(index, Dword, operator, value.cast_unsigned().into())
    };
    let rule = |index, operator, value| SeccompRule::new(vec![condition(index, operator, value)?]);
    let bits = |mask: libc::c_int| MaskedEq(mask.cast_unsigned().into());
    let mut sockets = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        for (kind, protocol) in
            [(libc::SOCK_STREAM, libc::IPPROTO_TCP), (libc::SOCK_DGRAM, libc::IPPROTO_UDP)]
        {
            // 0 stands for the usual protocol. Any other could load a kernel module.
            for protocol in [0, protocol] {
                // The other bits of the type are flags.
                let all =
                    [condition(0, Eq, family)?, condition(1, bits(0xf), kind)?, condition(2, Eq, protocol)?];
                sockets.push(SeccompRule::new(all.into())?);
            }
        }
    }
    let mut rules = ordered::btree_map(ALLOWED.iter().map(|number| (*number, Vec::new())));
    rules.extend([
        (libc::SYS_socket, sockets),
        (libc::SYS_clone, vec![rule(0, bits(libc::CLONE_THREAD), libc::CLONE_THREAD)?]),
        (libc::SYS_mmap, vec![rule(2, bits(libc::PROT_EXEC), 0)?]),
        (libc::SYS_mprotect, vec![rule(2, bits(libc::PROT_EXEC), 0)?]),
        (libc::SYS_prctl, vec![rule(0, Eq, libc::PR_SET_NAME)?]),
        (libc::SYS_ioctl, vec![rule(1, Eq, libc::FIONBIO as libc::c_int)?]),
        (libc::SYS_tgkill, vec![rule(0, Eq, getpid().as_raw())?]),
    ]);
    // With this error the C library tries an older call, such as `clone` after `clone3`.
    let refusal = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
    SeccompFilter::new(rules, refusal, SeccompAction::Allow, std::env::consts::ARCH.try_into()?)?.try_into()
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;
    use nix::fcntl::{AT_FDCWD, AtFlags};

    use super::*;

    #[test]
    fn only_open_files_can_be_examined() {
        if !prerequisites::is_native("seccomp") {
            return;
        }
        let (kept, deleted) = (tempfile::NamedTempFile::new().unwrap(), tempfile::tempfile().unwrap());
        let examine = || {
            seccompiler::apply_filter(&filter().unwrap()).unwrap();
            let by_path = nix::sys::stat::fstatat(AT_FDCWD, kept.path(), AtFlags::AT_EMPTY_PATH);
            (by_path.err(), [kept.as_file(), &deleted].map(|file| is_deleted(file).ok()))
        };
        let results = std::thread::scope(|scope| scope.spawn(examine).join().unwrap());
        assert_eq!(results, (Some(Errno::ENOSYS), [Some(false), Some(true)]));
    }
}
